//! The timed start of a held part. The supervisor enforces the part's limits until shortly before
//! the start time.
//!
//! The part waits in the shell of [`mesh30k_platform::launch`], which also describes the messages
//! on their socket.

use std::io::{self, Read as _, Write as _};
use std::os::fd::{AsFd as _, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use mesh30k_platform::launch::{BootTimeUs, LaunchError, QUIET_TIME, Window};
use mesh30k_types::failure::Failure;

use super::channel::Channel;
use super::sys;
use crate::protocol::Reply;

/// From this long before the start time, the helper does nothing but wait. It is longer than the
/// supervisor's tick.
const COUNTDOWN: Duration = Duration::from_millis(150);

/// A part whose sandbox exists, but whose program has not started.
pub(super) struct Hold {
    shell: UnixStream,
    pub(super) is_ready: bool,
}

/// The result of [`Hold::advance`].
pub(super) enum Step {
    Waiting(Hold),
    /// The program started this long ago.
    Started(Duration),
    /// The sandbox or the command is unusable. The exit and the stderr of the first process explain
    /// why.
    Unusable,
}

impl Hold {
    pub(super) const fn new(shell: UnixStream) -> Self {
        Self {
            shell,
            is_ready: false,
        }
    }

    pub(super) fn events(&self) -> BorrowedFd<'_> {
        self.shell.as_fd()
    }

    /// Tells the node once the part is ready. If the start time is near, blocks until the program
    /// has started.
    pub(super) fn advance(mut self, channel: &Channel) -> Result<Step, Failure> {
        if sys::is_readable(&self.shell, Duration::ZERO)? {
            if self.is_ready {
                return Err(not_started(&LaunchError::Exited));
            }
            if self.receive_is_eof()? {
                return Ok(Step::Unusable);
            }
            channel.send(&Reply::Ready)?;
            self.is_ready = true;
        }

        let is_near = |at: &BootTimeUs| self.is_ready && at.remaining() <= COUNTDOWN;
        let Some(at) = channel.wanted.start_at.filter(is_near) else {
            return Ok(Step::Waiting(self));
        };

        // Once the node has sent the start time, it sends only suspensions and stops. So any
        // request cancels the start.
        let started = match self.start(Window::opening_at(at), channel.requests.as_fd()) {
            Ok(started) => started,
            Err(LaunchError::Exec) => return Ok(Step::Unusable),
            Err(LaunchError::Cancelled) => return Err(suspended()),
            Err(error) => return Err(not_started(&error)),
        };

        std::thread::sleep(QUIET_TIME);
        let ran = Duration::from_micros(BootTimeUs::now().since_us(started).unsigned_abs());
        channel.send(&Reply::Started { boot_us: started.0 })?;
        Ok(Step::Started(ran))
    }

    fn start(&self, window: Window, cancel: BorrowedFd<'_>) -> Result<BootTimeUs, LaunchError> {
        window.wait(cancel)?;
        (&self.shell).write_all(b"\n")?;
        if !sys::is_readable(&self.shell, window.not_after.remaining())? {
            return Err(LaunchError::Late {
                late_us: BootTimeUs::now().since_us(window.at),
            });
        }
        let started = BootTimeUs::now();
        if self.receive_is_eof()? {
            Ok(started)
        } else {
            Err(LaunchError::Exec)
        }
    }

    /// Consumes the shell's next message. Returns `true` if the socket closed instead.
    fn receive_is_eof(&self) -> io::Result<bool> {
        Ok((&self.shell).read(&mut [0])? == 0)
    }
}

pub(super) fn suspended() -> Failure {
    Failure::unavailable(
        "the host suspended the job before its start, for a freeze or for its owner's programs",
    )
}

fn not_started(error: &LaunchError) -> Failure {
    Failure::unavailable(error.to_string())
}
