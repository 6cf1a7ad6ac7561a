//! The types of parameters and results.

use std::collections::BTreeMap;
use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The type of a parameter or a result. Any value may also be null.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "PlanType")]
pub enum Type {
    /// Any value. Its use is checked during the run.
    Any,
    Bool,
    Number,
    /// A whole number in an inclusive range.
    Integer {
        min: i64,
        max: i64,
    },
    /// A number of bytes, such as `8MiB`.
    Size,
    /// A number of milliseconds, such as `5m`.
    Duration,
    /// A text or a file's content. A parameter of this type takes any other value as JSON, except a
    /// directory.
    Text,
    /// One of these texts.
    Choice(Vec<String>),
    Directory,
    List(Box<Self>),
    /// A record with any field names.
    Map(Box<Self>),
    Record(BTreeMap<String, Self>),
}

impl fmt::Display for Type {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Any => formatter.write_str("any value"),
            Self::Bool => formatter.write_str("boolean"),
            Self::Number => formatter.write_str("number"),
            Self::Integer {
                min: i64::MIN,
                max: i64::MAX,
            } => formatter.write_str("integer"),
            Self::Integer { min, max: i64::MAX } => write!(formatter, "integer of at least {min}"),
            Self::Integer { min: i64::MIN, max } => write!(formatter, "integer of at most {max}"),
            Self::Integer { min, max } => write!(formatter, "integer from {min} to {max}"),
            Self::Size => formatter.write_str("size"),
            Self::Duration => formatter.write_str("duration"),
            Self::Text => formatter.write_str("text"),
            Self::Choice(choices) => formatter.write_str(
                &choices
                    .iter()
                    .map(|it| format!("{it:?}"))
                    .collect::<Vec<_>>()
                    .join(" or "),
            ),
            Self::Directory => formatter.write_str("directory"),
            Self::List(item) => write!(formatter, "list of {item}"),
            Self::Map(value) => write!(formatter, "record of {value}"),
            Self::Record(fields) => {
                let fields: Vec<_> = fields
                    .iter()
                    .map(|(name, kind)| format!("{name}: {kind}"))
                    .collect();
                write!(formatter, "{{{}}}", fields.join(", "))
            }
        }
    }
}
