//! Passes file descriptors over Unix sockets (`SCM_RIGHTS`).

use std::io::{self, ErrorKind, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd, OwnedFd};

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};

/// Only Linux has these flags, and only Linux runs the helpers that need them.
#[cfg(target_os = "linux")]
const SEND_FLAGS: SendFlags = SendFlags::NOSIGNAL;
#[cfg(target_os = "linux")]
const RECEIVE_FLAGS: RecvFlags = RecvFlags::CMSG_CLOEXEC;
#[cfg(not(target_os = "linux"))]
const SEND_FLAGS: SendFlags = SendFlags::empty();
#[cfg(not(target_os = "linux"))]
const RECEIVE_FLAGS: RecvFlags = RecvFlags::empty();

const DESCRIPTORS_MAX: usize = 4;
const CONTROL_BYTES: usize = rustix::cmsg_space!(ScmRights(DESCRIPTORS_MAX));

/// Returns a path that names exactly the file that `descriptor` has open. It resolves only on
/// Linux.
pub fn path_of(descriptor: &OwnedFd) -> String {
    format!("/proc/self/fd/{}", descriptor.as_raw_fd())
}

/// Sends up to four descriptors, with the one byte that a stream needs to carry them.
///
/// # Errors
/// There are more descriptors, or the socket fails.
pub fn send(socket: impl AsFd, descriptors: &[BorrowedFd<'_>]) -> io::Result<()> {
    let mut space = [MaybeUninit::uninit(); CONTROL_BYTES];
    let mut control = SendAncillaryBuffer::new(&mut space);
    if !control.push(SendAncillaryMessage::ScmRights(descriptors)) {
        return Err(ErrorKind::InvalidInput.into());
    }
    sendmsg(socket, &[IoSlice::new(&[0])], &mut control, SEND_FLAGS)?;
    Ok(())
}

/// Takes the descriptors of a message.
///
/// # Errors
/// Fails with `WouldBlock` unless the message has already been sent, and with `UnexpectedEof` if
/// the peer has closed the socket.
pub fn receive(socket: impl AsFd) -> io::Result<Vec<OwnedFd>> {
    let mut space = [MaybeUninit::uninit(); CONTROL_BYTES];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let flags = RECEIVE_FLAGS | RecvFlags::DONTWAIT;
    if recvmsg(
        socket,
        &mut [IoSliceMut::new(&mut [0])],
        &mut control,
        flags,
    )?
    .bytes
        == 0
    {
        return Err(ErrorKind::UnexpectedEof.into());
    }
    let mut received = Vec::new();
    for message in control.drain() {
        if let RecvAncillaryMessage::ScmRights(descriptors) = message {
            received.extend(descriptors);
        }
    }
    Ok(received)
}

/// Like [`receive`], for a message with one descriptor.
///
/// # Errors
/// Also fails if the message has no descriptor.
pub fn receive_one(socket: impl AsFd) -> io::Result<OwnedFd> {
    receive(socket)?
        .pop()
        .ok_or_else(|| ErrorKind::InvalidData.into())
}
