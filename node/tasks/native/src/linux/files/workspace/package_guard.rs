//! Keeps the file of the [package guard](packages) from one part to the next, because creating and
//! removing it is a large share of an empty part's cost.
//!
//! The guard treats everything that is newer than its own file as installed by the job. So that
//! file must be newer than the inputs.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io::{self, Write as _};

use mesh30k_types::blob::BlobRef;

use super::{Kind, Workspace, changed_ns, is_in_work_dir};
use crate::linux::packages::{self, GUARD, GUARD_DIR};
use crate::part_dir::{OUT, SCRATCH, remove_tree};
use crate::protocol::Launch;

impl Workspace {
    /// Removes the guard if the part needs none, or if it would be older than an input.
    pub(super) fn remove_outdated_guard(&mut self, launch: &Launch) -> io::Result<()> {
        let [dir, file] = guard_paths();
        if !self.entries.contains_key(&dir)
            || packages::needs_guard(launch) && self.is_newest(&file)
        {
            return Ok(());
        }
        self.entries.remove(&dir);
        self.entries.remove(&file);
        remove_tree(&self.dir.0.join(dir))
    }

    /// Returns whether all entries exist, and no input has changed after `file`. A reset changes each
    /// directory from which it removes something.
    fn is_newest(&self, file: &OsStr) -> bool {
        let Some(own) = self.entries.get(file).and_then(|it| it.state.as_ref()) else {
            return false;
        };
        self.entries.iter().all(|(path, entry)| {
            let is_input = is_in_work_dir(path) && entry.kind != Kind::Fixed && path != OUT;
            let state = entry.state.as_ref();
            state.is_some_and(|it| !is_input || changed_ns(&it.stat) <= changed_ns(&own.stat))
        })
    }

    pub(super) fn add_guard(&mut self, launch: &Launch) -> io::Result<()> {
        let [dir, file] = guard_paths();
        if !packages::needs_guard(launch) || self.entries.contains_key(&dir) {
            return Ok(());
        }
        fs::create_dir(self.dir.0.join(&dir))?;
        File::create_new(self.dir.0.join(&file))?.write_all(GUARD.as_bytes())?;

        let copy = Kind::Copy {
            content: BlobRef::of(GUARD.as_bytes()),
            is_executable: false,
        };
        self.add_existing(dir, Kind::Directory)?;
        self.add_existing(file, copy)
    }
}

fn guard_paths() -> [OsString; 2] {
    let dir = format!("{SCRATCH}/{GUARD_DIR}");
    let file = format!("{dir}/sitecustomize.py");
    [dir.into(), file.into()]
}
