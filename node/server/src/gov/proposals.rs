//! Handlers of `/v1/proposals` and `/v1/delegations`. They read the ledger on blocking threads.

use axum::Json;
use axum::extract::State;
use mesh30k_api::delegations::{DELEGATORS_MAX, DelegationRow, Delegations};
use mesh30k_api::proposals::{
    BallotRow, PAGE_DEFAULT, PAGE_MAX, ProposalDetail, ProposalEffects, ProposalPage,
    ProposalQuery, ProposalSimulation, ProposalsQuery, SimulateProposal, VOTES_MAX,
};
use mesh30k_chain::LedgerReader;
use mesh30k_ledger::features::governance::{Proposal, ProposalKind, ProposalStatus, Rules, Topic};
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::state::{StateError, StateRead};
use mesh30k_ledger::types::{AccountId, ProposalId};

use super::pages::{self, Order, Selection};
use super::ranking::Ranking;
use crate::http::extract::{Body, Params, Segment, account_list};
use crate::http::problem::ApiError;
use crate::ledger::blocking;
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
        ledger.read(|state| pages::detail(state, ranking, id, &voters))
    });
    found.await?.ok_or_else(|| unknown(id))
}

pub(super) async fn votes(
    State(state): State<ApiState>,
    Segment(id): Segment<ProposalId>,
) -> Result<Json<Vec<BallotRow>>, ApiError> {
    let ledger = state.ledger().reader().clone();
    let rows = blocking(move || ballots_with_weights(&ledger, id)).await??;
    Ok(Json(rows))
}

fn ballots_with_weights(ledger: &LedgerReader, id: ProposalId) -> Result<Vec<BallotRow>, ApiError> {
    let (proposal, mut rows) = ledger
        .read(|state| ballots(state, id))
        .map_err(|error| ApiError::internal(&error))?
        .ok_or_else(|| unknown(id))?;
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

fn ballots(
    state: &dyn StateRead,
    id: ProposalId,
) -> Result<Option<(Proposal, Vec<BallotRow>)>, StateError> {
    let Some(proposal) = query::proposal(state, id)? else {
        return Ok(None);
    };
    let is_active = proposal.status == ProposalStatus::Active;
    let rows = query::votes(state, id, VOTES_MAX)?
        .into_iter()
        .map(|(account, vote)| {
            let power = if is_active {
                Some(query::voting_power(state, &proposal, &account)?)
            } else {
                None
            };
            Ok(BallotRow {
                account,
                choice: vote.choice,
                power,
                power_at_vote: None,
                bonus_ppm: vote.bonus_ppm,
                reason: vote.reason,
            })
        });
    let rows = rows.collect::<Result<Vec<_>, StateError>>()?;
    Ok(Some((proposal, rows)))
}

pub(super) async fn simulate(
    State(state): State<ApiState>,
    Body(SimulateProposal { kind }): Body<SimulateProposal>,
) -> Result<Json<ProposalSimulation>, ApiError> {
    with_ranking(&state, move |ledger, ranking| {
        ledger.read(|state| simulation(state, ranking, &kind))
    })
    .await
    .map(Json)
}

fn simulation(
    state: &dyn StateRead,
    ranking: &Ranking,
    kind: &ProposalKind,
) -> Result<ProposalSimulation, StateError> {
    Ok(match query::simulate_proposal(state, kind)? {
        Ok(simulation) => ProposalSimulation::Succeeds(ProposalEffects {
            track: simulation.track,
            changes: simulation.changes,
            warnings: simulation.warnings,
            rules: Rules::of(&query::parameters(state)?),
            ends_early: query::votes_end_early(state)?,
            deciding_voter: deciding_voter(state)?,
            deposit_uftns: query::proposal_deposit(state)?,
            conflicts: pages::conflicts(state, ranking, kind, None)?,
        }),
        Err(rejection) => ProposalSimulation::Fails {
            code: rejection.code().to_owned(),
            reason: rejection.to_string(),
        },
    })
}

/// Returns the account without whose power no proposal reaches the quorum. The ledger has no index
/// of balances, so this looks only at the operators and the validators.
fn deciding_voter(state: &dyn StateRead) -> Result<Option<AccountId>, StateError> {
    if query::network_kind(state)?.is_membership_closed() {
        return Ok(None);
    }

    let total = query::totals(state)?.voting_power();
    let quorum = total.share_rounded_up(query::parameter(state, Parameter::QuorumPpm)?);
    let operators = query::operators(state)?.keys;
    let operators = operators
        .iter()
        .map(|key| KeyPolicy::single(*key).account());
    let validators = query::validator_set(state)?.0;
    for id in operators.chain(validators.iter().map(|seat| seat.account)) {
        let own = query::account(state, &id)?.unwrap_or_default().weight();
        if total.saturating_sub(own) < quorum {
            return Ok(Some(id));
        }
    }
    Ok(None)
}

pub(super) async fn delegations(
    State(state): State<ApiState>,
    Segment(account): Segment<AccountId>,
) -> Result<Json<Delegations>, ApiError> {
    let ledger = state.ledger().reader().clone();
    let topics = blocking(move || ledger.read(|state| delegation_rows(state, &account))).await?;
    Ok(Json(Delegations {
        account,
        topics: topics.map_err(|error| ApiError::internal(&error))?,
    }))
}

fn delegation_rows(
    state: &dyn StateRead,
    account: &AccountId,
) -> Result<Vec<DelegationRow>, StateError> {
    let delegates = query::delegations(state, account)?;
    let rows = Topic::ALL.iter().map(|&topic| {
        let mut delegators = query::delegators(state, account, topic, DELEGATORS_MAX + 1)?;
        let has_more_delegators = delegators.len() > DELEGATORS_MAX;
        delegators.truncate(DELEGATORS_MAX);
        Ok(DelegationRow {
            topic,
            delegate: delegates.get(&topic).copied(),
            delegators,
            has_more_delegators,
        })
    });
    rows.collect()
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

/// Returns the error for a proposal that does not exist.
fn unknown(id: ProposalId) -> ApiError {
    ApiError::not_found(format!("there is no proposal {id}; see `mesh30k gov list`"))
}
