//! Storage backends for the sign-log: a locked file on disk, and an in-memory file for tests.

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

/// The storage interface of a sign-log. Appends are not durable until `sync` returns.
pub trait SignFile: Send {
    /// Reads the whole file. Returns `None` if it does not exist.
    fn read_all(&mut self) -> io::Result<Option<Vec<u8>>>;
    /// Appends bytes to the file.
    fn append(&mut self, bytes: &[u8]) -> io::Result<()>;
    /// Blocks until all appended bytes are durable.
    fn sync(&mut self) -> io::Result<()>;
    /// Durably truncates the file to `length` bytes.
    fn truncate(&mut self, length: u64) -> io::Result<()>;
    /// Atomically and durably replaces the file's contents with `bytes`, creating the file if
    /// needed.
    fn replace(&mut self, bytes: &[u8]) -> io::Result<()>;
}

/// Error returned when a sign-log file cannot be locked or opened.
#[derive(Debug, thiserror::Error)]
pub enum SignFileError {
    /// Another process holds the lock.
    #[error(
        "sign-log {path} is in use by process {holder}; stop that process first, because two \
         processes with the same validator key could double-sign"
    )]
    Locked {
        path: String,
        /// Process id of the lock holder, or "unknown".
        holder: String,
    },
    /// An I/O operation failed.
    #[error("sign-log {path} cannot be opened")]
    Io {
        path: String,
        /// The underlying I/O error.
        #[source]
        source: io::Error,
    },
}

/// A sign-log file on disk. The lock is a separate file, because rotation replaces the log file.
#[derive(Debug)]
pub struct DiskSignFile {
    path: PathBuf,
    file: Option<File>,
    // Kept open to hold the lock. The OS releases the lock when the process exits, even after a
    // crash.
    _lock: File,
}

impl DiskSignFile {
    /// Locks `<path>.lock` and opens `path` if it exists. Does not create the log.
    pub fn open(path: &Path) -> Result<Self, SignFileError> {
        let io = |source| SignFileError::Io {
            path: path.display().to_string(),
            source,
        };

        let mut lock = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(beside(path, "lock"))
            .map_err(io)?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                let mut holder = String::new();
                let read = lock.take(32).read_to_string(&mut holder).is_ok();
                let holder = if read && !holder.trim().is_empty() {
                    holder.trim().to_owned()
                } else {
                    "unknown".to_owned()
                };
                return Err(SignFileError::Locked {
                    path: path.display().to_string(),
                    holder,
                });
            }
            Err(TryLockError::Error(source)) => return Err(io(source)),
        }

        // The process id lets a second process name the holder of the lock.
        lock.set_len(0).map_err(io)?;
        lock.write_all(std::process::id().to_string().as_bytes())
            .map_err(io)?;

        let file = match OpenOptions::new().read(true).write(true).open(path) {
            Ok(file) => Some(file),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(source) => return Err(io(source)),
        };
        Ok(Self {
            path: path.to_owned(),
            file,
            _lock: lock,
        })
    }

    fn existing(&mut self) -> io::Result<&mut File> {
        self.file
            .as_mut()
            .ok_or_else(|| io::Error::from(io::ErrorKind::NotFound))
    }
}

impl SignFile for DiskSignFile {
    fn read_all(&mut self) -> io::Result<Option<Vec<u8>>> {
        let Some(file) = self.file.as_mut() else {
            return Ok(None);
        };
        let mut bytes = Vec::new();
        file.seek(SeekFrom::Start(0))?;
        file.read_to_end(&mut bytes)?;
        Ok(Some(bytes))
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        let file = self.existing()?;
        file.seek(SeekFrom::End(0))?;
        file.write_all(bytes)
    }

    fn sync(&mut self) -> io::Result<()> {
        self.existing()?.sync_data()
    }

    fn truncate(&mut self, length: u64) -> io::Result<()> {
        let file = self.existing()?;
        file.set_len(length)?;
        file.sync_all()
    }

    fn replace(&mut self, bytes: &[u8]) -> io::Result<()> {
        let fresh = beside(&self.path, "new");
        let mut file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(true)
            .open(&fresh)?;
        file.write_all(bytes)?;
        file.sync_all()?;
        std::fs::rename(&fresh, &self.path)?;
        // The rename is durable only after the directory is synced.
        let directory = self
            .path
            .parent()
            .filter(|parent| !parent.as_os_str().is_empty());
        File::open(directory.unwrap_or(Path::new(".")))?.sync_all()?;
        self.file = Some(file);
        Ok(())
    }
}

fn beside(path: &Path, extension: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".");
    name.push(extension);
    PathBuf::from(name)
}

/// An in-memory sign-log file that can simulate power loss, for tests and simulation. Clones share
/// the same contents, like two handles to one file.
#[derive(Clone, Debug, Default)]
pub struct MemorySignFile(Arc<Mutex<MemoryBytes>>);

#[derive(Debug, Default)]
struct MemoryBytes {
    current: Option<Vec<u8>>,
    synced: Option<Vec<u8>>,
    syncs_left: Option<u32>,
}

impl MemorySignFile {
    /// Creates a handle to a file that does not exist yet.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a file with these durable contents.
    pub fn with_bytes(bytes: Vec<u8>) -> Self {
        let file = Self::default();
        file.with(|inner| {
            inner.current = Some(bytes.clone());
            inner.synced = Some(bytes);
        });
        file
    }

    /// Returns the durable contents, which survive a power loss.
    pub fn synced(&self) -> Option<Vec<u8>> {
        self.with(|inner| inner.synced.clone())
    }

    /// Simulates a power loss by discarding all unsynced writes.
    pub fn lose_unsynced(&self) {
        self.with(|inner| inner.current = inner.synced.clone());
    }

    /// Makes every sync fail after `count` more successful ones.
    pub fn fail_syncs_after(&self, count: u32) {
        self.with(|inner| inner.syncs_left = Some(count));
    }

    fn with<T>(&self, act: impl FnOnce(&mut MemoryBytes) -> T) -> T {
        act(&mut self.0.lock())
    }
}

impl MemoryBytes {
    fn sync(&mut self) -> io::Result<()> {
        if let Some(left) = self.syncs_left.as_mut() {
            *left = left
                .checked_sub(1)
                .ok_or_else(|| io::Error::other("injected fsync failure"))?;
        }
        self.synced = self.current.clone();
        Ok(())
    }
}

impl SignFile for MemorySignFile {
    fn read_all(&mut self) -> io::Result<Option<Vec<u8>>> {
        Ok(self.with(|inner| inner.current.clone()))
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.with(|inner| match inner.current.as_mut() {
            Some(current) => {
                current.extend_from_slice(bytes);
                Ok(())
            }
            None => Err(io::Error::from(io::ErrorKind::NotFound)),
        })
    }

    fn sync(&mut self) -> io::Result<()> {
        self.with(MemoryBytes::sync)
    }

    fn truncate(&mut self, length: u64) -> io::Result<()> {
        self.with(|inner| {
            if let Some(current) = inner.current.as_mut() {
                current.truncate(usize::try_from(length).unwrap_or(usize::MAX));
            }
            inner.sync()
        })
    }

    fn replace(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.with(|inner| {
            let before = inner.current.replace(bytes.to_vec());
            inner.sync().inspect_err(|_| inner.current = before)
        })
    }
}
