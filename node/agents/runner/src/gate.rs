//! Start gate: keeps prepared work waiting until the target time T.
//!
//! The thread that talks to the node has a `GateControl`, and the work has its [`Gate`]. They are
//! the ends of a socket, so the gate can be in a reaper process, and the death of this process
//! cancels the start.
//!
//! ```text
//! gate:  ready ............. sleeps until T, starts the work, reports the instant
//! control:     the window    (closing the socket cancels)
//! ```

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::Shutdown;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::net::UnixStream;
use std::process::Stdio;
use std::time::Duration;

use mesh30k_api::start_barrier::StartWindow;
use mesh30k_platform::launch::{BootTimeUs, LaunchError, Launcher, Window};
use mesh30k_runtime::clock::wall_us;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::retry_on_intr;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// How long a gate may stay silent. Only a suspended reaper takes this long.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// The reason why no start was observed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub(super) enum NoStart {
    #[error("the start was cancelled")]
    Cancelled,
    #[error("the agent woke {} ms late, and did not start", .late_us / 1_000)]
    Late { late_us: i64 },
    /// The gate was dropped. The result of the work tells why.
    #[error("the program ended before its start was observed")]
    Ended,
    #[error("{0}")]
    Failed(String),
}

impl From<LaunchError> for NoStart {
    fn from(error: LaunchError) -> Self {
        match error {
            LaunchError::Cancelled => Self::Cancelled,
            LaunchError::Late { late_us } => Self::Late { late_us },
            other => Self::Failed(other.to_string()),
        }
    }
}

/// The end that decides when the work starts.
pub(super) struct GateControl(UnixStream);

/// The end that starts the work.
pub struct Gate(UnixStream);

pub(super) fn pair() -> io::Result<(GateControl, Gate)> {
    let (control, gate) = UnixStream::pair()?;
    control.set_read_timeout(Some(SILENCE_MAX))?;
    Ok((GateControl(control), Gate(gate)))
}

impl GateControl {
    /// Waits until the work is ready, gets its window from `await_go`, and waits until it has
    /// started. Without a window, it cancels the start. Returns the start on the wall clock, in
    /// microseconds.
    pub(super) fn release(
        &self,
        await_go: impl FnOnce() -> Option<StartWindow>,
    ) -> Result<i64, NoStart> {
        self.next::<()>()?;
        let window = await_go();

        // Read the wall clock first. A pause between the two readings then delays the start, and
        // never makes it early.
        let now_us = wall_us();
        let now = BootTimeUs::now();
        let to_boot_us = |time_us: i64| now.plus_us(time_us.saturating_sub(now_us)).0;
        let bounds_us = window.map(|window| [window.at_us, window.not_after_us].map(to_boot_us));

        if bounds_us.is_none_or(|bounds_us| send(&self.0, &bounds_us).is_err()) {
            self.cancel();
        }

        let started = BootTimeUs(self.next()?);
        Ok(now_us.saturating_add(started.since_us(now)))
    }

    /// Prevents the start. Work that has started continues.
    pub(super) fn cancel(&self) {
        // This fails only if the gate is gone.
        let _ = self.0.shutdown(Shutdown::Write);
    }

    fn next<T: DeserializeOwned>(&self) -> Result<T, NoStart> {
        receive(&self.0).unwrap_or_else(|error| match error.kind() {
            ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset => Err(NoStart::Ended),
            _ => Err(NoStart::Failed(format!(
                "the process that starts the program does not respond: {error}"
            ))),
        })
    }
}

impl Gate {
    /// Returns the gate that the parent process has passed as stdin.
    pub(super) fn from_stdin() -> io::Result<Self> {
        Ok(Self(io::stdin().as_fd().try_clone_to_owned()?.into()))
    }

    pub(super) fn into_stdin(self) -> Stdio {
        OwnedFd::from(self.0).into()
    }

    /// Blocks until T. After `Ok`, the caller must start its work at once.
    pub(super) fn pass(self) -> Result<(), NoStart> {
        self.report(
            self.say_ready()
                .and_then(|()| self.window()?.wait(self.0.as_fd())),
        )
    }

