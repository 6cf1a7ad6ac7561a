//! Observes the checkpoint path of a running job, and the files that its processes have open.

use std::collections::BTreeMap;
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use mesh30k_platform::files::confined::{ConfinedDir, ConfinedError, Entry};
use rustix::process::Pid;

use crate::linux::confinement::bubblewrap;
use crate::linux::processes;

/// Maximum size of the names in a checkpoint path. The helper keeps a few copies of them.
const NAMES_BYTES_MAX: usize = 4 << 20;

/// Identifies one version of a file or a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Stamp {
    pub(super) inode: u64,
    pub(super) changed_ns: i64,
    pub(super) bytes: u64,
    pub(super) is_file: bool,
}

/// How a file is open. If it is open twice, the greater value counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Writer {
    Appending,
    Overwriting,
}

/// What the checkpoint path holds at one moment. The keys are paths in the working directory.
#[derive(Clone, Debug, Default)]
pub(super) struct Observation {
    pub(super) stamps: BTreeMap<String, Stamp>,
    pub(super) writers: BTreeMap<String, Writer>,
}

impl Observation {
    pub(super) fn files(&self) -> impl Iterator<Item = (&String, &Stamp)> {
        self.stamps.iter().filter(|(_, stamp)| stamp.is_file)
    }

    /// Returns a file that is open for overwriting. One that is open for appending may be a log,
    /// which is never closed.
    pub(super) fn open_file(&self) -> Option<&str> {
        let mut writers = self.writers.iter();
        let (path, _) = writers.find(|(_, writer)| **writer == Writer::Overwriting)?;
        Some(path)
    }
}

impl From<&Metadata> for Stamp {
    fn from(metadata: &Metadata) -> Self {
        let changed_ns = nanoseconds(metadata.ctime(), metadata.ctime_nsec());
        Self {
            inode: metadata.ino(),
            changed_ns,
            bytes: metadata.len(),
            is_file: metadata.is_file(),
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
