//! Selects tasks by state, name and user, in order to list or cancel them.

use std::str::FromStr;

use mesh30k_types::agent_name::AgentName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::spec::NAME_BYTES_MAX;
use crate::status::{TaskState, TaskStatus};

/// Conditions that must all hold. The default matches every task that the client may see.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct TaskFilter {
    /// A task that is done, but has a part with a non-zero exit code, matches `failed` instead of
    /// `done`.
    pub state: Option<TaskState>,
    /// A pattern for the task's name, or for its label if it has no name.
    pub name: Option<NamePattern>,
    /// Match only the tasks that have a name.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub named: bool,
    /// The name of the token that submitted the task.
    pub token: Option<AgentName>,
    /// Match only the tasks that the client itself has submitted.
    pub own: bool,
}

/// What a [`TaskFilter`] reads of a task. It is much cheaper to get than a [`TaskStatus`].
#[derive(Clone, Copy, Debug)]
pub struct TaskSummary<'a> {
    pub name: Option<&'a str>,
    pub label: &'a str,
    /// See [`TaskStatus::outcome`].
    pub outcome: TaskState,
    pub token: Option<AgentName>,
}

impl<'a> From<&'a TaskStatus> for TaskSummary<'a> {
    fn from(status: &'a TaskStatus) -> Self {
        Self {
            name: status.name.as_deref(),
            label: &status.label,
            outcome: status.outcome(),
            token: status.token,
        }
    }
}

/// A glob pattern: `*` matches any text, and `?` matches one character.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String")]
pub struct NamePattern(String);

/// A pattern is empty or too long.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the pattern has {0} bytes, but it must have between 1 and {NAME_BYTES_MAX}")]
pub struct PatternError(usize);

impl TaskFilter {
    /// Returns whether a task matches. `is_own` says whether the client has submitted it.
    pub fn matches<'a>(&self, task: impl Into<TaskSummary<'a>>, is_own: bool) -> bool {
        let task = task.into();
        let name = task.name.unwrap_or(task.label);
        (is_own || !self.own)
            && (task.name.is_some() || !self.named)
            && self.state.is_none_or(|state| state == task.outcome)
            && self.token.is_none_or(|token| task.token == Some(token))
            && self
                .name
                .as_ref()
                .is_none_or(|pattern| pattern.matches(name))
    }
}

impl NamePattern {
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns whether `name` matches the pattern. Backtracks only to the latest `*`, so the time
    /// is at most the product of the two lengths.
    fn matches(&self, name: &str) -> bool {
        let mut pattern = self.0.chars();
        let mut rest = name.chars();
        let mut latest_star = None;
        loop {
            let wanted = pattern.next();
            if wanted == Some('*') {
                latest_star = Some((pattern.clone(), rest.clone()));
                continue;
            }

            match (wanted, rest.next(), &mut latest_star) {
                (_, None, _) => return wanted.is_none(),
                (Some(wanted), Some(actual), _) if wanted == '?' || wanted == actual => {}
                (_, _, None) => return false,
                (_, _, Some((after_star, unmatched))) => {
                    // Let the latest `*` match one more character, and try again.
                    unmatched.next();
                    pattern = after_star.clone();
                    rest = unmatched.clone();
                }
            }
        }
    }
}

impl TryFrom<String> for NamePattern {
    type Error = PatternError;

    fn try_from(text: String) -> Result<Self, PatternError> {
        if (1..=NAME_BYTES_MAX).contains(&text.len()) {
            Ok(Self(text))
        } else {
            Err(PatternError(text.len()))
        }
    }
}

impl FromStr for NamePattern {
    type Err = PatternError;

    fn from_str(text: &str) -> Result<Self, PatternError> {
        text.to_owned().try_into()
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::types::{AccountId, Hash, TimeMs};
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn pattern_agrees_with_regex(pattern in "[aé*?]{1,6}", name in "[aé]{0,6}") {
            let regex = regex::Regex::new(&format!("^{}$", pattern.replace('?', ".").replace('*', ".*"))).unwrap();
            prop_assert_eq!(NamePattern(pattern).matches(&name), regex.is_match(&name));
        }
    }

    #[test]
    fn all_conditions_must_hold() {
        let mut task =
            TaskStatus::without_parts(Hash::ZERO, TaskState::Done, TimeMs(0), AccountId([1; 20]));
        task.label = "python3".to_owned();
        task.parts_failed = 1;
        let filter = TaskFilter {
            state: Some(TaskState::Failed),
            name: "py*".parse().ok(),
            named: false,
            token: None,
            own: true,
        };
        let named = TaskFilter {
            named: true,
            ..filter.clone()
        };
        assert!(!named.matches(&task, true), "a label is not a name");
        assert!(filter.matches(&task, true));
        assert!(!filter.matches(&task, false));
        assert!(!filter.matches(
            &TaskStatus {
                parts_failed: 0,
                ..task.clone()
            },
            true
        ));
        assert!(!filter.matches(
            &TaskStatus {
                name: Some("sweep".to_owned()),
                ..task.clone()
            },
            true
        ));
        assert!(
            !TaskFilter {
                token: "ana".parse().ok(),
                ..filter
            }
            .matches(&task, true)
        );
    }
}
