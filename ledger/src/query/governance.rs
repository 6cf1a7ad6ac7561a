//! Queries about proposals, votes, delegations and terms.

use std::collections::BTreeMap;

use super::{Answer, State, keyed, list, owned};
use crate::features::accounts::DeclarationRecord;
use crate::features::governance::count::Count;
use crate::features::governance::delegation::{Delegations, delegate_of};
use crate::features::governance::kinds::treasury;
use crate::features::governance::{
    Choice, Constitution, Finding, MAX_DELEGATION_DEPTH, MAX_HOLDERS, Proposal, ProposalStatus,
    Tally, TermRecord, VoteRecord, early_end, power, propose,
};
use crate::parameters::Parameter;
use crate::state::{read, read_or_corrupt};
use crate::types::{
    AccountId, ElectedRole, Height, NodeId, Office, ProposalId, TimeMs, Topic, Uftns,
};
use crate::working::WorkingState;

/// Maximum number of findings listed per proposal.
const FINDINGS_MAX: usize = 4 * MAX_HOLDERS;

/// Returns the limits that the genesis has fixed.
pub fn constitution(state: State<'_>) -> Answer<Constitution> {
    read_or_corrupt(state, Constitution::KEY)
}

/// Returns up to `limit` proposals with an id below `before`, newest first.
pub fn proposals(
    state: State<'_>,
    before: Option<ProposalId>,
    limit: usize,
) -> Answer<Vec<Proposal>> {
    let next = super::globals(state)?.counters.next_proposal;
    let ids = (1..before.unwrap_or(next).min(next).0).rev().take(limit);
    ids.map(|id| read_or_corrupt(state, &Proposal::key(ProposalId(id))))
        .collect()
}

/// Returns up to `limit` active, queued or canary proposals with an id above `after`, oldest first.
pub fn unsettled_proposals(
    state: State<'_>,
    after: Option<ProposalId>,
    limit: usize,
) -> Answer<Vec<Proposal>> {
    let from = after
        .map(|id| Proposal::unsettled_key(id.next()))
        .unwrap_or_default();
    let index: Vec<(ProposalId, Height)> = list(state, Proposal::UNSETTLED, &from, limit)?;
    index
        .into_iter()
        .map(|(id, _)| read_or_corrupt(state, &Proposal::key(id)))
        .collect()
}

/// Returns a proposal's tally, and whether it is complete. For an active proposal, this counts the
/// votes as if voting ended now, and stops after about `max_records` voters and delegators.
pub fn tally(state: State<'_>, proposal: &Proposal, max_records: usize) -> Answer<(Tally, bool)> {
    if proposal.status != ProposalStatus::Active {
        return Ok((proposal.tally, true));
    }
    let mut count = Count::default();
    let mut steps = max_records.saturating_mul(2).saturating_add(1);
    let is_complete = count.run(&WorkingState::after_tip(state)?, proposal, &mut steps)?;
    Ok((count.tally, is_complete))
}

/// Returns up to `limit` votes on a proposal by accounts above `after`, ordered by account id.
pub fn votes(
    state: State<'_>,
    id: ProposalId,
    after: Option<AccountId>,
    limit: usize,
) -> Answer<Vec<(AccountId, VoteRecord)>> {
    let from = after.map(|voter| [VoteRecord::key(id, &voter), vec![0]].concat());
    owned(
        state,
        &VoteRecord::keys_of(id),
        &from.unwrap_or_default(),
        limit,
    )
}

/// Returns an account's own power on a proposal, without bonus: uFTNS on a public network, and 0 or
/// 1 in a private mesh. The result is meaningful only while the proposal is active.
pub fn voting_power(state: State<'_>, proposal: &Proposal, account: &AccountId) -> Answer<u64> {
    power::own(&WorkingState::after_tip(state)?, proposal, account)
}

