//! Governance routes: proposals, parameters, validators and roles.

mod metrics;
mod pages;
mod proposals;
mod ranking;

use axum::Json;
use axum::extract::State;
use mesh30k_api::parameters::{ConstitutionAnswer, ParameterRow};
use mesh30k_api::roles::RoleHolderRow;
use mesh30k_api::routes;
use mesh30k_api::validators::{CandidateRow, ValidatorRow, ValidatorsAnswer};
use mesh30k_ledger::features::governance::{Constitution, ElectedRole};
use mesh30k_ledger::features::staking::StakeRole;
use mesh30k_ledger::features::validators::Candidate;
use mesh30k_ledger::finality::Validator;
use mesh30k_ledger::operators::Operators;
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::state::StateError;
use mesh30k_runtime::roster::RosterNode;

pub(super) use self::metrics::update_metrics;
pub(super) use self::proposals::{detail, unsettled};
pub(super) use self::ranking::RankingCache;
use super::routes::Routes;
use super::state::ApiState;
use crate::http::problem::ApiError;
use crate::ledger::safety;

pub(super) fn routes() -> Routes {
    Routes::new()
        .route(routes::PROPOSALS, proposals::list)
        .route(routes::SIMULATE_PROPOSAL, proposals::simulate)
        .route(routes::PROPOSAL, proposals::show)
        .route(routes::PROPOSAL_VOTES, proposals::votes)
        .route(routes::DELEGATIONS, proposals::delegations)
        .route(routes::PARAMETERS, parameters)
        .route(routes::CONSTITUTION, constitution)
        .route(routes::FREEZES, safety::freezes)
        .route(routes::FREEZE_ORDERS, safety::orders)
        .route(routes::SIGN_FREEZE_ORDER, safety::sign_order)
        .route(routes::POLICY, safety::policy)
        .route(routes::ROLES, roles)
        .route(routes::OPERATORS, operators)
        .route(routes::VALIDATORS, validators)
}

async fn parameters(State(state): State<ApiState>) -> Result<Json<Vec<ParameterRow>>, ApiError> {
    let parameters = state
        .ledger()
        .reader()
        .read(|state| query::parameters(state))
        .map_err(|error| ApiError::internal(&error))?;
    let constitution = &state.ledger().reader().genesis().constitution;
    Ok(Json(
        parameters
            .all()
            .map(|(parameter, value)| parameter_row(parameter, value, constitution))
            .collect(),
    ))
}

async fn constitution(State(state): State<ApiState>) -> Result<Json<ConstitutionAnswer>, ApiError> {
    let answer = state.ledger().reader().read(|state| {
        let constitution = query::constitution(state)?;
        let treasury_allowance_uftns = query::treasury_allowance(state)?;
        Ok::<_, StateError>(ConstitutionAnswer {
            constitution,
            treasury_allowance_uftns,
        })
    });
    answer.map(Json).map_err(|error| ApiError::internal(&error))
}

async fn operators(State(state): State<ApiState>) -> Result<Json<Operators>, ApiError> {
    state
        .ledger()
        .reader()
        .read(|state| query::operators(state))
        .map(Json)
        .map_err(|error| ApiError::internal(&error))
}

async fn validators(State(state): State<ApiState>) -> Result<Json<ValidatorsAnswer>, ApiError> {
    let roster = state.ledger().reader().roster();
    let addresses = |node: &RosterNode| -> Vec<String> {
        node.record
            .addresses
            .iter()
            .map(|address| format!("{address}/p2p/{}", node.peer))
            .collect()
    };

    let health = state.ledger().health();
    let answer = state.ledger().reader().read(|state| {
        let now = query::validator_set(state)?;
        let next = query::next_validator_set(state)?;
        let row = |seat: &Validator| {
            let bond = query::bond(state, &seat.account)?.unwrap_or_default();
            let bonded_uftns = bond
                .bonded
                .get(&StakeRole::Validator)
                .copied()
                .unwrap_or_default();
            Ok::<_, StateError>(ValidatorRow {
                node: seat.node,
                account: seat.account,
                validator_key: seat.key,
                addresses: roster
                    .nodes
                    .get(&seat.node)
                    .map(addresses)
                    .unwrap_or_default(),
                bonded_uftns,
                term_ends: query::validator_term(state, seat.node)?.and_then(|term| term.until),
                missed_blocks: health.missed_blocks(seat.node),
            })
        };

        let pending = query::pending_seats(state)?;
        let absent = pending
            .iter()
            .flat_map(|pending| pending.absent(&next))
            .collect();
        let pending = pending.unwrap_or_default();
        let standbys = query::standbys(state)?.nodes;
        let candidate = |&Candidate { seat, expires }: &Candidate| CandidateRow {
            node: seat.node,
            account: seat.account,
            validator_key: seat.key,
            expires,
            is_standby: standbys.contains(&seat.node),
        };

        Ok::<_, StateError>(ValidatorsAnswer {
            epoch: query::epoch(state)?,
            quorum: now.quorum(),
            validators: now.0.iter().map(row).collect::<Result<_, _>>()?,
            next: (next != now).then(|| next.0.iter().map(|seat| seat.node).collect()),
            candidates: pending.candidates.iter().map(candidate).collect(),
            leaving: pending.leaving.into_iter().collect(),
            is_checking: pending.check.is_open,
            absent,
        })
    });
    answer.map(Json).map_err(|error| ApiError::internal(&error))
}

/// Lists the current role holders.
async fn roles(State(state): State<ApiState>) -> Result<Json<Vec<RoleHolderRow>>, ApiError> {
    let read = state.ledger().reader().read(|state| {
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
        Ok::<_, StateError>(rows)
    });
    Ok(Json(read.map_err(|error| ApiError::internal(&error))?))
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
