//! Governance routes: proposals, parameters, validators, roles and freezes.

use axum::Json;
use axum::extract::State;
use mesh30k_api::freezes::FreezeRow;
use mesh30k_api::parameters::ParameterRow;
use mesh30k_api::proposals::{BallotRow, ProposalRow};
use mesh30k_api::roles::RoleHolderRow;
use mesh30k_api::validators::{ValidatorRow, ValidatorsAnswer};
use mesh30k_ledger::features::governance::{ElectedRole, Proposal, ProposalStatus};
use mesh30k_ledger::features::staking::StakeRole;
use mesh30k_ledger::finality::Validator;
use mesh30k_ledger::operators::Operators;
use mesh30k_ledger::parameters::{Parameter, Parameters};
use mesh30k_ledger::query;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{NetworkKind, ProposalId, Scope};
use std::collections::BTreeSet;

use super::extract::Segment;
use super::problem::ApiError;
use super::state::ApiState;

/// Maximum number of proposals listed.
const PROPOSAL_ROWS_MAX: usize = 1_000;
/// Maximum number of votes listed per proposal.
const BALLOT_ROWS_MAX: usize = 100_000;
/// Maximum number of proposals in the live stream. The stream shows only proposals that are open for voting or awaiting
/// execution.
const UNSETTLED_ROWS_MAX: usize = 8;

pub(super) async fn proposals(State(state): State<ApiState>) -> Result<Json<Vec<ProposalRow>>, ApiError> {
    rows(&state, |_| true).map(Json)
}

/// Returns the newest proposals that are open for voting or awaiting execution.
pub(super) fn unsettled(state: &ApiState) -> Result<Vec<ProposalRow>, ApiError> {
    let is_unsettled = |proposal: &Proposal| {
        matches!(proposal.status, ProposalStatus::Active | ProposalStatus::Succeeded | ProposalStatus::Queued)
    };
    let mut rows = rows(state, is_unsettled)?;
    Ok(rows.split_off(rows.len().saturating_sub(UNSETTLED_ROWS_MAX)))
}

fn rows(state: &ApiState, wanted: impl Fn(&Proposal) -> bool) -> Result<Vec<ProposalRow>, ApiError> {
    let read = state
        .ledger()
        .read(|state| Ok::<_, StateError>((query::proposals(state, PROPOSAL_ROWS_MAX)?, query::parameters(state)?)));
    let (proposals, parameters) = read.map_err(|error| ApiError::internal(&error))?;
    let kind = state.ledger().genesis().kind();
    Ok(proposals.iter().filter(|proposal| wanted(proposal)).map(|proposal| row(proposal, &parameters, kind)).collect())
}

pub(super) async fn proposal(
    State(state): State<ApiState>,
    Segment(id): Segment<ProposalId>,
) -> Result<Json<ProposalRow>, ApiError> {
    let read =
        state.ledger().read(|state| Ok::<_, StateError>((query::proposal(state, id)?, query::parameters(state)?)));
    let (proposal, parameters) = read.map_err(|error| ApiError::internal(&error))?;
    let proposal = proposal.ok_or_else(|| ApiError::not_found(format!("there is no proposal {id}")))?;
    Ok(Json(row(&proposal, &parameters, state.ledger().genesis().kind())))
}

pub(super) async fn votes(
    State(state): State<ApiState>,
    Segment(id): Segment<ProposalId>,
) -> Result<Json<Vec<BallotRow>>, ApiError> {
    let read = state
        .ledger()
        .read(|state| query::proposal(state, id)?.map(|_| query::votes(state, id, BALLOT_ROWS_MAX)).transpose());
    let votes = read.map_err(|error| ApiError::internal(&error))?;
    let votes = votes.ok_or_else(|| ApiError::not_found(format!("there is no proposal {id}")))?;
    let rows = votes.into_iter().map(|(account, vote)| BallotRow {
        account,
        choice: vote.choice.to_string(),
        weight: vote.weight.0,
    });
    Ok(Json(rows.collect()))
}

