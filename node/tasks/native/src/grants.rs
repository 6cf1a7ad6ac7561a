//! What a confined server may use.

use std::path::PathBuf;

/// What a server may use, besides the system's directories and the GPUs. Paths that do not exist are ignored.
#[derive(Clone, Debug, Default)]
pub struct Grants {
    /// Files and directories that it may read and execute.
    pub readable: Vec<PathBuf>,
    /// Files that it may also write, and directories in which it may create regular files.
    pub writable: Vec<PathBuf>,
    /// Directories that stay hidden even if a parent is readable.
    pub private: Vec<PathBuf>,
    /// The TCP port that it may bind. Before Linux 6.7, it can bind any port.
    pub port: Option<u16>,
}
