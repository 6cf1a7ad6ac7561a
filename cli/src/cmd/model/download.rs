//! Resumable downloads of models and of llama.cpp.
//!
//! A download is a file in the user's cache, named by its checksum. It continues where it stopped,
//! after a broken connection and when the command runs again.

use std::fs::{self, File, TryLockError};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::thread;

use anyhow::{Context as _, Result, anyhow, bail};
use mesh30k_api::status::DiskRow;
use mesh30k_backoff::Backoff;
use mesh30k_chain::database::disk;
use mesh30k_client::ApiClient;
use mesh30k_runtime::disk::DiskReading;
use sha2::{Digest as _, Sha256};

use super::hub::{Hub, HubFile};
use crate::exit::RefusedError;
use crate::files::cache_folder;
use crate::output::note;
use crate::progress::Progress;
use crate::units::size;

/// Maximum number of consecutive requests that deliver nothing.
const ATTEMPTS_MAX: u32 = 6;
/// Delay after a request that delivered nothing.
const RETRY_BACKOFF: Backoff = Backoff::from_millis(1_000, 5_000);
const BUFFER_BYTES: usize = 256 << 10;
/// Two disks of the same size count as the same disk if their free space differs by less than this.
/// The tolerance is needed because the node's reading is not current.
const SAME_DISK_BYTES: u64 = 1 << 30;

/// A file in the cache. It is locked against other processes until this value is dropped.
pub(super) struct Download {
    path: PathBuf,
    content: File,
    done_bytes: u64,
    checksum: Checksum,
}

/// Computes the SHA-256 checksum of what is written to it.
#[derive(Default)]
pub(super) struct Checksum(Sha256);

impl Download {
    /// Downloads what the cache lacks of `file`, and verifies all of it.
    pub(super) fn complete(hub: &Hub, file: &HubFile) -> Result<Self> {
        let HubFile {
            source,
            bytes,
            sha256,
            ..
        } = file;

        let mut download = Self::open(file)?;
        match download.done_bytes {
            0 => note(format_args!("Downloading {source} ({}).", size(*bytes))),
            done => note(format_args!(
                "Resuming {source} at {} of {}.",
                size(done),
                size(*bytes)
            )),
        }

        download.receive(hub, file).with_context(|| {
            let done = size(download.done_bytes);
            format!(
                "the download stopped at {done} of {}; repeat the command to resume it",
                size(*bytes)
            )
        })?;

        let found = download.checksum.digits();
        if found != *sha256 {
            download.remove()?;
            bail!("{source} has the SHA-256 checksum {found} instead of {sha256}; try again");
        }
        Ok(download)
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn remove(&self) -> Result<()> {
        fs::remove_file(&self.path)
            .with_context(|| format!("cannot remove {}", self.path.display()))
    }

    fn open(file: &HubFile) -> Result<Self> {
        let path = cache_folder("downloads")?.join(&file.sha256);
        let failure = || format!("cannot open {}", path.display());
        let mut content = File::options()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(&path)
            .with_context(failure)?;

        match content.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => bail!(
                "another command is downloading {}; wait for it",
                file.source
            ),
            Err(TryLockError::Error(error)) => return Err(error).with_context(failure),
        }

        let mut checksum = Checksum::default();
        // This also moves the file's position to its end.
        let done_bytes = io::copy(&mut content, &mut checksum).with_context(failure)?;
        Ok(Self {
            path,
            content,
            done_bytes,
            checksum,
        })
    }

    fn receive(&mut self, hub: &Hub, file: &HubFile) -> Result<()> {
        let mut progress = Progress::of_bytes(self.done_bytes, file.bytes);
        let mut failures = 0;
        while self.done_bytes < file.bytes {
            let before = self.done_bytes;
            let failure = match rest_of(hub, file, before) {
                Ok(body) => {
                    self.save(body, &mut progress)
                        .with_context(|| self.write_failure(file))?;
                    anyhow!("the server sent no data")
                }
                // Do not retry a download's first request, so that an error such as a wrong token
                // shows at once.
                Err(error) if before == 0 && failures == 0 => return Err(error),
                Err(error) => error,
            };

            // Only attempts that make no progress count as failures.
            if self.done_bytes > before {
                failures = 0;
            } else if failures + 1 < ATTEMPTS_MAX {
                thread::sleep(RETRY_BACKOFF.delay(failures));
                failures += 1;
            } else {
                return Err(failure);
            }
        }

        Ok(())
    }

    /// Writes `body` to the file until it ends or its connection breaks. Fails only if the disk
    /// does.
    fn save(&mut self, mut body: impl Read, progress: &mut Progress) -> io::Result<()> {
        let mut buffer = vec![0; BUFFER_BYTES];
        while let Ok(count @ 1..) = body.read(&mut buffer) {
            let received = &buffer[..count];
            self.content.write_all(received)?;
            self.checksum.write_all(received)?;
            self.done_bytes += count as u64;
            progress.show(self.done_bytes);
        }
        Ok(())
    }

    fn write_failure(&self, file: &HubFile) -> String {
        let rest = size(file.bytes.saturating_sub(self.done_bytes));
        let path = self.path.display();
        match disk::read(&self.path) {
            Ok(disk) => format!(
                "cannot write {rest} more to {path}, whose disk has {} free",
                size(disk.free_bytes)
            ),
            Err(_) => format!("cannot write {rest} more to {path}"),
        }
    }
}

