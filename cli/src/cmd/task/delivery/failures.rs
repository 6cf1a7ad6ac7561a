//! The list of failed parts at the end of a task. Equal errors are one entry with a count.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use mesh30k_api::tasks::PartRow;
use mesh30k_terminal::{Escapes, count};

use crate::cmd::task::report::part_label;
use crate::member_names::{node_name, with_names};
use crate::session::Session;

/// Maximum number of different errors that are counted. It bounds the memory.
const COUNTED_MAX: usize = 1_000;
/// Maximum number of entries in the list.
const LISTED_MAX: usize = 20;
/// Maximum number of entries that quote stderr in several lines. The others get one line.
const DETAILED_MAX: usize = 10;
/// Maximum number of failed parts whose whole stderr is printed.
const PRINTED_MAX: usize = 5;
/// Maximum number of parts, and of hosts, that an entry names.
const NAMED_MAX: usize = 3;
/// The same for a task with `--all`, where the names say which members need attention.
const MEMBERS_NAMED_MAX: usize = 50;
const TAIL_LINES_MAX: usize = 5;
const TAIL_BYTES_MAX: usize = 1_024;

/// The failed parts that a command has seen.
#[derive(Default)]
pub(super) struct Failures {
    entries: BTreeMap<Error, Entry>,
    total: usize,
    /// Number of parts whose stderr was printed.
    printed: usize,
    /// Number of parts whose stderr was left out, and the first of them.
    unprinted: Option<(usize, u32)>,
}

/// What two parts must have in common to share an entry.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Error {
    cause: String,
    tail: Vec<String>,
}

/// The parts with one error.
#[derive(Default)]
struct Entry {
    /// How many parts had failed before the first of them.
    position: usize,
    parts: usize,
    /// The labels of the first parts.
    labels: Vec<String>,
    hosts: BTreeSet<String>,
}

/// The end of a program's stderr.
#[derive(Default)]
pub(crate) struct Tail(Vec<u8>);

impl Failures {
    /// Records a failed part. `cause` continues a sentence that starts with the part. Returns
    /// whether the error is new.
    pub(crate) fn add(
        &mut self,
        session: &Session,
        row: &PartRow,
        cause: &str,
        stderr: &Tail,
    ) -> bool {
        let host = row.run().map(|run| run.host).or(row.host);
        let host = host.map(|host| {
            let name = node_name(session, host);
            if session.members().is_empty() {
                format!("node {name}")
            } else {
                name
            }
        });
        self.insert(row, host, with_names(session, cause), stderr)
    }

    fn insert(
        &mut self,
        row: &PartRow,
        host: Option<String>,
        cause: String,
        stderr: &Tail,
    ) -> bool {
        let position = self.total;
        self.total += 1;
        let error = Error {
            cause,
            tail: stderr.lines(TAIL_LINES_MAX),
        };
        if self.entries.len() == COUNTED_MAX && !self.entries.contains_key(&error) {
            return true;
        }

        let entry = self.entries.entry(error).or_insert_with(|| Entry {
            position,
            ..Entry::default()
        });
        entry.parts += 1;

        let is_member = host.as_ref() == Some(&row.name);
        let labels_max = if is_member {
            MEMBERS_NAMED_MAX
        } else {
            NAMED_MAX
        };
        if entry.labels.len() < labels_max {
            entry.labels.push(part_label(row));
        }
        if !is_member {
            entry.hosts.extend(host);
        }
        entry.parts == 1
    }

    /// Decides whether the stderr of a failed part is printed. Only the first few errors are, and
    /// each only once.
    pub(super) const fn admit_stderr(&mut self, part: u32, is_new: bool) -> bool {
        if is_new && self.printed < PRINTED_MAX {
            self.printed += 1;
            return true;
        }
        self.unprinted = Some(match self.unprinted {
            Some((parts, first)) => (parts + 1, first),
            None => (1, part),
        });
        false
    }

