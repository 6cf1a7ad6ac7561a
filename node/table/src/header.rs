//! Finds the separator and the header in the first rows of a table.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::records::{Position, Record, Records, split_line};
use crate::{Fault, Number, TableError};

/// Of separators that fit equally well, the last wins: commas are the most common inside values.
const SEPARATORS: [u8; 3] = *b",;\t";
const SAMPLE_ROWS: usize = 100;
const SAMPLE_COMMENTS_MAX: usize = 1000;

/// The first records of a text, as one separator divides them.
pub(crate) struct Sample {
    pub(crate) separator: u8,
    /// Where the records start, which is after a line such as `sep=;`.
    pub(crate) start: Position,
    records: Vec<Record>,
    /// What ended the sample early. It may come from a wrong separator.
    fault: Option<TableError>,
}

impl Sample {
    /// Returns a sample for each separator that the text may have.
    pub(crate) fn candidates(text: &str) -> Vec<Self> {
        let (first, rest) = split_line(text);
        if let Some(named) = first.trim_start_matches('"').strip_prefix("sep=")
            && let Some(separator) = named.bytes().next()
            && b",;\t|".contains(&separator)
        {
            let start = Position {
                offset: text.len() - rest.len(),
                line: 2,
            };
            return vec![Self::new(text, separator, start)];
        }
        let samples = SEPARATORS.map(|separator| Self::new(text, separator, Position::START));
        samples.into()
    }

    /// Returns the sample in which the largest share of the rows has the same number of cells.
    pub(crate) fn most_regular(text: &str) -> Self {
        let samples = Self::candidates(text).into_iter();
        let best = samples.max_by_key(Self::regularity);
        best.unwrap_or_else(|| Self::new(text, b',', Position::START))
    }

    fn new(text: &str, separator: u8, start: Position) -> Self {
        let mut records = Vec::new();
        let mut row_count = 0;
        let mut fault = None;
        for record in Records::new(text, separator, start) {
            let Ok(record) = record else {
                fault = record.err();
                break;
            };
            row_count += usize::from(!record.is_comment);
            if row_count > SAMPLE_ROWS {
                break;
            }
            if record.is_comment && records.len() > SAMPLE_COMMENTS_MAX {
                records.pop_if(|last: &mut Record| last.is_comment);
            }
            records.push(record);
        }
        Self {
            separator,
            start,
            records,
            fault,
        }
    }

    pub(crate) fn rows(&self) -> impl Iterator<Item = &Record> {
        self.records.iter().filter(|record| !record.is_comment)
    }

    /// Returns the share of the rows that this separator divides alike, in thousandths.
    fn regularity(&self) -> usize {
        if self.records.is_empty() && self.fault.is_none() {
            // The text consists of this separator alone.
            return 1000;
        }
        let counts = self.rows().map(|row| row.cells.len());
        let (_, alike) = most_common(counts.filter(|count| *count > 1));
        alike * 1000 / self.rows().count().max(1)
    }

    /// Returns the record with the highest score, if that is above 0. A header is wider than every
    /// row above it, so no row of data is ever taken for a title.
    pub(crate) fn known_header(
        &self,
        score: impl Fn(&[String]) -> usize,
    ) -> Option<(usize, &Record)> {
        let mut candidates = Vec::new();
        let mut title_width = 0;
        for record in &self.records {
            if record.width() > title_width {
                candidates.push((score(&record.cells), record));
            }
            if !record.is_comment {
                title_width = title_width.max(record.width());
            }
        }

        let best = candidates
            .into_iter()
            .min_by_key(|(score, record)| (Reverse(*score), record.is_comment));
        best.filter(|(score, _)| *score > 0)
    }

    /// Finds the header by its shape. It is the first full row, unless that is data and the line
    /// above it has the names.
    pub(crate) fn header(&self) -> Result<Option<&Record>, TableError> {
        let (usual_width, _) = most_common(self.rows().map(Record::width));
        let is_full = |record: &Record| !record.is_comment && record.width() >= usual_width;
        let Some(position) = self.records.iter().position(is_full) else {
            // There are only comments. They may be above a header that cannot be read.
            return match (self.records.last(), &self.fault) {
                (Some(_), Some(fault)) => Err(fault.clone()),
                (last, _) => Ok(last),
            };
        };
        let full = &self.records[position];
        let below = &self.records[position + 1..];
        let Some(above) = self.records[..position].last() else {
            return Ok(Some(full));
        };

        let has_names = !has_number(full) && below.iter().any(has_number);
        if has_names || is_title(above, full) {
            return Ok(Some(full));
        }

        // NumPy writes the header as a comment. R has no name for its column of row names.
        if has_number(full) && above.width() + 1 >= full.width() {
            return Ok(Some(above));
        }
        Err(TableError {
            line: above.start.line,
            fault: Fault::AmbiguousHeader,
        })
    }
}

/// Returns whether `above` cannot be the header of the full row below it.
fn is_title(above: &Record, full: &Record) -> bool {
    if above.is_comment {
        let could_name_columns = above.width() == full.width();
        return !could_name_columns || (full.width() == 1 && !has_number(full));
    }
    let is_padded = above.width() == 1 && above.cells.len() == full.cells.len();
    full.follows_empty_row || is_padded
}

fn has_number(record: &Record) -> bool {
    !record.is_comment && record.cells.iter().any(|it| Number::parse(it).is_some())
}

/// Returns the most common value and its count. The larger value wins a tie.
fn most_common(values: impl Iterator<Item = usize>) -> (usize, usize) {
    let mut counts = BTreeMap::new();
    for value in values {
        *counts.entry(value).or_insert(0) += 1;
    }
    let best = counts.into_iter().max_by_key(|(_, count)| *count);
    best.unwrap_or_default()
}
