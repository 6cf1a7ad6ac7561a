//! Divides the stdout of one part into named cells. The first rule that fits applies:
//!
//! 1. JSON objects, from the first line that starts with `{` or `[{` to the end, are one row each.
//! 2. A table with a header has the rows below that header.
//! 3. Anything else is text.
//!
//! The lines above the objects or the header are text too.

use std::collections::BTreeMap;

use anyhow::Result;
use mesh30k_table::{Number, Table};
use regex::{Captures, Regex};
use serde_json::Deserializer;
use serde_json::value::RawValue;

/// Matches a JSON string, or a number that JSON lacks and Python prints.
const STRING_OR_NON_FINITE: &str = r#""(?:[^"\\]|\\.)*"|(NaN|-?Infinity)"#;

/// The stdout of one part.
#[derive(Default)]
pub(super) struct Parsed<'a> {
    /// What belongs to no column.
    pub(super) text: &'a str,
    /// The line that has named the columns, if there is one.
    pub(super) header: Option<&'a str>,
    /// The names in this part. They may repeat.
    pub(super) names: Vec<String>,
    /// Each cell has the position of its name.
    pub(super) rows: Vec<Vec<(usize, String)>>,
}

impl<'a> Parsed<'a> {
    pub(super) fn text(stdout: &'a str) -> Self {
        Self {
            text: stdout.trim(),
            ..Self::default()
        }
    }

    /// Returns the header of a table without any number. It could also be a row, or a line of a log.
    pub(super) fn doubtful_header(&self) -> Option<&'a str> {
        let mut cells = self.rows.iter().flatten();
        self.header
            .filter(|_| !cells.any(|(_, cell)| is_number(cell)))
    }
}

pub(super) struct Parser {
    non_finite: Regex,
}

impl Parser {
    pub(super) fn new() -> Result<Self> {
        Ok(Self {
            non_finite: Regex::new(STRING_OR_NON_FINITE)?,
        })
    }

    pub(super) fn parse<'a>(&self, stdout: &'a str) -> Parsed<'a> {
        let stdout = stdout.trim_start_matches('\u{feff}');
        let mut parsed = self
            .json(stdout)
            .or_else(|| table(stdout).filter(|table| !is_prose(table)))
            .unwrap_or_else(|| Parsed::text(stdout));
        parsed.text = parsed.text.trim();
        parsed
    }

    fn json<'a>(&self, stdout: &'a str) -> Option<Parsed<'a>> {
        let start = json_start(stdout)?;
        let json =
            self.non_finite
                .replace_all(&stdout[start..], |found: &Captures<'_>| {
                    match found.get(1) {
                        Some(number) => format!("\"{}\"", number.as_str()),
                        None => found[0].to_owned(),
                    }
                });

        let objects: Vec<BTreeMap<String, &RawValue>> = if json.trim_start().starts_with('[') {
            serde_json::from_str(&json).ok()?
        } else {
            let objects = Deserializer::from_str(&json).into_iter();
            objects.collect::<Result<_, _>>().ok()?
        };

        let mut parsed = Parsed {
            text: &stdout[..start],
            ..Parsed::default()
        };
        let mut positions = BTreeMap::new();
        for object in objects {
            // The values are slices of the text, so their addresses give the order of the keys.
            let mut fields = Vec::from_iter(object);
            fields.sort_by_key(|(_, value)| value.get().as_ptr());

            let mut row = Vec::new();
            for (key, value) in fields {
                let position = *positions.entry(key).or_insert_with_key(|key: &String| {
                    parsed.names.push(key.clone());
                    parsed.names.len() - 1
                });
                row.push((position, json_cell(value)));
            }
            parsed.rows.push(row);
        }
        Some(parsed)
    }
}

/// Returns the offset of the first line that starts an object, or an array of objects.
fn json_start(stdout: &str) -> Option<usize> {
    let mut offset = 0;
    for line in stdout.split_inclusive('\n') {
        let after_bracket = stdout[offset..].strip_prefix('[').map(str::trim_start);
        if after_bracket.unwrap_or(line).starts_with('{') {
            return Some(offset);
        }
        offset += line.len();
    }
    None
}

/// A number keeps its digits, and an array or an object stays JSON.
fn json_cell(value: &RawValue) -> String {
    match serde_json::from_str::<Option<String>>(value.get()) {
        Ok(text) => text.unwrap_or_default(),
        Err(_) => value.get().to_owned(),
    }
}

fn table(stdout: &str) -> Option<Parsed<'_>> {
    let table = Table::with_header(stdout).ok()?;
    let names = table.columns();
    if !names.iter().all(|name| is_name(name)) {
        return None;
    }

    let rows = table.rows().map(|row| row.map(|row| row.cells));
    let rows: Vec<_> = rows.collect::<Result<_, _>>().ok()?;
    // Any lines of text have one column, so such a table must consist of numbers.
    let is_table = names.len() > 1 || rows.iter().flatten().all(|cell| is_number(cell));
    if rows.is_empty() || !is_table {
        return None;
    }

    let text = table.preamble();
    Some(Parsed {
        text,
        header: stdout[text.len()..].lines().next().map(str::trim),
        names: names.to_vec(),
        rows: Vec::from_iter(
            rows.into_iter()
                .map(|cells| cells.into_iter().enumerate().collect()),
        ),
    })
}

/// Sentences have a space after each comma.
fn is_prose(table: &Parsed<'_>) -> bool {
    table
        .doubtful_header()
        .is_some_and(|header| header.contains(", "))
}

/// Returns whether a cell can name a column. `epoch 1` and `loss=0.5` are data.
fn is_name(cell: &str) -> bool {
    let mut words = cell.split(|it: char| it.is_whitespace() || it == ':');
    !cell.contains(['=', '{', '}']) && !words.any(is_number)
}

/// Returns whether a cell is a number, in any notation.
pub(super) fn is_number(cell: &str) -> bool {
    cell.parse::<f64>().is_ok() || Number::parse(cell).is_some()
}
