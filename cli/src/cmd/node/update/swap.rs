//! Atomic replacement of the executable. If the process is killed at any point, either the old or
//! the new binary remains intact.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, anyhow, bail};
use lzma_rust2::XzReader;
use semver::Version;

/// The extension of a new binary while it is tested.
const STAGED_EXTENSION: &str = "part";

/// Returns the text of `--version`. A staged binary leaves out the commit, because the update that
/// tests it, whatever its own version, accepts only the number.
pub(crate) fn version_to_report(full: &'static str) -> &'static str {
    let program = PathBuf::from(std::env::args_os().next().unwrap_or_default());
    match program.extension() {
        Some(extension) if extension == STAGED_EXTENSION => super::VERSION,
        _ => full,
    }
}

/// An exclusive lock for replacing an executable.
pub(super) struct Swap<'a> {
    program: &'a Path,
    /// Staging path for the new binary. It is next to the executable, because a rename is atomic
    /// only within one file system.
    staged: PathBuf,
    /// The executable's directory, locked while this value exists.
    folder: File,
}

impl<'a> Swap<'a> {
    /// Takes the lock and checks write access. Call this before downloading, to fail early.
    pub(super) fn begin(program: &'a Path) -> Result<Self> {
        let shown = program.display();
        let refused = |error: io::Error| {
            anyhow!("cannot replace {shown} ({error}); run the update as the user who installed it")
        };

        let folder = File::open(program.with_file_name(".")).map_err(refused)?;
        folder.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => {
                anyhow!("another update of {shown} is in progress; wait for it to finish")
            }
            TryLockError::Error(error) => refused(error),
        })?;

        let staged = program.with_added_extension(STAGED_EXTENSION);
        fs::remove_file(&staged).ok();
        File::create_new(&staged).map_err(refused)?;
        Ok(Self {
            program,
            staged,
            folder,
        })
    }

    /// Installs the binary from `archive`. The caller must have verified the archive, because the
    /// binary is executed.
    pub(super) fn complete(self, archive: &[u8], version: &Version) -> Result<()> {
        self.stage(archive)
            .with_context(|| format!("unpacking into {}", self.staged.display()))?;
        self.smoke_test(version)?;
        let replaced = fs::rename(&self.staged, self.program).and_then(|()| self.folder.sync_all());
        replaced.with_context(|| format!("replacing {}", self.program.display()))
    }

    fn stage(&self, archive: &[u8]) -> Result<()> {
        let allow_multiple_streams = false;
        for entry in tar::Archive::new(XzReader::new(archive, allow_multiple_streams)).entries()? {
            let mut entry = entry?;
            if entry.header().entry_type().is_file() && entry.path()?.ends_with("mesh30k") {
                let mut file = File::create(&self.staged)?;
                io::copy(&mut entry, &mut file)?;
                file.set_permissions(fs::metadata(self.program)?.permissions())?;
                return Ok(file.sync_all()?);
            }
        }
        bail!("the archive contains no mesh30k binary; contact the publisher")
    }

    /// Smoke-tests the new binary on this machine. Once installed, a broken binary could not update
    /// itself.
    fn smoke_test(&self, version: &Version) -> Result<()> {
        let reason = match Command::new(&self.staged).arg("--version").output() {
            Ok(ran)
                if ran.status.success()
                    && ran.stdout == format!("mesh30k {version}\n").as_bytes() =>
            {
                return Ok(());
            }
            Ok(ran) => {
                let printed = [ran.stderr, ran.stdout].concat();
                match String::from_utf8_lossy(&printed).lines().next() {
                    Some(line) => line.to_owned(),
                    None => ran.status.to_string(),
                }
            }
            Err(error) => error.to_string(),
        };

        bail!(
            "the new binary does not run here as {version} ({reason}), so the old one was kept; \
             contact the publisher"
        )
    }
}

impl Drop for Swap<'_> {
    fn drop(&mut self) {
        fs::remove_file(&self.staged).ok();
    }
}
