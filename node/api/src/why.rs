//! `/v1/why`: answers to common troubleshooting questions, with the supporting facts.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Response of every route under `/v1/why`. The strings are human-readable and may contain untrusted text.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Explanation {
    /// Causes, most important first. Empty if no problem was found.
    pub causes: Vec<Reason>,
    /// Supporting facts. If `causes` is empty, the first fact answers the question.
    pub facts: Vec<Reason>,
    /// The block or event that the diagnosis is based on.
    pub source: String,
}

/// One cause or fact in a diagnosis.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ExplanationReason")]
pub struct Reason {
    pub text: String,
    /// A command that fixes the problem or shows more detail.
    pub command: Option<String>,
}

impl Explanation {
    /// Adds a cause.
    pub fn cause(&mut self, text: impl Into<String>, command: Option<&str>) {
        self.causes.push(Reason { text: text.into(), command: command.map(str::to_owned) });
    }

    /// Adds a supporting fact.
    pub fn fact(&mut self, text: impl Into<String>, command: Option<&str>) {
        self.facts.push(Reason { text: text.into(), command: command.map(str::to_owned) });
    }
}
