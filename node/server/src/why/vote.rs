//! Diagnosis for `why vote`: whether a vote was counted, and what its proposal needs to pass.

use axum::Json;
use axum::extract::State;
use mesh30k_api::why::Explanation;
use mesh30k_chain::LedgerHandle;
use mesh30k_consensus::storage::StoreError;
use mesh30k_ledger::features::governance::{CAP_FROM_VOTERS, Proposal, ProposalStatus, VoteRecord};
use mesh30k_ledger::operation::Operation;
use mesh30k_ledger::outcome::Outcome;
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{AccountId, Height, NetworkKind, ProposalId, TxId, Uftns};
use schemars::JsonSchema;
use serde::Deserialize;

use super::{begin, blocks_finality};
use crate::extract::Params;
use crate::ledger::blocking;
use crate::problem::ApiError;
use crate::state::ApiState;
use crate::status::current_status;

/// Maximum number of an account's recent transactions to search when looking for its vote.
const HISTORY_MAX: usize = 200;

#[derive(Clone, Copy, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct VoteParams {
    proposal: ProposalId,
    account: AccountId,
}

struct Facts {
    proposal: Proposal,
    vote: Option<VoteRecord>,
    /// The account's voting power at the proposal's snapshot block. The ledger discards this value after voting ends.
    weight: Uftns,
    quorum_ppm: u64,
    kind: NetworkKind,
    last_try: Option<Attempt>,
}

/// A vote transaction in a final block.
struct Attempt {
    id: TxId,
    height: Height,
    outcome: Outcome,
}

pub(super) async fn answer(
    State(state): State<ApiState>,
    Params(whose): Params<VoteParams>,
) -> Result<Json<Explanation>, ApiError> {
    let ledger = state.ledger().clone();
    let last_try = blocking(move || last_try(&ledger, whose)).await?.map_err(|error| ApiError::internal(&error))?;
    let facts = state.ledger().read(|state| {
        let Some(proposal) = query::proposal(state, whose.proposal)? else { return Ok(None) };
        let kind = query::network_kind(state)?;
        let weight = if kind.is_private() {
            let members = query::members(state)?;
            Uftns(members.iter().any(|one| one.account == whose.account && one.may_vote(proposal.opened_at)).into())
        } else {
            query::account(state, &whose.account)?.unwrap_or_default().weight_at(proposal.snapshot)
        };
        Ok::<_, StateError>(Some(Facts {
            vote: query::vote(state, whose.proposal, &whose.account)?,
            weight,
            kind,
            quorum_ppm: query::parameter(state, Parameter::QuorumPpm)?,
            proposal,
            last_try,
        }))
    });
    let missing = || ApiError::not_found(format!("there is no proposal {}; see `mesh30k gov list`", whose.proposal));
    let facts = facts.map_err(|error| ApiError::internal(&error))?.ok_or_else(missing)?;
    let mut why = begin(&current_status(&state), |trouble| facts.vote.is_none() && blocks_finality(trouble));
    explain(&mut why, &facts);
    Ok(Json(why))
}

fn last_try(ledger: &LedgerHandle, whose: VoteParams) -> Result<Option<Attempt>, StoreError> {
    for (height, index) in ledger.store().history(&whose.account, HISTORY_MAX)? {
        let Some(stored) = ledger.store().block(height)? else { continue };
        if let Some(signed) = stored.block.transactions.get(index)
            && matches!(&signed.tx.op, Operation::Vote(vote) if vote.proposal == whose.proposal)
        {
            return Ok(stored.outcomes.into_iter().nth(index).map(|outcome| Attempt {
                id: signed.id(),
                height,
                outcome,
            }));
        }
    }
    Ok(None)
}

