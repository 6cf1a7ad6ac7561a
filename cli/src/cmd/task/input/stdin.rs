//! Reads the command's stdin: as a stream if the command has a pipe of its own, and else whole, so
//! that it can be left for the shell loop that shares it.
//!
//! In `while read s; do mesh30k run ...; done < list`, the command inherits the rest of the list.
//! It cannot know whether the program reads stdin, so the job gets that rest, as a local program
//! would. The command then puts it back.

use std::fs::{self, File, Metadata};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::os::fd::AsFd as _;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::os::unix::process::parent_id;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result};
use mesh30k_client::{ApiClient, ClientError};
use mesh30k_ledger::types::Hash;
use mesh30k_runtime::clock::monotonic;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::source::Kind;
use crate::exit::UsageError;
use crate::output::note;

/// Linux's default limit on the capacity of a pipe.
const PIPE_BYTES_MAX: u64 = 1 << 20;
/// How long to wait for the end of a shared stdin before telling the user about the wait.
const NOTICE_DELAY: Duration = Duration::from_secs(5);
const ADVICE: &str = "if the program needs no input, as in a `while read` loop, add `</dev/null`";
/// How long the command waits for the end of its own pipe before it streams that. Both ways give
/// the job the same bytes, but a complete input needs no tunnel.
const END_WAIT_MS: u64 = 20;

/// A pipe or a socket on stdin that only this command reads.
pub(crate) struct OwnPipe {
    /// The bytes that have been read.
    head: io::Cursor<Vec<u8>>,
    /// `None` if the input has ended.
    rest: Option<File>,
    is_interrupted: Arc<AtomicBool>,
}

impl OwnPipe {
    /// Reads what stdin has now, if it is such a pipe.
    pub(super) fn open() -> Result<Option<Self>> {
        let stdin = open()?;
        let own = stdin.metadata()?;
        let is_pipe = own.file_type().is_fifo() || own.file_type().is_socket();
        if !is_pipe || is_shared(&own).unwrap_or(true) {
            return Ok(None);
        }

        let mut head = Vec::new();
        let has_ended = read_ready(&stdin, &mut head).context("cannot read stdin")?;
        Ok(Some(Self {
            head: io::Cursor::new(head),
            rest: (!has_ended).then_some(stdin),
            is_interrupted: Arc::default(),
        }))
    }

    pub(super) const fn has_ended(&self) -> bool {
        self.rest.is_none()
    }

    /// Returns the flag that a signal handler must set. Ctrl-C also ends the producer, whose
    /// end-of-file must not pass for the end of the input.
    pub(crate) fn interruption(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.is_interrupted)
    }

    /// Sends the input to a submitted task, in the background. If that breaks off, the task fails
    /// with the cause.
    pub(crate) fn send(mut self, client: ApiClient, task: Hash) {
        thread::spawn(move || match client.send_stdin(&task, &mut self) {
            // With status 409, the task has ended, or has the cause.
            Err(ClientError::Refused(problem)) if problem.status != 409 => {
                note(format_args!(
                    "warning: cannot send stdin: {}",
                    problem.detail
                ));
            }
            // The node also closes the connection if the job ends before its input.
            _ => {}
        });
    }
}

impl io::Read for OwnPipe {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.head.read(buffer)?;
        let (0, Some(rest)) = (count, &self.rest) else {
            return Ok(count);
        };

        let count = rustix::io::retry_on_intr(|| rustix::io::read(rest, &mut *buffer))
            .inspect_err(|error| note(format_args!("warning: cannot read stdin: {error}")))?;
        while count == 0 && self.is_interrupted.load(Ordering::SeqCst) {
            thread::park();
        }
        Ok(count)
    }
}

/// Reads for up to [`END_WAIT_MS`], and up to [`PIPE_BYTES_MAX`]. Returns whether stdin has ended.
fn read_ready(mut stdin: &File, head: &mut Vec<u8>) -> io::Result<bool> {
    let started = monotonic();
    let mut chunk = vec![0; 64 << 10];
    while (head.len() as u64) < PIPE_BYTES_MAX {
        let left_ms = END_WAIT_MS.saturating_sub(monotonic().since_ms(started));
        let left = Timespec::try_from(Duration::from_millis(left_ms)).map_err(io::Error::other)?;
        if poll(&mut [PollFd::new(stdin, PollFlags::IN)], Some(&left))? == 0 {
            break;
        }
        match stdin.read(&mut chunk)? {
            0 => return Ok(true),
            count => head.extend_from_slice(&chunk[..count]),
        }
    }
    Ok(false)
}

