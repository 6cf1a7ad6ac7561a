//! The helper's end of the pipes to the node. It has no buffer, so `poll` tells whether a request
//! is waiting.

use std::fs::File;
use std::io::{self, ErrorKind, Read, Write as _};
use std::os::fd::{AsFd as _, BorrowedFd};
use std::time::Duration;

use borsh::BorshDeserialize;
use mesh30k_ledger::types::Hash;
use mesh30k_platform::descriptors;
use mesh30k_platform::launch::BootTimeUs;
use mesh30k_types::blob::BlobRef;
use mesh30k_types::failure::Failure;
use mesh30k_types::live_files::FileQuery;

use super::sys;
use crate::protocol::{Reply, Request, SentTree, frame};

pub(super) struct Channel {
    pub(super) requests: File,
    replies: File,
    pub(super) wanted: Wanted,
    /// The query that waits for its answer.
    pub(super) file_query: Option<FileQuery>,
}

/// What the node has requested for the current part.
#[derive(Clone, Copy, Default)]
pub(super) struct Wanted {
    pub(super) is_suspended: bool,
    /// Set if the node has suspended or resumed the part since the supervisor last checked.
    pub(super) has_toggled: bool,
    pub(super) is_stopped: bool,
    pub(super) start_at: Option<BootTimeUs>,
    /// Set until the helper has sent the portal's socket to the node.
    pub(super) needs_portal: bool,
    /// Set if the submitter has used a tunnel since the supervisor last checked.
    pub(super) was_used: bool,
    /// Set until the helper has reported new output.
    pub(super) watches_logs: bool,
    pub(super) has_stdin_ended: bool,
}

impl Channel {
    pub(super) fn open() -> io::Result<Self> {
        let requests = io::stdin().as_fd().try_clone_to_owned()?.into();
        let replies = io::stdout().as_fd().try_clone_to_owned()?.into();
        Ok(Self {
            requests,
            replies,
            wanted: Wanted::default(),
            file_query: None,
        })
    }

    /// Waits for a request. Returns `None` once the node has closed the pipe.
    pub(super) fn receive(&self) -> io::Result<Option<Request>> {
        read_frame(&self.requests)
    }

    pub(super) fn start_part(&mut self) {
        self.wanted = Wanted::default();
        self.file_query = None;
    }

    /// Records the requests that are waiting. Fails if the node has cancelled the part.
    pub(super) fn update(&mut self) -> Result<(), Failure> {
        while sys::is_readable(&self.requests, Duration::ZERO)? {
            self.wait()?;
        }
        Ok(())
    }

    /// Waits for a request. Records it in [`Self::wanted`], or returns it if it is an answer.
    pub(super) fn wait(&mut self) -> Result<Option<Request>, Failure> {
        match self.receive()?.ok_or_else(cancelled)? {
            Request::Suspend(is_suspended) => {
                self.wanted.is_suspended = is_suspended;
                self.wanted.has_toggled = true;
            }
            Request::StartAt { boot_us } => self.wanted.start_at = Some(BootTimeUs(boot_us)),
            Request::Stop { is_suspended } => {
                self.wanted = Wanted {
                    is_suspended,
                    is_stopped: true,
                    ..self.wanted
                }
            }
            Request::Files(query) => self.file_query = Some(query),
            Request::Portal => self.wanted.needs_portal = true,
            Request::Used => self.wanted.was_used = true,
            Request::WatchLogs => self.wanted.watches_logs = true,
            Request::EndStdin => self.wanted.has_stdin_ended = true,
            answer => return Ok(Some(answer)),
        }
        Ok(None)
    }

    pub(super) fn fetch_tree(
        &mut self,
        hash: Hash,
        files: Option<Vec<BlobRef>>,
    ) -> Result<SentTree, Failure> {
        self.send(&Reply::NeedsTree(hash, files))?;
        loop {
            if let Some(Request::Tree(tree)) = self.wait()? {
                return tree;
            }
        }
    }

    pub(super) fn create_output(&mut self) -> Result<(), Failure> {
        self.send(&Reply::NeedsOutput)?;
        loop {
            if let Some(Request::OutputCreated(created)) = self.wait()? {
                return created;
            }
        }
    }

    pub(super) fn send_portal(&self, socket: BorrowedFd<'_>) -> io::Result<()> {
        let sent = descriptors::send(&self.requests, &[socket]);
        self.send(&Reply::Portal(sent.map_err(Failure::from)))
    }

    pub(super) fn send_stdin(&self, pipe: BorrowedFd<'_>) -> io::Result<()> {
        descriptors::send(&self.requests, &[pipe])?;
        self.send(&Reply::Stdin)
    }

    /// Sends a reply. If the node is gone, the next [`Self::receive`] reports that.
    pub(super) fn send(&self, reply: &Reply) -> io::Result<()> {
        match (&self.replies).write_all(&frame(reply)?) {
            Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
            sent => sent,
        }
    }
}

fn cancelled() -> Failure {
    Failure::unavailable("the part was cancelled")
}

/// Waits for a message. Returns `None` once the other side has closed its end.
pub(super) fn read_frame<T: BorshDeserialize>(mut source: impl Read) -> io::Result<Option<T>> {
    let mut read = || {
        let mut length = [0; 4];
        source.read_exact(&mut length)?;
        let mut bytes = vec![0; u32::from_le_bytes(length) as usize];
        source.read_exact(&mut bytes).map(|()| bytes)
    };
    match read() {
        Err(error)
            if matches!(
                error.kind(),
                ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset
            ) =>
        {
            Ok(None)
        }
        bytes => borsh::from_slice(&bytes?).map(Some),
    }
}
