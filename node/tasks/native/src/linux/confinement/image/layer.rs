//! Applies an OCI layer (<https://github.com/opencontainers/image-spec/blob/v1.1.0/layer.md>) to
//! the root directory.
//!
//! The result equals that of `umoci unpack --rootless`, with these exceptions:
//! - Nothing gets a setuid bit, a setgid bit or extended attributes.
//! - The devices below `/dev` are left out, because the sandbox has its own. Any other device is an
//!   error.
//! - A name with `..`, and a path through a link that climbs above the root, are errors.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{self, File, Metadata, Permissions};
use std::io::{self, BufRead as _, BufReader, ErrorKind, Read};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};
use std::path::{Component, Path, PathBuf};

use flate2::bufread::MultiGzDecoder;
use mesh30k_ledger::types::{Hash, visible};
use mesh30k_types::failure::Failure;
use rustix::fs::{AtFlags, CWD, FileType, Mode, Timespec, Timestamps};
use tar::{Archive, Entry, EntryType};

use super::links::{self, AboveRoot, is_absent};
use crate::linux::limits::disk;
use crate::protocol::{Launch, UnpackError};

const GZIP_MAGIC: &[u8] = b"\x1f\x8b";
/// A whiteout deletes the name after this prefix from the earlier layers.
const WHITEOUT_PREFIX: &[u8] = b".wh.";
/// This whiteout deletes all that the earlier layers have in its directory.
const OPAQUE_WHITEOUT: &str = ".wh..wh..opq";
/// Maximum size of the headers of one entry, in bytes. The tar reader keeps long names and PAX
/// records in memory.
const HEADER_BYTES_MAX: u64 = 1 << 20;
/// Each entry counts with at least this size, in bytes, so the quota also limits their number.
const ENTRY_BYTES: u64 = 4_096;
/// The cache syncs each file. For a layer with more entries, it is faster to flush the whole file
/// system first.
const UNFLUSHED_ENTRIES_MAX: usize = 1_000;
const BUFFER_BYTES: usize = 128 << 10;
/// An error shows this many characters of a name.
const SHOWN_CHARS_MAX: usize = 200;

/// What the tar reader is reading.
#[derive(Clone, Copy)]
enum Section {
    Headers {
        left_bytes: u64,
    },
    /// The content of a file. Its size has already been counted against the quota.
    Content,
}

/// The decompressed layer. It limits the size of the headers, because a decompression bomb there
/// would not show in any file's size.
struct Stream<'a> {
    inner: Box<dyn Read>,
    section: &'a Cell<Section>,
}

impl Read for Stream<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Section::Headers { left_bytes } = self.section.get() else {
            return self.inner.read(buffer);
        };

        let mut count = self.inner.read(buffer)?;
        // Some tools write neither the padding of the last file nor the zeros that end an archive.
        if count == 0 {
            buffer.fill(0);
            count = buffer.len();
        }

        let too_large = || {
            malformed(&format!(
                "an entry has more than {HEADER_BYTES_MAX} bytes of headers"
            ))
        };
        self.section.set(Section::Headers {
            left_bytes: left_bytes.checked_sub(count as u64).ok_or_else(too_large)?,
        });
        Ok(count)
    }
}

/// Why an entry was not applied.
enum EntryError {
    Io(io::Error),
    Limit(UnpackError),
}

impl From<io::Error> for EntryError {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

struct Layer<'a> {
    launch: &'a Launch,
    section: &'a Cell<Section>,
    left_bytes: u64,
    /// The hashes of the paths that this layer has written, and of their parents. The layer's own
    /// whiteouts do not delete these.
    written: BTreeSet<Hash>,
}

/// Applies a tar file, which may be compressed with gzip. Returns how many bytes it has used of the
/// quota, against which all decompressed bytes count.
///
/// Call it only in a process whose root directory is the image.
pub(super) fn apply(launch: &Launch, file: File, bytes_max: u64) -> Result<u64, UnpackError> {
    let unreadable = |error| explain("cannot read it as a tar file, plain or with gzip", &error);
    let mut file = BufReader::with_capacity(BUFFER_BYTES, file);
    let is_compressed = file.fill_buf().map_err(unreadable)?.starts_with(GZIP_MAGIC);
    let inner: Box<dyn Read> = if is_compressed {
        Box::new(BufReader::with_capacity(
            BUFFER_BYTES,
            MultiGzDecoder::new(file),
        ))
    } else {
        Box::new(file)
    };

    let headers = Section::Headers {
        left_bytes: HEADER_BYTES_MAX,
    };
    let section = Cell::new(headers);
    let mut archive = Archive::new(Stream {
        inner,
        section: &section,
    });
    let mut layer = Layer {
        launch,
        section: &section,
        left_bytes: bytes_max,
        written: BTreeSet::new(),
    };

    for entry in archive.entries().map_err(unreadable)? {
        let mut entry = entry.map_err(unreadable)?;
        match layer.add(&mut entry) {
            Ok(()) => section.set(headers),
            Err(EntryError::Limit(error)) => return Err(error),
            Err(EntryError::Io(error)) => {
                let name: String = String::from_utf8_lossy(&entry.path_bytes())
                    .chars()
                    .take(SHOWN_CHARS_MAX)
                    .collect();
                return Err(explain(&format!("cannot unpack {name:?}"), &error));
            }
        }
    }

    if layer.written.len() > UNFLUSHED_ENTRIES_MAX {
        let flushed = File::open("/").and_then(|root| Ok(rustix::fs::syncfs(root)?));
        flushed.map_err(|error| explain("cannot flush the files", &error))?;
    }
    Ok(bytes_max - layer.left_bytes)
}

