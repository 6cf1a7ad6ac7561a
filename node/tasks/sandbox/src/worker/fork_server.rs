//! The fork server, which copies itself for each worker. Loading the node's executable again would
//! cost more than a short job.
//!
//! Its stdin is a socket. An order consists of the worker's stdin, stdout and stderr, followed by
//! one byte that is 1 for a foreign job. The answer is the worker's process id.
//!
//! The server never reads a job, so a worker inherits no data of another one. Workers are children
//! of the node and not of the server, so the server may end at any time.
#![expect(
    unsafe_code,
    reason = "the standard library and our build of rustix do not wrap these system calls"
)]

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::fd::{AsFd as _, AsRawFd as _, OwnedFd};
use std::os::unix::net::UnixStream;

use libc::c_long;
use mesh30k_platform::descriptors;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::retry_on_intr;
use rustix::process::setpgid;

use super::linux::attach_to_node;

/// Serves orders. Returns `Ok` in each new worker. In the server, it returns only an error, which
/// is normally that the node has closed the socket.
pub(super) fn serve() -> io::Result<()> {
    attach_to_node(c"mesh30k-forker")?;
    let mut socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    loop {
        retry_on_intr(|| poll(&mut [PollFd::new(&socket, PollFlags::IN)], None))?;
        let stdio: [OwnedFd; 3] = descriptors::receive(&socket)?
            .try_into()
            .map_err(|_| ErrorKind::InvalidData)?;
        let mut is_foreign = [0];
        socket.read_exact(&mut is_foreign)?;

        match fork_sibling()? {
            0 => return become_worker(stdio, is_foreign == [1]),
            pid => socket.write_all(&pid.to_le_bytes())?,
        }
    }
}

/// Like `fork`, but the new process is a child of the thread that started this one.
fn fork_sibling() -> io::Result<i32> {
    const NONE: c_long = 0;
    let flags = c_long::from(libc::CLONE_PARENT | libc::SIGCHLD);
    // SAFETY: The new process gets a copy of the memory, and this process has one thread, so no
    // lock is held. Unlike `fork`, this leaves the C library with the server's thread id. A worker
    // may neither start nor signal a thread, so it does not need the right one.
    match unsafe { libc::syscall(libc::SYS_clone, flags, NONE, NONE, NONE, NONE) } {
        -1 => Err(io::Error::last_os_error()),
        pid => Ok(pid as i32),
    }
}

/// Gives this process the descriptors and the process group of a worker that was started directly.
fn become_worker(stdio: [OwnedFd; 3], is_foreign: bool) -> io::Result<()> {
    for (target, source) in (0..).zip(stdio) {
        // SAFETY: No Rust value owns a standard descriptor, and each of them stays open.
        if unsafe { libc::dup2(source.as_raw_fd(), target) } == -1 {
            return Err(io::Error::last_os_error());
        }
    }
    if !is_foreign {
        setpgid(None, None)?;
    }
    Ok(())
}
