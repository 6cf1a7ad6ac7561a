//! Detects from its metadata that a file has not changed, as git's index does.
//!
//! The kernel sets an inode's change time (ctime) whenever its content or its attributes change,
//! and a program cannot set that time itself. Three cases can still hide a change:
//! - The file system's clock is coarse, and has not passed the change time yet. Git calls this racy.
//! - The file system misses writes through a mapping, as tmpfs does, or another machine sets its
//!   times.
//! - A program has mapped the file. Only its first write to a clean page sets the change time.
#![cfg_attr(not(target_os = "linux"), allow(unused_variables))]

use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt as _;

use crate::control::on_linux;

const NS_PER_S: i128 = 1_000_000_000;

/// The metadata that tells one state of a file from another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileVersion {
    pub device: u64,
    pub inode: u64,
    pub size: u64,
    /// Nanoseconds since 1970.
    pub modified_ns: i128,
    pub changed_ns: i128,
}

impl FileVersion {
    /// Returns the version that `metadata` describes.
    pub fn of(metadata: &Metadata) -> Self {
        let ns = |seconds: i64, ns: i64| i128::from(seconds) * NS_PER_S + i128::from(ns);
        Self {
            device: metadata.dev(),
            inode: metadata.ino(),
            size: metadata.len(),
            modified_ns: ns(metadata.mtime(), metadata.mtime_nsec()),
            changed_ns: ns(metadata.ctime(), metadata.ctime_nsec()),
        }
    }

    /// Returns whether every change from now on gives `file` another version than this one. Call it
    /// before reading the file, which must be open only for reading.
    pub fn is_settled(&self, file: &File) -> bool {
        has_reliable_change_times(file)
            && file_system_clock_ns().is_ok_and(|now_ns| !is_racy(self.changed_ns, now_ns))
            && match has_writer(file) {
                Ok(has_writer) => !has_writer,
                // Only the file's owner may ask.
                Err(_) => clean_pages(file).is_ok(),
            }
    }
}

/// Returns whether `file` is on a file system whose change times can be trusted: ext4, XFS, Btrfs
/// or F2FS.
pub fn has_reliable_change_times(file: &File) -> bool {
    const RELIABLE_TYPES: [u32; 4] = [0xef53, 0x5846_5342, 0x9123_683e, 0xf2f5_2010];
    crate::IS_LINUX
        && rustix::fs::fstatfs(file)
            .is_ok_and(|disk| RELIABLE_TYPES.contains(&(disk.f_type as u32)))
}

const fn is_racy(changed_ns: i128, now_ns: i128) -> bool {
    // With small inodes, ext4 stores only whole seconds.
    let resolution_ns = if changed_ns % NS_PER_S == 0 {
        NS_PER_S
    } else {
        1
    };
    now_ns < changed_ns + resolution_ns
}

/// Returns the earliest time that a local file system can give to a change from now on.
fn file_system_clock_ns() -> io::Result<i128> {
    on_linux!("reading the clock of file systems", {
        let now = rustix::time::clock_gettime(rustix::time::ClockId::RealtimeCoarse);
        Ok(i128::from(now.tv_sec) * NS_PER_S + i128::from(now.tv_nsec))
    })
}

/// Returns whether any process has the file open or mapped for writing. The kernel refuses a read
/// lease then; see `man 2 fcntl`.
#[allow(unsafe_code)]
fn has_writer(file: &File) -> io::Result<bool> {
    on_linux!("finding the writers of a file", {
        use std::os::fd::AsRawFd as _;

        const F_SETSIG: libc::c_int = 10;
        let fcntl = |command, argument: libc::c_int| {
            // SAFETY: The descriptor is open, and these commands take an integer.
            match unsafe { libc::fcntl(file.as_raw_fd(), command, argument) } {
                -1 => Err(io::Error::last_os_error()),
                _ => Ok(()),
            }
        };

        // A writer that arrives during the lease causes a signal. Unlike SIGIO, this one is ignored.
        fcntl(F_SETSIG, libc::SIGURG)?;
        match fcntl(libc::F_SETLEASE, libc::F_RDLCK) {
            Ok(()) => fcntl(libc::F_SETLEASE, libc::F_UNLCK).map(|()| false),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(true),
            Err(error) => Err(error),
        }
    })
}

/// Writes the file's dirty pages. Unlike a sync, this costs nothing if there are none.
#[allow(unsafe_code)]
fn clean_pages(file: &File) -> io::Result<()> {
    on_linux!("writing the dirty pages of a file", {
        use std::os::fd::AsRawFd as _;

        let flags = libc::SYNC_FILE_RANGE_WAIT_BEFORE
            | libc::SYNC_FILE_RANGE_WRITE
            | libc::SYNC_FILE_RANGE_WAIT_AFTER;
        // SAFETY: The descriptor is open, and the call takes no pointer.
        match unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, flags) } {
            -1 => Err(io::Error::last_os_error()),
            _ => Ok(()),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn change_is_racy_until_the_clock_has_passed_it() {
        assert!(is_racy(5, 4) && is_racy(5, 5) && !is_racy(5, 6));
        assert!(is_racy(NS_PER_S, 2 * NS_PER_S - 1) && !is_racy(NS_PER_S, 2 * NS_PER_S));
    }

    #[test]
    fn file_with_a_writer_is_not_settled() {
        let writer = tempfile::NamedTempFile::new().unwrap();
        let file = File::open(writer.path()).unwrap();
        let old = FileVersion {
            changed_ns: 1,
            ..FileVersion::of(&file.metadata().unwrap())
        };
        assert!(!old.is_settled(&file));
        drop(writer);
        assert_eq!(old.is_settled(&file), has_reliable_change_times(&file));
    }
}
