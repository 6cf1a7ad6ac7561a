//! Parses strings and the expressions inside them.

use super::cursor::{Cursor, Parsed};
use super::expressions::shallow;
use super::tree::{Form, Node, Part, Span, Word};

impl Cursor<'_> {
    /// Parses a string that may contain `${..}`.
    pub(super) fn string(&mut self) -> Parsed<Node> {
        let start = self.at;
        if self.is_json {
            let (content, origins) = self.decode()?;
            let mut inner = Cursor::new("", false);
            inner.source = &content.text;
            inner.origins = Some(&origins[..]);
            inner.nesting = self.nesting;
            return join(inner.json_template()?, content.span);
        }

        let quotes = if self.rest().starts_with("\"\"\"") {
            "\"\"\""
        } else {
            "\""
        };
        let is_multiline = quotes.len() > 1;
        let mut parts = Vec::new();
        self.at += quotes.len();

        // A line break directly after the opening quotes is not part of the text.
        if let Some(newline) = ["\n", "\r\n"]
            .iter()
            .find(|it| is_multiline && self.rest().starts_with(**it))
        {
            self.at += newline.len();
        }

        while !self.rest().starts_with(quotes) {
            if self.rest().starts_with("${") {
                parts.push(self.interpolation()?);
            } else if is_multiline && self.rest().starts_with("\r\n") {
                self.at += 1;
            } else {
                push(&mut parts, self.character(start, is_multiline)?);
            }
        }

        self.advance(quotes.len());
        join(parts, self.since(start))
    }

    /// Parses a string that is not a template.
    pub(super) fn literal(&mut self) -> Parsed<Word> {
        if self.rest().starts_with('"') {
            Ok(self.decode()?.0)
        } else {
            Err(self.unexpected("a string"))
        }
    }

    /// Returns the content of a string, and the offset in the source of each of its bytes and of
    /// its end.
    fn decode(&mut self) -> Parsed<(Word, Vec<usize>)> {
        let start = self.at;
        let mut text = String::new();
        let mut origins = Vec::new();
        self.at += 1;
        while !self.rest().starts_with('"') {
            if !self.is_json && self.rest().starts_with("${") {
                return Err(self
                    .ahead(2)
                    .error("the name of a field cannot be computed"));
            }
            let origin = self.at;
            text.push(self.character(start, false)?);
            origins.resize(text.len(), origin);
        }
        origins.push(self.at);
        self.advance(1);
        Ok((
            Word {
                text,
                span: self.since(start),
            },
            origins,
        ))
    }

    /// Parses the decoded content of a JSON string. Backslashes are special only directly before
    /// `${`: each pair is one backslash, and a single one makes the `${` literal.
    fn json_template(&mut self) -> Parsed<Vec<Part>> {
        let mut parts = Vec::new();
        while let Some((before, _)) = self.rest().split_once("${") {
            let backslashes = before.len() - before.trim_end_matches('\\').len();
            for it in before[..before.len() - backslashes.div_ceil(2)].chars() {
                push(&mut parts, it);
            }
            self.at += before.len();
            if backslashes % 2 == 0 {
                parts.push(self.interpolation()?);
            } else {
                push(&mut parts, '$');
                self.at += 1;
            }
        }
        for it in self.rest().chars() {
            push(&mut parts, it);
        }
        Ok(parts)
    }

    fn interpolation(&mut self) -> Parsed<Part> {
        self.advance(2);
        let node = self.expression()?;
        if !self.rest().starts_with('}') {
            return Err(self
                .unexpected("`}` to end `${`")
                .help("to write `${` itself, put a backslash before it"));
        }
        self.at += 1;
        Ok(Part::Node(node))
    }

    /// Consumes one character or escape sequence of the string that begins at `start`.
    fn character(&mut self, start: usize, is_multiline: bool) -> Parsed<char> {
        let mut characters = self.rest().chars();
        let Some(first) = characters.next().filter(|it| is_multiline || *it != '\n') else {
            let help = if self.is_json {
                "write a line break as \\n"
            } else {
                "a string of several lines is written in \"\"\""
            };
            return Err(self
                .span(start, start + 1)
                .error("the string has no closing quote")
                .help(help));
        };

        let (character, bytes) = match (first, characters.next()) {
            ('\\', Some(same @ ('"' | '\\' | '/'))) => (same, 2),
            ('\\', Some('$')) if !self.is_json => ('$', 2),
            ('\\', Some('n')) => ('\n', 2),
            ('\\', Some('r')) => ('\r', 2),
            ('\\', Some('t')) => ('\t', 2),
            ('\\', Some('b')) => ('\u{8}', 2),
            ('\\', Some('f')) => ('\u{c}', 2),
            ('\\', _) => unicode_escape(self.rest()).ok_or_else(|| {
                let escape: String = self.rest().chars().take(2).collect();
                let help = "write `\\\\` for a backslash; the other escapes are those of JSON";
                self.ahead(escape.len())
                    .error(format!("invalid escape `{escape}`"))
                    .help(help)
            })?,
            _ => (first, first.len_utf8()),
        };
        self.at += bytes;
        Ok(character)
    }
}

/// Reads `\uXXXX`, or two of them for a surrogate pair. Returns the character and the number of
/// bytes read.
fn unicode_escape(text: &str) -> Option<(char, usize)> {
    let unit = |at: usize| {
        let digits = text
            .get(at..at + 6)?
            .strip_prefix("\\u")
            .filter(|digits| !digits.starts_with('+'))?;
        u16::from_str_radix(digits, 16).ok()
    };
    let character = char::decode_utf16([unit(0)?].into_iter().chain(unit(6)))
        .next()?
        .ok()?;
    Some((character, 6 * character.len_utf16()))
}

fn push(parts: &mut Vec<Part>, character: char) {
    match parts.last_mut() {
        Some(Part::Text(text)) => text.push(character),
        _ => parts.push(Part::Text(character.into())),
    }
}

fn join(mut parts: Vec<Part>, span: Span) -> Parsed<Node> {
    if parts.len() > 1 {
        return shallow(Node::new(Form::Template(parts), span));
    }
    Ok(match parts.pop() {
        Some(Part::Node(node)) => node,
        Some(Part::Text(text)) => Node::new(Form::Text(text), span),
        None => Node::new(Form::Text(String::new()), span),
    })
}
