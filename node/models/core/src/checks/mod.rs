//! Output checks (guardrails): rules that block or flag an answer.
//!
//! An agent's owner and a requester use the same rules and the same evaluator.
//!
//! - A [`Check`] is a [`Rule`] and what happens if it fails. [`Checks`] is a validated list of
//!   them.
//! - [`Output`] assembles an answer into the texts that a reader gets. The rules apply to these
//!   texts.
//! - [`Checks::evaluate`] returns a [`Verdict`]. Its messages never contain any part of the answer.
//! - [`Breaker`] stops the work of an agent whose answers often fail its owner's checks.

mod breaker;
mod error;
mod output;
mod patterns;
mod rule;
mod schema;
#[cfg(test)]
mod tests;
mod verdict;

use std::fmt;
use std::sync::Arc;

use mesh30k_types::agent_name::AgentName;
use regex::bytes::Regex;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use breaker::Breaker;
pub use error::{ChecksError, RuleError};
pub use output::Output;
pub use patterns::find_secret;
pub use rule::{Check, Rule};
pub use verdict::{AgentCheck, NoReply, Verdict};

use self::output::Choice;
use self::schema::{PATTERNS_MAX, Schema};

/// Maximum number of checks in a list.
const CHECKS_MAX: usize = 16;

/// A list of at most 16 output checks.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "Vec<Check>", into = "Vec<Check>")]
#[schemars(rename = "OutputChecks")]
pub struct Checks(Arc<Vec<(Check, Matcher)>>);

/// The compiled form of a [`Rule`].
enum Matcher {
    MaxBytes(usize),
    Schema(Schema),
    Secrets,
    Pii,
    Regex(Regex),
    Agent(AgentName),
}

impl Checks {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether an answer must be held until it is complete and checked.
    pub fn can_block(&self) -> bool {
        self.0.iter().any(|(check, _)| check.is_blocking())
    }

    /// Estimates the memory that the compiled rules take. A short rule can take thousands of times
    /// its length.
    pub fn memory_bytes(&self) -> usize {
        let bytes_of = |matcher: &Matcher| match matcher {
            Matcher::Schema(schema) => schema.memory_bytes,
            Matcher::Regex(_) => patterns::COMPILED_BYTES_MAX,
            Matcher::MaxBytes(_) | Matcher::Secrets | Matcher::Pii | Matcher::Agent(_) => 0,
        };
        self.0.iter().map(|(_, matcher)| bytes_of(matcher)).sum()
    }

    /// Iterates over the names of the checking agents.
    pub fn agents(&self) -> impl Iterator<Item = AgentName> {
        self.0.iter().filter_map(|(_, matcher)| {
            if let Matcher::Agent(name) = matcher {
                Some(*name)
            } else {
                None
            }
        })
    }

    /// Applies the rules to each choice of a complete answer. Returns the verdict so far, and the
    /// questions for the checking agents, whose replies complete it. The time is linear in the size
    /// of the answer.
    pub fn evaluate(&self, output: Output) -> (Verdict, Vec<AgentCheck>) {
        let mut verdict = Verdict::default();
        let choices = match output.finish() {
            Ok(choices) => choices,
            // An answer that cannot be read fails every check.
            Err(reason) => {
                for (number, (check, _)) in (1..).zip(self.0.iter()) {
                    verdict.fail(&check.label(number), &reason.to_string());
                }
                return (verdict, Vec::new());
            }
        };

        let mut questions = Vec::new();
        for (number, (check, matcher)) in (1..).zip(self.0.iter()) {
            let label = check.label(number);
            if let Matcher::Agent(agent) = *matcher {
                let texts = choices
                    .iter()
                    .filter(|choice| !choice.is_aside)
                    .map(Choice::joined);
                questions.push(AgentCheck {
                    agent,
                    texts: texts.collect(),
                    label,
                });
            } else if let Some(reason) = choices.iter().find_map(|choice| matcher.failure(choice)) {
                verdict.fail(&label, &reason);
            }
        }

        // Do not send a blocked answer to a checking agent.
        if verdict.blocked.is_some() {
            questions.clear();
        }
        (verdict, questions)
    }
}

impl Matcher {
    fn of(rule: &Rule, patterns_left: &mut usize) -> Result<Self, RuleError> {
        Ok(match rule {
            Rule::MaxBytes(bytes) => Self::MaxBytes(*bytes as usize),
            Rule::Schema(schema) => Self::Schema(Schema::compile(schema, patterns_left)?),
            Rule::Secrets => Self::Secrets,
            Rule::Pii => Self::Pii,
            Rule::Regex(pattern) => Self::Regex(patterns::compile(pattern)?),
            Rule::Agent(name) => Self::Agent(*name),
        })
    }

    /// Returns why `choice` fails the rule, if it does.
    fn failure(&self, choice: &Choice) -> Option<String> {
        let search = |find: &dyn Fn(&[u8]) -> Option<&'static str>| {
            let kind = choice
                .texts()
                .find_map(|text| patterns::find_unescaped(text, find))?;
            Some(format!("the answer contains {kind}"))
        };

        match self {
            Self::Secrets => search(&patterns::find_secret),
            Self::Pii => search(&patterns::find_pii),
            Self::Regex(regex) => search(&|text| regex.is_match(text).then_some("a match")),
            Self::MaxBytes(limit) if !choice.is_aside => {
                let bytes = choice
                    .texts()
                    .map(<[u8]>::len)
                    .fold(0, usize::saturating_add);
                (bytes > *limit)
                    .then(|| format!("the answer has {bytes} bytes; the limit is {limit}"))
            }
            Self::Schema(schema) if !choice.is_aside && !choice.is_only_tool_calls() => {
                schema.failure(&choice.content)
            }
            Self::MaxBytes(_) | Self::Schema(_) | Self::Agent(_) => None,
        }
    }
}

impl TryFrom<Vec<Check>> for Checks {
    type Error = ChecksError;

    fn try_from(checks: Vec<Check>) -> Result<Self, ChecksError> {
        if checks.len() > CHECKS_MAX {
            return Err(ChecksError::TooMany(checks.len()));
        }
        let mut patterns_left = PATTERNS_MAX;
        let compiled = (1..).zip(checks).map(|(number, check)| {
            match Matcher::of(check.rule(), &mut patterns_left) {
                Ok(matcher) => Ok((check, matcher)),
                Err(error) => Err(ChecksError::Rule {
                    label: check.label(number).to_string(),
                    error,
                }),
            }
        });
        Ok(Self(Arc::new(compiled.collect::<Result<_, _>>()?)))
    }
}

impl From<Checks> for Vec<Check> {
    fn from(checks: Checks) -> Self {
        checks.0.iter().map(|(check, _)| check.clone()).collect()
    }
}

/// Leaves out the rules' values, because a pattern can be confidential.
impl fmt::Debug for Checks {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_list()
            .entries(self.0.iter().map(|(check, _)| check.to_string()))
            .finish()
    }
}