    /// Blocks until the launcher's process has executed its command at T.
    pub(super) fn launch(self, launcher: Launcher) -> Result<(), NoStart> {
        self.report(self.start(launcher))
    }

    fn start(&self, launcher: Launcher) -> Result<BootTimeUs, LaunchError> {
        launcher.wait_ready()?;
        self.say_ready()?;
        let mut sources = [launcher.events(), self.0.as_fd()]
            .map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN));
        retry_on_intr(|| poll(&mut sources, None)).map_err(io::Error::from)?;
        if !sources[0].revents().is_empty() {
            return Err(LaunchError::Exited);
        }
        launcher.start(self.window()?, self.0.as_fd())
    }

    fn say_ready(&self) -> Result<(), LaunchError> {
        send(&self.0, &Ok::<(), NoStart>(())).map_err(|_| LaunchError::Cancelled)
    }

    fn window(&self) -> Result<Window, LaunchError> {
        let bounds_us: [i64; 2] = receive(&self.0).map_err(|_| LaunchError::Cancelled)?;
        let [at, not_after] = bounds_us.map(BootTimeUs);
        Ok(Window { at, not_after })
    }

    fn report(&self, started: Result<BootTimeUs, LaunchError>) -> Result<(), NoStart> {
        let started_us = started.map(|started| started.0).map_err(NoStart::from);
        // This fails only if the control is gone.
        let _ = send(&self.0, &started_us);
        started_us.map(drop)
    }
}

/// Writes one message: its length, then its JSON.
fn send(mut socket: &UnixStream, message: &impl Serialize) -> io::Result<()> {
    let json = serde_json::to_vec(message)?;
    let length = u16::try_from(json.len()).map_err(io::Error::other)?;
    socket.write_all(&[length.to_le_bytes().as_slice(), &json].concat())
}

fn receive<T: DeserializeOwned>(mut socket: &UnixStream) -> io::Result<T> {
    let mut length = [0; 2];
    socket.read_exact(&mut length)?;
    let mut json = vec![0; usize::from(u16::from_le_bytes(length))];
    socket.read_exact(&mut json)?;
    Ok(serde_json::from_slice(&json)?)
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    /// Returns the start that the control reports, and the time at which the work ran.
    fn run(
        await_go: impl FnOnce(&GateControl) -> Option<StartWindow>,
    ) -> (Result<i64, NoStart>, Option<i64>) {
        let (control, gate) = pair().unwrap();
        let work = thread::spawn(|| gate.pass().ok().map(|()| wall_us()));
        (control.release(|| await_go(&control)), work.join().unwrap())
    }

    fn open_from(at_us: i64) -> Option<StartWindow> {
        Some(StartWindow {
            at_us,
            not_after_us: i64::MAX,
        })
    }

    #[test]
    fn work_does_not_start_early() {
        let at_us = wall_us() + 30_000;
        let (reported_us, ran_us) = run(|_| open_from(at_us));
        assert!(reported_us.unwrap() >= at_us && ran_us.unwrap() >= at_us);
    }

    #[test]
    fn late_or_cancelled_work_does_not_start() {
        assert!(matches!(
            run(|_| Some(StartWindow {
                at_us: 1,
                not_after_us: 2
            })),
            (Err(NoStart::Late { .. }), None)
        ));
        assert_eq!(run(|_| None), (Err(NoStart::Cancelled), None));
        let overtaken = run(|control| {
            control.cancel();
            open_from(0)
        });
        assert_eq!(overtaken, (Err(NoStart::Cancelled), None));
    }

    #[test]
    fn dropped_end_is_not_a_start() {
        let (control, _) = pair().unwrap();
        assert_eq!(control.release(|| open_from(0)), Err(NoStart::Ended));
        let (_, gate) = pair().unwrap();
        assert_eq!(gate.pass(), Err(NoStart::Cancelled));
    }
}
