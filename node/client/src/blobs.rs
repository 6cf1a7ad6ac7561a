//! Uploads and downloads of blobs: files and directories that are named by their BLAKE3 hash.
//!
//! All methods need the owner token. They stream in constant memory and have no timeout. An upload
//! is skipped if the node already has the blob, and a download is verified against the hash.
//!
//! The node keeps an upload for at least an hour, or until a task has used it. Pin a blob to keep
//! it for longer.

mod directory;
mod download;
mod file_cache;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use mesh30k_api::blobs::{
    BATCH_BLOBS_MAX, BATCH_BODY_BYTES_MAX, BlobBatch, BlobFetch, BlobList, BlobPin, BlobQuery,
    BlobRefs, BlobRow,
};
use mesh30k_api::calls::Content;
use mesh30k_api::routes;
use mesh30k_ledger::types::{Hash, NodeId};
use mesh30k_types::blob::{BlobRef, TimedEntry, Tree, TreeEntry};
use ureq::http::StatusCode;
use ureq::http::header::CONTENT_LENGTH;
use ureq::{AsSendBody, SendBody};

pub use self::directory::{Candidate, Directory, LocalEntry, LocalTree, Selection};
pub(crate) use self::directory::{is_executable, modified_ns};
pub use self::file_cache::FileCache;
use crate::{ApiClient, ClientError, in_parallel};

/// Maximum number of blobs per request that asks which ones the node lacks.
const BATCH_MAX: usize = 10_000;
/// Number of concurrent uploads. The HTTP client keeps this many idle connections to a node.
const UPLOADS_MAX: usize = 3;
/// A blob up to this size is sent from memory, which takes fewer system calls than a stream.
const SMALL_FILE_BYTES_MAX: u64 = 1 << 20;
/// Blobs up to this size are uploaded in batches.
const BATCHED_BLOB_BYTES_MAX: u64 = 64 << 10;
/// Maximum total size of the blobs in one batch. JSON encoding can expand each byte to six.
const BATCH_BYTES_MAX: u64 = BATCH_BODY_BYTES_MAX as u64 / 8;

/// The entries of a [`LocalTree`] with their contents.
#[derive(Debug, Default)]
pub struct HashedTree {
    pub entries: BTreeMap<String, TimedEntry>,
    /// The names of the files whose local path is a symbolic link.
    pub followed: BTreeSet<String>,
}

impl ApiClient {
    /// Stores `bytes` on the node.
    ///
    /// # Errors
    /// Fails if the node is unreachable or has no room.
    pub fn put_blob_bytes(&self, bytes: &[u8]) -> Result<BlobRef, ClientError> {
        let blob = BlobRef::of(bytes);
        if self.missing_blobs(vec![blob])?.is_empty() {
            Ok(blob)
        } else {
            self.upload(bytes)
        }
    }

    /// Stores many blobs, with far fewer round trips than [`Self::put_blob_bytes`]. Returns their
    /// names in order.
    ///
    /// # Errors
    /// Fails if the node is unreachable or has no room.
    pub fn put_blob_batch(&self, contents: &[Vec<u8>]) -> Result<Vec<BlobRef>, ClientError> {
        let blobs: Vec<BlobRef> = contents.iter().map(|bytes| BlobRef::of(bytes)).collect();
        let sources: BTreeMap<BlobRef, &[u8]> = blobs
            .iter()
            .copied()
            .zip(contents.iter().map(Vec::as_slice))
            .collect();
        self.put_missing(
            &sources,
            |_, bytes| Ok(bytes.to_vec()),
            |_, bytes| self.upload(bytes).map(drop),
        )?;
        Ok(blobs)
    }

    /// Stores the files of `tree`, but not its listing. Returns the entries of that listing.
    ///
    /// # Errors
    /// Same as [`Self::put_blob_file`].
    pub fn put_blob_files(
        &self,
        tree: &LocalTree,
    ) -> Result<BTreeMap<String, TreeEntry>, ClientError> {
        self.put_timed_blob_files(tree, &FileCache::default())
            .map(without_times)
    }

