//! Divides text into records and fields (RFC 4180), for a given separator.

use csv_core::{ReadFieldResult, Reader, ReaderBuilder};

use crate::{COLUMNS_MAX, Fault, TableError};

const LINE_ENDS: [char; 2] = ['\r', '\n'];

/// The start of a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Position {
    pub(crate) offset: usize,
    pub(crate) line: usize,
}

/// A row or a comment that is not empty.
#[derive(Clone, Debug)]
pub(crate) struct Record {
    pub(crate) start: Position,
    /// The values, without their quotes and the spaces around them.
    pub(crate) cells: Vec<String>,
    pub(crate) is_comment: bool,
    pub(crate) starts_with_quote: bool,
    pub(crate) follows_empty_row: bool,
}

/// The records of a text. They end after the first error.
pub(crate) struct Records<'a> {
    text: &'a str,
    separator: u8,
    reader: Reader,
    next: Position,
}

impl Position {
    pub(crate) const START: Self = Self { offset: 0, line: 1 };
}

impl Record {
    /// Returns the number of cells up to the last one with a value. Spreadsheets pad their rows.
    pub(crate) fn width(&self) -> usize {
        let last = self.cells.iter().rposition(|cell| !cell.is_empty());
        last.map_or(0, |position| position + 1)
    }
}

impl<'a> Records<'a> {
    pub(crate) fn new(text: &'a str, separator: u8, start: Position) -> Self {
        Self {
            text,
            separator,
            reader: ReaderBuilder::new().delimiter(separator).build(),
            next: start,
        }
    }

    /// Reads the record that starts `rest`, and removes it with its line end.
    fn read_record(&mut self, rest: &mut &'a str) -> Result<Record, Fault> {
        let separator = char::from(self.separator);
        let (line, after_line) = split_line(rest);
        let mut record = Record {
            start: self.next,
            cells: Vec::new(),
            is_comment: is_comment(line),
            starts_with_quote: line.starts_with('"'),
            follows_empty_row: false,
        };

        // A quote means nothing in a comment.
        if record.is_comment || trim(line).is_empty() {
            let cells = line.splitn(COLUMNS_MAX, separator);
            record.cells = cells.map(|cell| trim(cell).to_owned()).collect();
            *rest = after_line;
            return Ok(record);
        }

        while record.cells.len() < COLUMNS_MAX {
            let (field, is_last) = self.read_field(rest);
            record.cells.push(unquote(trim(field), separator)?);
            if is_last {
                return Ok(record);
            }
        }
        Err(Fault::TooWide)
    }

    /// Removes a field from `rest`. Returns it as it was written, and whether it ends the record.
    fn read_field(&mut self, rest: &mut &'a str) -> (&'a str, bool) {
        // People type a space between the separator and a quoted value.
        let separator = char::from(self.separator);
        let start = rest
            .trim_start_matches(|it| is_space(it) && it != separator && !LINE_ENDS.contains(&it));

        let mut length = 0;
        let mut unused = [0; 256];
        let is_last = loop {
            let input = &start.as_bytes()[length..];
            let (result, read, _) = self.reader.read_field(input, &mut unused);
            length += read;
            match result {
                ReadFieldResult::InputEmpty | ReadFieldResult::OutputFull => {}
                ReadFieldResult::Field { record_end } => break record_end,
                ReadFieldResult::End => break true,
            }
        };

        let (field, after) = start.split_at(length);
        *rest = match after.strip_prefix('\n') {
            Some(after) if field.ends_with('\r') => after,
            _ => after,
        };
        (field.strip_suffix(separator).unwrap_or(field), is_last)
    }
}

impl Iterator for Records<'_> {
    type Item = Result<Record, TableError>;

    fn next(&mut self) -> Option<Self::Item> {
        let first_line = self.next.line;
        while self.next.offset < self.text.len() {
            let Position { offset, line } = self.next;
            let mut rest = &self.text[offset..];
            let mut record = match self.read_record(&mut rest) {
                Ok(record) => record,
                Err(fault) => {
                    self.next.offset = self.text.len();
                    return Some(Err(TableError { line, fault }));
                }
            };

            let end = self.text.len() - rest.len();
            self.next = Position {
                offset: end,
                line: line + all_lines(&self.text[offset..end]).count(),
            };
            if record.width() > 0 {
                record.follows_empty_row = line > first_line;
                return Some(Ok(record));
            }
        }
        None
    }
}

/// Returns the trimmed lines of a list with their numbers, except for empty lines and comments.
///
/// A comment starts with `#` and a space, so `#N/A` and `#ff0000` are values.
pub fn lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let lines = (1..).zip(all_lines(text).map(trim));
    lines.filter(|(_, line)| !line.is_empty() && !is_comment(line))
}

fn all_lines(mut text: &str) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        if text.is_empty() {
            return None;
        }
        let (line, rest) = split_line(text);
        text = rest;
        Some(line)
    })
}

/// Returns the first line, and the text after its LF, CRLF or CR.
pub(crate) fn split_line(text: &str) -> (&str, &str) {
    let (line, rest) = text.split_at(text.find(LINE_ENDS).unwrap_or(text.len()));
    let rest = rest.strip_prefix('\r').unwrap_or(rest);
    (line, rest.strip_prefix('\n').unwrap_or(rest))
}

fn is_comment(line: &str) -> bool {
    let Some(rest) = line.trim_start_matches(' ').strip_prefix('#') else {
        return false;
    };
    // Windows PowerShell writes `#TYPE` above the header. Excel shows `###` for a hidden value.
    rest.is_empty() || rest.trim_start_matches('#').starts_with(' ') || rest.starts_with("TYPE ")
}

/// Includes the zero-width spaces that are left where files were joined or text was pasted.
fn is_space(letter: char) -> bool {
    letter.is_whitespace() || matches!(letter, '\u{200b}' | '\u{feff}')
}

fn trim(text: &str) -> &str {
    text.trim_matches(is_space)
}

/// Returns the value of a field. The csv crate drops stray quotes, which would change the value.
fn unquote(field: &str, separator: char) -> Result<String, Fault> {
    let Some(opened) = field.strip_prefix('"') else {
        return Ok(field.to_owned());
    };
    if let Some(inside) = opened.strip_suffix('"')
        && !inside.split("\"\"").any(|piece| piece.contains('"'))
    {
        let value = trim(inside).replace("\"\"", "\"");
        return Ok(value.replace("\r\n", "\n").replace('\r', "\n"));
    }

    // In `"Fast" at first`, the quotes are part of the text.
    let is_text = field.matches('"').count().is_multiple_of(2)
        && !field.contains([separator, '\r', '\n'])
        && !field.contains("\\\"");
    if is_text {
        Ok(field.to_owned())
    } else {
        Err(Fault::Quote)
    }
}
