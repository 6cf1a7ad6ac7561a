//! A line of text in several tones.

use std::fmt;
use std::io::{self, IsTerminal as _};

use mesh30k_ledger::types::visible;

use crate::output::{self, Unread};
use crate::text::{width, wrap};

/// What a piece of text is like. Words and signs say the same, for those who see no colours.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tone {
    Plain,
    Strong,
    Dim,
    Good,
    Warn,
    Bad,
    /// Neither good nor bad: frozen, or on its way.
    Calm,
}

impl Tone {
    /// A line that begins with this text.
    #[must_use]
    pub fn of(self, text: impl AsRef<str>) -> Line {
        Line::default().and(self, text)
    }

    /// In the terminal's own palette, which its user has chosen to suit the background.
    pub(crate) fn paint(self, text: &str) -> String {
        let code = match self {
            _ if !wants_colours() => return text.to_owned(),
            Self::Plain => return text.to_owned(),
            Self::Strong => "1",
            Self::Dim => "2",
            Self::Good => "32",
            Self::Warn => "33",
            Self::Bad => "1;31",
            Self::Calm => "36",
        };
        format!("\u{1b}[{code}m{text}\u{1b}[0m")
    }
}

fn wants_colours() -> bool {
    std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
}

/// Whatever is put into it is made visible, so that no stranger's text steers the terminal.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Line(Vec<(Tone, String)>);

impl Line {
    /// The same with more text.
    #[must_use]
    pub fn and(mut self, tone: Tone, text: impl AsRef<str>) -> Self {
        let text = visible(text.as_ref());
        match self.0.last_mut() {
            Some((last, piece)) if *last == tone => piece.push_str(&text),
            _ => self.0.push((tone, text.into_owned())),
        }
        self
    }

    #[must_use]
    pub fn pieces(&self) -> &[(Tone, String)] {
        &self.0
    }

    /// In columns.
    #[must_use]
    pub fn width(&self) -> usize {
        self.0.iter().map(|(_, text)| width(text)).sum()
    }

    /// This line as the head of a paragraph, whose other lines are set in as far.
    #[must_use]
    pub fn paragraph(self, tone: Tone, text: &str, columns: usize) -> Vec<Self> {
        let indent = Tone::Plain.of(" ".repeat(self.width()));
        let lines = wrap(&visible(text), "", columns.saturating_sub(self.width()));
        let heads = std::iter::once(self).chain(std::iter::repeat(indent));
        heads.zip(lines).flat_map(|(head, line)| head.and(tone, line).fold(columns)).collect()
    }

    /// Broken wherever it is wider than `columns`. What goes on is set in, so that it passes for no line of its own.
    #[must_use]
    pub fn fold(self, columns: usize) -> Vec<Self> {
        if self.width() <= columns {
            return vec![self];
        }
        let (mut lines, mut line) = (Vec::new(), Self::default());
        for (tone, text) in &self.0 {
            for letter in text.split_inclusive(|_| true) {
                if line.width() + width(letter) > columns {
                    lines.push(std::mem::replace(&mut line, Tone::Plain.of("    ")));
                }
                line = line.and(*tone, letter);
            }
        }
        lines.push(line);
        lines
    }

    /// Prints it on standard output; in colours only to a terminal.
    pub fn print(&self) {
        let painted = || self.0.iter().map(|(tone, text)| tone.paint(text)).collect();
        output::put(&if io::stdout().is_terminal() { painted() } else { self.to_string() }, Unread::Ends);
    }
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|(_, text)| f.write_str(text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_strangers_text_neither_steers_nor_begins_a_line_nor_leaves_the_screen() {
        let text = format!("a\nFAIL \u{1b}[2J {} {}", "x".repeat(99), "字".repeat(30));
        let lines = Tone::Warn.of("  warn  ").paragraph(Tone::Plain, &text, 30);
        let shown: Vec<String> = lines.iter().map(Line::to_string).collect();
        assert!(
            shown.iter().all(|line| line.starts_with("  ") && width(line) <= 30 && !line.contains(char::is_control)),
            "{shown:?}"
        );
        assert_eq!(shown.concat().matches(['x', '字']).count(), 129);
    }
}