fn explain(why: &mut Explanation, facts: &Facts) {
    let Proposal { id, snapshot, snapshot_weight, voting_ends, status, .. } = facts.proposal;
    let is_open = status == ProposalStatus::Active;
    let is_private = facts.kind.is_private();
    match facts.vote {
        Some(VoteRecord { choice, .. }) if is_private => why.fact(format!("The vote was counted: {choice}."), None),
        Some(VoteRecord { choice, weight }) => {
            why.fact(
                format!("The vote was counted: {choice}, with the {weight} that the account held at block {snapshot}."),
                None,
            );
            if facts.proposal.tally.voters >= CAP_FROM_VOTERS && weight.0 > snapshot_weight.0.div_ceil(10) {
                why.fact(
                    format!(
                        "The vote is capped: with {CAP_FROM_VOTERS} or more voters, no account counts for \
                     more than a tenth of the total voting power."
                    ),
                    None,
                );
            }
        }
        None if !is_open => {
            why.cause(format!("No vote from this account was counted before voting ended at {voting_ends}."), None)
        }
        None if facts.weight.is_zero() && is_private => why.cause(
            "This account cannot vote: only those who were members when the proposal was opened, and still are, can."
                .to_owned(),
            Some("mesh30k member list"),
        ),
        None if facts.weight.is_zero() => why.cause(
            format!(
                "This account has no voting power: it held no funds at block {snapshot}, when the proposal \
                 was opened. Funds received later count only for later proposals, and a starter grant never \
                 counts."
            ),
            Some("mesh30k faucet"),
        ),
        None => why.cause(
            format!(
                "No vote from this account has been counted yet. It can vote with {} until {voting_ends}.",
                facts.kind.format_weight(facts.weight.0)
            ),
            Some(&format!("mesh30k gov vote {id} CHOICE{}", if is_private { "" } else { " --key KEY" })),
        ),
    }
    if let Some(Attempt { id, height, outcome }) = &facts.last_try {
        let receipt = format!("mesh30k ledger receipt {id}");
        if outcome.is_executed() {
            why.fact(format!("The vote is final in block {height}."), Some(&receipt));
        } else {
            why.cause(format!("The account's last vote was rejected in block {height}: {outcome}."), Some(&receipt));
        }
    }
    if is_private {
        equal_standing(why, &facts.proposal, facts.quorum_ppm);
    } else {
        standing(why, &facts.proposal, facts.quorum_ppm);
    }
}

/// Describes the tally and the rules in a private mesh.
fn equal_standing(why: &mut Explanation, proposal: &Proposal, quorum_ppm: u64) {
    let Proposal { id, status, voting_ends, .. } = proposal;
    let ([yes, no, abstain, _], total) = (proposal.tally.counted(), proposal.snapshot_weight.0);
    let reason = proposal.reason.as_ref().map(|reason| format!(": {reason}")).unwrap_or_default();
    why.fact(
        format!("Proposal {id} is {status}{reason}. Votes: {yes} yes, {no} no, {abstain} abstain, of {total}."),
        None,
    );
    if *status == ProposalStatus::Active {
        let quorum = NetworkKind::Private.format_weight(total.saturating_mul(quorum_ppm).div_ceil(1_000_000));
        let rules = format!(
            "The proposal stays open while the missing votes could change the result, at most until {voting_ends}. It \
             then passes if it has more yes than no votes, and at least {quorum} in total."
        );
        why.fact(rules, None);
    }
}

fn standing(why: &mut Explanation, proposal: &Proposal, quorum_ppm: u64) {
    let Proposal { id, status, voting_ends, .. } = proposal;
    let [yes, no, abstain, veto] =
        proposal.tally.counted().map(|weight| 100.0 * weight as f64 / proposal.snapshot_weight.0.max(1) as f64);
    let reason = proposal.reason.as_ref().map(|reason| format!(": {reason}")).unwrap_or_default();
    let tally =
        format!("Share of total voting power: {yes:.1} % yes, {no:.1} % no, {veto:.1} % veto, {abstain:.1} % abstain");
    why.fact(format!("Proposal {id} is {status}{reason}. {tally}."), None);
    if *status == ProposalStatus::Active {
        let (quorum, turnout) = (quorum_ppm as f64 / 10_000.0, yes + no + abstain + veto);
        let rules = format!(
            "To pass when voting ends at {voting_ends}, the proposal needs a turnout of {quorum} % (currently \
             {turnout:.1} %), vetoes from less than a third of the turnout, and more yes than no votes. A \
             change to the validator set needs twice as many yes votes as no votes."
        );
        why.fact(rules, None);
    }
}
