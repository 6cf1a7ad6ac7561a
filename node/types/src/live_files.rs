//! Queries about the files of a running native job. They pass from a client through the requester
//! to the host.

use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::MetadataExt as _;

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::output::INDEX_ENTRY_BYTES;

/// Maximum size of a [`FileList`] or a [`FileChunk`], in bytes.
pub const ANSWER_BYTES_MAX: usize = 512 << 10;

/// A query. Its paths are relative to the job's working directory.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum FileQuery {
    /// Lists the files that the job has created or changed, at or below a path. The empty path
    /// selects all.
    List {
        below: String,
    },
    Read {
        path: String,
        offset: u64,
    },
}

/// The answer to the [`FileQuery`] of the same name.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum FileAnswer {
    List(FileList),
    Read(FileChunk),
}

/// The files that a job has created or changed so far.
#[derive(
    Clone,
    Debug,
    Default,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct FileList {
    pub files: Vec<ListedFile>,
    /// Number of further files, for which the list had no room.
    pub omitted: u64,
}

/// One entry of a [`FileList`].
#[derive(
    Clone,
    Debug,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct ListedFile {
    pub path: String,
    pub bytes: u64,
}

/// A piece of a file.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct FileChunk {
    pub bytes: Vec<u8>,
    /// The size of the whole file.
    pub file_bytes: u64,
    /// Two pieces with different versions may not belong together.
    pub version: u64,
}

/// Collects a [`FileList`] of at most [`ANSWER_BYTES_MAX`].
#[derive(Debug, Default)]
pub struct FileListBuilder {
    list: FileList,
    list_bytes: usize,
}

impl FileListBuilder {
    /// Adds a file, or counts it as omitted.
    pub fn add(&mut self, path: &str, bytes: u64) {
        self.list_bytes = self
            .list_bytes
            .saturating_add(INDEX_ENTRY_BYTES)
            .saturating_add(path.len());
        if self.list_bytes <= ANSWER_BYTES_MAX {
            self.list.files.push(ListedFile {
                path: path.to_owned(),
                bytes,
            });
        } else {
            self.list.omitted = self.list.omitted.saturating_add(1);
        }
    }

    /// Returns the list, sorted by path.
    pub fn build(mut self) -> FileList {
        self.list
            .files
            .sort_by(|left, right| left.path.cmp(&right.path));
        self.list
    }
}

impl FileChunk {
    /// Reads up to [`ANSWER_BYTES_MAX`] from `offset`.
    pub fn read(mut file: &File, offset: u64) -> io::Result<Self> {
        let mut bytes = Vec::new();
        file.seek(SeekFrom::Start(offset))?;
        file.take(ANSWER_BYTES_MAX as u64).read_to_end(&mut bytes)?;
        let metadata = file.metadata()?;
        let changed_ns = metadata
            .ctime()
            .wrapping_mul(1_000_000_000)
            .wrapping_add(metadata.ctime_nsec());
        Ok(Self {
            bytes,
            file_bytes: metadata.len(),
            version: changed_ns.cast_unsigned(),
        })
    }
}
