//! Files and directories of the virtual file system.

use std::collections::BTreeMap;

use mesh30k_types::blob::BlobRef;

use super::abi::{FILETYPE_DIRECTORY, FILETYPE_REGULAR_FILE};

/// The time at which every program starts, in nanoseconds since 1970: 2020-01-01 00:00 UTC.
pub(super) const START_TIME_NS: u64 = 1_577_836_800_000_000_000;

/// An inode number. Numbers are assigned in order of creation and never reused.
pub(super) type Ino = u64;

pub(super) enum Content {
    Directory(BTreeMap<String, Ino>),
    /// A file of a mount, or stdin. It is read from the host on demand.
    Blob(BlobRef),
    /// A file that the program has created, or stdout or stderr.
    Bytes(Vec<u8>),
}

/// An inode.
pub(super) struct Node {
    pub(super) content: Content,
    /// The directory that contains the node. The root, the standard streams and removed nodes have
    /// none.
    pub(super) parent: Option<Ino>,
    /// Whether the program may change the node's bytes and times. Every directory accepts new
    /// entries.
    pub(super) is_writable: bool,
    /// Whether the program has created the node. It can remove or rename only those.
    pub(super) is_created: bool,
    /// The number of descriptors for the node. A removed node exists until they are closed.
    pub(super) open_count: u32,
    /// The access and modification times. They change only when the program sets them.
    pub(super) times_ns: [u64; 2],
}

impl Node {
    pub(super) const fn new(content: Content, parent: Option<Ino>, is_writable: bool) -> Self {
        Self {
            content,
            parent,
            is_writable,
            is_created: false,
            open_count: 0,
            times_ns: [START_TIME_NS; 2],
        }
    }

    pub(super) const fn is_directory(&self) -> bool {
        matches!(self.content, Content::Directory(_))
    }

    pub(super) const fn filetype(&self) -> u8 {
        if self.is_directory() {
            FILETYPE_DIRECTORY
        } else {
            FILETYPE_REGULAR_FILE
        }
    }

    pub(super) const fn size(&self) -> u64 {
        match &self.content {
            Content::Directory(_) => 0,
            Content::Blob(blob) => blob.size,
            Content::Bytes(bytes) => bytes.len() as u64,
        }
    }
}
