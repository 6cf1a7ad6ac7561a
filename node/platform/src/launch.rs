//! Timed launch: starts a prepared program at an instant.
//!
//! Forking and building a sandbox take many milliseconds. A [`Launcher`] does both beforehand, so
//! that only `exec` is left. The process that waits is `/bin/sh`, which exists inside every sandbox
//! and is cheap to replace. Its supervisor keeps the time, and talks to it over a socket:
//!
//! ```text
//! shell:       "r" (ready) ........... exec, which closes the socket, or "f" (failed)
//! supervisor:       sleeps until T, "\n"      reads the clock
//! ```
//!
//! If the supervisor drops the launcher or dies, the shell exits without starting the program.

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::mem::ManuallyDrop;
use std::os::fd::{AsFd as _, BorrowedFd, FromRawFd as _, OwnedFd, RawFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::time::Duration;
use std::{error, fmt};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::time::{ClockId, clock_gettime};

/// The words to put before a program and its arguments.
///
/// The socket must close on a successful `exec`, but stay usable after a failed one. `3>&-` does
/// both, because the shell keeps a close-on-exec copy of the descriptor. After a failed `exec`,
/// dash restores it for the trap. Bash does so only with `execfail`.
pub const COMMAND_PREFIX: [&str; 4] = [
    "/bin/sh",
    "-c",
    r#"[ -z "$BASH_VERSION" ] || shopt -s execfail 2>/dev/null
printf r >&3 && read -r _mesh30k <&3 || exit 125
trap 'printf f >&3' EXIT
{ exec "$@"; } 3>&-"#,
    "mesh30k",
];
/// A program that cannot start within this time after its instant does not start, in microseconds.
pub const LATE_MAX_US: i64 = 1_000_000;
/// How long a supervisor stays idle after a start, because other programs on the machine may still
/// be starting.
pub const QUIET_TIME: Duration = Duration::from_millis(20);

const SHELL_SOCKET: RawFd = 3;
/// The longest single sleep. A longer timeout would be less precise, because the kernel's timer
/// slack grows with it. A timeout also stops counting while the machine is suspended.
const SLEEP_MAX_US: i64 = 50_000;
#[cfg(target_os = "linux")]
const BOOT_CLOCK: ClockId = ClockId::Boottime;
/// On macOS, this clock includes sleep.
#[cfg(not(target_os = "linux"))]
const BOOT_CLOCK: ClockId = ClockId::Monotonic;

/// Microseconds since the machine booted, including sleep. All processes share this clock, and
/// nobody can set it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BootTimeUs(pub i64);

impl BootTimeUs {
    /// Reads the clock.
    pub fn now() -> Self {
        let time = clock_gettime(BOOT_CLOCK);
        Self(time.tv_sec * 1_000_000 + time.tv_nsec / 1_000)
    }

    /// Adds `us`, which may be negative. Saturates on overflow.
    #[must_use]
    pub const fn plus_us(self, us: i64) -> Self {
        Self(self.0.saturating_add(us))
    }

    /// Returns the microseconds from `earlier` to this time. The result is negative if `earlier` is
    /// later.
    pub const fn since_us(self, earlier: Self) -> i64 {
        self.0.saturating_sub(earlier.0)
    }

    /// Returns the time until this instant, or zero if it has passed.
    pub fn remaining(self) -> Duration {
        Duration::from_micros(self.since_us(Self::now()).max(0).cast_unsigned())
    }
}

/// The period in which a program may start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Window {
    pub at: BootTimeUs,
    pub not_after: BootTimeUs,
}

impl Window {
    /// Returns the window from `at` until [`LATE_MAX_US`] later.
    pub const fn opening_at(at: BootTimeUs) -> Self {
        Self {
            at,
            not_after: at.plus_us(LATE_MAX_US),
        }
    }

