//! The node's end of a job's stdin, if that is a stream.
//!
//! The helper holds a second write end of the pipe, and closes it only on request. So the job never
//! sees end-of-file because its node has crashed, or has lost the stream.

use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::sync::Arc;

use tokio::net::unix::pipe;
use tokio::sync::watch;

/// The pipe from which one run reads its stdin. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct StdinPipe(watch::Sender<State>);

#[derive(Debug, Default)]
enum State {
    #[default]
    NotStarted,
    Open(Arc<pipe::Sender>),
    Ended,
}

impl StdinPipe {
    /// Waits until the program has started, and until the pipe has taken all of `bytes`.
    ///
    /// # Errors
    /// Fails if the job has closed its stdin.
    pub async fn write_all(&self, mut bytes: &[u8]) -> io::Result<()> {
        let pipe = self.opened().await.ok_or(ErrorKind::BrokenPipe)?;
        while !bytes.is_empty() {
            pipe.writable().await?;
            match pipe.try_write(bytes) {
                Ok(count) => bytes = bytes.get(count..).unwrap_or_default(),
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Waits until the program has started, and gives it end-of-file.
    pub async fn end(&self) {
        self.opened().await;
        self.0.send_replace(State::Ended);
    }

    pub(crate) fn provide(&self, pipe: OwnedFd) -> io::Result<()> {
        let pipe = pipe::Sender::from_owned_fd(pipe)?;
        self.0.send_replace(State::Open(Arc::new(pipe)));
        Ok(())
    }

    pub(crate) async fn ended(&self) {
        // This cannot fail, because `self` holds the sender.
        let mut state = self.0.subscribe();
        drop(state.wait_for(|it| matches!(it, State::Ended)).await);
    }

    async fn opened(&self) -> Option<Arc<pipe::Sender>> {
        let mut state = self.0.subscribe();
        let started = state.wait_for(|it| !matches!(it, State::NotStarted));
        match &*started.await.ok()? {
            State::Open(pipe) => Some(Arc::clone(pipe)),
            State::NotStarted | State::Ended => None,
        }
    }
}
