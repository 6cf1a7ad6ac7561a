//! Errors of expressions, and of conversions between values.

use mesh30k_types::failure::Failure;

use crate::expression::Operator;
use crate::program::ITEMS_MAX;
use crate::types::Type;
use crate::value::{DEPTH_MAX, JSON_BYTES_MAX, TEXT_BYTES_MAX};

/// The reason why a value cannot be computed. Only [`Self::Unreadable`] may differ when a run is
/// replayed.
///
/// A `kind` is a [`Value::kind`](crate::value::Value::kind), and an `excerpt` is the start of a
/// value.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum ValueError {
    /// The node cannot read a stored file.
    #[error(transparent)]
    Unreadable(Failure),
    #[error(
        "the run's expressions have processed more than {bytes_max} bytes; process large data with \
         wasm.run instead"
    )]
    Exhausted { bytes_max: u64 },
    #[error("a value is nested more than {depth_max} levels deep")]
    TooDeep { depth_max: usize },
    #[error("the JSON is nested more than {DEPTH_MAX} levels deep")]
    JsonTooDeep,
    #[error("the value has {bytes} bytes, but JSON is limited to {JSON_BYTES_MAX}; use file.join")]
    JsonTooLarge { bytes: u64 },
    #[error(
        "the file has {bytes} bytes, but a text has at most {TEXT_BYTES_MAX}; split it with \
         file.split"
    )]
    FileTooLarge { bytes: u64 },
    #[error("a text exceeds {TEXT_BYTES_MAX} bytes; use file.join instead")]
    TextTooLarge,
    #[error("`each` has {0} items, but the limit is {ITEMS_MAX}; use larger parts")]
    TooManyItems(usize),
    #[error("range() got {0}, but needs a number from 0 to {ITEMS_MAX}")]
    InvalidRange(f64),
    #[error("the text is not JSON ({syntax}): {excerpt}")]
    NotJson { syntax: String, excerpt: String },
    #[error("the file is not UTF-8 text")]
    NotUtf8,
    #[error("{kind} cannot be used as text")]
    NotText { kind: &'static str },
    #[error("`each` needs a list, but got {kind}")]
    NotList { kind: &'static str },
    #[error("a condition must be true or false, but it is {excerpt}")]
    NotCondition { excerpt: String },
    #[error("expected two numbers, but got {}; json(text) reads a number", kinds.join(" and "))]
    NotNumbers { kinds: Vec<&'static str> },
    #[error("sum() cannot add {kind}")]
    NotSummable { kind: &'static str },
    #[error("{0:?} is not an arithmetic operator")]
    NotArithmetic(Operator),
    #[error("division by zero, or overflow")]
    NotFinite,
    #[error("cannot look up {excerpt} in {kind}")]
    NotIndexable { excerpt: String, kind: &'static str },
    #[error("{function}() cannot take {}", kinds.join(" and "))]
    WrongArguments {
        function: &'static str,
        kinds: Vec<&'static str>,
    },
    #[error("expected {expected}, but got {kind}: {excerpt}")]
    WrongType {
        expected: Type,
        kind: &'static str,
        excerpt: String,
    },
    #[error("`{0}` is not defined")]
    Undefined(String),
    #[error("the list has {items} items, so it has no index {index}")]
    NoIndex { items: usize, index: f64 },
    #[error("the record has no field `{name}`; its fields are: {}", known.join(", "))]
    NoField { name: String, known: Vec<String> },
    #[error("`check` is false for the result {excerpt}")]
    CheckFailed { excerpt: String },
}

impl From<ValueError> for Failure {
    fn from(error: ValueError) -> Self {
        match error {
            ValueError::Unreadable(failure) => failure,
            ValueError::CheckFailed { .. } => Self::blocked(error.to_string()),
            _ => Self::invalid(error.to_string()),
        }
    }
}
