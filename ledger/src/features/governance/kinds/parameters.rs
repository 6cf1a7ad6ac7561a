//! Parameter changes.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

use crate::features::governance::Constitution;
use crate::parameters::{Parameter, Parameters};
use crate::rejection::{Field, Rejection, within};
use crate::state::keyspace;
use crate::types::Topic;
use crate::working::{ExecError, WorkingState};

/// Maximum number of parameter changes per proposal.
pub const MAX_CHANGES: usize = 16;

/// One parameter's new value.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct ParameterChange {
    pub parameter: Parameter,
    /// The new value. Must be within the parameter's bounds.
    pub value: u64,
}

pub(crate) fn sentences(changes: &[ParameterChange], in_force: Option<&Parameters>) -> Vec<String> {
    let sentence = |&ParameterChange { parameter, value }: &ParameterChange| {
        let new = parameter.format_value(value);
        match in_force {
            Some(now) => format!(
                "{parameter}: {} -> {new}",
                parameter.format_value(now.get(parameter))
            ),
            None => format!("{parameter} = {new}"),
        }
    };
    changes.iter().map(sentence).collect()
}

/// Returns the topic that all the parameters share, or else the general topic.
pub(super) fn topic(changes: &[ParameterChange]) -> Topic {
    let topics = changes.iter().map(|change| change.parameter.topic());
    topics
        .reduce(|a, b| if a == b { a } else { Topic::General })
        .unwrap_or(Topic::General)
}

/// Rejects the changes unless the resulting set of parameters is valid as a whole.
pub(crate) fn check(
    working: &WorkingState<'_>,
    changes: &[ParameterChange],
) -> Result<(), ExecError> {
    within(Field::Changes, changes.len() as u64, 1, MAX_CHANGES as u64)?;
    let mut seen = BTreeSet::new();
    if let Some(twice) = changes.iter().find(|change| !seen.insert(change.parameter)) {
        return Err(Rejection::ParameterTwice(twice.parameter).into());
    }
    Ok(with_changes(working, changes)
        .check(&working.must_read::<Constitution>(Constitution::KEY)?)?)
}

/// Applies checked changes, and returns the previous values. A rollback does not restore the
/// block's cached parameters, so nothing may fail afterwards.
pub(crate) fn apply(
    working: &mut WorkingState<'_>,
    changes: &[ParameterChange],
) -> Vec<ParameterChange> {
    let previous = |change: &ParameterChange| ParameterChange {
        value: working.parameter(change.parameter),
        ..*change
    };
    let undo = changes.iter().map(previous).collect();
    let parameters = with_changes(working, changes);
    working.write(keyspace::PARAMETERS.to_vec(), &parameters);
    working.chain.parameters = parameters;
    undo
}

fn with_changes(working: &WorkingState<'_>, changes: &[ParameterChange]) -> Parameters {
    let mut parameters = working.chain.parameters.clone();
    parameters.extend(
        changes
            .iter()
            .map(|change| (change.parameter, change.value)),
    );
    parameters
}
