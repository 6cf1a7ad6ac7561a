//! The helper's end of the pipes to the node. It has no buffer, so `poll` tells whether a request is waiting.

use std::fs::File;
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::fd::AsFd;

use mesh30k_types::failure::Failure;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::protocol::{Reply, Request, frame};

pub(super) struct Channel {
    pub(super) requests: File,
    replies: File,
}

impl Channel {
    pub(super) fn open() -> io::Result<Self> {
        let requests = io::stdin().as_fd().try_clone_to_owned()?.into();
        let replies = io::stdout().as_fd().try_clone_to_owned()?.into();
        Ok(Self { requests, replies })
    }

    /// Waits for a request. Returns `None` once the node has closed the pipe.
    pub(super) fn receive(&self) -> io::Result<Option<Request>> {
        match self.read_frame() {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => Ok(None),
            bytes => borsh::from_slice(&bytes?).map(Some),
        }
    }

    fn read_frame(&self) -> io::Result<Vec<u8>> {
        let mut length = [0; 4];
        (&self.requests).read_exact(&mut length)?;
        let mut bytes = vec![0; u32::from_le_bytes(length) as usize];
        (&self.requests).read_exact(&mut bytes)?;
        Ok(bytes)
    }

    /// Sends a reply. If the node is gone, the next [`Self::receive`] reports that.
    pub(super) fn send(&self, reply: &Reply) -> io::Result<()> {
        match (&self.replies).write_all(&frame(reply)?) {
            Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
            sent => sent,
        }
    }

    pub(super) fn is_closed(&self) -> io::Result<bool> {
        is_ready(&self.requests, PollFlags::HUP)
    }
}

pub(super) fn cancelled() -> Failure {
    Failure::unavailable("the part was cancelled")
}

pub(super) fn is_ready(file: &impl AsFd, events: PollFlags) -> io::Result<bool> {
    Ok(poll(&mut [PollFd::new(file, events)], Some(&Timespec::default()))? > 0)
}