    /// Blocks until the window opens, and returns the time of waking.
    ///
    /// # Errors
    /// Fails if `cancel` becomes readable or is closed by its peer, or if the window has closed.
    pub fn wait(self, cancel: BorrowedFd<'_>) -> Result<BootTimeUs, LaunchError> {
        if is_readable_by(cancel, self.at)? {
            return Err(LaunchError::Cancelled);
        }
        let now = BootTimeUs::now();
        if now > self.not_after {
            Err(self.missed())
        } else {
            Ok(now)
        }
    }

    fn missed(self) -> LaunchError {
        LaunchError::Late {
            late_us: BootTimeUs::now().since_us(self.at),
        }
    }
}

/// The state of a timed launch. It is shared by the code that runs the program and the code that
/// chooses the start time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    pub is_ready: bool,
    /// When the program should start.
    pub at: Option<BootTimeUs>,
    /// When it was seen to start.
    pub started: Option<BootTimeUs>,
}

/// The reason why a program has not started.
#[derive(Debug)]
pub enum LaunchError {
    Cancelled,
    /// The window closed first, for example because the machine slept.
    Late {
        late_us: i64,
    },
    /// The waiting process has exited or was killed.
    Exited,
    /// `exec` failed. The shell explains why on stderr, and exits with code 126 or 127.
    Exec,
    Io(io::Error),
}

impl fmt::Display for LaunchError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cancelled => f.write_str("the start was cancelled"),
            Self::Late { late_us } => write!(
                f,
                "the start would have been {} ms late, but the limit is {} ms; the machine was \
                 suspended or overloaded",
                late_us / 1_000,
                LATE_MAX_US / 1_000
            ),
            Self::Exited => f.write_str("the process ended before its start time"),
            Self::Exec => f.write_str("the command or its interpreter cannot be executed"),
            Self::Io(error) => write!(f, "cannot time the start: {error}"),
        }
    }
}

impl error::Error for LaunchError {}

impl From<io::Error> for LaunchError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            ErrorKind::BrokenPipe | ErrorKind::ConnectionReset => Self::Exited,
            _ => Self::Io(error),
        }
    }
}

/// The supervisor's end of a timed launch. Dropping it cancels the start.
#[derive(Debug)]
pub struct Launcher(UnixStream);

impl Launcher {
    /// Connects to a command that runs [`COMMAND_PREFIX`], directly or through wrappers that pass
    /// on descriptor 3.
    ///
    /// Call it last before spawning, and drop `command` afterwards, because it holds the other end
    /// of the socket.
    ///
    /// # Errors
    /// Fails if the process has no descriptors left.
    #[expect(
        unsafe_code,
        reason = "the standard library passes only three descriptors to a child"
    )]
    pub fn attach(command: &mut Command) -> io::Result<Self> {
        let (ours, theirs) = UnixStream::pair()?;
        // SAFETY: The closure makes one async-signal-safe call, and never closes the target. The
        // target is open, because `ours` has taken the lowest free number.
        unsafe {
            command.pre_exec(move || {
                let mut target = ManuallyDrop::new(OwnedFd::from_raw_fd(SHELL_SOCKET));
                Ok(rustix::io::dup2(&theirs, &mut target)?)
            });
        }
        Ok(Self(ours))
    }

    /// Returns a descriptor that becomes readable when the process is ready, and again if it ends.
    pub fn events(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }

    /// Blocks until only `exec` is left to do.
    ///
    /// # Errors
    /// Fails if the process ends first.
    pub fn wait_ready(&self) -> Result<(), LaunchError> {
        if self.read_message_or_eof()? {
            Err(LaunchError::Exited)
        } else {
            Ok(())
        }
    }

    /// Blocks until the window opens, starts the program, and returns when its `exec` was seen to
    /// succeed.
    ///
    /// # Errors
    /// Fails like [`Window::wait`], or if the process has ended or cannot execute the program.
    /// After [`LaunchError::Late`], send SIGKILL at once: a stopped process would start the program
    /// when it continues.
    pub fn start(self, window: Window, cancel: BorrowedFd<'_>) -> Result<BootTimeUs, LaunchError> {
        window.wait(cancel)?;
        (&self.0).write_all(b"\n")?;
        if !is_readable_by(self.events(), window.not_after)? {
            return Err(window.missed());
        }
        let started = BootTimeUs::now();
        if self.read_message_or_eof()? {
            Ok(started)
        } else {
            Err(LaunchError::Exec)
        }
    }

    /// Consumes the shell's next message. Returns `true` if the socket closed instead.
    fn read_message_or_eof(&self) -> io::Result<bool> {
        match (&self.0).read_exact(&mut [0]) {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => Ok(true),
            read => read.map(|()| false),
        }
    }
}