/// Fails before a download if there is no room for `files`, which are first in the cache and then
/// also on the node.
pub(super) fn check_disks<'a>(
    node: &ApiClient,
    files: impl Iterator<Item = &'a HubFile>,
) -> Result<()> {
    let folder = cache_folder("downloads")?;
    let mut total_bytes = 0_u64;
    let mut missing_bytes = 0_u64;
    for file in files {
        // Any other fault than a missing file is reported when the download opens it.
        let cached_bytes =
            fs::metadata(folder.join(&file.sha256)).map_or(0, |metadata| metadata.len());
        total_bytes = total_bytes.saturating_add(file.bytes);
        missing_bytes = missing_bytes.saturating_add(file.bytes.saturating_sub(cached_bytes));
    }

    // The node may have some of the files already, and checks its own disk before it stores the
    // others.
    if missing_bytes == 0 {
        return Ok(());
    }

    let cache = disk::read(&folder)
        .with_context(|| format!("cannot read the free space in {}", folder.display()))?;
    // The node's status describes the disk of the ledger, and the blobs may be on another one.
    let blobs = node.blobs(false)?;
    let store = DiskRow {
        free_bytes: blobs.disk_free_bytes,
        total_bytes: blobs.disk_total_bytes,
        ..node.status()?.disk
    };

    Ok(check_space(
        &folder,
        cache,
        missing_bytes,
        &store,
        total_bytes,
    )?)
}

/// Checks that the disk of the cache in `folder` can take `missing_bytes`, and that of the node's
/// blobs `total_bytes`.
fn check_space(
    folder: &Path,
    cache: DiskReading,
    missing_bytes: u64,
    node: &DiskRow,
    total_bytes: u64,
) -> Result<(), RefusedError> {
    // Infer from its size and its free space whether the cache is on the node's disk.
    let is_one_disk = cache.total_bytes == node.total_bytes
        && cache.free_bytes.abs_diff(node.free_bytes) < SAME_DISK_BYTES;
    let node_bytes = total_bytes.saturating_add(node.reserve_bytes);
    let (needed_bytes, purpose) = if is_one_disk {
        (
            missing_bytes.saturating_add(node_bytes),
            "the download, the node's copy and the node's reserve need",
        )
    } else {
        (missing_bytes, "the download needs")
    };
    let has_node_room = node.free_bytes >= node_bytes;

    if cache.free_bytes < needed_bytes {
        let alternative = if has_node_room {
            ", or set XDG_CACHE_HOME to a directory on another disk"
        } else {
            ""
        };
        return Err(RefusedError(format!(
            "{purpose} {} on the disk of {}, which has {} free; free up disk space{alternative}",
            size(needed_bytes),
            folder.display(),
            size(cache.free_bytes)
        )));
    }

    if !has_node_room {
        return Err(RefusedError(format!(
            "the node needs {} of disk space for the model and its own reserve, but has {} free; \
             free up disk space",
            size(node_bytes),
            size(node.free_bytes)
        )));
    }
    Ok(())
}

/// Requests the content of `file` from byte `start`.
fn rest_of(hub: &Hub, file: &HubFile, start: u64) -> Result<io::Take<ureq::BodyReader<'static>>> {
    let response = hub.get(&file.url, start)?;
    let is_partial = response.status() == 206;
    let mut body = response.into_body().into_reader();
    if !is_partial {
        let mut already_received = Read::take(&mut body, start);
        io::copy(&mut already_received, &mut io::sink())
            .context("the server cannot resume a download")?;
    }
    Ok(body.take(file.bytes.saturating_sub(start)))
}

impl Checksum {
    /// Returns the checksum in hexadecimal.
    pub(super) fn digits(&self) -> String {
        hex::encode(self.0.clone().finalize())
    }
}

impl Write for Checksum {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_disk_needs_room_for_two_copies() {
        let check =
            |cache_total_gib: u64, cache_free_gib: u64, missing_gib: u64, node_free_gib: u64| {
                let cache = DiskReading {
                    free_bytes: cache_free_gib << 30,
                    total_bytes: cache_total_gib << 30,
                };
                let free_bytes = node_free_gib << 30;
                let node = DiskRow {
                    free_bytes,
                    total_bytes: 100 << 30,
                    reserve_bytes: 1 << 30,
                    ..DiskRow::default()
                };
                check_space(
                    Path::new("/cache"),
                    cache,
                    missing_gib << 30,
                    &node,
                    10 << 30,
                )
                .map_err(|error| error.0)
            };
        assert!(
            check(100, 21, 10, 21).is_ok()
                && check(100, 12, 1, 12).is_ok()
                && check(50, 10, 10, 11).is_ok()
        );
        assert!(
            check(100, 20, 10, 20)
                .unwrap_err()
                .contains("21.0 GiB on the disk of /cache, which has 20.0 GiB")
        );
        assert!(
            check(50, 9, 10, 90)
                .unwrap_err()
                .starts_with("the download needs 10.0 GiB")
        );
        assert!(
            check(50, 40, 10, 10)
                .unwrap_err()
                .starts_with("the node needs 11.0 GiB")
        );
    }
}
