//! Terminal output: wrapped text, tables, bars and histograms that fit the terminal's width.
//!
//! - [`print()`] writes results to stdout, and [`note`] writes messages to stderr.
//! - [`ByteStream`] carries a program's output or a file's content, which is filtered only for a
//!   terminal.
//! - [`Line`] is a line of text styled with [`Tone`]s.
//! - [`Console`] prints headings, paragraphs and progress bars for long-running commands.
//! - [`UsageError`] marks an error as wrong use of a command, which has its own exit code.
//! - [`table()`], [`bar`] and [`histogram()`] render data as plain strings.
//!
//! Much of the printed text, such as proposal titles, comes from untrusted peers. All printing
//! functions escape control characters, so that such text cannot inject terminal escape sequences
//! or forge a line.
//!
//! A closed pipe, as after `| head`, ends the process quietly. Any other error on stdout is
//! recorded and returned by [`failure`], so that the caller can exit with an error. Colours are
//! used only on a terminal and respect `NO_COLOR`.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic))]

mod console;
mod filter;
mod histogram;
mod line;
mod output;
mod stream;
mod table;
mod text;
mod time;
mod usage;

pub use console::Console;
pub use filter::Escapes;
pub use histogram::{bar, histogram};
pub use line::{Line, Tone};
pub use output::{
    columns, end_line, erase_line, failure, is_merged, is_mid_line, is_stderr_socket, note, print,
    print_part, prompt,
};
pub use stream::ByteStream;
pub use table::table;
pub use text::{count, grouped, millis, or_dash, percent, sentence, wrap};
pub use time::{from_now, hour, utc};
pub use usage::UsageError;

/// Maximum width of wrapped text, in columns.
pub const COLUMNS: usize = 100;
