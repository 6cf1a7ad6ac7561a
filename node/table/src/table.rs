//! A table whose separator and header are settled.

use crate::header::Sample;
use crate::records::{Position, Record, Records};
use crate::{Fault, TableError};

/// A text with its separator and its header.
#[derive(Clone, Debug)]
pub struct Table<'a> {
    text: &'a str,
    separator: u8,
    /// The start of the header, or of the rows if there is no header.
    start: Position,
    /// Empty if there is no header.
    columns: Vec<String>,
    /// Whether the rows start with a name that has no place in the header.
    has_row_names: bool,
}

/// The values of one row. Below a header, there is one for each column.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    /// The line on which the row starts, counted from 1.
    pub line: usize,
    pub cells: Vec<String>,
}

impl<'a> Table<'a> {
    /// Finds a header whose names the caller knows. `score` counts those names in a row. Returns
    /// `None` if no row at the top has one.
    pub fn with_known_header(text: &'a str, score: impl Fn(&[String]) -> usize) -> Option<Self> {
        let samples = Sample::candidates(text);
        let found = samples.iter().filter_map(|sample| {
            let (score, header) = sample.known_header(&score)?;
            Some((
                (score, !header.is_comment, header.cells.len()),
                sample,
                header,
            ))
        });
        let (_, sample, header) = found.max_by_key(|(rank, ..)| *rank)?;
        Some(Self::new(text, sample, Some(header)))
    }

    /// Finds the header by the shape of the rows. `text` may be only the start of a file.
    ///
    /// # Errors
    /// A line could be the header as well as a title.
    pub fn with_header(text: &'a str) -> Result<Self, TableError> {
        let sample = Sample::most_regular(text);
        Ok(Self::new(text, &sample, sample.header()?))
    }

    /// Takes every row as data.
    pub fn without_header(text: &'a str) -> Self {
        Self::new(text, &Sample::most_regular(text), None)
    }

    fn new(text: &'a str, sample: &Sample, header: Option<&Record>) -> Self {
        let mut table = Self {
            text,
            separator: sample.separator,
            start: sample.start,
            columns: Vec::new(),
            has_row_names: false,
        };
        if let Some(header) = header {
            table.start = header.start;
            table.columns = header.cells[..header.width()].to_vec();
            table.has_row_names = has_row_names(sample, header);
            if table.has_row_names {
                table.columns.insert(0, String::new());
            }
        }
        table
    }

    pub const fn separator(&self) -> u8 {
        self.separator
    }

    /// Returns the names in the header. A column of row names has an empty one.
    pub fn columns(&self) -> &[String] {
        &self.columns
    }

    /// Returns the text above the header: titles, comments and empty rows.
    pub fn preamble(&self) -> &'a str {
        &self.text[..self.start.offset]
    }

    /// Returns the number of the header's line.
    pub const fn header_line(&self) -> usize {
        self.start.line
    }

    /// Returns the rows below the header. They go on after a row of the wrong width.
    pub fn rows(&self) -> impl Iterator<Item = Result<Row, TableError>> {
        let records = Records::new(self.text, self.separator, self.start);
        records
            .skip(usize::from(!self.columns.is_empty()))
            .filter_map(|record| record.and_then(|record| self.row(record)).transpose())
    }

    /// Returns `None` for a record that is not data.
    fn row(&self, record: Record) -> Result<Option<Row>, TableError> {
        let line = record.start.line;
        let refuse = |fault| Err(TableError { line, fault });
        if record.is_comment {
            return Ok(None);
        }

        // Joined files repeat their header.
        let width = record.width();
        let names = &self.columns[usize::from(self.has_row_names)..];
        if record.cells[..width] == *names {
            return match width {
                1 => refuse(Fault::AmbiguousRepeat),
                _ => Ok(None),
            };
        }

        let expected = match self.columns.len() {
            0 => width,
            count => count,
        };
        let found = expected.clamp(width, record.cells.len());
        if found != expected {
            return refuse(Fault::Width { found, expected });
        }

        let mut cells = record.cells;
        cells.truncate(expected);
        Ok(Some(Row { line, cells }))
    }
}

/// Recognises R's `write.table`, which starts each row but the header with a quoted row name.
fn has_row_names(sample: &Sample, header: &Record) -> bool {
    let mut rows = sample
        .rows()
        .filter(|row| row.start.line > header.start.line)
        .peekable();
    header.starts_with_quote
        && rows.peek().is_some_and(|row| row.cells[0] == "1")
        && rows.all(|row| row.starts_with_quote && row.cells.len() == header.cells.len() + 1)
}
