//! The parser's position in the source, and its tokens.

use std::collections::BTreeSet;

use super::diagnostic::{clip, is_invisible, suggest, unmarked};
use super::tree::{Field, Span, UNITS, Word};
use crate::api::Diagnostic;

/// Maximum length of a name, in bytes.
const NAME_BYTES_MAX: usize = 128;

pub(super) type Parsed<T> = Result<T, Diagnostic>;

/// Reads a source from left to right. Between tokens, it is always past white space and comments.
pub(super) struct Cursor<'a> {
    pub(super) source: &'a str,
    pub(super) at: usize,
    /// The end of the last token.
    pub(super) token_end: usize,
    /// True if strings are JSON strings that contain templates.
    pub(super) is_json: bool,
    /// If the source is the content of a JSON string: the offset in the file of each of its bytes,
    /// and of its end.
    pub(super) origins: Option<&'a [usize]>,
    /// Number of open expressions.
    pub(super) nesting: usize,
    /// The comments that no statement has taken yet, with their offsets.
    pub(super) comments: Vec<(usize, String)>,
}

impl<'a> Cursor<'a> {
    pub(super) fn new(source: &'a str, is_json: bool) -> Self {
        let mut cursor = Self {
            source,
            at: 0,
            token_end: 0,
            is_json,
            origins: None,
            nesting: 0,
            comments: Vec::new(),
        };
        cursor.advance(source.len() - unmarked(source).len());
        cursor
    }

    pub(super) fn rest(&self) -> &'a str {
        self.source.get(self.at..).unwrap_or_default()
    }

    /// Consumes a token of this many bytes.
    pub(super) fn advance(&mut self, bytes: usize) -> Span {
        let span = self.ahead(bytes);
        self.at += bytes;
        self.token_end = self.at;
        loop {
            self.at = self.source.len() - self.rest().trim_start().len();
            if self.is_json || self.origins.is_some() {
                return span;
            }
            let comment = self.rest().strip_prefix('#');
            let Some(line) = comment.and_then(|comment| comment.split(['\n', '\r']).next()) else {
                return span;
            };
            self.comments.push((
                self.at,
                comment_line(line.strip_prefix(' ').unwrap_or(line)),
            ));
            self.at += 1 + line.len();
        }
    }

    pub(super) fn span(&self, start: usize, end: usize) -> Span {
        let origin = |at: usize| {
            self.origins
                .and_then(|all| all.get(at).or(all.last()))
                .copied()
                .unwrap_or(at)
        };
        Span {
            start: origin(start),
            end: origin(end),
        }
    }

    pub(super) fn ahead(&self, bytes: usize) -> Span {
        self.span(self.at, self.at + bytes)
    }

    /// Returns the span from `start` to the end of the last token.
    pub(super) fn since(&self, start: usize) -> Span {
        self.span(start, self.token_end)
    }

    pub(super) fn is_on_new_line(&self) -> bool {
        self.source
            .get(self.token_end..self.at)
            .is_some_and(|between| between.contains(['\n', '\r']))
    }

    /// Consumes a symbol or a keyword if it comes next.
    pub(super) fn eat(&mut self, token: &str) -> bool {
        let is_next = if is_name(token) {
            self.peek_path() == token
        } else {
            self.rest().starts_with(token)
        };
        if is_next {
            self.advance(token.len());
        }
        is_next
    }

    pub(super) fn expect(&mut self, token: &str) -> Parsed<()> {
        if self.eat(token) {
            Ok(())
        } else {
            Err(self.unexpected(&format!("`{token}`")))
        }
    }

    /// Returns the name that comes next, or an empty text.
    pub(super) fn peek_name(&self) -> &'a str {
        leading_name(self.rest())
    }

    /// Returns the names joined by dots that come next, such as `file.read`.
    pub(super) fn peek_path(&self) -> &'a str {
        let rest = self.rest();
        let mut end = leading_name(rest).len();
        while let Some(name) = rest[end..]
            .strip_prefix('.')
            .map(leading_name)
            .filter(|it| end > 0 && !it.is_empty())
        {
            end += 1 + name.len();
        }
        &rest[..end]
    }

    /// Returns whether `name =` comes next.
    pub(super) fn is_at_assignment(&self) -> bool {
        let after = self.rest()[self.peek_name().len()..].trim_start();
        !self.peek_name().is_empty() && after.starts_with('=') && !after.starts_with("==")
    }

    pub(super) fn name(&mut self, expected: &str) -> Parsed<Word> {
        match self.peek_name() {
            "" => Err(self.unexpected(expected)),
            name => valid_name(Word {
                text: name.to_owned(),
                span: self.advance(name.len()),
            }),
        }
    }

    /// Parses items separated by commas, up to and including `close`. A trailing comma is allowed.
    pub(super) fn separated<T>(
        &mut self,
        close: &str,
        mut item: impl FnMut(&mut Self) -> Parsed<T>,
    ) -> Parsed<Vec<T>> {
        let mut items = Vec::new();
        while !self.eat(close) {
            items.push(item(self)?);
            if !self.eat(",") && !self.rest().starts_with(close) {
                return Err(self.unexpected(&format!("`,` or `{close}`")));
            }
        }
        Ok(items)
    }

    /// Returns the error for the next token, with advice if it belongs to another language.
    pub(super) fn unexpected(&self, expected: &str) -> Diagnostic {
        const ADVICE: [(&[&str], &str); 11] = [
            (&["&"], "write `and`"),
            (
                &["|"],
                "write `or`; to pass a result on, name the step and use the name as an argument",
            ),
            (&["!"], "write `not`"),
            (
                &["'", "`", "\u{201c}", "\u{2018}"],
                "strings are written in straight double quotes",
            ),
            (
                &["/"],
                "a comment starts with `#`, and a path is written in double quotes",
            ),
            (&["#"], "JSON has no comments; use the key \"comment\""),
            (&["$"], "outside a string, write a name without `${}`"),
            (
                &["?"],
                "there is no `? :`; use `when=` on two steps, and combine them with `??`",
            ),
            (
                &["="],
                "`==` compares values, `name=value` is an argument, and `name: value` is a field \
                 of a record",
            ),
            (&[":"], "an argument is written `name=value`"),
            (
                &["-"],
                "names contain `_` instead of `-`, and a value is negated with `0 - x`",
            ),
        ];

        let rest = self.rest();
        let name = self.peek_name();
        let Some(first) = rest.chars().next() else {
            let end = if self.origins.is_some() {
                "string"
            } else {
                "plan"
            };
            return self
                .since(self.token_end)
                .error(format!("expected {expected}, but the {end} ends here"));
        };

        let token = if name.is_empty() {
            &rest[..first.len_utf8()]
        } else {
            name
        };
        let error = self
            .ahead(token.len())
            .error(format!("expected {expected}, but found `{}`", clip(token)));

        if !name.is_empty() && UNITS.iter().any(|(unit, _)| *unit == name) {
            return error.help("write a unit directly after its number, such as 8MiB");
        }
        let advice = ADVICE
            .iter()
            .find(|(starts, _)| starts.iter().any(|start| rest.starts_with(start)));
        error.help(advice.map_or("", |(_, advice)| advice))
    }
}

