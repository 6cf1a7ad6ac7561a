//! Views of the rules and the offices: parameters, validators, roles and delegations.

use mesh30k_ledger::features::governance::{Constitution, ElectedRole, Topic};
use mesh30k_ledger::features::staking::StakeRole;
use mesh30k_ledger::features::validators::Candidate;
use mesh30k_ledger::finality::Validator;
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::state::{StateError, StateRead};
use mesh30k_ledger::types::AccountId;

use crate::delegations::{DELEGATORS_MAX, DelegationRow, Delegations};
use crate::parameters::{ConstitutionAnswer, ParameterRow};
use crate::roles::RoleHolderRow;
use crate::validators::{CandidateRow, ValidatorRow, ValidatorsAnswer};

/// Lists the current parameters with their limits.
pub fn parameters(state: &dyn StateRead) -> Result<Vec<ParameterRow>, StateError> {
    let constitution = query::constitution(state)?;
    Ok(query::parameters(state)?
        .all()
        .map(|(parameter, value)| parameter_row(parameter, value, &constitution))
        .collect())
}

fn parameter_row(parameter: Parameter, value: u64, constitution: &Constitution) -> ParameterRow {
    let (min, max) = constitution.bounds(parameter);
    ParameterRow {
        name: parameter.name().to_owned(),
        description: parameter.description().to_owned(),
        value,
        readable: parameter.format_value(value),
        min,
        max,
        floor: (min > parameter.bounds().0).then_some(min),
        track: parameter.track(),
        topic: parameter.topic(),
        is_tunable: parameter.is_tunable(),
    }
}

/// Returns the limits that no vote can change.
pub fn constitution(state: &dyn StateRead) -> Result<ConstitutionAnswer, StateError> {
    Ok(ConstitutionAnswer {
        constitution: query::constitution(state)?,
        treasury_allowance_uftns: query::treasury_allowance(state)?,
    })
}

/// Lists the validators and the candidates. A row has no addresses and no missed blocks.
pub fn validators(state: &dyn StateRead) -> Result<ValidatorsAnswer, StateError> {
    let now = query::validator_set(state)?;
    let next = query::next_validator_set(state)?;
    let rows = now.0.iter().map(|seat| validator_row(state, seat));

    let pending = query::pending_seats(state)?;
    let absent = pending
        .iter()
        .flat_map(|pending| pending.absent(&next))
        .collect();
    let pending = pending.unwrap_or_default();
    let standbys = query::standbys(state)?.nodes;
    let candidates = pending
        .candidates
        .iter()
        .map(|&Candidate { seat, expires }| CandidateRow {
            node: seat.node,
            account: seat.account,
            validator_key: seat.key,
            expires,
            is_standby: standbys.contains(&seat.node),
        });

    Ok(ValidatorsAnswer {
        epoch: query::epoch(state)?,
        quorum: now.quorum(),
        validators: rows.collect::<Result<_, _>>()?,
        next: (next != now).then(|| next.0.iter().map(|seat| seat.node).collect()),
        candidates: candidates.collect(),
        leaving: pending.leaving.into_iter().collect(),
        is_checking: pending.check.is_open,
        absent,
    })
}

fn validator_row(state: &dyn StateRead, seat: &Validator) -> Result<ValidatorRow, StateError> {
    let bond = query::bond(state, &seat.account)?.unwrap_or_default();
    let bonded = bond.bonded.get(&StakeRole::Validator).copied();
    Ok(ValidatorRow {
        node: seat.node,
        account: seat.account,
        validator_key: seat.key,
        addresses: Vec::new(),
        bonded_uftns: bonded.unwrap_or_default(),
        term_ends: query::validator_term(state, seat.node)?.and_then(|term| term.until),
        missed_blocks: 0,
    })
}

/// Lists the current role holders.
pub fn roles(state: &dyn StateRead) -> Result<Vec<RoleHolderRow>, StateError> {
    let now = query::tip(state)?.time;
    let mut rows = Vec::new();
    for role in [
        ElectedRole::Oracle,
        ElectedRole::Reviewer,
        ElectedRole::Guardian,
    ] {
        for (account, term) in query::terms(state, role)? {
            if term.is_running(now) {
                rows.push(RoleHolderRow {
                    role,
                    account,
                    node: query::node_of_account(state, &account)?,
                    since: term.since,
                    until: term.until,
                    consecutive_terms: term.consecutive,
                });
            }
        }
    }
    Ok(rows)
}

/// Lists an account's delegate for each topic, and up to `delegators_max` of its delegators.
pub fn delegations(
    state: &dyn StateRead,
    account: AccountId,
    delegators_max: usize,
) -> Result<Delegations, StateError> {
    let limit = delegators_max.min(DELEGATORS_MAX);
    let delegates = query::delegations(state, &account)?;

    let mut topics = Vec::new();
    for &topic in Topic::ALL.iter() {
        let mut delegators = query::delegators(state, &account, topic, limit + 1)?;
        let has_more_delegators = delegators.len() > limit;
        delegators.truncate(limit);
        topics.push(DelegationRow {
            topic,
            delegate: delegates.get(&topic).copied(),
            delegators,
            has_more_delegators,
        });
    }
    Ok(Delegations { account, topics })
}