impl Layer<'_> {
    fn add(&mut self, entry: &mut Entry<'_, impl Read>) -> Result<(), EntryError> {
        // Headers take no disk space, but decompressing them takes as long as for a file.
        let header_bytes = match self.section.get() {
            Section::Headers { left_bytes } => HEADER_BYTES_MAX - left_bytes,
            Section::Content => 0,
        };
        self.charge(entry.size().saturating_add(header_bytes).max(ENTRY_BYTES))?;

        if entry.header().entry_type().is_pax_global_extensions() {
            return Ok(());
        }
        // The root directory keeps its own mode.
        let Some(path) = resolve_name(&entry.path()?)? else {
            return Ok(());
        };
        let Some((parent, name)) = path.parent().zip(path.file_name()) else {
            return Ok(());
        };

        // Caches such as that of fontconfig depend on the times of directories. So restore the
        // parent's time afterwards: only a directory's own entry may change it.
        let parent_time = metadata(parent)?.map(|dir| Timespec {
            tv_sec: dir.mtime(),
            tv_nsec: dir.mtime_nsec(),
        });
        match name.as_bytes().strip_prefix(WHITEOUT_PREFIX) {
            Some(_) if name == OPAQUE_WHITEOUT => self.remove_earlier(children(parent)?)?,
            Some(b"" | b"." | b"..") => {
                return Err(malformed("it is a whiteout that names no entry").into());
            }
            Some(deleted) => self.remove_earlier(vec![parent.join(OsStr::from_bytes(deleted))])?,
            None => {
                self.create_parents(parent)?;
                self.create(&path, entry)?;
                for written in path.ancestors() {
                    if !self.written.insert(key(written)) {
                        break;
                    }
                }
            }
        }
        if let Some(time) = parent_time {
            set_modified(parent, time)?;
        }
        Ok(())
    }

    /// Deducts `bytes` from the quota. Fails unless both the quota and the disk have room.
    fn charge(&mut self, bytes: u64) -> Result<(), EntryError> {
        self.left_bytes = self
            .left_bytes
            .checked_sub(bytes)
            .ok_or(EntryError::Limit(UnpackError::TooLarge))?;
        disk::check_room(self.launch, Path::new("/"), bytes)
            .map_err(|full| EntryError::Limit(UnpackError::Other(full)))
    }

    /// Creates the directories that the layer implies. One name can imply thousands, so each
    /// counts.
    fn create_parents(&mut self, dir: &Path) -> Result<(), EntryError> {
        let missing: Vec<_> = dir
            .ancestors()
            .take_while(|dir| dir.symlink_metadata().is_err())
            .collect();
        for dir in missing.into_iter().rev() {
            self.charge(ENTRY_BYTES)?;
            fs::create_dir(dir)?;
        }
        Ok(())
    }

    fn create(&self, path: &Path, entry: &mut Entry<'_, impl Read>) -> io::Result<()> {
        let mut kind = entry.header().entry_type();
        // Old archives mark a directory only with a slash.
        if kind.is_file() && entry.path_bytes().ends_with(b"/") {
            kind = EntryType::Directory;
        }

        // Only a directory is merged. Writing into an existing file would change its other hard
        // links.
        match metadata(path)? {
            Some(old) if old.is_dir() && kind.is_dir() => {}
            Some(old) => remove(path, &old)?,
            None => {}
        }

        let mode = entry.header().mode()? & 0o1777;
        match kind {
            EntryType::Directory => fs::create_dir_all(path)?,
            EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => {
                self.write_file(path, entry)?
            }
            EntryType::Symlink => symlink(link_target(entry)?, path)?,
            EntryType::Link => {
                let target = resolve_name(&link_target(entry)?)?
                    .ok_or_else(|| malformed("it links to the root directory"))?;
                // The file keeps its mode and its time.
                return fs::hard_link(target, path);
            }
            EntryType::Fifo => rustix::fs::mknodat(CWD, path, FileType::Fifo, Mode::RUSR, 0)?,
            EntryType::Char | EntryType::Block if path.starts_with("/dev") => return Ok(()),
            EntryType::Char | EntryType::Block => {
                return Err(malformed("it is a device outside /dev"));
            }
            _ => return Err(malformed("its type is not supported")),
        }

        if !kind.is_symlink() {
            fs::set_permissions(path, Permissions::from_mode(mode))?;
        }
        // Python compares the time of a module with that in its bytecode.
        set_modified(
            path,
            Timespec {
                tv_sec: entry.header().mtime()?.cast_signed(),
                tv_nsec: 0,
            },
        )
    }

    fn write_file(&self, path: &Path, entry: &mut Entry<'_, impl Read>) -> io::Result<()> {
        // The tar reader would mistake the sparse map of such a file for its content.
        let mut records = entry.pax_extensions()?.into_iter().flatten().flatten();
        if records.any(|record| record.key_bytes().starts_with(b"GNU.sparse.")) {
            return Err(malformed(
                "it is a sparse file in the PAX format, which is not supported",
            ));
        }
        self.section.set(Section::Content);
        if io::copy(entry, &mut File::create_new(path)?)? < entry.size() {
            return Err(malformed("the layer ends inside it"));
        }
        Ok(())
    }

    /// Removes what the earlier layers have at and below these paths. Entries of this layer stay,
    /// because a whiteout may come after them in the archive.
    fn remove_earlier(&self, mut pending: Vec<PathBuf>) -> io::Result<()> {
        while let Some(path) = pending.pop() {
            match metadata(&path)? {
                Some(old) if !self.written.contains(&key(&path)) => remove(&path, &old)?,
                Some(kept) if kept.is_dir() => pending.extend(children(&path)?),
                _ => {}
            }
        }
        Ok(())
    }
}

