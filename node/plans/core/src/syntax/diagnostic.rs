//! Creating and rendering diagnostics.

use std::borrow::Cow;

use annotate_snippets::{AnnotationKind, Level, Renderer, Snippet};
use mesh30k_ledger::types::is_unprintable;

use super::tree::Span;
use crate::api::Diagnostic;

/// Maximum number of characters that a message quotes from a plan.
const QUOTED_CHARS_MAX: usize = 64;
/// Maximum number of characters in a message or a help text.
const MESSAGE_CHARS_MAX: usize = 500;
/// Number of characters that are shown before and after the start of a mistake.
const CONTEXT_CHARS: usize = 100;

impl Span {
    /// Returns a diagnostic without a line and a column. [`Diagnostic::locate`] adds them.
    pub(crate) fn error(self, message: impl AsRef<str>) -> Diagnostic {
        let message = printable(message.as_ref(), MESSAGE_CHARS_MAX);
        Diagnostic {
            message,
            help: None,
            line: 0,
            column: 0,
            start: self.start,
            end: self.end,
        }
    }
}

impl Diagnostic {
    /// Returns the message with the line of the source that it refers to, without colours or a
    /// final newline. The result is safe to print to a terminal, whatever the arguments contain.
    pub fn render(&self, file_name: &str, source: &str) -> String {
        let (before, rest) = source.split_at_checked(self.start).unwrap_or((source, ""));
        let before = last_line(before);
        let rest = rest.lines().next().unwrap_or_default();

        let shown_from = before
            .char_indices()
            .rev()
            .nth(CONTEXT_CHARS)
            .map_or(0, |(at, _)| at);
        let cut = if shown_from > 0 { "..." } else { "" };
        let before = format!("{cut}{}", printable(&before[shown_from..], usize::MAX));

        let marked = rest
            .get(..self.end.saturating_sub(self.start))
            .unwrap_or(rest);
        let range = before.len()..before.len() + printable(marked, CONTEXT_CHARS).len();
        let line = before + &printable(rest, CONTEXT_CHARS) + " ";

        // The renderer would count the column in the shortened line, so the position is added
        // below.
        let snippet = Snippet::source(&line).line_start(self.line as usize);
        let mut group = Level::ERROR
            .primary_title(printable(&self.message, MESSAGE_CHARS_MAX))
            .element(snippet.annotation(AnnotationKind::Primary.span(range)));
        if let Some(help) = &self.help {
            group = group.element(Level::HELP.message(printable(help, MESSAGE_CHARS_MAX)));
        }

        let rendered = Renderer::plain()
            .term_width(usize::from(u16::MAX))
            .render(&[group]);
        let rendered = rendered
            .lines()
            .map(str::trim_end)
            .collect::<Vec<_>>()
            .join("\n");

        let indent = " ".repeat(self.line.to_string().len());
        let file_name = printable(file_name, MESSAGE_CHARS_MAX);
        rendered.replacen(
            '\n',
            &format!("\n{indent}--> {file_name}:{}:{}\n", self.line, self.column),
            1,
        )
    }

    pub(crate) fn help(self, help: impl AsRef<str>) -> Self {
        let help =
            Some(printable(help.as_ref(), MESSAGE_CHARS_MAX)).filter(|help| !help.is_empty());
        Self { help, ..self }
    }

    pub(crate) fn locate(self, source: &str) -> Self {
        let before = source.get(..self.start).unwrap_or(source);
        let line = before.matches('\n').count() + 1;
        let column = last_line(before).chars().count() + 1;
        Self {
            line: line as u32,
            column: column as u32,
            ..self
        }
    }
}

/// Returns whether a character can control a terminal, or hide or reorder the text around it.
pub(crate) fn is_invisible(character: char) -> bool {
    // Joiners are harmless in prose, but would make two different names or paths in a plan look
    // alike.
    is_unprintable(character) || matches!(character, '\u{200c}' | '\u{200d}')
}

/// Returns the start of a text, to quote it in a message.
pub(crate) fn clip(text: &str) -> String {
    printable(text, QUOTED_CHARS_MAX)
}

/// Returns a help text that suggests the known name most similar to `wrong`, or else lists the
/// first few known names.
pub(crate) fn suggest<'a>(wrong: &str, known: impl IntoIterator<Item = &'a str>) -> String {
    const LISTED_MAX: usize = 16;
    let wrong = clip(wrong).to_lowercase();
    let known: Vec<_> = known.into_iter().map(clip).collect();

    let best = known
        .iter()
        .rev()
        .map(|name| (similarity(&wrong, name), name))
        .max_by(|a, b| a.0.total_cmp(&b.0));
    match best {
        Some((score, name)) if score > 0.65 => format!("did you mean `{name}`?"),
        Some(_) if known.len() > LISTED_MAX => {
            format!("expected one of: {}, ...", known[..LISTED_MAX].join(", "))
        }
        Some(_) => format!("expected one of: {}", known.join(", ")),
        None => String::new(),
    }
}

/// Rates from 0 to 1 how likely the lower-case `wrong` stands for `name`.
fn similarity(wrong: &str, name: &str) -> f64 {
    let name = name.to_lowercase();
    if name.split(['.', ':']).any(|part| part == wrong) || name.replace('.', "_") == wrong {
        return 0.9;
    }
    strsim::normalized_damerau_levenshtein(wrong, &name)
}

/// Returns a source without the byte order mark that a client of the API may have left in it.
pub(super) fn unmarked(source: &str) -> Cow<'_, str> {
    mesh30k_text::decode(source.as_bytes()).unwrap_or(Cow::Borrowed(source))
}

fn last_line(text: &str) -> Cow<'_, str> {
    match text.rsplit_once('\n') {
        Some((_, last)) => Cow::Borrowed(last),
        None => unmarked(text),
    }
}

fn printable(text: &str, chars_max: usize) -> String {
    let replace = |character| match character {
        '\t' | '\n' | '\r' => ' ',
        _ if is_invisible(character) => char::REPLACEMENT_CHARACTER,
        _ => character,
    };
    let mut characters = text.chars().map(replace);
    let start: String = characters.by_ref().take(chars_max).collect();
    if characters.next().is_some() {
        start + "..."
    } else {
        start
    }
}
