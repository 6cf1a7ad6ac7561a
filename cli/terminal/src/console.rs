//! Where the text goes, and in which colours.

use std::io::{self, IsTerminal as _, Write as _};

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use mesh30k_ledger::types::visible;

use super::output::{self, Unread};
use super::text::wrap;
use super::{Tone, columns, table};

/// Prints for people: to standard output, or to standard error when a program reads the former.
#[derive(Debug)]
pub struct Console {
    to_stderr: bool,
    is_terminal: bool,
    unread: Unread,
}

impl Console {
    /// A console; `json` leaves standard output to the report.
    #[must_use]
    pub fn new(json: bool) -> Self {
        let is_terminal = if json { io::stderr().is_terminal() } else { io::stdout().is_terminal() };
        Self { to_stderr: json, is_terminal, unread: Unread::Ends }
    }

    /// As [`Self::new`], of a network: it goes on when nobody reads what it says.
    #[must_use]
    pub fn of_network(json: bool) -> Self {
        Self { unread: Unread::GoesOn, ..Self::new(json) }
    }

    /// Prints one line.
    pub fn line(&self, text: &str) {
        self.put(&visible(text));
    }

    /// Prints a report for programs, on standard output.
    pub fn report(&self, json: &str) {
        output::put(&visible(json), self.unread);
    }

    /// Begins a part.
    pub fn heading(&self, title: &str) {
        self.line("");
        self.put(&self.paint(Tone::Strong, title));
    }

    /// A paragraph.
    pub fn text(&self, text: &str) {
        wrap(text, "  ", columns()).iter().for_each(|line| self.line(line));
    }

    /// A paragraph that stands back.
    pub fn note(&self, text: &str) {
        wrap(text, "  ", columns()).iter().for_each(|line| self.put(&self.paint(Tone::Dim, line)));
    }

    /// What held, or did not and why.
    pub fn verdict(&self, failures: &[String]) {
        if failures.is_empty() {
            return self.put(&self.paint(Tone::Good, "  held"));
        }
        for failure in failures {
            wrap(&format!("did not hold: {failure}"), "  ", columns())
                .iter()
                .for_each(|l| self.put(&self.paint(Tone::Bad, l)));
        }
    }

    /// A table; columns named in `right` hold numbers.
    pub fn table(&self, headings: &[&str], right: &[usize], rows: Vec<Vec<String>>) {
        for (index, line) in table(headings, right, rows).iter().enumerate() {
            let line = format!(" {line}");
            self.put(&if index == 0 { self.paint(Tone::Dim, &line) } else { line });
        }
    }

    /// A bar of `length` steps: drawn on a terminal, hidden elsewhere (where lines tell the same).
    #[must_use]
    pub fn progress(&self, length: u64) -> ProgressBar {
        if !self.is_terminal {
            return ProgressBar::hidden();
        }
        let target = if self.to_stderr { ProgressDrawTarget::stderr() } else { ProgressDrawTarget::stdout() };
        let bar = ProgressBar::with_draw_target(Some(length), target);
        match ProgressStyle::with_template("  {bar:24} {pos}/{len}  {wide_msg}") {
            Ok(style) => bar.with_style(style.progress_chars("━━╌")),
            Err(_) => bar,
        }
    }

    /// Whether a person watches.
    #[must_use]
    pub const fn is_terminal(&self) -> bool {
        self.is_terminal
    }

    /// Writes what was made visible, and perhaps painted.
    fn put(&self, line: &str) {
        if self.to_stderr {
            // The report is what counts.
            let _ = writeln!(io::stderr(), "{line}");
        } else {
            output::put(line, self.unread);
        }
    }

    fn paint(&self, tone: Tone, text: &str) -> String {
        let text = visible(text);
        if self.is_terminal { tone.paint(&text) } else { text.into_owned() }
    }
}
