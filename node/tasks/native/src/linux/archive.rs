//! Writes the output archive of a part. All its processes have died, so its files no longer change.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, Metadata};
use std::io::{self, ErrorKind, Read as _, Write};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use mesh30k_files::confined::{ConfinedDir, ConfinedError, Entry, Rules};
use mesh30k_types::blob::check_path;
use mesh30k_types::failure::Failure;
use mesh30k_types::output::{EXIT_TEXT_BYTES_MAX, Exit, INDEX_BYTES_MAX, OutputIndex};
use rustix::fs::SeekFrom;

use super::channel::Channel;
use super::disk;
use super::log::Log;
use super::workspace::Workspace;
use crate::part_dir::grant_access;
use crate::protocol::{ARCHIVE_IN_MEMORY_BYTES_MAX, Archive, Launch};

const OUT_DIR: &str = "out";
/// The holes of sparse files become zeros in the archive, up to this many.
const HOLE_BYTES_MAX: u64 = 1 << 30;
/// What the index stores for a file besides its name, at most.
const ENTRY_BYTES: usize = 16;
const SHOWN_NAME_CHARS_MAX: usize = 150;

/// Writes the archive and returns the exit in it. If a successful program's file is left out, the exit says why.
pub(super) fn write(
    launch: &Launch,
    workspace: &Workspace,
    channel: &mut Channel,
    logs: &[Log; 2],
    exit: Exit,
) -> Result<(Exit, Archive), Failure> {
    let [stdout_bytes, stderr_bytes] = logs.each_ref().map(|log| log.bytes);
    let mut selection = Selection {
        index: OutputIndex { exit, stdout_bytes, stderr_bytes, files: BTreeMap::new(), executables: BTreeSet::new() },
        bytes_left: launch.limits.written_bytes.unwrap_or(u64::MAX).saturating_sub(stdout_bytes + stderr_bytes),
        hole_bytes_left: HOLE_BYTES_MAX,
        index_bytes_left: INDEX_BYTES_MAX - 2 * EXIT_TEXT_BYTES_MAX,
    };
    let work = if workspace.may_have_outputs() {
        if workspace.dir.work().metadata()?.mode() & libc::S_IRWXU != libc::S_IRWXU {
            grant_access(&workspace.dir.work())?;
        }
        let rules = Rules { allows_hidden: true, is_durable: false };
        let work = ConfinedDir::open(&workspace.dir.work(), rules).map_err(io::Error::from)?;
        selection.walk(&work)?;
        Some(work)
    } else {
        None
    };

    let index = selection.index;
    let head = index.to_bytes();
    let total_bytes = head.len() as u64 + stdout_bytes + stderr_bytes + index.files.values().sum::<u64>();
    let archive = if total_bytes <= ARCHIVE_IN_MEMORY_BYTES_MAX {
        let mut bytes = head;
        write_contents(&index, logs, work.as_ref(), &mut bytes)?;
        Archive::InMemory(bytes)
    } else {
        channel.create_output()?;
        disk::check_last_room(launch, &launch.output, total_bytes)?;
        let mut file = File::options().write(true).open(&*launch.output)?;
        file.write_all(&head)?;
        write_contents(&index, logs, work.as_ref(), &mut file)?;
        Archive::InFile
    };
    Ok((index.exit, archive))
}