/// Blocks until `source` is readable or `deadline` has passed. The last check comes after the
/// deadline.
fn is_readable_by(source: BorrowedFd<'_>, deadline: BootTimeUs) -> io::Result<bool> {
    loop {
        let sleep_us = deadline.since_us(BootTimeUs::now()).clamp(0, SLEEP_MAX_US);
        let timeout = Timespec {
            tv_sec: 0,
            tv_nsec: sleep_us * 1_000,
        };
        match poll(
            &mut [PollFd::from_borrowed_fd(source, PollFlags::IN)],
            Some(&timeout),
        ) {
            Ok(0) if sleep_us == 0 => return Ok(false),
            Ok(0) | Err(Errno::INTR) => {}
            Ok(_) => return Ok(true),
            Err(error) => return Err(error.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::process::{Child, Stdio};

    use super::*;

    fn ready(program: &str) -> (Launcher, Child) {
        let [shell, arguments @ ..] = COMMAND_PREFIX;
        let mut command = Command::new(shell);
        command.args(arguments).arg(program).stderr(Stdio::null());
        let launcher = Launcher::attach(&mut command).unwrap();
        let child = command.spawn().unwrap();
        drop(command);
        launcher.wait_ready().unwrap();
        (launcher, child)
    }

    fn start(launcher: Launcher, window: Window) -> Result<BootTimeUs, LaunchError> {
        let (cancel, _open) = io::pipe().unwrap();
        launcher.start(window, cancel.as_fd())
    }

    fn soon() -> Window {
        Window {
            at: BootTimeUs::now().plus_us(30_000),
            not_after: BootTimeUs(i64::MAX),
        }
    }

    #[test]
    fn program_does_not_start_early() {
        let (launcher, mut child) = ready("true");
        let window = soon();
        assert!(start(launcher, window).unwrap() >= window.at);
        assert!(child.wait().unwrap().success());
    }

    #[test]
    fn failed_exec_is_not_a_start() {
        let (launcher, mut child) = ready("/missing");
        assert!(matches!(start(launcher, soon()), Err(LaunchError::Exec)));
        assert_eq!(child.wait().unwrap().code(), Some(127));
    }

    #[test]
    fn killed_process_is_not_a_start() {
        let (launcher, mut child) = ready("true");
        child.kill().unwrap();
        child.wait().unwrap();
        assert!(matches!(start(launcher, soon()), Err(LaunchError::Exited)));
    }

    #[test]
    fn late_program_does_not_start() {
        let (launcher, mut child) = ready("true");
        let closed = Window::opening_at(BootTimeUs::now().plus_us(-2 * LATE_MAX_US));
        assert!(matches!(
            start(launcher, closed),
            Err(LaunchError::Late { .. })
        ));
        assert_eq!(child.wait().unwrap().code(), Some(125));
    }

    #[test]
    fn cancelled_program_does_not_start() {
        let (launcher, mut child) = ready("true");
        let (cancel, mut canceller) = io::pipe().unwrap();
        canceller.write_all(b"x").unwrap();
        assert!(matches!(
            launcher.start(soon(), cancel.as_fd()),
            Err(LaunchError::Cancelled)
        ));
        assert_eq!(child.wait().unwrap().code(), Some(125));
    }
}