    /// Returns the messages for the task with the short id `id`, the most frequent error first.
    pub(crate) fn messages(&self, id: &str) -> Vec<String> {
        let mut entries = Vec::from_iter(&self.entries);
        entries.sort_by_key(|(_, entry)| (Reverse(entry.parts), entry.position));
        entries.truncate(LISTED_MAX);

        let mut messages = Vec::new();
        let mut unlisted = self.total;
        for (rank, (error, entry)) in entries.into_iter().enumerate() {
            let lines_max = if rank < DETAILED_MAX {
                TAIL_LINES_MAX
            } else {
                1
            };
            let mut lines = vec![entry.headline(&error.cause)];
            lines.extend_from_slice(&error.tail[error.tail.len().saturating_sub(lines_max)..]);
            messages.push(lines.join("\n  | "));
            unlisted -= entry.parts;
        }

        if unlisted > 0 {
            messages.push(format!(
                "... and {} with other errors; `mesh30k task show {id} --json` lists all",
                count(unlisted, "more part")
            ));
        }
        if let Some((parts, first)) = self.unprinted {
            messages.push(format!(
                "left out the stderr of {}; see `mesh30k task logs {id}`, or one part with `--part \
                 {first}`",
                count(parts, "failed part")
            ));
        }
        messages
    }
}

impl Entry {
    fn headline(&self, cause: &str) -> String {
        let hosts = Vec::from_iter(self.hosts.iter().take(NAMED_MAX).cloned());
        let place = if hosts.is_empty() {
            String::new()
        } else {
            format!(" on {}", with_rest(&hosts, self.hosts.len()))
        };

        let labels = with_rest(&self.labels, self.parts);
        if self.parts == 1 {
            return format!("{labels}{place} {cause}");
        }
        // The cause is about one part, as in "has no result".
        format!(
            "each of {}{place} {cause}: {labels}",
            count(self.parts, "part")
        )
    }
}

/// Joins the first of `total` names, and counts the others.
fn with_rest(first: &[String], total: usize) -> String {
    match total - first.len() {
        0 => first.join(", "),
        more => format!("{} and {more} more", first.join(", ")),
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

    /// Fails one part for each text. Returns how many were printed, and the summary.
    fn fail(stderrs: impl Iterator<Item = String>) -> (usize, Vec<String>) {
        let mut failures = Failures::default();
        let mut printed = 0;
        for (part, stderr) in (0..).zip(stderrs) {
            let host = Some(["ana", "ben"][part as usize % 2].to_owned());
            let cause = "exited with code 2".to_owned();
            let is_new = failures.insert(&PartRow::queued(part), host, cause, &Tail(stderr.into()));
            printed += usize::from(failures.admit_stderr(part, is_new));
        }
        (printed, failures.messages("5f"))
    }

    #[test]
    fn equal_errors_are_one_entry_and_a_rare_one_stays() {
        let stderr = |part| if part == 900 { "disk full" } else { "typo" }.to_owned();
        let (printed, messages) = fail((0..1_000).map(stderr));
        assert_eq!(printed, 2);
        assert_eq!(
            messages,
            [
                "each of 999 parts on ana, ben exited with code 2: part 0, part 1, part 2 and 996 more\n  | typo",
                "part 900 on ana exited with code 2\n  | disk full",
                "left out the stderr of 998 failed parts; see `mesh30k task logs 5f`, or one part with `--part 1`",
            ]
        );
    }

    #[test]
    fn different_errors_are_bounded_and_counted() {
        let (printed, messages) = fail((0..2_000).map(|part| format!("no sample {part}")));
        assert_eq!(printed, PRINTED_MAX);
        assert_eq!(messages.len(), LISTED_MAX + 2);
        assert!(
            messages[LISTED_MAX].contains("980 more parts"),
            "{messages:?}"
        );
    }

    #[test]
    fn tail_is_bounded_and_has_no_escapes() {
        let mut tail = Tail::default();
        tail.push(&[b'x'; 5_000]);
        tail.push(b"\n10%\r\x1b[1;31merror\x1b[0m:\tbad\x07\n\x1b]0;title\x1b\\end\n\n");
        assert_eq!(tail.lines(2), ["error: bad", "end"]);
        assert!(tail.lines(TAIL_LINES_MAX).concat().len() < TAIL_BYTES_MAX);
    }
}
