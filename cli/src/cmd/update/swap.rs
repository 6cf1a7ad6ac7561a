//! Putting a new program in the place of the old. Wherever the process is killed, one of the two is there, whole.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, anyhow, bail};
use flate2::read::GzDecoder;
use semver::Version;

/// The sole right to replace a program.
pub(super) struct Swap<'a> {
    program: &'a Path,
    /// Beside it, for renaming is atomic within one file system only.
    staged: PathBuf,
    /// Locked.
    folder: File,
}

impl<'a> Swap<'a> {
    /// Finds out whether it can be done, before anything is downloaded.
    pub(super) fn begin(program: &'a Path) -> Result<Self> {
        let shown = program.display();
        let refused = |error: io::Error| anyhow!("{shown} can't be replaced ({error}); update as whoever installed it");
        let folder = File::open(program.with_file_name(".")).map_err(refused)?;
        folder.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => anyhow!("another update of {shown} is under way; let it end"),
            TryLockError::Error(error) => refused(error),
        })?;
        let staged = program.with_added_extension("part");
        fs::remove_file(&staged).ok();
        File::create_new(&staged).map_err(refused)?;
        Ok(Self { program, staged, folder })
    }

    /// `archive` is verified: the program in it is run.
    pub(super) fn complete(self, archive: &[u8], version: &Version) -> Result<()> {
        self.stage(archive).with_context(|| format!("unpacking into {}", self.staged.display()))?;
        self.try_out(version)?;
        let replaced = fs::rename(&self.staged, self.program).and_then(|()| self.folder.sync_all());
        replaced.with_context(|| format!("replacing {}", self.program.display()))
    }

    fn stage(&self, archive: &[u8]) -> Result<()> {
        for entry in tar::Archive::new(GzDecoder::new(archive)).entries()? {
            let mut entry = entry?;
            if entry.header().entry_type().is_file() && entry.path()?.ends_with("mesh30k") {
                let mut file = File::create(&self.staged)?;
                io::copy(&mut entry, &mut file)?;
                file.set_permissions(fs::metadata(self.program)?.permissions())?;
                return Ok(file.sync_all()?);
            }
        }
        bail!("the archive holds no program; tell the publisher")
    }

    /// One that does not start here could not even update again.
    fn try_out(&self, version: &Version) -> Result<()> {
        let said = match Command::new(&self.staged).arg("--version").output() {
            Ok(ran) if ran.status.success() && ran.stdout == format!("mesh30k {version}\n").as_bytes() => return Ok(()),
            Ok(ran) => {
                let printed = [ran.stderr, ran.stdout].concat();
                String::from_utf8_lossy(&printed).lines().next().map_or_else(|| ran.status.to_string(), str::to_owned)
            }
            Err(error) => error.to_string(),
        };
        bail!("the new program does not run here as {version} ({said}), so the old one stays; tell the publisher")
    }
}

impl Drop for Swap<'_> {
    fn drop(&mut self) {
        fs::remove_file(&self.staged).ok();
    }
}