/// Lets `consume` read stdin to its end. If a parent shell shares stdin, puts the input back
/// afterwards where that is possible.
pub(super) fn lend<T>(
    kind: Kind,
    consume: impl FnOnce(&mut dyn io::Read) -> Result<T>,
) -> Result<T> {
    let mut stdin = open()?;
    let own = stdin.metadata()?;

    if own.is_file() {
        let start = stdin.stream_position()?;
        let consumed = consume(&mut stdin);

        // A shell loop is reading this file, so put its position back.
        if start > 0 {
            stdin.seek(SeekFrom::Start(start))?;
        }
        return consumed;
    }

    // Without /proc, assume that it is shared only for a native job, where a needless hint is
    // acceptable.
    if !is_shared(&own).unwrap_or(kind == Kind::Native) {
        return consume(&mut stdin);
    }

    let head = read_head(&stdin).context("cannot read stdin")?;
    let consumed = consume(&mut head.as_slice().chain(&stdin));
    if !head.is_empty() && (head.len() as u64 > PIPE_BYTES_MAX || refill(&head).is_err()) {
        note(format_args!(
            "hint: this task took all of stdin, so later commands get none; {ADVICE}"
        ));
    }
    consumed
}

/// Fails if the user has sent input to this command, although `option` gives the parts none. It
/// does not wait for input, because an inherited stdin may never end, as under ssh or a CI runner.
pub(super) fn check_unused(option: &str) -> Result<()> {
    let mut stdin = open()?;
    if rustix::io::ioctl_fionread(&stdin).unwrap_or(0) == 0 {
        return Ok(());
    }

    // dash opens `<FILE` in the parent, so only its position tells that a loop is reading a file.
    let own = stdin.metadata()?;
    let may_feed_loop = if own.is_file() {
        stdin.stream_position()? > 0
    } else {
        is_shared(&own).unwrap_or(true)
    };

    let advice = format!("{option} does not read stdin; add `--input -` to give it to every part");
    if may_feed_loop {
        note(format_args!("hint: {advice}"));
        return Ok(());
    }
    Err(UsageError(format!("{advice}, or `</dev/null` to ignore it")).into())
}

fn open() -> Result<File> {
    let stdin = io::stdin().as_fd().try_clone_to_owned();
    Ok(stdin.context("cannot read stdin")?.into())
}

/// Returns whether the parent process has the same stdin. In `producer | mesh30k run`, it has not.
fn is_shared(own: &Metadata) -> io::Result<bool> {
    let parents = fs::metadata(format!("/proc/{}/fd/0", parent_id()))?;
    Ok((parents.dev(), parents.ino()) == (own.dev(), own.ino()))
}

/// Reads one byte more than a pipe can hold, or until the end.
fn read_head(stdin: &File) -> io::Result<Vec<u8>> {
    let (_reading, finished) = sync_channel::<()>(0);
    thread::spawn(move || {
        if finished.recv_timeout(NOTICE_DELAY) == Err(RecvTimeoutError::Timeout) {
            note(format_args!("waiting for the end of stdin; {ADVICE}"));
        }
    });
    let mut head = Vec::new();
    stdin.take(PIPE_BYTES_MAX + 1).read_to_end(&mut head)?;
    Ok(head)
}

/// Writes `bytes` back into the pipe on stdin, which is empty and has no writer.
#[cfg(target_os = "linux")]
fn refill(bytes: &[u8]) -> io::Result<()> {
    use rustix::fs::{Mode, OFlags};

    // This fails for anything but a pipe.
    rustix::pipe::fcntl_setpipe_size(io::stdin(), bytes.len())?;
    let pipe = rustix::fs::open(
        "/proc/self/fd/0",
        OFlags::WRONLY | OFlags::NONBLOCK | OFlags::CLOEXEC,
        Mode::empty(),
    )?;
    io::Write::write_all(&mut File::from(pipe), bytes)
}

#[cfg(not(target_os = "linux"))]
fn refill(_bytes: &[u8]) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}
