//! Ledger parameter values on the command line. [`mesh30k_client::parameter_values`] has the syntax.

pub(crate) use mesh30k_client::parameter_values::{change, in_unit_of, value};
use mesh30k_ledger::features::governance::Constitution;
use mesh30k_ledger::parameters::Parameter;

use crate::when::{Span, WhenError};

/// Returns a parser for an option whose duration must be within the parameter's bounds.
pub(crate) fn duration(
    parameter: Parameter,
) -> impl Fn(&str) -> Result<Span, WhenError> + Clone + Send + Sync {
    let (min_ms, max_ms) = parameter.bounds();
    Span::within(min_ms, max_ms)
}

/// Returns the name and the value of each limit in a constitution, as table rows.
pub(crate) fn limits(constitution: &Constitution) -> Vec<Vec<String>> {
    let floor = |parameter: Parameter, value| {
        vec![
            format!("minimum {parameter}"),
            parameter.format_value(value),
        ]
    };
    vec![
        vec![
            "ordinary treasury payments per 90 days".to_owned(),
            constitution.treasury_limit.to_string(),
        ],
        floor(Parameter::QuorumPpm, constitution.min_quorum_ppm),
        floor(Parameter::VotingMs, constitution.min_voting_ms),
        floor(Parameter::TimelockMs, constitution.min_timelock_ms),
    ]
}