/// Returns a comment without the characters that cannot be printed on one line.
pub(super) fn comment_line(line: &str) -> String {
    line.replace(
        |character| is_invisible(character) && character != '\t',
        " ",
    )
    .trim_end()
    .to_owned()
}

pub(crate) fn is_name(text: &str) -> bool {
    !text.is_empty() && text.len() <= NAME_BYTES_MAX && leading_name(text) == text
}

pub(super) fn valid_name(word: Word) -> Parsed<Word> {
    if is_name(&word.text) {
        return Ok(word);
    }
    let help = format!(
        "a name has up to {NAME_BYTES_MAX} ASCII letters, digits and `_`, and does not start with \
         a digit"
    );
    Err(word
        .span
        .error(format!("`{}` is not a valid name", clip(&word.text)))
        .help(help))
}

/// Refuses a name that is not in `known`. `what` says what the name was taken for.
pub(super) fn known_name(word: &Word, what: &str, known: &[&str]) -> Parsed<()> {
    if known.contains(&word.text.as_str()) {
        return Ok(());
    }
    Err(word
        .span
        .error(format!("unknown {what} `{}`", clip(&word.text)))
        .help(suggest(&word.text, known.to_vec())))
}

/// Refuses a list of fields in which a name occurs twice.
pub(super) fn distinct(fields: Vec<Field>, what: &str) -> Parsed<Vec<Field>> {
    let mut seen = BTreeSet::new();
    match fields
        .iter()
        .map(|field| &field.name)
        .find(|name| !seen.insert(&name.text))
    {
        Some(name) => Err(name
            .span
            .error(format!("duplicate {what} `{}`", clip(&name.text)))
            .help("remove one of them")),
        None => Ok(fields),
    }
}

fn leading_name(text: &str) -> &str {
    let end = text
        .find(|it: char| !it.is_ascii_alphanumeric() && it != '_')
        .unwrap_or(text.len());
    if text.starts_with(|it: char| it.is_ascii_digit()) {
        ""
    } else {
        &text[..end]
    }
}
