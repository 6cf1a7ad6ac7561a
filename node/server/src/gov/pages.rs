//! Builds the rows and pages of `/v1/proposals` from the ledger state and a ranking. Every function
//! blocks, and reads a bounded number of records.

use mesh30k_api::proposals::{
    FindingRow, Forecast, GuardianSignals, ProposalDetail, ProposalPage, ProposalRow, VoterRow,
    status_word,
};
use mesh30k_ledger::features::governance::{
    ElectedRole, PolicyChange, Proposal, ProposalKind, ProposalStatus, Tally, Track,
};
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
            query::proposal(state, id)?
                .map(|proposal| row(state, ranking, &proposal, &selection.voters))
                .transpose()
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

fn row(
    state: &dyn StateRead,
    ranking: &Ranking,
    proposal: &Proposal,
    voters: &[AccountId],
) -> Result<ProposalRow, StateError> {
    let is_active = proposal.status == ProposalStatus::Active;
    let (tally, is_tally_complete) = if is_active {
        count(state, ranking, proposal)?
    } else {
        (proposal.tally, true)
    };
    let forecast = if is_active && is_tally_complete {
        let defeat = proposal.verdict(&tally).err();
        Some(Forecast {
            passes: defeat.is_none(),
            reason: defeat.map(|reason| reason.to_string()),
        })
    } else {
        None
    };

    // The current parameters are the previous values only until the proposal settles.
    let in_force = if proposal.status.is_settled() {
        None
    } else {
        Some(query::parameters(state)?)
    };
    let mut changes = proposal.kind.sentences(in_force.as_ref());
    if let ProposalKind::Operators(new) = &proposal.kind
        && !proposal.status.is_settled()
    {
        let removed = query::operators(state)?
            .keys
            .into_iter()
            .filter(|key| !new.keys.contains(key));
        changes.extend(removed.map(|key| format!("key {key} is no longer an operator")));
    }

    Ok(ProposalRow {
        proposal: proposal.id.0,
        status: proposal.status,
        state: status_word(proposal.status).to_owned(),
        title: proposal.title.clone(),
        proposer: proposal.proposer,
        track: proposal.track,
        topic: proposal.kind.topic(),
        changes,
        tally,
        is_tally_complete,
        total_power: proposal.total_power,
        quorum: proposal.quorum(),
        has_equal_votes: query::network_kind(state)?.is_membership_closed(),
        voting_ends: proposal.voting_ends,
        is_extended: proposal.is_extended,
        executes_at: if is_active {
            Some(proposal.earliest_execution())
        } else {
            proposal.executes_at
        },
        forecast,
        reason: proposal.reason.as_ref().map(ToString::to_string),
        voters: voters
            .iter()
            .map(|account| voter_row(state, proposal, *account))
            .collect::<Result<_, _>>()?,
    })
}

/// Counts an active proposal's votes. Returns the tally and whether it is complete.
fn count(
    state: &dyn StateRead,
    ranking: &Ranking,
    proposal: &Proposal,
) -> Result<(Tally, bool), StateError> {
    let (tally, is_complete) = query::tally(state, proposal, ROW_RECORDS)?;
    let ranked = ranking
        .entry(proposal.id)
        .filter(|entry| !is_complete && entry.tally.turnout() >= tally.turnout());
    match ranked {
        Some(entry) => Ok((entry.tally, entry.is_tally_complete)),
        None => Ok((tally, is_complete)),
    }
}

fn voter_row(
    state: &dyn StateRead,
    proposal: &Proposal,
    account: AccountId,
) -> Result<VoterRow, StateError> {
    if proposal.status != ProposalStatus::Active {
        // Balances and delegations may have changed since the count, so only the account's own vote
        // is known.
        let choice = query::vote(state, proposal.id, &account)?.map(|vote| vote.choice);
        return Ok(VoterRow {
            account,
            power: None,
            choice,
            delegate: None,
        });
    }

    let vote = query::effective_vote(state, proposal, &account)?;
    Ok(VoterRow {
        account,
        power: Some(query::voting_power(state, proposal, &account)?),
        choice: vote.map(|(_, choice)| choice),
        delegate: vote
            .map(|(voter, _)| voter)
            .filter(|voter| *voter != account),
    })
}

/// Returns everything about a proposal, or `None` if it does not exist.
pub(super) fn detail(
    state: &dyn StateRead,
    ranking: &Ranking,
    id: ProposalId,
    voters: &[AccountId],
) -> Result<Option<ProposalDetail>, StateError> {
    let Some(proposal) = query::proposal(state, id)? else {
        return Ok(None);
    };

    let findings = query::findings(state, id)?
        .into_iter()
        .map(|(reviewer, finding)| FindingRow {
            reviewer,
            assessment: finding.assessment,
            text: finding.text,
            at: finding.at,
            transaction: finding.transaction,
        });
    let is_settled = proposal.status.is_settled();

    Ok(Some(ProposalDetail {
        row: row(state, ranking, &proposal, voters)?,
        findings: findings.collect(),
        guardians: guardian_signals(state, &proposal)?,
        conflicts: if is_settled {
            Vec::new()
        } else {
            conflicts(state, ranking, &proposal.kind, Some(id))?
        },
        description: proposal.description,
        kind: proposal.kind,
        rules: proposal.rules,
        deposit_uftns: proposal.deposit,
        opened_at: proposal.opened_at,
        not_before: proposal.not_before,
        undo: proposal.undo,
    }))
}

fn guardian_signals(
    state: &dyn StateRead,
    proposal: &Proposal,
) -> Result<Option<GuardianSignals>, StateError> {
    let may_signal = match (proposal.status, &proposal.kind) {
        (
            ProposalStatus::Active,
            ProposalKind::Freeze(_) | ProposalKind::Policy(PolicyChange { denied: true, .. }),
        ) => proposal.track != Track::Emergency,
        (ProposalStatus::Queued, kind) => kind.is_cancelable(),
        _ => false,
    };

    let guardians = if may_signal {
        query::holders(state, ElectedRole::Guardian)?
    } else {
        Vec::new()
    };
    if guardians.is_empty() {
        return Ok(None);
    }

    Ok(Some(GuardianSignals {
        needed: (guardians.len() * 2).div_ceil(3),
        signalled: guardians
            .into_iter()
            .filter(|guardian| proposal.guardians.contains(guardian))
            .collect(),
    }))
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
