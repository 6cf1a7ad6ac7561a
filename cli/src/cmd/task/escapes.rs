//! Keeps another person's output from controlling the terminal. Pipes and files get the exact bytes.

use std::borrow::Cow;
use std::io::{self, IsTerminal as _};

use mesh30k_api::tasks::{TaskFilter, TaskStatus};
use mesh30k_client::{ApiClient, ClientError};
use mesh30k_types::output::LogStream;

use super::reconnect::retrying;

/// Replaces the control characters on their way to this process's streams.
#[derive(Clone, Copy)]
pub(super) struct EscapeFilter {
    filters_stdout: bool,
    filters_stderr: bool,
}

impl EscapeFilter {
    pub(super) fn for_task(client: &ApiClient, task: &TaskStatus) -> Result<Self, ClientError> {
        let is_stdout_terminal = io::stdout().is_terminal();
        let is_stderr_terminal = io::stderr().is_terminal();
        let is_needed = (is_stdout_terminal || is_stderr_terminal) && !is_own(client, task)?;
        Ok(Self { filters_stdout: is_needed && is_stdout_terminal, filters_stderr: is_needed && is_stderr_terminal })
    }

    /// A character that is split between two calls is replaced too, so pieces cannot add up to a control character.
    pub(super) fn apply(self, target: LogStream, bytes: &[u8]) -> Cow<'_, [u8]> {
        let is_filtered = if target == LogStream::Stdout { self.filters_stdout } else { self.filters_stderr };
        if !is_filtered {
            return Cow::Borrowed(bytes);
        }
        let is_unsafe = |character: char| character.is_control() && !matches!(character, '\n' | '\r' | '\t');
        Cow::Owned(String::from_utf8_lossy(bytes).replace(is_unsafe, "\u{fffd}").into_bytes())
    }
}

/// Only the owner sees a task without a token, and only the submitter sees an output directory.
fn is_own(client: &ApiClient, task: &TaskStatus) -> Result<bool, ClientError> {
    if task.token.is_none() || task.output_dir.is_some() {
        return Ok(true);
    }
    let filter = TaskFilter { token: task.token, own: true, ..TaskFilter::default() };
    Ok(retrying(|| client.list_tasks(&filter, 0))?.older > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terminal_gets_no_escape_however_the_output_is_split() {
        let filter = EscapeFilter { filters_stdout: false, filters_stderr: true };
        let output = "a\x1b]52;c;x\x07\u{9b}2J\n".as_bytes();
        assert_eq!(filter.apply(LogStream::Stdout, output).into_owned(), output);
        for size in 1..=output.len() {
            let shown = output.chunks(size).flat_map(|chunk| filter.apply(LogStream::Stderr, chunk).into_owned());
            assert_eq!(String::from_utf8(shown.collect()).unwrap().replace('\u{fffd}', ""), "a]52;c;x2J\n");
        }
    }
}