    /// Like [`Self::put_blob_files`], but also returns the modification times. It reads a file only
    /// if `cache` or the node lacks it.
    ///
    /// # Errors
    /// Same as [`Self::put_blob_file`].
    pub fn put_timed_blob_files(
        &self,
        tree: &LocalTree,
        cache: &FileCache,
    ) -> Result<HashedTree, ClientError> {
        let hashed = hash_entries(tree, cache)?;
        let files = tree
            .values()
            .zip(hashed.entries.values())
            .filter_map(|(local, (entry, _))| match local {
                LocalEntry::File(path) => Some((entry.content()?, path.as_path())),
                LocalEntry::Directory { .. } | LocalEntry::Link { .. } => None,
            });
        self.put_files(&files.collect())?;
        Ok(hashed)
    }

    /// Stores everything that `reader` returns. The hash is not known in advance, so the upload is
    /// never skipped.
    ///
    /// # Errors
    /// Fails if the node is unreachable or has no room, or if the reader fails.
    pub fn put_blob_stream(&self, reader: &mut dyn Read) -> Result<BlobRef, ClientError> {
        self.upload(SendBody::from_reader(reader))
    }

    /// Stores a file on the node. The file may also be a pipe.
    ///
    /// # Errors
    /// Also fails if the file cannot be read, or changes during the upload.
    pub fn put_blob_file(&self, path: &Path) -> Result<BlobRef, ClientError> {
        let mut file = File::open(path).map_err(file_error(path))?;
        let metadata = file.metadata().map_err(file_error(path))?;
        if !metadata.is_file() && !metadata.is_dir() {
            return self.put_blob_stream(&mut file);
        }
        let blob = hash_file(&file).map_err(file_error(path))?;
        self.put_files(&BTreeMap::from([(blob, path)]))
            .map(|()| blob)
    }

    /// Stores the `files` of a directory, and returns the name of their listing. Of the metadata,
    /// only the executable bit is stored.
    ///
    /// # Errors
    /// Same as [`Self::put_blob_file`].
    pub fn put_blob_directory(
        &self,
        dir: &Path,
        files: &LocalTree,
    ) -> Result<BlobRef, ClientError> {
        let tree = Tree::new(self.put_blob_files(files)?).map_err(file_error(dir))?;
        self.put_blob_bytes(&tree.to_bytes())
    }

    /// Lists pinned blobs and hosted replicas. With `all`, also lists recently used blobs that are
    /// not pinned.
    pub fn blobs(&self, all: bool) -> Result<BlobList, ClientError> {
        self.call(routes::BLOBS.query(&BlobQuery { all }))
    }

    /// Describes a blob that the node has. Here and below, `hash` may be abbreviated.
    ///
    /// # Errors
    /// Fails with status 404 if the node does not have the blob.
    pub fn blob(&self, hash: &str) -> Result<BlobRow, ClientError> {
        self.call(routes::BLOB.at(hash))
    }

