//! The two forms of a plan, text and JSON, and the syntax tree that they share.
//!
//! The parser is a recursive-descent parser without a separate lexer, because strings contain
//! expressions. The JSON reader uses the same parser for values, so both forms report the same
//! mistakes with a line and a column.
//!
//! # Invariants
//! - Printing a tree in either form and parsing the result gives an equal tree.
//! - No expression is nested more than [`DEPTH_MAX`] levels deep, and no block more than
//!   [`BLOCK_DEPTH_MAX`], so code that walks a tree may use recursion.

mod cursor;
mod diagnostic;
mod expressions;
mod json;
mod layout;
mod print;
mod statements;
mod strings;
#[cfg(test)]
mod tests;
mod tree;

pub(crate) use cursor::is_name;
pub(crate) use diagnostic::{clip, is_invisible, suggest};
pub(crate) use expressions::quantity;
pub(crate) use print::{flat, flat_block, quote};
pub use tree::{BLOCK_DEPTH_MAX, DEPTH_MAX, MODIFIERS, Plan};
pub(crate) use tree::{Block, Body, Field, Form, Node, Part, Span, Statement, Unit, Word, symbol};

use self::cursor::Cursor;
use crate::api::Diagnostic;
use crate::program::SOURCE_BYTES_MAX;

impl Plan {
    /// Parses the text form, or the JSON form if the source starts with `{`. Names and types are
    /// not checked.
    pub fn parse(source: &str) -> Result<Self, Diagnostic> {
        let parsed = if source.len() > SOURCE_BYTES_MAX {
            let message = format!(
                "the plan has {} bytes, but the limit is {SOURCE_BYTES_MAX}",
                source.len()
            );
            Err(Span::default()
                .error(message)
                .help("move the data to a file, and read it with file(\"NAME\")"))
        } else if diagnostic::unmarked(source).trim_start().starts_with('{') {
            Cursor::new(source, true).json_plan()
        } else {
            Cursor::new(source, false).plan()
        };
        parsed.map_err(|diagnostic| diagnostic.locate(source))
    }
}
