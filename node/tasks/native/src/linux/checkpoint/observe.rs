//! Observes the checkpoint path of a running job, and the files that its processes have open.

use std::collections::BTreeMap;
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use mesh30k_platform::files::confined::{ConfinedDir, ConfinedError, Entry};
use rustix::process::Pid;

use super::quiescence::{Load, Stamp, Writer};
use crate::linux::confinement::bubblewrap;
use crate::linux::processes;
use crate::linux::processes::Process;

/// Maximum size of the names in a checkpoint path. The helper keeps a few copies of them.
const NAMES_BYTES_MAX: usize = 4 << 20;

impl From<&Metadata> for Stamp {
    fn from(metadata: &Metadata) -> Self {
        let changed_ns = nanoseconds(metadata.ctime(), metadata.ctime_nsec());
        Self {
            inode: metadata.ino(),
            changed_ns,
            bytes: metadata.len(),
        }
    }
}

pub(super) const fn nanoseconds(seconds: i64, fraction_ns: i64) -> i64 {
    seconds
        .saturating_mul(1_000_000_000)
        .saturating_add(fraction_ns)
}

/// Returns the files and directories at and below `top`. Without any file, there is nothing to
/// save, so it is empty.
pub(super) fn stamps(work: &ConfinedDir, top: &str) -> io::Result<BTreeMap<String, Stamp>> {
    let mut stamps = BTreeMap::new();
    let mut has_file = false;
    let mut names_bytes = 0;
    let mut pending = vec![PathBuf::from(top)];
    while let Some(path) = pending.pop() {
        let metadata = match work.entry(&path) {
            Ok(Entry::File(file)) => file.metadata()?,
            Ok(Entry::Directory(dir)) => {
                for name in dir.names()? {
                    let child = path.join(name?);
                    names_bytes += child.as_os_str().len();
                    if names_bytes > NAMES_BYTES_MAX {
                        return Err(io::Error::other(format!(
                            "{top} has over {NAMES_BYTES_MAX} bytes of file names"
                        )));
                    }
                    pending.push(child);
                }
                dir.metadata()?
            }
            Err(ConfinedError::Io(error)) if error.kind() != io::ErrorKind::NotFound => {
                return Err(error);
            }
            Err(error @ ConfinedError::Symlink(_)) if path == Path::new(top) => {
                return Err(error.into());
            }
            // A link, or a file that has just gone, shows in the stamp of its directory.
            Err(_) => continue,
        };

        has_file |= metadata.is_file();
        stamps.insert(path.to_string_lossy().into_owned(), Stamp::from(&metadata));
    }
    Ok(if has_file { stamps } else { BTreeMap::new() })
}

/// Returns the files that the processes below `init` have open or mapped for writing in their
/// working directory, which they see at `work`.
pub(super) fn writers(init: Pid, work: &Path) -> BTreeMap<String, Writer> {
    let relative = |path: &Path| {
        let path = path
            .strip_prefix(work)
            .or_else(|_| path.strip_prefix(bubblewrap::WORK_DIR))
            .ok()?;
        Some(path.to_string_lossy().into_owned())
    };

    let mut writers = BTreeMap::new();
    for process in processes::list(init) {
        for descriptor in fs::read_dir(process.entry("fd"))
            .into_iter()
            .flatten()
            .flatten()
        {
            if let Some(path) = descriptor
                .path()
                .read_link()
                .ok()
                .and_then(|target| relative(&target))
                && let Some(writer) = writer(&process.entry("fdinfo").join(descriptor.file_name()))
            {
                writers
                    .entry(path)
                    .and_modify(|other: &mut Writer| *other = writer.max(*other))
                    .or_insert(writer);
            }
        }

        let Some(mappings) = processes::read(process.entry("maps")) else {
            continue;
        };
        for line in mappings.lines().filter(|line| line.contains(" rw-s ")) {
            if let Some(path) = line
                .find('/')
                .and_then(|start| relative(line.get(start..)?.as_ref()))
            {
                writers.insert(path, Writer::Overwriting);
            }
        }
    }
    writers
}

/// Returns what the processes below `init` ask of the machine.
pub(super) fn load(init: Pid) -> Load {
    let reaped_us = Process::read(init.as_raw_pid()).map_or(0, |init| init.waited_cpu_us);
    let processes = processes::list(init);
    let living_us: u64 = processes.iter().map(|process| process.cpu_us).sum();
    Load {
        cpu: Duration::from_micros(reaped_us + living_us),
        busy_threads: processes.iter().map(Process::busy_threads).sum(),
    }
}

fn writer(fdinfo: &Path) -> Option<Writer> {
    let info = processes::read(fdinfo)?;
    let flags = i32::from_str_radix(
        info.lines()
            .find_map(|line| line.strip_prefix("flags:"))?
            .trim(),
        8,
    )
    .ok()?;
    let writer = if flags & libc::O_APPEND == 0 {
        Writer::Overwriting
    } else {
        Writer::Appending
    };
    (flags & libc::O_ACCMODE != libc::O_RDONLY).then_some(writer)
}
