//! Measures how long a host's programs have been unchanged, which decides whether a cached result
//! is still valid.
//!
//! A job's hash covers what its requester sends, but not the host's files. The system directories
//! are too large to examine, so only the programs count. `native.paths` can hold data of any size,
//! so a host that sets it reports no age.
#![expect(
    clippy::disallowed_methods,
    reason = "the times of files are on the system clock"
)]

use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use mesh30k_types::blob::PATH_BYTES_MAX;

use crate::data_set::JobView;
use crate::enforcement::Confinement;
use crate::runner::RunnerSettings;
use crate::view;

/// The file that records the settings that decide what jobs see. Its modification time is when they
/// last changed.
const SETTINGS_FILE: &str = "view";

/// Records the current settings, and returns when the paths that jobs see last changed.
pub(crate) fn settings_changed_at(settings: &RunnerSettings) -> SystemTime {
    let file = settings.dir.join(SETTINGS_FILE);
    let search_path = std::env::var_os("PATH");
    let text = format!(
        "{:?} {} {search_path:?}",
        settings.extra_paths, settings.allows_unconfined
    );

    if !fs::read(&file).is_ok_and(|old| old == text.as_bytes()) && fs::write(&file, text).is_err() {
        // The node must start on a full disk too.
        return SystemTime::now();
    }
    let modified = file.metadata().and_then(|metadata| metadata.modified());
    modified.unwrap_or_else(|_| SystemTime::now())
}

impl JobView {
    /// Returns the time since the last change of `command`, of any program on the jobs' `PATH`, or
    /// of the settings. Returns `None` if jobs can read more than the system directories.
    pub fn program_age(&self, command: &str) -> Option<Duration> {
        if self.confinement == Confinement::Unconfined
            || !self.access.readable.is_empty()
            || command.len() > PATH_BYTES_MAX
        {
            return None;
        }

        let mut paths = Vec::new();
        if command.starts_with('/') {
            view::resolve(self.confinement, &self.access, Path::new(command))?;
            paths.push(PathBuf::from(command));
        }
        for dir in std::env::split_paths(&self.search_path) {
            let entries = fs::read_dir(&dir).into_iter().flatten().flatten();
            paths.extend(entries.map(|entry| entry.path()));
            paths.push(dir);
        }

        // Both a link and its target can change.
        let newest = paths
            .iter()
            .flat_map(|path| [path.symlink_metadata(), path.metadata()])
            .flatten()
            .map(|metadata| changed_at(&metadata))
            .fold(self.settings_changed_at, SystemTime::max);
        newest.elapsed().ok()
    }
}

/// Returns the change time (ctime). Unlike the modification time, an installer cannot set it.
fn changed_at(metadata: &Metadata) -> SystemTime {
    let seconds = u32::try_from(metadata.ctime().max(0)).unwrap_or(u32::MAX);
    UNIX_EPOCH + Duration::new(seconds.into(), metadata.ctime_nsec() as u32)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;
    use crate::protocol::{Access, HostPath};

    #[test]
    fn age_starts_again_when_a_program_changes() {
        let [bin, other] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let target = other.path().join("tool");
        fs::write(&target, "1").unwrap();
        symlink(&target, bin.path().join("tool")).unwrap();
        let mut view = JobView {
            confinement: Confinement::Landlock,
            access: Access::default(),
            search_path: bin.path().display().to_string(),
            settings_changed_at: UNIX_EPOCH,
        };

        let changes: [&dyn Fn(); 2] = [&|| fs::write(&target, "2").unwrap(), &|| {
            fs::remove_file(bin.path().join("tool")).unwrap();
        }];
        for change in changes {
            // The pauses exceed a tick of the file system's clock.
            let before = SystemTime::now();
            std::thread::sleep(Duration::from_millis(20));
            let least = before.elapsed().unwrap();
            assert!(view.program_age("sh").unwrap() >= least);
            change();
            assert!(view.program_age("sh").unwrap() < before.elapsed().unwrap());
        }

        assert_eq!(view.program_age(target.to_str().unwrap()), None);
        view.access.readable.push(HostPath("/data".into()));
        assert_eq!(view.program_age("sh"), None);
    }
}
