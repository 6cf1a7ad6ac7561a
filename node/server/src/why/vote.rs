//! Diagnosis for `doctor vote`: whether a vote was counted, and what its proposal needs to pass.

use axum::Json;
use axum::extract::State;
use mesh30k_api::diagnosis::{Diagnosis, FindingKind, VoteParams};
use mesh30k_api::proposals::{ProposalRow, VoterRow, status_word, threshold};
use mesh30k_chain::LedgerReader;
use mesh30k_consensus::storage::StoreError;
use mesh30k_ledger::features::governance::ProposalStatus;
use mesh30k_ledger::operation::Operation;
use mesh30k_ledger::outcome::Outcome;
use mesh30k_ledger::types::{Height, TxId};

use super::{DiagnosisBuilder, blocks_finality};
use crate::gov;
use crate::http::extract::Params;
use crate::http::problem::ApiError;
use crate::ledger::blocking;
use crate::state::ApiState;
use crate::status::current_status;

/// Maximum number of an account's recent transactions to search when looking for its vote.
const HISTORY_MAX: usize = 200;

/// A vote transaction in a final block.
struct Attempt {
    id: TxId,
    height: Height,
    outcome: Outcome,
}

pub(super) async fn answer(
    State(state): State<ApiState>,
    Params(params): Params<VoteParams>,
) -> Result<Json<Diagnosis>, ApiError> {
    let ledger = state.ledger().reader().clone();
    let last_attempt = blocking(move || last_attempt(&ledger, params))
        .await?
        .map_err(|error| ApiError::internal(&error))?;
    let row = gov::detail(&state, params.proposal, vec![params.account])
        .await?
        .row;

    let has_voted = row
        .voters
        .iter()
        .any(|voter| voter.choice.is_some() && voter.delegate.is_none());
    let mut why =
        DiagnosisBuilder::from_alerts(FindingKind::Vote, &current_status(&state), |alert| {
            !has_voted && blocks_finality(alert)
        });
    explain(&mut why, &row, last_attempt.as_ref());
    Ok(Json(why.build()))
}

fn last_attempt(ledger: &LedgerReader, params: VoteParams) -> Result<Option<Attempt>, StoreError> {
    for (height, index) in ledger.store().history(&params.account, HISTORY_MAX)? {
        if let Some((signed, outcome)) = ledger.store().executed(height, index)?
            && signed.tx.account == params.account
            && matches!(&signed.tx.op, Operation::Vote(vote) if vote.proposal == params.proposal)
        {
            return Ok(Some(Attempt {
                id: signed.id(),
                height,
                outcome,
            }));
        }
    }
    Ok(None)
}

fn explain(why: &mut DiagnosisBuilder, row: &ProposalRow, last_attempt: Option<&Attempt>) {
    for voter in &row.voters {
        explain_vote(why, row, voter);
    }
    if let Some(Attempt {
        id,
        height,
        outcome,
    }) = last_attempt
    {
        let receipt = format!("mesh30k wallet receipt {id}");
        if outcome.is_executed() {
            why.note(
                format!("The vote is final in block {height}."),
                Some(&receipt),
            );
        } else {
            why.cause(
                format!("The account's last vote was rejected in block {height}: {outcome}."),
                Some(&receipt),
            );
        }
    }
    explain_tally(why, row);
}

fn explain_vote(why: &mut DiagnosisBuilder, row: &ProposalRow, voter: &VoterRow) {
    let ProposalRow {
        proposal,
        voting_ends,
        has_equal_votes,
        ..
    } = *row;
    let command = format!(
        "mesh30k gov vote {proposal} CHOICE{}",
        if has_equal_votes { "" } else { " --key KEY" }
    );
    let power = voter
        .power
        .map(|power| format!(", with {}", row.format_power(power)))
        .unwrap_or_default();

    match (voter.choice, voter.delegate, voter.power) {
        (Some(choice), None, _) => {
            why.note(format!("The vote was counted: {choice}{power}."), None)
        }
        (Some(choice), Some(delegate), _) => why.note(
            format!(
                "This account has not voted, so the vote of its delegate {delegate} applies: \
                 {choice}{power}. A vote of its own overrides the delegate."
            ),
            Some(&command),
        ),
        (None, _, None) => why.cause(
            format!(
                "This account cast no vote before voting ended at {voting_ends}. A delegate may \
                 have voted for it."
            ),
            None,
        ),
        (None, _, Some(0)) if has_equal_votes => why.cause(
            "This account cannot vote: only those who were members when the proposal was opened, \
             and still are, can.",
            Some("mesh30k mesh member list"),
        ),
        (None, _, Some(0)) => why.cause(
            "This account has no voting power of its own: its power is the lowest balance plus \
             stake that it has held since the proposal opened. Funds received later count only for \
             later proposals, and a starter grant never counts.",
            Some("mesh30k wallet faucet"),
        ),
        (None, _, Some(_)) => why.cause(
            format!(
                "No vote from this account has been counted yet. It can vote until \
                 {voting_ends}{power}."
            ),
            Some(&command),
        ),
    }
}

/// Describes the tally, and what an active proposal needs to pass.
fn explain_tally(why: &mut DiagnosisBuilder, row: &ProposalRow) {
    let ProposalRow {
        proposal,
        status,
        tally,
        voting_ends,
        ..
    } = row;
    let [yes, no, abstain, turnout, quorum, total] = [
        tally.yes,
        tally.no,
        tally.abstain,
        tally.turnout(),
        row.quorum,
        row.total_power,
    ]
    .map(|power| row.format_power(power));
    let reason = row
        .reason
        .as_ref()
        .map(|reason| format!(": {reason}"))
        .unwrap_or_default();

    let state = status_word(*status);
    why.note(
        format!(
            "Proposal {proposal} is {state}{reason}. Yes: {yes}, no: {no}, abstain: {abstain}, of \
             {total}."
        ),
        Some(&format!("mesh30k gov show {proposal}")),
    );

    if *status == ProposalStatus::Active {
        let early = if row.has_equal_votes {
            " Voting ends earlier once the result is certain."
        } else {
            ""
        };
        let rules = format!(
            "To pass when voting ends at {voting_ends}, the proposal needs a turnout of {quorum} \
             (currently {turnout}) and {}.{early}",
            threshold(row.track)
        );
        why.note(rules, None);
    }
}
