//! Runs migration steps as transactions with a redo log.
//!
//! 1. The step writes its changes to a [`Draft`]. The data is untouched, so a crash only wastes the
//!    draft.
//! 2. The markers get the new version. This is the commit: from now on, an older program refuses
//!    the directory.
//! 3. The draft is applied and deleted. After a crash, the next start repeats this.

use std::io::{self, ErrorKind};
use std::path::Path;

use mesh30k_home::config::datadir::DATABASE_MARKER;
use mesh30k_platform::files::spare;

use super::draft::{self, Draft};
use super::error::FormatError;
use super::marker;

/// The change from one format version to the next.
#[derive(Clone, Copy, Debug)]
pub struct Step {
    /// What the step does, for the owner, such as "add owners to tokens".
    pub summary: &'static str,
    /// Fails if the directory has the step's old version, but not a layout that the step knows. It
    /// changes nothing.
    pub check: fn(&Path) -> io::Result<()>,
    /// Reads the old files and writes the new ones to the draft. It need not be idempotent. It
    /// reports data that it cannot convert as [`ErrorKind::InvalidData`], so that a service manager
    /// does not try again.
    pub write: fn(&mut Draft) -> io::Result<()>,
}

/// How a directory relates to this program's format version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// It has this version, or holds no data yet.
    Current,
    Older {
        found: usize,
    },
    /// A step is committed, but not completely applied. The files are a mix of two versions.
    Interrupted,
}

/// A directory, and the steps that one version of the program knows.
pub(super) struct Migration<'a> {
    pub(super) dir: &'a Path,
    pub(super) steps: &'a [Step],
    /// Called after each change on disk. Tests simulate a crash there.
    pub(super) on_change: &'a dyn Fn(),
}

impl<'a> Migration<'a> {
    pub(super) fn new(dir: &'a Path, steps: &'a [Step]) -> Self {
        Self {
            dir,
            steps,
            on_change: &|| {},
        }
    }

    pub(super) fn inspect(&self) -> Result<State, FormatError> {
        let Some(found) = self.version()? else {
            return Ok(State::Current);
        };
        if draft::path(self.dir, found)
            .try_exists()
            .map_err(|error| self.failure(error))?
        {
            return Ok(State::Interrupted);
        }
        Ok(if found < self.supported() {
            State::Older { found }
        } else {
            State::Current
        })
    }

    pub(super) fn recognise(&self) -> Result<(), FormatError> {
        let State::Older { found } = self.inspect()? else {
            return Ok(());
        };
        let step = &self.steps[found - 1];
        (step.check)(self.dir).map_err(|source| self.step_failure(found, step, source))
    }

    /// Finishes an interrupted step, and runs all later ones.
    pub(super) fn run(&self, announce: &dyn Fn(&str)) -> Result<(), FormatError> {
        let Some(first) = self.version()? else {
            return Ok(());
        };
        self.commit(first)?;

        for (found, step) in (1_usize..).zip(self.steps).skip(first - 1) {
            let next = found + 1;
            announce(&format!(
                "Migrating {} to data format {next}: {}.",
                self.dir.display(),
                step.summary
            ));
            let notices = Draft::prepare(self.dir, next, step.write, self.on_change)
                .map_err(|source| self.step_failure(found, step, source))?;
            self.commit(next)?;
            for notice in &notices {
                announce(notice);
            }
        }
        Ok(())
    }

    const fn supported(&self) -> usize {
        self.steps.len() + 1
    }

    /// Returns the directory's version, or `None` if it has none and no node has run in it.
    fn version(&self) -> Result<Option<usize>, FormatError> {
        if !self.dir.is_dir() {
            return Ok(None);
        }

        // Check these before the version markers. A starting node writes the markers first, so a
        // concurrent start cannot look like missing markers.
        let has_run = [spare::DIR, DATABASE_MARKER]
            .iter()
            .any(|name| self.dir.join(name).exists());

        let path = self.dir.to_owned();
        let supported = self.supported();
        match marker::read(self.dir).map_err(|error| self.failure(error))? {
            None if has_run => Err(FormatError::Unversioned { path }),
            Some(found) if found > supported => Err(FormatError::Newer {
                path,
                found,
                supported,
            }),
            version => Ok(version),
        }
    }

    /// Records `version`, and applies what is left of its draft.
    fn commit(&self, version: usize) -> Result<(), FormatError> {
        marker::write(self.dir, version, self.on_change)
            .and_then(|()| draft::apply(self.dir, version, self.on_change))
            .map_err(|error| self.failure(error))
    }

    fn step_failure(&self, found: usize, step: &Step, source: io::Error) -> FormatError {
        if is_disk_full(&source) {
            return self.failure(source);
        }
        FormatError::Step {
            path: self.dir.to_owned(),
            found,
            summary: step.summary,
            source,
        }
    }

    fn failure(&self, source: io::Error) -> FormatError {
        let path = self.dir.to_owned();
        if is_disk_full(&source) {
            FormatError::DiskFull { path, source }
        } else {
            FormatError::Io { path, source }
        }
    }
}

fn is_disk_full(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded
    )
}
