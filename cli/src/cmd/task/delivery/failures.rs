//! The list of failed parts at the end of a task.

use mesh30k_api::tasks::PartRow;
use mesh30k_terminal::{Escapes, count};

use crate::cmd::task::report::part_label;
use crate::member_names::{node_name, with_names};
use crate::session::Session;

/// Maximum number of failed parts in the list.
const LISTED_MAX: usize = 100;
/// Maximum number of failed parts whose stderr the list quotes in several lines. The others get one
/// line.
const DETAILED_MAX: usize = 10;
const TAIL_LINES_MAX: usize = 5;
const TAIL_BYTES_MAX: usize = 1_024;

/// The failed parts that a command has seen.
#[derive(Default)]
pub(super) struct Failures {
    listed: Vec<String>,
    total: usize,
}

/// The end of a program's stderr.
#[derive(Default)]
pub(crate) struct Tail(Vec<u8>);

impl Failures {
    /// Records a failed part. `cause` continues a sentence that starts with the part.
    pub(crate) fn add(&mut self, session: &Session, row: &PartRow, cause: &str, stderr: &Tail) {
        self.total += 1;
        if self.total > LISTED_MAX {
            return;
        }

        let host = row.run().map(|run| run.host).or(row.host);
        let noun = if session.members().is_empty() {
            "node "
        } else {
            ""
        };
        let member = host
            .map(|host| node_name(session, host))
            .filter(|member| !noun.is_empty() || *member != row.name);
        let place = member
            .map(|member| format!(" on {noun}{member}"))
            .unwrap_or_default();

        let mut lines = vec![format!(
            "{}{place} {}",
            part_label(row),
            with_names(session, cause)
        )];
        lines.extend(stderr.lines(if self.total <= DETAILED_MAX {
            TAIL_LINES_MAX
        } else {
            1
        }));
        self.listed.push(lines.join("\n  | "));
    }

    /// Returns the messages for the task with the short id `id`.
    pub(crate) fn messages(&self, id: &str) -> Vec<String> {
        let mut messages = self.listed.clone();
        if self.total > LISTED_MAX {
            let more = count(self.total - LISTED_MAX, "more part");
            messages.push(format!(
                "... and {more}; `mesh30k task show {id} --json` lists all"
            ));
        }
        messages
    }
}

impl Tail {
    pub(crate) fn push(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
        self.0.drain(..self.0.len().saturating_sub(TAIL_BYTES_MAX));
    }

    /// Returns the last lines that are not blank.
    pub(crate) fn lines(&self, lines_max: usize) -> Vec<String> {
        let text = Escapes::Removed.apply(&self.0).replace('\t', " ");
        let lines = text
            .split(['\n', '\r'])
            .filter(|line| !line.trim().is_empty())
            .map(str::to_owned);
        let mut lines: Vec<String> = lines.collect();
        lines.split_off(lines.len().saturating_sub(lines_max))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tail_is_bounded_and_has_no_escapes() {
        let mut tail = Tail::default();
        tail.push(&[b'x'; 5_000]);
        tail.push(b"\n10%\r\x1b[1;31merror\x1b[0m:\tbad\x07\n\x1b]0;title\x1b\\end\n\n");
        assert_eq!(tail.lines(2), ["error: bad", "end"]);
        assert!(tail.lines(TAIL_LINES_MAX).concat().len() < TAIL_BYTES_MAX);
    }
}