/// Returns the path in the image for a name in the layer. It follows all links except the last
/// component. `None` means the root directory.
fn resolve_name(name: &Path) -> io::Result<Option<PathBuf>> {
    if name.components().any(|part| part == Component::ParentDir) {
        return Err(malformed("its name or its target contains `..`"));
    }
    let Some((parent, last)) = name.parent().zip(name.file_name()) else {
        return Ok(None);
    };
    Ok(Some(
        links::resolve(parent, AboveRoot::Fail, Path::to_owned)?.join(last),
    ))
}

fn link_target(entry: &Entry<'_, impl Read>) -> io::Result<PathBuf> {
    Ok(entry
        .link_name()?
        .ok_or_else(|| malformed("it is a link without a target"))?
        .into_owned())
}

fn key(path: &Path) -> Hash {
    Hash::of(path.as_os_str().as_bytes())
}

fn metadata(path: &Path) -> io::Result<Option<Metadata>> {
    match path.symlink_metadata() {
        Err(error) if is_absent(&error) => Ok(None),
        metadata => metadata.map(Some),
    }
}

fn children(dir: &Path) -> io::Result<Vec<PathBuf>> {
    match fs::read_dir(dir) {
        Err(error) if is_absent(&error) => Ok(Vec::new()),
        entries => entries?.map(|entry| Ok(entry?.path())).collect(),
    }
}

fn remove(path: &Path, metadata: &Metadata) -> io::Result<()> {
    if metadata.is_dir() {
        fs::remove_dir_all(path)
    } else {
        fs::remove_file(path)
    }
}

fn set_modified(path: &Path, time: Timespec) -> io::Result<()> {
    let times = Timestamps {
        last_access: time,
        last_modification: time,
    };
    Ok(rustix::fs::utimensat(
        CWD,
        path,
        &times,
        AtFlags::SYMLINK_NOFOLLOW,
    )?)
}

fn malformed(reason: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, reason)
}

/// Classifies an error. After a fault of this host, another host may succeed. A fault of the layer
/// makes the job invalid.
fn explain(what: &str, error: &io::Error) -> UnpackError {
    let is_hosts_fault = matches!(
        error.raw_os_error(),
        Some(
            libc::ENOSPC
                | libc::EDQUOT
                | libc::EIO
                | libc::EROFS
                | libc::ENOMEM
                | libc::EACCES
                | libc::ENFILE
        )
    );
    // The tar reader quotes the bytes of a malformed header.
    let cause = visible(&format!("{:.SHOWN_CHARS_MAX$}", error.to_string())).to_string();
    UnpackError::Other(if is_hosts_fault {
        Failure::failed(format!("{what}: {cause}"))
    } else {
        Failure::invalid(format!(
            "{what}: {cause}; rebuild the image, or use another one"
        ))
    })
}