/// Returns the voter that an account's power follows, and its choice. That is the account itself,
/// or else the nearest of its delegates that has voted.
pub fn effective_vote(
    state: State<'_>,
    proposal: &Proposal,
    account: &AccountId,
) -> Answer<Option<(AccountId, Choice)>> {
    let working = WorkingState::after_tip(state)?;
    let mut voter = *account;
    for _ in 0..=MAX_DELEGATION_DEPTH {
        if let Some(vote) = super::vote(state, proposal.id, &voter)? {
            return Ok(Some((voter, vote.choice)));
        }
        let Some(delegate) = delegate_of(&working, proposal.kind.topic(), &voter)? else {
            break;
        };
        voter = delegate;
    }
    Ok(None)
}

/// Returns an account's delegate for each topic that it has delegated.
pub fn delegations(state: State<'_>, account: &AccountId) -> Answer<BTreeMap<Topic, AccountId>> {
    let delegations: Option<Delegations> = read(state, &Delegations::key(account))?;
    Ok(delegations.unwrap_or_default().0)
}

/// Returns up to `limit` accounts that delegate a topic directly to `account`, ordered by id.
pub fn delegators(
    state: State<'_>,
    account: &AccountId,
    topic: Topic,
    limit: usize,
) -> Answer<Vec<AccountId>> {
    let entries: Vec<(_, TimeMs)> = owned(
        state,
        &Delegations::delegators_of(topic, account),
        &[],
        limit,
    )?;
    Ok(entries
        .into_iter()
        .map(|(delegator, _)| delegator)
        .collect())
}

/// Returns the findings on a proposal, ordered by reviewer.
pub fn findings(state: State<'_>, id: ProposalId) -> Answer<Vec<(AccountId, Finding)>> {
    owned(state, &Finding::keys_of(id), &[], FINDINGS_MAX)
}

/// Returns the amount that ordinary proposals may still pay from the treasury in the current
/// period.
pub fn treasury_allowance(state: State<'_>) -> Answer<Uftns> {
    treasury::allowance(&WorkingState::after_tip(state)?)
}

/// Returns the deposit for a proposal that opens now.
pub fn proposal_deposit(state: State<'_>) -> Answer<Uftns> {
    Ok(propose::deposit(
        super::parameters(state)?.get(Parameter::ProposalDeposit),
        &super::globals(state)?.totals,
    ))
}

/// Returns the latest term of each current or recent holder of a role, ordered by account id.
pub fn terms(state: State<'_>, role: ElectedRole) -> Answer<Vec<(AccountId, TermRecord)>> {
    owned(state, &TermRecord::keys_of(role), &[], MAX_HOLDERS)
}

/// Returns the accounts that may act in a role now: their term is running, and they are not jailed.
pub fn holders(state: State<'_>, role: ElectedRole) -> Answer<Vec<AccountId>> {
    WorkingState::after_tip(state)?.holders(role)
}

/// Returns the reviewers that decide on the declarations of `subject`, and how many of them must
/// attest one.
pub fn reviewers_of(state: State<'_>, subject: &AccountId) -> Answer<(Vec<AccountId>, u64)> {
    WorkingState::after_tip(state)?.reviewers_of(subject)
}

/// Returns up to `limit` declarations that wait for the reviewers, ordered by account id.
pub fn pending_declarations(
    state: State<'_>,
    limit: usize,
) -> Answer<Vec<(AccountId, DeclarationRecord)>> {
    // A key ends with the account and the kind of declaration.
    let records = keyed::<21, _>(state, DeclarationRecord::PREFIX, &[], limit)?;
    Ok(records
        .into_iter()
        .map(|([account @ .., _kind], record)| (AccountId(account), record))
        .collect())
}

/// Returns whether a vote ends as soon as its result is certain.
pub fn votes_end_early(state: State<'_>) -> Answer<bool> {
    Ok(early_end::applies(&WorkingState::after_tip(state)?))
}

/// Returns a node's latest term as a validator. A private mesh has none.
pub fn validator_term(state: State<'_>, node: NodeId) -> Answer<Option<TermRecord>> {
    read(state, &TermRecord::key(Office::Validator(node)))
}
