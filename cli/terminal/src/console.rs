//! Styled console output for long-running commands.

use std::io::{self, IsTerminal as _, Write as _};

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use mesh30k_ledger::types::visible;

use super::output::{self, OnBrokenPipe};
use super::text::wrap;
use super::{Tone, columns, table};

/// Prints human-readable output to stdout, or to stderr if stdout is reserved for JSON.
#[derive(Clone, Debug)]
pub struct Console {
    to_stderr: bool,
    is_terminal: bool,
    on_broken_pipe: OnBrokenPipe,
    is_shown: bool,
}

impl Console {
    /// Creates a console. If `json` is set, text goes to stderr and stdout is reserved for the JSON
    /// report.
    pub fn new(json: bool) -> Self {
        let is_terminal = if json {
            io::stderr().is_terminal()
        } else {
            io::stdout().is_terminal()
        };
        Self {
            to_stderr: json,
            is_terminal,
            on_broken_pipe: OnBrokenPipe::Exit,
            is_shown: true,
        }
    }

    /// Like [`Self::new`], but the process keeps running if stdout is closed. Use this in a process
    /// that runs a testnet.
    pub fn for_testnet(json: bool) -> Self {
        Self {
            on_broken_pipe: OnBrokenPipe::Continue,
            ..Self::new(json)
        }
    }

    /// Returns a console that prints to the same place, but only if `is_shown`.
    #[must_use]
    pub fn only_if(&self, is_shown: bool) -> Self {
        Self {
            is_shown,
            ..self.clone()
        }
    }

    /// Prints one line.
    pub fn line(&self, text: &str) {
        self.put(&visible(text));
    }

    /// Prints a JSON report, if stdout is reserved for it.
    pub fn report(&self, json: &str) {
        if self.to_stderr {
            output::put(&visible(json), self.on_broken_pipe);
        }
    }

    /// Prints a section heading.
    pub fn heading(&self, title: &str) {
        self.line("");
        self.put(&self.paint(Tone::Strong, title));
    }

    /// Prints a wrapped paragraph.
    pub fn text(&self, text: &str) {
        for line in &wrap(text, "  ", columns()) {
            self.line(line);
        }
    }

    /// Prints a dimmed paragraph.
    pub fn note(&self, text: &str) {
        for line in &wrap(text, "  ", columns()) {
            self.put(&self.paint(Tone::Dim, line));
        }
    }

    /// Prints that a step passed, or lists its failures.
    pub fn verdict(&self, failures: &[String]) {
        if failures.is_empty() {
            return self.put(&self.paint(Tone::Good, "  passed"));
        }
        for failure in failures {
            for line in &wrap(&format!("failed: {failure}"), "  ", columns()) {
                self.put(&self.paint(Tone::Bad, line));
            }
        }
    }

    /// Prints a table. The columns listed in `right` are right-aligned.
    pub fn table(&self, headings: &[&str], right: &[usize], rows: Vec<Vec<String>>) {
        for (index, line) in table(headings, right, rows).iter().enumerate() {
            let line = format!(" {line}");
            self.put(&if index == 0 {
                self.paint(Tone::Dim, &line)
            } else {
                line
            });
        }
    }

    /// Returns a progress bar with `length` steps. It is hidden unless the output is a terminal.
    pub fn progress(&self, length: u64) -> ProgressBar {
        if !self.is_terminal {
            return ProgressBar::hidden();
        }
        let target = if self.to_stderr {
            ProgressDrawTarget::stderr()
        } else {
            ProgressDrawTarget::stdout()
        };
        let bar = ProgressBar::with_draw_target(Some(length), target);
        match ProgressStyle::with_template("  {bar:24} {pos}/{len}  {wide_msg}") {
            Ok(style) => bar.with_style(style.progress_chars("━━╌")),
            Err(_) => bar,
        }
    }

    /// Returns whether the output is a terminal.
    pub const fn is_terminal(&self) -> bool {
        self.is_terminal
    }

    /// Writes a line that is already escaped and styled.
    fn put(&self, line: &str) {
        if !self.is_shown {
            return;
        }
        if self.to_stderr {
            // Ignore errors: only the report on stdout is essential.
            let _ = writeln!(io::stderr(), "{line}");
        } else {
            output::put(line, self.on_broken_pipe);
        }
    }

    fn paint(&self, tone: Tone, text: &str) -> String {
        let text = visible(text);
        if self.is_terminal {
            tone.paint(&text)
        } else {
            text.into_owned()
        }
    }
}
