//! Low-level writes to stdout and stderr. Escapes untrusted text and records write errors.

use std::io::{self, ErrorKind, Write as _};
use std::sync::OnceLock;

use mesh30k_ledger::types::visible;

use crate::filter::{ERASE_TO_LINE_END, Escapes};

/// The first error from writing to stdout.
static FAILURE: OnceLock<io::Error> = OnceLock::new();

/// The action to take when stdout is a closed pipe, as after `| head`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OnBrokenPipe {
    /// Exit quietly with code 0.
    Exit,
    Continue,
}

/// Prints one line to stdout. Exits quietly on a closed pipe, and records any other error for [`failure`].
pub fn print(line: &str) {
    put(&visible(line), OnBrokenPipe::Exit);
}

/// Prints a part of a text to stdout at once, keeping its line breaks and tabs. Errors are handled as in `print`.
pub fn print_part(text: &str) {
    let text = Escapes::Shown.apply(text.as_bytes());
    check(write!(io::stdout(), "{text}").and_then(|()| io::stdout().flush()), OnBrokenPipe::Exit);
}

/// Prints a message to stderr, ignoring errors. Continuation lines are indented, so they cannot be mistaken for
/// separate messages.
pub fn note(text: &str) {
    for (number, line) in text.split('\n').enumerate() {
        let indent = if number == 0 || line.starts_with(' ') { "" } else { "    " };
        let _ = writeln!(io::stderr(), "{indent}{}", visible(line));
    }
}

/// Prints a prompt or a progress line to stderr, without ending the line. Ignores errors.
pub fn prompt(text: &str) {
    let _ = io::stderr().write_all(visible(text).as_bytes());
}

/// Erases the line that [`prompt`] has printed. Call this only if stderr is a terminal.
pub fn erase_line() {
    let _ = write!(io::stderr(), "\r{ERASE_TO_LINE_END}");
}

/// Returns the first error from writing to stdout, such as a full disk.
#[must_use]
pub fn failure() -> Option<&'static io::Error> {
    FAILURE.get()
}

/// Returns the width for wrapped text: [`COLUMNS`](crate::COLUMNS), or the terminal's width if that is smaller.
#[must_use]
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
