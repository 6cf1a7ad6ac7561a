//! The timed start of a held part. The supervisor enforces the part's limits until shortly before T.

use std::io;
use std::os::fd::{AsFd as _, BorrowedFd};
use std::time::Duration;

use mesh30k_platform::launch::{BootTimeUs, LaunchError, Launcher, QUIET_TIME, Window};
use mesh30k_types::failure::Failure;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::retry_on_intr;

use super::channel::Channel;
use crate::protocol::Reply;

/// From this long before T, the helper only waits. It is longer than the supervisor's tick.
const COUNTDOWN: Duration = Duration::from_millis(150);

/// A part whose sandbox exists, but whose program has not started.
pub(super) struct Hold {
    launcher: Launcher,
    pub(super) is_ready: bool,
    pub(super) at: Option<BootTimeUs>,
}

/// The result of [`Hold::advance`].
pub(super) enum Step {
    Waiting(Hold),
    /// The program has run for this long.
    Started(Duration),
    /// The sandbox or the command is unusable. The exit and the stderr of the first process explain why.
    Unusable,
}

impl Hold {
    pub(super) const fn new(launcher: Launcher) -> Self {
        Self { launcher, is_ready: false, at: None }
    }

    pub(super) fn events(&self) -> BorrowedFd<'_> {
        self.launcher.events()
    }

    /// Tells the node once the part is ready. Blocks through the start if T is near.
    pub(super) fn advance(mut self, channel: &Channel, first_exit: BorrowedFd<'_>) -> Result<Step, Failure> {
        if is_readable_within(self.events(), Duration::ZERO)? {
            if self.is_ready {
                return Err(not_started(&LaunchError::Exited));
            }
            match self.launcher.wait_ready() {
                Ok(()) => channel.send(&Reply::Ready)?,
                Err(LaunchError::Exited) => return Ok(Step::Unusable),
                Err(error) => return Err(not_started(&error)),
            }
            self.is_ready = true;
        }
        let Some(at) = self.at.filter(|at| at.remaining() <= COUNTDOWN) else { return Ok(Step::Waiting(self)) };
        // After the start time, the node sends only suspensions, so any request cancels the start.
        let started = match self.launcher.start(Window::opening_at(at), channel.requests.as_fd()) {
            Ok(started) => started,
            Err(LaunchError::Exec) => return Ok(Step::Unusable),
            Err(LaunchError::Cancelled) => return Err(suspended()),
            Err(error) => return Err(not_started(&error)),
        };
        is_readable_within(first_exit, QUIET_TIME)?;
        let ran = Duration::from_micros(BootTimeUs::now().since_us(started).unsigned_abs());
        std::thread::sleep(QUIET_TIME.saturating_sub(ran));
        channel.send(&Reply::Started { boot_us: started.0 })?;
        Ok(Step::Started(ran))
    }
}

pub(super) fn suspended() -> Failure {
    Failure::unavailable("the host suspended the job before its start, for a freeze or for its owner's programs")
}

fn not_started(error: &LaunchError) -> Failure {
    Failure::unavailable(error.to_string())
}

fn is_readable_within(source: BorrowedFd<'_>, timeout: Duration) -> io::Result<bool> {
    let timeout = Timespec::try_from(timeout).map_err(io::Error::other)?;
    Ok(retry_on_intr(|| poll(&mut [PollFd::from_borrowed_fd(source, PollFlags::IN)], Some(&timeout)))? > 0)
}
