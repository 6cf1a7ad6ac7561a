//! Views of proposals: their rows, details and votes, and the simulation of a new one.

use mesh30k_ledger::features::governance::{
    ElectedRole, PolicyChange, Proposal, ProposalKind, ProposalStatus, Rules, Tally, Track,
};
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::state::{StateError, StateRead};
use mesh30k_ledger::types::{AccountId, ProposalId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::ViewError;
use crate::proposals::{
    BallotRow, FindingRow, Forecast, GuardianSignals, ProposalDetail, ProposalEffects, ProposalRow,
    ProposalSimulation, VOTES_MAX, VoterRow, status_word,
};

/// A node's provisional count of an open vote. The ledger counts only when voting ends, so no state
/// proves it. It is ignored once the vote has ended.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Count {
    pub proposal: ProposalId,
    pub tally: Tally,
    /// False if the node stopped counting at its work limit.
    pub is_complete: bool,
}

/// Returns a proposal's record.
pub fn find(state: &dyn StateRead, id: ProposalId) -> Result<Proposal, ViewError> {
    query::proposal(state, id)?.ok_or_else(|| {
        ViewError::NotFound(format!("there is no proposal {id}; see `mesh30k gov list`"))
    })
}

/// Returns a proposal's row, with how the power of `voters` votes.
pub fn row(
    state: &dyn StateRead,
    proposal: &Proposal,
    count: &Count,
    voters: &[AccountId],
) -> Result<ProposalRow, StateError> {
    let is_active = proposal.status == ProposalStatus::Active;
    let (tally, is_tally_complete) = if is_active {
        (count.tally, count.is_complete)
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

/// Returns everything about a proposal, except for its conflicts.
pub fn detail(
    state: &dyn StateRead,
    proposal: Proposal,
    count: &Count,
    voters: &[AccountId],
) -> Result<ProposalDetail, StateError> {
    let findings = query::findings(state, proposal.id)?
        .into_iter()
        .map(|(reviewer, finding)| FindingRow {
            reviewer,
            assessment: finding.assessment,
            text: finding.text,
            at: finding.at,
            transaction: finding.transaction,
        });

    Ok(ProposalDetail {
        row: row(state, &proposal, count, voters)?,
        findings: findings.collect(),
        guardians: guardian_signals(state, &proposal)?,
        conflicts: Vec::new(),
        description: proposal.description,
        kind: proposal.kind,
        rules: proposal.rules,
        deposit_uftns: proposal.deposit,
        opened_at: proposal.opened_at,
        not_before: proposal.not_before,
        undo: proposal.undo,
    })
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

/// Lists up to `limit` votes by accounts above `after`. A row has no `power_at_vote`.
pub fn ballots(
    state: &dyn StateRead,
    proposal: &Proposal,
    after: Option<AccountId>,
    limit: usize,
) -> Result<Vec<BallotRow>, StateError> {
    let mut rows = Vec::new();
    for (account, vote) in query::votes(state, proposal.id, after, limit.clamp(1, VOTES_MAX))? {
        let power = match proposal.status {
            ProposalStatus::Active => Some(query::voting_power(state, proposal, &account)?),
            _ => None,
        };
        rows.push(BallotRow {
            account,
            choice: vote.choice,
            power,
            power_at_vote: None,
            bonus_ppm: vote.bonus_ppm,
            reason: vote.reason,
        });
    }
    Ok(rows)
}

/// Returns what a proposal would do if it were executed now. It lists no conflicts.
pub fn simulation(
    state: &dyn StateRead,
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
            conflicts: Vec::new(),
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
