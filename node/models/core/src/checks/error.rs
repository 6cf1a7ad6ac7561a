//! Errors of invalid output checks.

use super::CHECKS_MAX;
use super::patterns::PATTERN_BYTES_MAX;
use super::schema::{DEPTH_MAX, PATTERNS_MAX, POINTER_BYTES_MAX, SCHEMA_BYTES_MAX, SUBSCHEMAS_MAX};

/// The reason why a list of checks is invalid.
#[derive(Debug, thiserror::Error)]
pub enum ChecksError {
    #[error("there are {0} output checks; the limit is {CHECKS_MAX}")]
    TooMany(usize),
    /// `label` names the check without its value.
    #[error("{label} is invalid: {error}")]
    Rule { label: String, error: RuleError },
}

/// The reason why a pattern or a schema cannot be compiled.
#[derive(Debug, thiserror::Error)]
pub enum RuleError {
    #[error("a pattern has {0} bytes; the limit is {PATTERN_BYTES_MAX}")]
    PatternTooLong(usize),
    #[error("a pattern takes more than {0} bytes when compiled; use smaller repetition counts")]
    PatternTooComplex(usize),
    #[error("cannot parse a pattern ({0})")]
    PatternSyntax(String),
    #[error("the schema has {0} bytes; the limit is {SCHEMA_BYTES_MAX}")]
    SchemaTooLong(usize),
    #[error(
        "the paths to the schema's values total {0} bytes; the limit is {POINTER_BYTES_MAX}, so \
         use shorter keys"
    )]
    PointersTooLong(usize),
    #[error("`{0}` is not supported; remove it from the schema")]
    Unsupported(&'static str),
    #[error("the schema is recursive or has more than {DEPTH_MAX} levels; flatten it")]
    SchemaTooDeep,
    #[error("the schema expands to more than {SUBSCHEMAS_MAX} subschemas; use fewer references")]
    TooManySubschemas,
    #[error("the schemas have more than {PATTERNS_MAX} patterns in total; remove some")]
    TooManyPatterns,
    #[error("cannot resolve `{0}`; refer to a part of the schema, like `#/$defs/name`")]
    UnresolvedReference(String),
    /// The validator's own error, which cannot be sent between threads.
    #[error("{0}")]
    SchemaSyntax(String),
}
