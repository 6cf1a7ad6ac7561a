//! Tables as people save them: CSV and TSV from spreadsheets, PowerShell, R, pandas or an editor.
//!
//! Payments, sweeps, the splitter and drafted plans all read tables here, so they agree on what a
//! file says. Each choice is made once for the whole file:
//!
//! 1. A [`Table`] settles the separator, the title rows and the header from the first 100 rows.
//! 2. [`Table::rows`] gives the values. It skips comments, empty rows and repeats of the header.
//! 3. [`DecimalMark::of`] settles the decimal mark from all the [`Number`]s of the file.
//!
//! Where a file has two readings, the error names the line. The caller decodes the text, and limits
//! its size.
//!
//! ```
//! use mesh30k_table::{DecimalMark, Number, Table};
//!
//! let table = Table::with_header("Rates in May;\r\n;\r\nsample;rate\r\na;0,01\r\n")?;
//! assert_eq!(table.columns(), ["sample", "rate"]);
//!
//! let row = table.rows().next().unwrap()?;
//! let rate = Number::parse(&row.cells[1]).unwrap();
//! let mark = DecimalMark::of([rate], table.separator());
//! assert_eq!((row.line, rate.with_point(mark).unwrap().as_str()), (4, "0.01"));
//! # Ok::<(), mesh30k_table::TableError>(())
//! ```
#![cfg_attr(test, allow(clippy::unwrap_used))]

mod header;
mod number;
mod records;
mod table;
#[cfg(test)]
mod tests;

pub use self::number::{AmbiguousNumber, DecimalMark, Number};
pub use self::records::lines;
pub use self::table::{Row, Table};

/// The most values in a row. Excel and LibreOffice have as many columns.
pub const COLUMNS_MAX: usize = 16_384;

/// Why a table cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {fault}")]
pub struct TableError {
    /// The line on which the row starts, counted from 1.
    pub line: usize,
    pub fault: Fault,
}

/// What is wrong with a row.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    #[error("a quote is not closed; inside a quoted value, write each quote twice")]
    Quote,
    #[error("the row has more than {COLUMNS_MAX} values, which is the limit")]
    TooWide,
    #[error(
        "the header has {expected} columns, but this row has {found}; quote a value that contains \
         the separator"
    )]
    Width { found: usize, expected: usize },
    #[error(
        "it is ambiguous whether this line is the header or a title; remove a title, or name each \
         column in the header"
    )]
    AmbiguousHeader,
    #[error(
        "it is ambiguous whether this line repeats the header or is a value; rename the column"
    )]
    AmbiguousRepeat,
}
