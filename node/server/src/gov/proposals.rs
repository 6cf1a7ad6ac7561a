//! Handlers of `/v1/proposals` and `/v1/delegations`. They read the ledger on blocking threads.

use axum::extract::State;
use axum::{Extension, Json};
use mesh30k_api::delegations::{DELEGATORS_MAX, Delegations};
use mesh30k_api::proposals::{
    BallotRow, PAGE_DEFAULT, PAGE_MAX, ProposalDetail, ProposalPage, ProposalQuery,
    ProposalSimulation, ProposalsQuery, SimulateProposal, VOTES_MAX, VotesQuery,
};
use mesh30k_api::views::{ViewError, governance, proposals as views};
use mesh30k_chain::LedgerReader;
use mesh30k_ledger::features::governance::ProposalStatus;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{AccountId, ProposalId};

use super::pages::{self, Order, Selection};
use super::ranking::Ranking;
use crate::gateway::ViaGateway;
use crate::http::extract::{Body, Params, Segment, account_list};
use crate::http::problem::ApiError;
use crate::ledger::{blocking, view};
use crate::state::ApiState;

/// Number of proposals in the live stream.
const LIVE_ROWS: usize = 8;

pub(super) async fn list(
    State(state): State<ApiState>,
    Params(query): Params<ProposalsQuery>,
) -> Result<Json<ProposalPage>, ApiError> {
    let order = match query {
        ProposalsQuery {
            needs_vote: true, ..
        } => Order::NeedsVote,
        ProposalsQuery {
            unsettled: true, ..
        } => Order::Support,
        _ => Order::Newest,
    };
    let selection = Selection {
        order,
        before: query.before.map(ProposalId),
        offset: query.offset,
        limit: query.limit.unwrap_or(PAGE_DEFAULT).clamp(1, PAGE_MAX),
        voters: account_list("voters", query.voters.as_deref())?,
    };
    with_ranking(&state, move |ledger, ranking| {
        pages::page(ledger, ranking, &selection)
    })
    .await
    .map(Json)
}

/// Returns the best supported unsettled proposals, for the live stream.
pub(crate) async fn unsettled(state: &ApiState) -> Result<ProposalPage, ApiError> {
    let selection = Selection {
        order: Order::Support,
        before: None,
        offset: 0,
        limit: LIVE_ROWS,
        voters: Vec::new(),
    };
    with_ranking(state, move |ledger, ranking| {
        pages::page(ledger, ranking, &selection)
    })
    .await
}

pub(super) async fn show(
    State(state): State<ApiState>,
    Segment(id): Segment<ProposalId>,
    Params(query): Params<ProposalQuery>,
) -> Result<Json<ProposalDetail>, ApiError> {
    detail(&state, id, account_list("voters", query.voters.as_deref())?)
        .await
        .map(Json)
}

/// Returns everything about a proposal, including how the power of `voters` votes.
pub(crate) async fn detail(
    state: &ApiState,
    id: ProposalId,
    voters: Vec<AccountId>,
) -> Result<ProposalDetail, ApiError> {
    let found = with_ranking(state, move |ledger, ranking| {
        Ok(ledger.read(|state| pages::detail(state, ranking, id, &voters)))
    });
    Ok(found.await??)
}

pub(super) async fn votes(
    State(state): State<ApiState>,
    gateway: Option<Extension<ViaGateway>>,
    Segment(id): Segment<ProposalId>,
    Params(query): Params<VotesQuery>,
) -> Result<Json<Vec<BallotRow>>, ApiError> {
    let rows_max = if gateway.is_some() {
        PAGE_MAX
    } else {
        VOTES_MAX
    };
    let limit = query.limit.unwrap_or(rows_max).min(rows_max);
    let ledger = state.ledger().reader().clone();
    let rows = blocking(move || ballots_with_weights(&ledger, id, query.after, limit)).await??;
    Ok(Json(rows))
}

fn ballots_with_weights(
    ledger: &LedgerReader,
    id: ProposalId,
    after: Option<AccountId>,
    limit: usize,
) -> Result<Vec<BallotRow>, ApiError> {
    let (proposal, mut rows) = ledger.read(|state| {
        let proposal = views::find(state, id)?;
        let rows = views::ballots(state, &proposal, after, limit)?;
        Ok::<_, ViewError>((proposal, rows))
    })?;
    if proposal.status == ProposalStatus::Active {
        return Ok(rows);
    }

    let voters: Vec<AccountId> = rows.iter().map(|row| row.account).collect();
    let weights = ledger
        .store()
        .vote_weights(&proposal, &voters, ledger.tip().height)
        .map_err(|error| ApiError::internal(&error))?;
    for row in &mut rows {
        row.power_at_vote = weights.get(&row.account).copied();
    }
    Ok(rows)
}

pub(super) async fn simulate(
    State(state): State<ApiState>,
    Body(SimulateProposal { kind }): Body<SimulateProposal>,
) -> Result<Json<ProposalSimulation>, ApiError> {
    with_ranking(&state, move |ledger, ranking| {
        ledger.read(|state| {
            let mut simulation = views::simulation(state, &kind)?;
            if let ProposalSimulation::Succeeds(effects) = &mut simulation {
                effects.conflicts = pages::conflicts(state, ranking, &kind, None)?;
            }
            Ok(simulation)
        })
    })
    .await
    .map(Json)
}

pub(super) async fn delegations(
    State(state): State<ApiState>,
    Segment(account): Segment<AccountId>,
) -> Result<Json<Delegations>, ApiError> {
    blocking(move || {
        view(&state, |state| {
            governance::delegations(state, account, DELEGATORS_MAX)
        })
    })
    .await?
    .map(Json)
}

/// Runs `read` on a blocking thread, with the latest ranking.
pub(super) async fn with_ranking<T: Send + 'static>(
    state: &ApiState,
    read: impl FnOnce(&LedgerReader, &Ranking) -> Result<T, StateError> + Send + 'static,
) -> Result<T, ApiError> {
    let ledger = state.ledger().reader().clone();
    let ranking = state.ranking().read(&ledger).await?;
    blocking(move || read(&ledger, &ranking))
        .await?
        .map_err(|error| ApiError::internal(&error))
}