pub(super) async fn parameters(State(state): State<ApiState>) -> Result<Json<Vec<ParameterRow>>, ApiError> {
    let parameters =
        state.ledger().read(|state| query::parameters(state)).map_err(|error| ApiError::internal(&error))?;
    Ok(Json(parameters.all().map(|(parameter, value)| parameter_row(parameter, value)).collect()))
}

pub(super) async fn operators(State(state): State<ApiState>) -> Result<Json<Operators>, ApiError> {
    state.ledger().read(|state| query::operators(state)).map(Json).map_err(|error| ApiError::internal(&error))
}

pub(super) async fn validators(State(state): State<ApiState>) -> Result<Json<ValidatorsAnswer>, ApiError> {
    let answer = state.ledger().read(|state| {
        let (now, next) = (query::validator_set(state)?, query::next_validator_set(state)?);
        let row = |seat: &Validator| {
            let bond = query::bond(state, &seat.account)?.unwrap_or_default();
            let bonded_uftns = bond.bonded.get(&StakeRole::Validator).copied().unwrap_or_default();
            Ok::<_, StateError>(ValidatorRow {
                node: seat.node,
                account: seat.account,
                validator_key: seat.key,
                bonded_uftns,
            })
        };
        Ok::<_, StateError>(ValidatorsAnswer {
            epoch: query::epoch(state)?,
            quorum: now.quorum(),
            validators: now.0.iter().map(row).collect::<Result<_, _>>()?,
            next: (next != now).then(|| next.0.iter().map(|seat| seat.node).collect()),
        })
    });
    answer.map(Json).map_err(|error| ApiError::internal(&error))
}

pub(super) async fn freezes(State(state): State<ApiState>) -> Result<Json<Vec<FreezeRow>>, ApiError> {
    Ok(Json(in_force(&state)?))
}

/// Returns the active freezes on this node, including those not yet recorded on the ledger.
pub(super) fn in_force(state: &ApiState) -> Result<Vec<FreezeRow>, ApiError> {
    let recorded = state.ledger().read(|state| query::freezes(state)).map_err(|error| ApiError::internal(&error))?;
    let recorded: BTreeSet<Scope> = recorded.iter().map(|freeze| freeze.scope).collect();
    let mesh = &state.member()?.mesh;
    let in_force = mesh.freezes().view().list(mesh.now());
    let rows = in_force.into_iter().map(|frozen| FreezeRow {
        scope: frozen.scope,
        reason: frozen.reason,
        until: frozen.until,
        recorded: recorded.contains(&frozen.scope),
    });
    Ok(rows.collect())
}

/// Lists the current role holders.
pub(super) async fn roles(State(state): State<ApiState>) -> Result<Json<Vec<RoleHolderRow>>, ApiError> {
    let read = state.ledger().read(|state| {
        let now = query::tip(state)?.time;
        let mut rows = Vec::new();
        for role in [ElectedRole::Oracle, ElectedRole::Reviewer, ElectedRole::Guardian] {
            for (account, term) in query::terms(state, role)? {
                if now < term.until {
                    let node = query::node_of_account(state, &account)?;
                    rows.push(RoleHolderRow { role, account, node, since: term.since, until: term.until });
                }
            }
        }
        Ok::<_, StateError>(rows)
    });
    Ok(Json(read.map_err(|error| ApiError::internal(&error))?))
}

fn parameter_row(parameter: Parameter, value: u64) -> ParameterRow {
    let (min, max) = parameter.bounds();
    ParameterRow { name: parameter.name().to_owned(), value, min, max }
}

fn row(proposal: &Proposal, in_force: &Parameters, kind: NetworkKind) -> ProposalRow {
    // A parameter's previous value is unknown once the proposal has been executed.
    let before = (proposal.status != ProposalStatus::Executed).then_some(in_force);
    let [yes, no, abstain, veto] = proposal.tally.counted();
    ProposalRow {
        proposal: proposal.id.0,
        status: proposal.status.to_string(),
        title: proposal.title.clone(),
        changes: proposal.kind.sentences(before),
        yes,
        no,
        abstain,
        veto,
        total: proposal.snapshot_weight.0,
        has_equal_votes: kind.is_private(),
        voting_ends: proposal.voting_ends,
        reason: proposal.reason.map(|reason| reason.to_string()),
    }
}
