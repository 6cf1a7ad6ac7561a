//! Output checks as users write them.

use std::fmt;

use mesh30k_types::agent_name::AgentName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::verdict::Label;

/// A rule, and what happens to an answer that fails it. Examples: `{"block": "secrets"}`,
/// `{"flag": {"max_bytes": 99}}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "OutputCheck")]
pub enum Check {
    /// The answer is not delivered.
    Block(Rule),
    /// The answer is delivered, and the failure is reported.
    Flag(Rule),
}

/// A condition on an answer. For a model, it applies to each choice's text, reasoning and tool
/// calls.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "OutputRule")]
pub enum Rule {
    /// The answer has at most this many bytes.
    MaxBytes(u32),
    /// The answer's text is JSON that matches this JSON Schema. The schema must be self-contained
    /// and not recursive.
    Schema(Value),
    /// The answer has no API key, access token, private key or URL with a password in a well-known
    /// format.
    Secrets,
    /// The answer has no email address, international phone number, card number, IBAN or US Social
    /// Security number.
    Pii,
    /// The answer has no match of this regular expression.
    Regex(String),
    /// The agent with this name, on the same node, gets the answer as its input and replies `pass`.
    Agent(AgentName),
}

impl Check {
    pub(super) const fn rule(&self) -> &Rule {
        let (Self::Block(rule) | Self::Flag(rule)) = self;
        rule
    }

    pub(super) const fn is_blocking(&self) -> bool {
        matches!(self, Self::Block(_))
    }

    /// `number` is the check's position in its list, from 1.
    pub(super) const fn label(&self, number: u32) -> Label {
        Label {
            number,
            rule: self.rule().name(),
            is_blocking: self.is_blocking(),
        }
    }
}

impl Rule {
    const fn name(&self) -> &'static str {
        match self {
            Self::MaxBytes(_) => "max_bytes",
            Self::Schema(_) => "schema",
            Self::Secrets => "secrets",
            Self::Pii => "pii",
            Self::Regex(_) => "regex",
            Self::Agent(_) => "agent",
        }
    }
}

/// Formats the action and the rule's name, such as `block secrets`.
impl fmt::Display for Check {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "{} {}",
            if self.is_blocking() { "block" } else { "flag" },
            self.rule().name()
        )
    }
}
