//! Decimal commas in the table of a sweep. Programs expect a point, and awk reads `0,01` as 0.
//!
//! A comma may also belong to a list, such as the GPUs `0,1`. So it is converted without asking only
//! in a file with semicolons, which is how spreadsheets and R save decimal commas.

use std::collections::BTreeSet;

use anyhow::{Result, bail};
use mesh30k_table::{DecimalMark, Number, Row};

/// Gives the numbers in the `used` columns a decimal point. Returns whether a value has changed.
/// `option` is the mark that the user has named.
pub(super) fn convert(
    rows: &mut [Row],
    used: &BTreeSet<usize>,
    separator: u8,
    option: Option<DecimalMark>,
) -> Result<bool> {
    let width = rows.first().map_or(0, |row| row.cells.len());
    let numeric: BTreeSet<usize> = (0..width).filter(|it| is_numeric(rows, *it)).collect();
    let numbers = rows
        .iter()
        .flat_map(|row| numeric.iter().map(|column| &row.cells[*column]))
        .filter_map(|cell| Number::parse(cell));
    let file_mark = DecimalMark::of(numbers, separator);

    let mut has_changed = false;
    for Row { line, cells } in rows {
        for column in used.intersection(&numeric) {
            let cell = &mut cells[*column];
            let Some(value) = with_point(cell, separator, file_mark, option) else {
                bail!(
                    "line {line}: the decimal mark of `{cell}` is ambiguous; add \
                     --decimal-comma if the file has decimal commas, or --decimal-point to pass its \
                     values as they are written"
                );
            };
            has_changed |= value != *cell;
            *cell = value;
        }
    }
    Ok(has_changed)
}

/// Returns whether every value with a digit is a number. Others, such as `NA`, are missing values.
fn is_numeric(rows: &[Row], column: usize) -> bool {
    rows.iter()
        .map(|row| &row.cells[column])
        .all(|cell| !cell.contains(|it: char| it.is_ascii_digit()) || Number::parse(cell).is_some())
}

/// Returns the value that the program gets, or `None` if it is ambiguous.
fn with_point(
    cell: &str,
    separator: u8,
    file_mark: Option<DecimalMark>,
    option: Option<DecimalMark>,
) -> Option<String> {
    let as_written = Some(cell.to_owned());
    let Some(number) = Number::parse(cell).filter(|_| cell.contains(['.', ','])) else {
        return as_written;
    };

    match option {
        Some(DecimalMark::Point) => as_written,
        Some(DecimalMark::Comma) => number.read(DecimalMark::Comma),
        None if cell.contains(',') => {
            let is_decimal = separator == b';' && file_mark == Some(DecimalMark::Comma);
            number.read(DecimalMark::Comma).filter(|_| is_decimal)
        }
        // Only a file that may have decimal commas groups thousands with points.
        None if separator == b';' => number.with_point(file_mark).ok().filter(|it| it == cell),
        None => as_written,
    }
}
