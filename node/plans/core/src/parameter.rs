//! The parameters of a plan, and the arguments that one run has for them.
//!
//! An approval covers the parameters, because they are part of the source, but not their values. To
//! the checker and the simulation, an argument is therefore like a model's answer: it is not a
//! constant, and only the run knows it.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::types::Type;
use crate::value::{Fields, Value};

/// Maximum number of parameters of a plan.
pub const PARAMETERS_MAX: usize = 32;
/// Maximum size of an argument whose parameter sets no `max_size`, in bytes.
pub const ARGUMENT_BYTES_DEFAULT: usize = 8 << 10;
/// Maximum value of `max_size`, in bytes.
pub const ARGUMENT_BYTES_MAX: usize = 1 << 20;
/// A plan's numbers are floating-point numbers, which cannot hold every larger integer.
const INTEGER_MAX: u64 = 1 << 53;

/// A value that each run of a plan gets from the person who starts it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PlanParameter {
    pub name: String,
    /// A text, a number, an integer, a boolean or a choice.
    #[serde(rename = "type")]
    pub kind: Type,
    /// The value of a run that gives none, written like an argument. `None` if every run must give
    /// one.
    pub default: Option<String>,
    /// Maximum size of the value.
    pub bytes_max: usize,
    /// What the value, or anything derived from it, may decide.
    pub may_choose: BTreeSet<Target>,
}

/// Something that an argument can choose only if its parameter declares that.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
#[schemars(rename = "PlanArgumentTarget")]
pub enum Target {
    /// A command, its arguments, or input that it may run as code.
    Command,
    /// The path of a file that the plan writes.
    Path,
    /// Any argument of an MCP tool.
    Tool,
    /// The model or the agent that a step calls.
    Recipient,
}

/// The reason why the arguments of a run are refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ArgumentError {
    #[error("the plan has no parameter {name:?}; its parameters are: {known}")]
    Unknown { name: String, known: String },
    #[error(
        "the plan needs the argument `{name}` ({kind}); add `--arg {name}=VALUE` to \
         `mesh30k plan run`"
    )]
    Missing { name: String, kind: Type },
    #[error(
        "the argument `{name}` has {bytes} bytes, but its `max_size` is {bytes_max}; shorten it"
    )]
    TooLarge {
        name: String,
        bytes: usize,
        bytes_max: usize,
    },
    #[error("the argument `{name}` is {excerpt:?}, but its type is {kind}")]
    WrongType {
        name: String,
        excerpt: String,
        kind: Type,
    },
}

impl PlanParameter {
    /// Converts a value as a person writes it. A text stays as it is. Other values may have white
    /// space around them.
    ///
    /// # Errors
    /// Fails if the value is too large, or is not of the parameter's type.
    pub fn parse(&self, text: &str) -> Result<Value, ArgumentError> {
        let name = self.name.clone();
        if text.len() > self.bytes_max {
            return Err(ArgumentError::TooLarge {
                name,
                bytes: text.len(),
                bytes_max: self.bytes_max,
            });
        }

        let word = text.trim();
        let value = match &self.kind {
            Type::Text => Some(Value::text(text)),
            Type::Choice(choices) => choices
                .iter()
                .find(|choice| choice.trim() == word)
                .map(|it| Value::text(it)),
            Type::Bool => word.parse::<bool>().ok().map(Value::Bool),
            Type::Number => word
                .parse::<f64>()
                .ok()
                .filter(|number| number.is_finite())
                .map(Value::Number),
            Type::Integer { min, max } => match word.parse::<i64>() {
                Ok(number)
                    if (*min..=*max).contains(&number) && number.unsigned_abs() <= INTEGER_MAX =>
                {
                    Some(Value::Number(number as f64))
                }
                _ => None,
            },
            _ => None,
        };

        value.ok_or_else(|| ArgumentError::WrongType {
            name,
            excerpt: format!("{word:.80}"),
            kind: self.kind.clone(),
        })
    }
}

impl Target {
    /// All targets, in the order of the reference.
    pub const ALL: [Self; 4] = [Self::Command, Self::Path, Self::Tool, Self::Recipient];

    /// Returns the name that the target has in `may_choose`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Command => "command",
            Self::Path => "path",
            Self::Tool => "tool",
            Self::Recipient => "recipient",
        }
    }

    /// Returns the words that follow "can choose" in a message.
    pub const fn meaning(self) -> &'static str {
        match self {
            Self::Command => "a command, its arguments, or input that it may run as code",
            Self::Path => "the path of a file that the plan writes",
            Self::Tool => "what a tool acts on",
            Self::Recipient => "the model or agent that receives data",
        }
    }
}

/// Returns the value of every parameter in a run that is started with the arguments `given`.
///
/// # Errors
/// Fails if an argument is unknown or invalid, or if a parameter has neither an argument nor a
/// default.
pub fn bind(
    parameters: &[PlanParameter],
    given: &BTreeMap<String, String>,
) -> Result<Fields, ArgumentError> {
    let names: Vec<&str> = parameters
        .iter()
        .map(|parameter| parameter.name.as_str())
        .collect();
    if let Some(name) = given.keys().find(|name| !names.contains(&name.as_str())) {
        let known = if names.is_empty() {
            "none".to_owned()
        } else {
            names.join(", ")
        };
        return Err(ArgumentError::Unknown {
            name: format!("{name:.80}"),
            known,
        });
    }

    let mut arguments = Fields::new();
    for parameter in parameters {
        let name = parameter.name.clone();
        let Some(text) = given.get(&name).or(parameter.default.as_ref()) else {
            return Err(ArgumentError::Missing {
                name,
                kind: parameter.kind.clone(),
            });
        };
        arguments.insert(name, parameter.parse(text)?);
    }
    Ok(arguments)
}
