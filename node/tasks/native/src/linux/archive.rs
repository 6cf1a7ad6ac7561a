//! Writes the output archive of a part. All its processes have died, so its files no longer change.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, Metadata};
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use mesh30k_files::confined::{ConfinedDir, ConfinedError, Entry};
use mesh30k_types::blob::check_path;
use mesh30k_types::failure::Failure;
use mesh30k_types::output::{EXIT_TEXT_BYTES_MAX, Exit, INDEX_BYTES_MAX, LogStream, OutputIndex};
use rustix::fs::SeekFrom;

use super::disk;
use super::inputs::open_work_dir;
use crate::part_dir::{PartDir, grant_access};
use crate::protocol::Launch;

const OUT_DIR: &str = "out";
/// The holes of sparse files become zeros in the archive, up to this many.
const HOLE_BYTES_MAX: u64 = 1 << 30;
/// What the index stores for a file besides its name, at most.
const ENTRY_BYTES: usize = 16;
const SHOWN_NAME_CHARS_MAX: usize = 150;

/// Writes the archive and returns the exit in it. If a successful program's file is left out, the exit says why.
pub(super) fn write(launch: &Launch, dir: &PartDir, exit: Exit) -> Result<Exit, Failure> {
    let stdout = dir.log(LogStream::Stdout);
    let stderr = dir.log(LogStream::Stderr);
    let stdout_bytes = metadata(&stdout)?.map_or(0, |log| log.len());
    let stderr_bytes = metadata(&stderr)?.map_or(0, |log| log.len());
    grant_access(&dir.work())?;
    let mut selection = Selection {
        work: open_work_dir(dir)?,
        index: OutputIndex { exit, stdout_bytes, stderr_bytes, files: BTreeMap::new(), executables: BTreeSet::new() },
        bytes_left: launch.limits.written_bytes.unwrap_or(u64::MAX).saturating_sub(stdout_bytes + stderr_bytes),
        hole_bytes_left: HOLE_BYTES_MAX,
        index_bytes_left: INDEX_BYTES_MAX - 2 * EXIT_TEXT_BYTES_MAX,
    };
    selection.walk()?;
    let index = &selection.index;

    let file_bytes: u64 = index.files.values().sum();
    disk::check_last_room(launch, &launch.output, stdout_bytes + stderr_bytes + file_bytes)?;
    let mut archive = File::options().write(true).open(&*launch.output)?;
    archive.write_all(&index.to_bytes())?;
    for (log, bytes) in [(stdout, stdout_bytes), (stderr, stderr_bytes)].into_iter().filter(|(_, bytes)| *bytes > 0) {
        copy_exact(File::open(log)?, bytes, &mut archive)?;
    }
    for (name, bytes) in index.files.iter().filter(|(_, bytes)| **bytes > 0) {
        copy_exact(selection.open(name)?, *bytes, &mut archive)?;
    }
    Ok(selection.index.exit)
}

fn copy_exact(source: File, bytes: u64, archive: &mut File) -> io::Result<()> {
    if io::copy(&mut source.take(bytes), archive)? < bytes { Err(ErrorKind::UnexpectedEof.into()) } else { Ok(()) }
}

fn metadata(path: &Path) -> io::Result<Option<Metadata>> {
    match path.symlink_metadata() {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        metadata => metadata.map(Some),
    }
}

fn hole_bytes(file: &File, metadata: &Metadata) -> io::Result<u64> {
    let missing_bytes = metadata.len() - disk::stored_bytes(metadata);
    // A file also has fewer blocks if the file system compresses it.
    let is_sparse = missing_bytes > 0 && rustix::fs::seek(file, SeekFrom::Hole(0))? < metadata.len();
    Ok(if is_sparse { missing_bytes } else { 0 })
}

/// The files that go into the archive, and the room that remains.
struct Selection {
    work: ConfinedDir,
    index: OutputIndex,
    bytes_left: u64,
    hole_bytes_left: u64,
    index_bytes_left: usize,
}

impl Selection {
    fn walk(&mut self) -> io::Result<()> {
        let mut pending = Vec::new();
        match self.work.force_entry(Path::new(OUT_DIR)) {
            Ok(Entry::Directory(_)) => pending.push(PathBuf::new()),
            Err(error) if error.is_not_found() => {}
            Err(ConfinedError::Io(error)) => return Err(error),
            _ => self.reject(Path::new(""), "is no longer a directory"),
        }
        // Paths wait here instead of open directories, which could use up the file descriptors.
        while let Some(parent) = pending.pop() {
            let dir = self.work.directory(&Path::new(OUT_DIR).join(&parent))?;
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

    fn open(&self, name: &str) -> io::Result<File> {
        Ok(self.work.file(&Path::new(OUT_DIR).join(name))?)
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
