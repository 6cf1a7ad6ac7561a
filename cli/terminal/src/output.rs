//! Where everything goes that a command says: nothing that others wrote steers the terminal, and nothing is lost in silence.

use std::io::{self, ErrorKind, Write as _};
use std::sync::OnceLock;

use mesh30k_ledger::types::visible;

/// Why a part of the answer is lost, once one is.
static FAILURE: OnceLock<io::Error> = OnceLock::new();

/// What becomes of a process when nobody reads its answer any more, as after `| head`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unread {
    /// It ends, quietly.
    Ends,
    GoesOn,
}

/// Prints one line of an answer on standard output. The process ends quietly when nobody reads it any more; any other failure is kept for
/// [`failure`].
pub fn print(line: &str) {
    put(&visible(line), Unread::Ends);
}

/// Prints a sentence beside the answer, on standard error; further lines of it are set in, so that they pass for nothing else. That nobody
/// reads it is no reason to stop.
pub fn note(text: &str) {
    for (number, line) in text.split('\n').enumerate() {
        let indent = if number == 0 || line.starts_with(' ') { "" } else { "    " };
        let _ = writeln!(io::stderr(), "{indent}{}", visible(line));
    }
}

/// Why standard output lacks something that was printed, if it does: a full disk, for one.
#[must_use]
pub fn failure() -> Option<&'static io::Error> {
    FAILURE.get()
}

/// Columns that running text may take: [`COLUMNS`](crate::COLUMNS), or fewer on a narrower terminal.
#[must_use]
pub fn columns() -> usize {
    terminal_columns().map_or(crate::COLUMNS, |columns| columns.min(crate::COLUMNS))
}

/// None when a file or a program takes the answer.
pub(crate) fn terminal_columns() -> Option<usize> {
    let size = rustix::termios::tcgetwinsize(io::stdout()).ok()?;
    (size.ws_col > 0).then_some(usize::from(size.ws_col))
}

/// Writes a line that holds nothing of others but what was made visible.
pub(crate) fn put(line: &str, unread: Unread) {
    match writeln!(io::stdout(), "{line}") {
        Ok(()) => {}
        // The first one tells enough.
        Err(error) if error.kind() != ErrorKind::BrokenPipe => drop(FAILURE.set(error)),
        Err(_) if unread == Unread::Ends => std::process::exit(0),
        Err(_) => {}
    }
}
