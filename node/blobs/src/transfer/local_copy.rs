//! Local bytes that a download may use instead of the network.

use std::fs::File;

/// A file whose bytes probably equal those of a blob from `offset` on.
#[derive(Debug)]
pub struct LocalCopy {
    /// It is read from its start, whatever its position. It may have any length.
    pub file: File,
    /// The position in the blob of the file's first byte. It need not be aligned.
    pub offset: u64,
}
