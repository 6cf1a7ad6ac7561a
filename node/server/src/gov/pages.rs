//! Builds the rows and pages of `/v1/proposals` from the ledger state and a ranking. Every function
//! blocks, and reads a bounded number of records.

use mesh30k_api::proposals::{ProposalDetail, ProposalPage};
use mesh30k_api::views::ViewError;
use mesh30k_api::views::proposals::{self as views, Count};
use mesh30k_ledger::features::governance::{Proposal, ProposalKind, ProposalStatus};
use mesh30k_ledger::query;
use mesh30k_ledger::state::{StateError, StateRead};
use mesh30k_ledger::types::{AccountId, ProposalId};

use super::ranking::{Ranking, Views};

/// Number of vote and delegation records that the count of one row may read. A larger vote uses the
/// ranking's count.
const ROW_RECORDS: usize = 256;
/// Number of proposals that a page checks against its filter, in addition to those that it skips.
pub(super) const FILTERED_MAX: usize = 1_000;
/// Number of proposals that are searched for conflicts, best supported first.
const CONFLICT_CANDIDATES: usize = 200;
/// Maximum number of conflicts listed.
const CONFLICTS_MAX: usize = 20;

/// What a page contains.
pub(super) struct Selection {
    pub(super) order: Order,
    /// Selects only proposals with a lower number.
    pub(super) before: Option<ProposalId>,
    pub(super) offset: usize,
    pub(super) limit: usize,
    /// The accounts whose votes each row reports.
    pub(super) voters: Vec<AccountId>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    /// All proposals, newest first.
    Newest,
    /// The unsettled proposals, best supported first.
    Support,
    /// Like `Support`, but only those on which one of the voters can still cast a first vote.
    NeedsVote,
}

pub(super) fn page(
    ledger: &impl Views,
    ranking: &Ranking,
    selection: &Selection,
) -> Result<ProposalPage, StateError> {
    let (ids, more) = match selection.order {
        Order::Newest => newest(ledger, selection)?,
        Order::Support | Order::NeedsVote => best_supported(ledger, ranking, selection)?,
    };
    let mut proposals = Vec::new();
    for id in ids {
        proposals.extend(ledger.view(|state| {
            let Some(proposal) = query::proposal(state, id)? else {
                return Ok(None);
            };
            let count = count(state, ranking, &proposal)?;
            views::row(state, &proposal, &count, &selection.voters).map(Some)
        })?);
    }
    Ok(ProposalPage { proposals, more })
}

/// Returns the proposals on the page, and the number of later ones.
fn newest(
    ledger: &impl Views,
    selection: &Selection,
) -> Result<(Vec<ProposalId>, u64), StateError> {
    let proposals =
        ledger.view(|state| query::proposals(state, selection.before, selection.limit))?;
    // Proposals are numbered consecutively from 1.
    let more = proposals
        .last()
        .map_or(0, |oldest| oldest.id.0.saturating_sub(1));
    Ok((proposals.iter().map(|proposal| proposal.id).collect(), more))
}

/// Returns the proposals on the page, and the number of later ones. That number includes proposals
/// that were not checked against the filter.
fn best_supported(
    ledger: &impl Views,
    ranking: &Ranking,
    selection: &Selection,
) -> Result<(Vec<ProposalId>, u64), StateError> {
    let Selection {
        order,
        before,
        offset,
        limit,
        voters,
    } = selection;
    let is_filtered = *order == Order::NeedsVote;
    let mut candidates = (ranking.entries.iter()).filter(|entry| {
        (entry.is_active || !is_filtered) && before.is_none_or(|before| entry.id < before)
    });

    let mut ids = Vec::new();
    for entry in candidates
        .by_ref()
        .take(offset.saturating_add(FILTERED_MAX))
    {
        if !is_filtered || ledger.view(|state| needs_vote(state, entry.id, voters))? {
            ids.push(entry.id);
        }
    }

    let more = ids.len().saturating_sub(offset.saturating_add(*limit)) + candidates.count();
    Ok((
        ids.into_iter().skip(*offset).take(*limit).collect(),
        more as u64,
    ))
}

/// Returns whether one of `voters` has not voted, but has its own or delegated power.
pub(super) fn needs_vote(
    state: &dyn StateRead,
    id: ProposalId,
    voters: &[AccountId],
) -> Result<bool, StateError> {
    let Some(proposal) =
        query::proposal(state, id)?.filter(|proposal| proposal.status == ProposalStatus::Active)
    else {
        return Ok(false);
    };
    for voter in voters {
        if query::vote(state, id, voter)?.is_none()
            && (query::voting_power(state, &proposal, voter)? > 0
                || !query::delegators(state, voter, proposal.kind.topic(), 1)?.is_empty())
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Counts a proposal's votes, or takes the ranking's count of a large vote.
fn count(
    state: &dyn StateRead,
    ranking: &Ranking,
    proposal: &Proposal,
) -> Result<Count, StateError> {
    let (mut tally, mut is_complete) = query::tally(state, proposal, ROW_RECORDS)?;
    if !is_complete
        && let Some(entry) = ranking.entry(proposal.id)
        && entry.tally.turnout() >= tally.turnout()
    {
        tally = entry.tally;
        is_complete = entry.is_tally_complete;
    }
    Ok(Count {
        proposal: proposal.id,
        tally,
        is_complete,
    })
}

/// Returns everything about a proposal.
pub(super) fn detail(
    state: &dyn StateRead,
    ranking: &Ranking,
    id: ProposalId,
    voters: &[AccountId],
) -> Result<ProposalDetail, ViewError> {
    let proposal = views::find(state, id)?;
    let count = count(state, ranking, &proposal)?;
    let mut detail = views::detail(state, proposal, &count, voters)?;
    if !detail.row.status.is_settled() {
        detail.conflicts = conflicts(state, ranking, &detail.kind, Some(id))?;
    }
    Ok(detail)
}

/// Lists the unsettled proposals, other than `own`, that change the same thing as `kind`.
pub(super) fn conflicts(
    state: &dyn StateRead,
    ranking: &Ranking,
    kind: &ProposalKind,
    own: Option<ProposalId>,
) -> Result<Vec<u64>, StateError> {
    let mut conflicting = Vec::new();
    for entry in ranking
        .entries
        .iter()
        .take(CONFLICT_CANDIDATES)
        .filter(|entry| Some(entry.id) != own)
    {
        let other = query::proposal(state, entry.id)?.filter(|other| !other.status.is_settled());
        conflicting.extend(
            other
                .filter(|other| kind.conflicts_with(&other.kind))
                .map(|other| other.id.0),
        );
    }
    conflicting.truncate(CONFLICTS_MAX);
    Ok(conflicting)
}
