//! What a confined server may use.

use std::io;
use std::os::fd::OwnedFd;
use std::path::PathBuf;

/// What a server may use, besides the system's directories. Paths that do not exist are ignored.
#[derive(Default)]
pub struct Grants {
    /// Files and directories that it may read and execute.
    pub readable: Vec<PathBuf>,
    /// Files that it may also write, and directories in which it may create regular files.
    pub writable: Vec<PathBuf>,
    /// Directories that stay hidden even if a parent is readable.
    pub private: Vec<PathBuf>,
    pub may_use_gpus: bool,
    /// The most private memory that it may allocate (`RLIMIT_DATA`). It then gets neither a second
    /// process nor shared memory. It can still evade the limit with `mprotect`, so the caller must
    /// watch that one process.
    pub memory_bytes_max: Option<u64>,
    /// Its only access to the network.
    pub sockets: Option<SocketSource>,
}

/// A server's call on an IPv4 socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SocketCall {
    /// It needs a socket that is already listening.
    Bind,
    /// It needs a connected socket.
    Connect { port: u16 },
}

/// Answers a server's call with a TCP or Unix stream socket, which replaces the server's own. The
/// server cannot set `TCP_NODELAY` itself. An error without an OS code fails the call with
/// `EACCES`.
pub type SocketSource = Box<dyn FnMut(SocketCall) -> io::Result<OwnedFd> + Send>;
