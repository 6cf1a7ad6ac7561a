//! A line of styled text.

use std::fmt;
use std::io::{self, IsTerminal as _};

use mesh30k_ledger::types::visible;

use crate::output::{self, OnBrokenPipe};
use crate::text::{width, wrap};

/// A text style. Callers must not convey information by colour alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tone {
    Plain,
    Strong,
    Dim,
    Good,
    Warn,
    Bad,
    /// A neutral state, such as frozen or starting.
    Neutral,
}

impl Tone {
    /// Starts a line with `text` in this style.
    pub fn of(self, text: impl AsRef<str>) -> Line {
        Line::default().and(self, text)
    }

    /// Applies ANSI colours. Uses the terminal's own palette, so that the text is readable on any
    /// background.
    pub(crate) fn paint(self, text: &str) -> String {
        let code = match self {
            _ if !wants_colours() => return text.to_owned(),
            Self::Plain => return text.to_owned(),
            Self::Strong => "1",
            Self::Dim => "2",
            Self::Good => "32",
            Self::Warn => "33",
            Self::Bad => "1;31",
            Self::Neutral => "36",
        };
        format!("\u{1b}[{code}m{text}\u{1b}[0m")
    }
}

fn wants_colours() -> bool {
    std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
}

/// A line of styled text. All text is escaped on insertion, so untrusted input cannot control the
/// terminal.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Line(Vec<(Tone, String)>);

impl Line {
    /// Appends text in the given style.
    #[must_use]
    pub fn and(mut self, tone: Tone, text: impl AsRef<str>) -> Self {
        let text = visible(text.as_ref());
        match self.0.last_mut() {
            Some((last, piece)) if *last == tone => piece.push_str(&text),
            _ => self.0.push((tone, text.into_owned())),
        }
        self
    }

    pub fn pieces(&self) -> &[(Tone, String)] {
        &self.0
    }

    /// Returns the display width in columns.
    pub fn width(&self) -> usize {
        self.0.iter().map(|(_, text)| width(text)).sum()
    }

    /// Appends `text` with word wrapping. Continuation lines are aligned with the start of `text`.
    pub fn paragraph(self, tone: Tone, text: &str, columns: usize) -> Vec<Self> {
        let indent = Tone::Plain.of(" ".repeat(self.width()));
        let lines = wrap(&visible(text), "", columns.saturating_sub(self.width()));
        let heads = std::iter::once(self).chain(std::iter::repeat(indent));
        heads
            .zip(lines)
            .flat_map(|(head, line)| head.and(tone, line).fold(columns))
            .collect()
    }

    /// Hard-wraps the line at `columns`. Continuation lines are indented, so they cannot be
    /// mistaken for separate lines.
    pub fn fold(self, columns: usize) -> Vec<Self> {
        if self.width() <= columns {
            return vec![self];
        }
        let mut lines = Vec::new();
        let mut line = Self::default();
        for (tone, text) in &self.0 {
            for letter in text.split_inclusive(|_| true) {
                // Measure the result, because a letter can widen the one before it.
                let longer = line.clone().and(*tone, letter);
                if longer.width() > columns {
                    lines.push(line);
                    line = Tone::Plain.of("    ").and(*tone, letter);
                } else {
                    line = longer;
                }
            }
        }
        lines.push(line);
        lines
    }

    /// Prints the line to stdout, in colour if stdout is a terminal.
    pub fn print(&self) {
        let painted = || self.0.iter().map(|(tone, text)| tone.paint(text)).collect();
        output::put(
            &if io::stdout().is_terminal() {
                painted()
            } else {
                self.to_string()
            },
            OnBrokenPipe::Exit,
        );
    }
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (_, text) in &self.0 {
            f.write_str(text)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn untrusted_text_is_escaped_indented_and_wrapped() {
        let text = format!("a\nFAIL \u{1b}[2J {} {}", "x".repeat(99), "字".repeat(30));
        let lines = Tone::Warn.of("  warn  ").paragraph(Tone::Plain, &text, 30);
        let shown: Vec<String> = lines.iter().map(Line::to_string).collect();
        assert!(
            shown.iter().all(|line| line.starts_with("  ")
                && width(line) <= 30
                && !line.contains(char::is_control)),
            "{shown:?}"
        );
        assert_eq!(shown.concat().matches(['x', '字']).count(), 129);
    }

    #[test]
    fn emoji_presentation_does_not_overflow_a_line() {
        let lines = Tone::Plain.of("1234567\u{2764}\u{fe0f}").fold(8);
        assert!(lines.iter().all(|line| line.width() <= 8), "{lines:?}");
    }
}
