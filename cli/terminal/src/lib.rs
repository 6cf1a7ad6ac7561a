//! What people read on a terminal: calm text, tables, bars and histograms, no wider than it is.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic))]

mod console;
mod histogram;
mod line;
mod output;
mod table;
mod text;

pub use console::Console;
pub use histogram::{bar, histogram};
pub use line::{Line, Tone};
pub use output::{columns, failure, note, print};
pub use table::table;
pub use text::{count, grouped, millis, percent, wrap};

/// Columns of running text, at most.
pub const COLUMNS: usize = 100;
