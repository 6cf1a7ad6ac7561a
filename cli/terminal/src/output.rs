//! Low-level writes to stdout and stderr. Escapes untrusted text and records write errors.

use std::fs::{File, Metadata};
use std::io::{self, ErrorKind, IsTerminal as _, Write as _};
use std::os::fd::{AsFd as _, BorrowedFd};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{LazyLock, OnceLock};

use mesh30k_ledger::types::visible;

use crate::filter::{ERASE_TO_LINE_END, Escapes};

/// The first error from writing to stdout.
static FAILURE: OnceLock<io::Error> = OnceLock::new();
/// Whether the terminal, file or pipe behind stderr has an unfinished line of output.
static IS_MID_LINE: AtomicBool = AtomicBool::new(false);
static IS_MERGED: LazyLock<bool> = LazyLock::new(|| leads_to_stderr(io::stdout().as_fd()));

/// The action to take when stdout is a closed pipe, as after `| head`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OnBrokenPipe {
    /// Exit quietly with code 0.
    Exit,
    Continue,
}

/// Prints one line to stdout. Exits quietly on a closed pipe, and records any other error for
/// [`failure`].
pub fn print(line: &str) {
    put(&visible(line), OnBrokenPipe::Exit);
}

/// Prints a part of a text to stdout at once, keeping its line breaks and tabs. Errors are handled
/// as in `print`.
pub fn print_part(text: &str) {
    let text = Escapes::Shown.apply(text.as_bytes());
    check(
        write!(io::stdout(), "{text}").and_then(|()| io::stdout().flush()),
        OnBrokenPipe::Exit,
    );
    if is_merged() {
        record(text.as_bytes());
    }
}

/// Prints a message to stderr, on a line of its own, and ignores errors. Continuation lines are
/// indented, so they cannot be mistaken for separate messages.
pub fn note(text: impl std::fmt::Display) {
    let text = text.to_string();
    end_line();
    for (number, line) in text.split('\n').enumerate() {
        let indent = if number == 0 || line.starts_with(' ') {
            ""
        } else {
            "    "
        };
        let _ = writeln!(io::stderr(), "{indent}{}", visible(line));
    }
}

/// Prints a prompt or a progress line to stderr, without ending the line. Ignores errors.
pub fn prompt(text: &str) {
    end_line();
    let _ = io::stderr().write_all(visible(text).as_bytes());
}

/// Erases the line that [`prompt`] has printed. Call this only if stderr is a terminal.
pub fn erase_line() {
    let _ = write!(io::stderr(), "\r{ERASE_TO_LINE_END}");
}

/// Returns whether stdout and stderr go to the same terminal, file or pipe, as after `2>&1`.
pub fn is_merged() -> bool {
    *IS_MERGED
}

/// Returns whether output has left an unfinished line where stderr goes.
pub fn is_mid_line() -> bool {
    IS_MID_LINE.load(Ordering::Relaxed)
}

/// Ends an unfinished line on stderr, if there is one. The line break goes to stderr, so stdout
/// keeps its exact bytes.
pub fn end_line() {
    if IS_MID_LINE.swap(false, Ordering::Relaxed) {
        let _ = writeln!(io::stderr());
    }
}

/// Records bytes that were written to the place where stderr goes.
pub(crate) fn record(bytes: &[u8]) {
    if let Some(last) = bytes.last() {
        IS_MID_LINE.store(*last != b'\n', Ordering::Relaxed);
    }
}

/// Returns whether what is written to `stream` appears in the same place as stderr. A closed stream
/// appears nowhere.
pub(crate) fn leads_to_stderr(stream: BorrowedFd<'_>) -> bool {
    let stderr = io::stderr();
    // One terminal can have several device files.
    let are_terminals = stream.is_terminal() && stderr.is_terminal();
    let id = |file: Metadata| (file.dev(), file.ino());
    let ids = [stream, stderr.as_fd()].map(|it| metadata(it).map(id).ok());
    are_terminals || (ids[0].is_some() && ids[0] == ids[1])
}

/// Returns whether stderr is a socket, as it is for a service that logs to systemd's journal.
pub fn is_stderr_socket() -> bool {
    metadata(io::stderr().as_fd()).is_ok_and(|file| file.file_type().is_socket())
}

fn metadata(stream: BorrowedFd<'_>) -> io::Result<Metadata> {
    File::from(stream.try_clone_to_owned()?).metadata()
}

/// Returns the first error from writing to stdout, such as a full disk.
pub fn failure() -> Option<&'static io::Error> {
    FAILURE.get()
}

/// Returns the width for wrapped text: [`COLUMNS`](crate::COLUMNS), or the terminal's width if that
/// is smaller.
pub fn columns() -> usize {
    terminal_columns().map_or(crate::COLUMNS, |columns| columns.min(crate::COLUMNS))
}

/// Returns the terminal's width, or `None` if stdout is not a terminal.
pub(crate) fn terminal_columns() -> Option<usize> {
    let size = rustix::termios::tcgetwinsize(io::stdout()).ok()?;
    (size.ws_col > 0).then_some(usize::from(size.ws_col))
}

/// Writes a line to stdout. The caller must have escaped any untrusted text.
pub(crate) fn put(line: &str, on_broken_pipe: OnBrokenPipe) {
    check(writeln!(io::stdout(), "{line}"), on_broken_pipe);
    if is_merged() {
        record(b"\n");
    }
}

fn check(written: io::Result<()>, on_broken_pipe: OnBrokenPipe) {
    match written {
        Ok(()) => {}
        // Keep only the first error.
        Err(error) if error.kind() != ErrorKind::BrokenPipe => drop(FAILURE.set(error)),
        Err(_) if on_broken_pipe == OnBrokenPipe::Exit => std::process::exit(0),
        Err(_) => {}
    }
}
