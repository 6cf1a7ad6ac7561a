//! The timed start of a held part. The supervisor enforces the part's limits until shortly before T.

use std::os::fd::{AsFd as _, BorrowedFd};
use std::time::Duration;

use mesh30k_platform::launch::{BootTimeUs, LaunchError, Launcher, QUIET_TIME, Window};
use mesh30k_types::failure::Failure;
use rustix::event::PollFlags;
use rustix::process::{Pid, Signal};

use super::channel::{self, Channel};
use super::processes;
use crate::protocol::Reply;

/// From this long before T, the helper only waits. It is longer than the supervisor's tick.
const COUNTDOWN: Duration = Duration::from_millis(150);

/// A part whose sandbox exists, but whose program has not started.
pub(super) struct Hold {
    launcher: Launcher,
    /// The outer `bwrap` process, if the part has one. Its only child is the sandbox's init process.
    bubblewrap: Option<Pid>,
    pub(super) is_ready: bool,
    pub(super) at: Option<BootTimeUs>,
}

/// The result of [`Hold::advance`].
pub(super) enum Step {
    Waiting(Hold),
    /// The program started this long ago.
    Started(Duration),
    /// The sandbox or the command is unusable. The exit and the stderr of the first process explain why.
    Unusable,
}

impl Hold {
    pub(super) const fn new(launcher: Launcher, bubblewrap: Option<Pid>) -> Self {
        Self { launcher, bubblewrap, is_ready: false, at: None }
    }

    pub(super) fn events(&self) -> BorrowedFd<'_> {
        self.launcher.events()
    }

    /// Tells the node once the part is ready. Blocks through the start if T is near.
    pub(super) fn advance(mut self, channel: &Channel) -> Result<Step, Failure> {
        if channel::is_ready(&self.events(), PollFlags::IN)? {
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
        let _paused = self.bubblewrap.map(PausedInit::new);
        // After the start time, the node sends only suspensions, so any request cancels the start.
        let started = match self.launcher.start(Window::opening_at(at), channel.requests.as_fd()) {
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
}

/// Keeps a sandbox's init process stopped until it is dropped.
///
/// Tearing down the namespaces costs as much CPU time as starting a program. Without the pause, a program that exits
/// at once would delay the other parts that start on its core.
struct PausedInit {
    bubblewrap: Pid,
}

impl PausedInit {
    fn new(bubblewrap: Pid) -> Self {
        processes::signal_children(bubblewrap, Signal::STOP);
        Self { bubblewrap }
    }
}

impl Drop for PausedInit {
    fn drop(&mut self) {
        processes::signal_children(self.bubblewrap, Signal::CONT);
    }
}

pub(super) fn suspended() -> Failure {
    Failure::unavailable("the host suspended the job before its start, for a freeze or for its owner's programs")
}

fn not_started(error: &LaunchError) -> Failure {
    Failure::unavailable(error.to_string())
}