    /// Returns the name of the blob with this hash, if the node has it or can restore it.
    pub fn find_blob(&self, hash: &Hash) -> Result<Option<BlobRef>, ClientError> {
        match self.blob(&hash.to_string()) {
            Ok(row) if row.is_complete && row.replica_for.is_none() => Ok(Some(row.blob)),
            Ok(_) => Ok(Some(self.fetch_blob(&hash.to_string(), None)?.blob)),
            Err(ClientError::Refused(problem)) if problem.status == 404 => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Makes the node fetch a file or directory that another node shares, unless it has it already.
    /// Waits for the result.
    ///
    /// # Errors
    /// Fails if no node shares the blob, or if the download fails.
    pub fn fetch_blob(&self, hash: &str, from: Option<NodeId>) -> Result<BlobRow, ClientError> {
        self.call_without_timeout(routes::FETCH_BLOB.at(hash).with(&BlobFetch {
            from,
            is_public_only: false,
        }))
    }

    /// Like [`Self::fetch_blob`], but fetches only what is public.
    ///
    /// # Errors
    /// Also fails if the blob is shared only with certain nodes.
    pub fn fetch_public_blob(
        &self,
        hash: &str,
        from: Option<NodeId>,
    ) -> Result<BlobRow, ClientError> {
        self.call_without_timeout(routes::FETCH_BLOB.at(hash).with(&BlobFetch {
            from,
            is_public_only: true,
        }))
    }

    /// Pins a blob, or replaces the settings of its pin. The node makes the replicas in the
    /// background.
    ///
    /// # Errors
    /// Fails if the node does not have the blob, or a setting exceeds its limit.
    pub fn pin_blob(&self, hash: &str, pin: &BlobPin) -> Result<BlobRow, ClientError> {
        self.call_without_timeout(routes::PIN_BLOB.at(hash).with(pin))
    }

    /// Removes a blob's pin and replicas.
    ///
    /// # Errors
    /// Fails if the node does not have the blob.
    pub fn unpin_blob(&self, hash: &str) -> Result<BlobRef, ClientError> {
        self.call(routes::UNPIN_BLOB.at(hash))
    }

    /// Deletes a blob and its replicas.
    ///
    /// # Errors
    /// Fails if the node does not have the blob, or a task is using it.
    pub fn remove_blob(&self, hash: &str) -> Result<BlobRef, ClientError> {
        self.call(routes::REMOVE_BLOB.at(hash))
    }

    fn put_files(&self, files: &BTreeMap<BlobRef, &Path>) -> Result<(), ClientError> {
        let mut result =
            self.put_missing(files, read_file, |blob, path| self.upload_file(blob, path));

        // The node knows only hashes, so add the file name to its error message.
        if let Err(ClientError::Refused(problem)) = &mut result
            && problem.status == StatusCode::CONFLICT.as_u16()
            && let Some((blob, path)) = files.iter().max_by_key(|(blob, _)| blob.size)
        {
            let others = if files.len() > 1 {
                " and the smaller files"
            } else {
                ""
            };
            problem.detail = format!(
                "cannot store {} ({} bytes){others}: {}",
                path.display(),
                blob.size,
                problem.detail
            );
        }

        result
    }

    fn upload_file(&self, blob: BlobRef, path: &Path) -> Result<(), ClientError> {
        let stored = if blob.size <= SMALL_FILE_BYTES_MAX {
            self.upload(read_file(blob, path)?.as_slice())?
        } else {
            // A file that has shrunk is padded, so that its hash shows the change.
            let file = File::open(path).map_err(file_error(path))?;
            let mut content = file.chain(io::repeat(0)).take(blob.size);
            self.upload_with_size(SendBody::from_reader(&mut content), Some(blob.size))?
        };
        check_unchanged(path, blob, stored)
    }

    /// Sends, concurrently, each of `sources` that the node lacks: the small ones in batches with
    /// `read`, and the others with `upload`.
    fn put_missing<S: Sync + ?Sized>(
        &self,
        sources: &BTreeMap<BlobRef, &S>,
        read: impl Fn(BlobRef, &S) -> Result<Vec<u8>, ClientError> + Sync,
        upload: impl Fn(BlobRef, &S) -> Result<(), ClientError> + Sync,
    ) -> Result<(), ClientError> {
        let send = |request: &[(BlobRef, &S)]| -> Result<(), ClientError> {
            if let [(blob, source)] = request {
                return upload(*blob, source);
            }
            let contents = request
                .iter()
                .map(|(blob, source)| read(*blob, source).map(Content::new));
            let batch = BlobBatch {
                contents: contents.collect::<Result<_, _>>()?,
            };
            self.call_without_timeout(routes::UPLOAD_BLOB_BATCH.with(&batch))
                .map(drop)
        };

        let blobs: Vec<BlobRef> = sources.keys().copied().collect();
        let batches = blobs
            .chunks(BATCH_MAX)
            .map(|batch| self.missing_blobs(batch.to_vec()));
        let batches = batches.collect::<Result<Vec<_>, _>>()?;

        if batches.len() > 1 {
            // The node has checked its free space for each batch separately. Asking about a dummy
            // blob of the total size checks that they all fit together.
            let size = batches
                .iter()
                .flatten()
                .map(|blob| blob.size)
                .fold(0, u64::saturating_add);
            self.missing_blobs(vec![BlobRef {
                hash: Hash::ZERO,
                size,
            }])?;
        }

        for missing in batches {
            let requests = into_requests(
                missing
                    .into_iter()
                    .filter_map(|blob| Some((blob, *sources.get(&blob)?))),
            );

            let shares: Vec<_> = requests
                .chunks(requests.len().div_ceil(UPLOADS_MAX).max(1))
                .collect();
            let results = in_parallel(&shares, |share| -> Result<(), ClientError> {
                for request in share.iter() {
                    send(request)?;
                }
                Ok(())
            });
            results.into_iter().collect::<Result<(), _>>()?;
        }
        Ok(())
    }

    /// Returns the `blobs` that the node lacks. The node protects the others from eviction as if
    /// they had just been uploaded.
    ///
    /// # Errors
    /// Fails if the node is unreachable, or has no room for the missing ones.
    pub fn missing_blobs(&self, blobs: Vec<BlobRef>) -> Result<Vec<BlobRef>, ClientError> {
        Ok(self
            .call_without_timeout(routes::PREPARE_UPLOAD.with(&BlobRefs { blobs }))?
            .blobs)
    }

    fn upload(&self, body: impl AsSendBody) -> Result<BlobRef, ClientError> {
        self.upload_with_size(body, None)
    }

    /// Without a `size`, ureq sends a reader in chunks of 10 KiB, each of which wakes the node.
    fn upload_with_size(
        &self,
        body: impl AsSendBody,
        size: Option<u64>,
    ) -> Result<BlobRef, ClientError> {
        let mut request = self.post_once(routes::UPLOAD_BLOB.path())?;
        if let Some(size) = size {
            request = request.header(CONTENT_LENGTH, size);
        }
        let request = request
            .content_type("application/octet-stream")
            .config()
            .timeout_global(None)
            .build();
        self.read(routes::UPLOAD_BLOB.path(), request.send(body))
    }
}

/// Returns the name that [`ApiClient::put_blob_directory`] would, without storing anything.
///
/// # Errors
/// Fails if a file cannot be read.
pub fn directory_ref(dir: &Path, files: &LocalTree) -> Result<BlobRef, ClientError> {
    let hashed = hash_entries(files, &FileCache::default())?;
    let tree = Tree::new(without_times(hashed)).map_err(file_error(dir))?;
    Ok(BlobRef::of(&tree.to_bytes()))
}

/// Returns the name that a file would have as a blob, without storing it.
///
/// # Errors
/// Fails if it cannot be read.
pub fn blob_ref(path: &Path) -> Result<BlobRef, ClientError> {
    File::open(path)
        .and_then(|file| hash_file(&file))
        .map_err(file_error(path))
}

/// Groups small blobs into batches. Each large blob gets a request of its own.
fn into_requests<S>(blobs: impl Iterator<Item = (BlobRef, S)>) -> Vec<Vec<(BlobRef, S)>> {
    let mut requests = Vec::new();
    let mut batch = Vec::new();
    let mut batch_bytes = 0;
    for (blob, source) in blobs {
        if blob.size > BATCHED_BLOB_BYTES_MAX {
            requests.push(vec![(blob, source)]);
            continue;
        }
        if batch.len() == BATCH_BLOBS_MAX || batch_bytes + blob.size > BATCH_BYTES_MAX {
            requests.push(std::mem::take(&mut batch));
            batch_bytes = 0;
        }
        batch_bytes += blob.size;
        batch.push((blob, source));
    }
    if !batch.is_empty() {
        requests.push(batch);
    }
    requests
}

/// Reads a small file, which must still have the content `blob`.
fn read_file(blob: BlobRef, path: &Path) -> Result<Vec<u8>, ClientError> {
    let mut bytes = Vec::with_capacity(blob.size as usize);
    File::open(path)
        .and_then(|file| file.take(blob.size).read_to_end(&mut bytes))
        .map_err(file_error(path))?;
    check_unchanged(path, blob, BlobRef::of(&bytes))?;
    Ok(bytes)
}

fn check_unchanged(path: &Path, hashed: BlobRef, sent: BlobRef) -> Result<(), ClientError> {
    if sent == hashed {
        Ok(())
    } else {
        Err(file_error(path)(
            "the file changed during the upload; try again",
        ))
    }
}

fn without_times(hashed: HashedTree) -> BTreeMap<String, TreeEntry> {
    hashed
        .entries
        .into_iter()
        .map(|(name, (entry, _))| (name, entry))
        .collect()
}

fn hash_entries(tree: &LocalTree, cache: &FileCache) -> Result<HashedTree, ClientError> {
    let mut entries = Vec::with_capacity(tree.len());
    let mut followed = BTreeSet::new();
    for (name, local) in tree {
        let (entry, is_followed) = local.hash(cache)?;
        entries.push((name.clone(), entry));
        if is_followed {
            followed.insert(name.clone());
        }
    }
    Ok(HashedTree {
        entries: BTreeMap::from_iter(entries),
        followed,
    })
}

fn hash_file(file: &File) -> io::Result<BlobRef> {
    let mut hasher = blake3::Hasher::new();
    hasher.update_reader(file)?;
    Ok(BlobRef {
        hash: Hash(*hasher.finalize().as_bytes()),
        size: hasher.count(),
    })
}

/// Returns a function that turns a reason into an error about `path`.
pub(crate) fn file_error<E: Display>(path: &Path) -> impl FnOnce(E) -> ClientError {
    move |reason| ClientError::File {
        path: path.to_owned(),
        reason: reason.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Write as _};
    use std::net::{TcpListener, TcpStream};

    use super::*;

    /// Answers one upload, which must state its length, with the name of its body.
    fn answer_upload(mut stream: TcpStream) {
        let mut reader = BufReader::new(&stream);
        let lines = reader.by_ref().lines().map(Result::unwrap);
        let head = Vec::from_iter(lines.take_while(|line| !line.is_empty()));
        let length = head
            .iter()
            .find_map(|line| line.strip_prefix("content-length: "));

        let mut body = vec![0; length.unwrap().parse().unwrap()];
        reader.read_exact(&mut body).unwrap();
        let answer = serde_json::to_string(&BlobRef::of(&body)).unwrap();
        write!(
            stream,
            "HTTP/1.1 200 -\r\nConnection: close\r\n\r\n{answer}"
        )
        .unwrap();
    }

    #[test]
    fn large_file_is_sent_with_its_length_and_must_not_shrink() {
        let content = vec![7; 2 * SMALL_FILE_BYTES_MAX as usize];
        let file = tempfile::NamedTempFile::new().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = ApiClient::new(&listener.local_addr().unwrap().to_string()).with_token("any");
        #[expect(clippy::disallowed_methods, reason = "a thread of the test")]
        std::thread::spawn(move || listener.incoming().flatten().for_each(answer_upload));
        let upload = |on_disk: &[u8]| {
            std::fs::write(file.path(), on_disk).unwrap();
            client.upload_file(BlobRef::of(&content), file.path())
        };

        upload(&content).unwrap();
        let error = upload(&content[1..]).unwrap_err().to_string();
        assert!(error.contains("changed during the upload"), "{error}");
    }

    #[test]
    fn small_blobs_share_requests_within_both_limits() {
        let lengths = |sizes: Vec<u64>| -> Vec<usize> {
            let blobs = sizes.into_iter().map(|size| {
                (
                    BlobRef {
                        size,
                        ..BlobRef::of(b"")
                    },
                    (),
                )
            });
            into_requests(blobs).iter().map(Vec::len).collect()
        };
        assert_eq!(lengths(vec![1; 2_001]), [1_000, 1_000, 1]);
        assert_eq!(lengths(vec![BATCHED_BLOB_BYTES_MAX; 20]), [16, 4]);
        assert_eq!(lengths(vec![1, BATCHED_BLOB_BYTES_MAX + 1, 1]), [1, 2]);
        assert!(lengths(Vec::new()).is_empty());
    }
}