fn write_contents(
    index: &OutputIndex,
    logs: &[Log; 2],
    work: Option<&ConfinedDir>,
    archive: &mut impl Write,
) -> io::Result<()> {
    for log in logs {
        log.copy_to(archive)?;
    }
    let Some(work) = work else { return Ok(()) };
    for (name, bytes) in index.files.iter().filter(|(_, bytes)| **bytes > 0) {
        if io::copy(&mut work.file(&Path::new(OUT_DIR).join(name))?.take(*bytes), archive)? < *bytes {
            return Err(ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(())
}

fn hole_bytes(file: &File, metadata: &Metadata) -> io::Result<u64> {
    let missing_bytes = metadata.len() - disk::stored_bytes(metadata);
    // A file also has fewer blocks if the file system compresses it.
    let is_sparse = missing_bytes > 0 && rustix::fs::seek(file, SeekFrom::Hole(0))? < metadata.len();
    Ok(if is_sparse { missing_bytes } else { 0 })
}

/// The files that go into the archive, and the room that remains.
struct Selection {
    index: OutputIndex,
    bytes_left: u64,
    hole_bytes_left: u64,
    index_bytes_left: usize,
}

impl Selection {
    fn walk(&mut self, work: &ConfinedDir) -> io::Result<()> {
        let mut pending = Vec::new();
        match work.force_entry(Path::new(OUT_DIR)) {
            Ok(Entry::Directory(_)) => pending.push(PathBuf::new()),
            Err(error) if error.is_not_found() => {}
            Err(ConfinedError::Io(error)) => return Err(error),
            _ => self.reject(Path::new(""), "is no longer a directory"),
        }
        // Paths wait here instead of open directories, which could use up the file descriptors.
        while let Some(parent) = pending.pop() {
            let dir = work.directory(&Path::new(OUT_DIR).join(&parent))?;
            for child in dir.names()? {
                let child = child?;
                let path = parent.join(&child);
                let Some(name) = path.to_str().filter(|name| check_path(name).is_ok()) else {
                    self.reject(&path, "has a name that is too long, has a backslash or is not UTF-8");
                    continue;
                };
                match dir.force_entry(Path::new(&child)) {
                    Ok(Entry::File(file)) => self.add(name, &file)?,
                    Ok(Entry::Directory(_)) => pending.extend(self.add_directory(name).then_some(path)),
                    Err(ConfinedError::Symlink(_)) => self.reject(&path, "is a symbolic link; copy the file instead"),
                    Err(ConfinedError::Special(_)) => self.reject(&path, "is a device, a FIFO or a socket"),
                    Err(error) => return Err(error.into()),
                }
            }
        }
        Ok(())
    }

    /// Counts a directory against the index, as its reader does. Returns whether it fits.
    fn add_directory(&mut self, name: &str) -> bool {
        let Some(bytes_left) = self.index_bytes_left.checked_sub(ENTRY_BYTES + name.len()) else {
            let mib = INDEX_BYTES_MAX >> 20;
            self.reject(Path::new(""), &format!("has over {mib} MiB of file and directory names; pack them with tar"));
            return false;
        };
        self.index_bytes_left = bytes_left;
        true
    }

    fn add(&mut self, name: &str, file: &File) -> io::Result<()> {
        let metadata = file.metadata()?;
        let is_executable = metadata.mode() & libc::S_IXUSR != 0;
        let index_bytes = ENTRY_BYTES + name.len() * (1 + usize::from(is_executable));
        let hole_bytes = hole_bytes(file, &metadata)?;
        if hole_bytes > self.hole_bytes_left {
            self.reject(Path::new(name), &format!("is sparse, with {} MiB of holes; compress it", hole_bytes >> 20));
        } else if index_bytes > self.index_bytes_left {
            self.reject(Path::new(""), &format!("has over {} files; pack them with tar", self.index.files.len()));
        } else if metadata.len() > self.bytes_left {
            self.fail(Exit::OutputLimit);
        } else {
            self.hole_bytes_left -= hole_bytes;
            self.index_bytes_left -= index_bytes;
            self.bytes_left -= metadata.len();
            self.index.files.insert(name.to_owned(), metadata.len());
            self.index.executables.extend(is_executable.then(|| name.to_owned()));
        }
        Ok(())
    }

    fn reject(&mut self, path: &Path, reason: &str) {
        let name: String = path.to_string_lossy().chars().take(SHOWN_NAME_CHARS_MAX).collect();
        self.fail(Exit::InvalidOutput(format!("out/{} {reason}", name.escape_debug())));
    }

    /// Records the first thing that went wrong.
    fn fail(&mut self, exit: Exit) {
        if self.index.exit == Exit::Code(0) {
            self.index.exit = exit;
        }
    }
}
