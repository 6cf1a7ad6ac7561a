//! `/v1/why`: answers to an operator's questions, with the facts that they rest on.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What every path under `/v1/why` answers. Its texts are for people, and may quote strangers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Explanation {
    /// The weightiest first; none when nothing is in the way.
    pub causes: Vec<Reason>,
    /// How things stand otherwise; without a cause, the first is the answer.
    pub facts: Vec<Reason>,
    /// The block or event that all this was read from.
    pub source: String,
}

/// One statement of an explanation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ExplanationReason")]
pub struct Reason {
    pub text: String,
    /// A command line that mends it, or shows more.
    pub command: Option<String>,
}

impl Explanation {
    /// Adds something that is in the way.
    pub fn cause(&mut self, text: impl Into<String>, command: Option<&str>) {
        self.causes.push(Reason { text: text.into(), command: command.map(str::to_owned) });
    }

    /// Adds something that is not.
    pub fn fact(&mut self, text: impl Into<String>, command: Option<&str>) {
        self.facts.push(Reason { text: text.into(), command: command.map(str::to_owned) });
    }
}
