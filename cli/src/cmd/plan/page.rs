//! Lays out text from plans, tools and outputs so that it cannot hide or forge a line of a report.
//!
//! Control characters are escaped, and lines are wrapped here instead of by the terminal. Only the
//! command's own words can therefore start in the first column.

use std::io::{self, IsTerminal as _, Read};

use anyhow::{Context as _, Result};
use mesh30k_terminal::{ByteStream, COLUMNS, Escapes, Tone};
use rustix::termios::tcgetwinsize;

use crate::output::note;
use crate::render::Output;

/// Maximum size of a result that is shown on a terminal, in bytes.
const SHOWN_BYTES_MAX: u64 = 1 << 20;
const COLUMNS_MIN: usize = 20;
const QUOTE: &str = "  | ";

/// The lines of a report. Each is escaped and fits the terminal.
pub(super) struct Page {
    lines: Vec<String>,
    columns: usize,
}

impl Page {
    pub(super) fn new() -> Self {
        let sizes = [tcgetwinsize(io::stdout()), tcgetwinsize(io::stderr())]
            .into_iter()
            .flatten();
        let narrowest = sizes
            .map(|size| usize::from(size.ws_col))
            .filter(|columns| *columns > 0)
            .min();
        Self {
            lines: Vec::new(),
            columns: narrowest.unwrap_or(COLUMNS).max(COLUMNS_MIN),
        }
    }

    /// Starts a section. `title` must not be untrusted text.
    pub(super) fn heading(&mut self, title: &str) {
        if !self.lines.is_empty() {
            self.lines.push(String::new());
        }
        self.lines.push(title.to_owned());
    }

    /// Adds a paragraph after `lead`, and aligns its further lines with the first. `lead` must not
    /// be untrusted text.
    pub(super) fn entry(&mut self, lead: &str, text: &str) {
        let lines = Tone::Plain
            .of(lead)
            .paragraph(Tone::Plain, text, self.columns);
        self.lines.extend(lines.iter().map(ToString::to_string));
    }

    /// Adds a section with one list item for each text, or with `if_empty`.
    pub(super) fn list(
        &mut self,
        title: &str,
        items: impl Iterator<Item = String>,
        if_empty: &str,
    ) {
        self.heading(title);
        let before = self.lines.len();
        for item in items {
            self.entry("  - ", &item);
        }
        if self.lines.len() == before {
            self.entry("  ", if_empty);
        }
    }

    /// Adds a text with its line breaks and indentation, behind a margin.
    pub(super) fn quote(&mut self, text: &str) {
        for line in text.lines() {
            self.folded(QUOTE, &line.replace('\t', "    "));
        }
    }

    /// Adds a table. The columns listed in `right` are right-aligned.
    pub(super) fn table(&mut self, headings: &[&str], right: &[usize], rows: Vec<Vec<String>>) {
        for row in &crate::money_columns::table(headings, right, rows) {
            self.folded(" ", row);
        }
    }

    fn folded(&mut self, margin: &str, text: &str) {
        let pieces = Tone::Plain.of(text).fold(self.columns - margin.len());
        self.lines
            .extend(pieces.iter().map(|piece| format!("{margin}{piece}")));
    }

    /// Prints the page to stderr.
    pub(super) fn note(&self) {
        for line in &self.lines {
            note(line);
        }
    }

    pub(super) fn lines(&self) -> &[String] {
        &self.lines
    }

    #[cfg(test)]
    pub(super) const fn columns(&self) -> usize {
        self.columns
    }
}

/// Copies bytes to stdout unchanged. On a terminal, it escapes control characters and stops after
/// 1 MiB. Call it from [`Output::lazy_text`].
pub(super) fn copy_bytes(out: &mut Output, mut content: impl Read) -> Result<()> {
    if !io::stdout().is_terminal() {
        let mut stdout = ByteStream::stdout(Escapes::Shown)?;
        return match io::copy(&mut content, &mut stdout).map(drop) {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
            copied => copied.context("cannot copy the result to stdout"),
        };
    }

    let mut bytes = Vec::new();
    content
        .take(SHOWN_BYTES_MAX)
        .read_to_end(&mut bytes)
        .context("cannot read the result")?;
    out.fragment(&String::from_utf8_lossy(&bytes));
    if bytes.last().is_some_and(|last| *last != b'\n') {
        out.line("");
    }

    if bytes.len() as u64 == SHOWN_BYTES_MAX {
        out.hint(
            "A terminal shows only the first MiB. Redirect `mesh30k plan result` to a file to get \
             the rest.",
        );
    }
    Ok(())
}
