//! Describes the end of a council: its votes, its bill, a tie or a failure.

use mesh30k_api::models::ModelBill;
use mesh30k_api::sources::{SourceState, Sources, Vote};
use mesh30k_ledger::types::plain_line;
use mesh30k_models_core::answer::Group;
use mesh30k_types::failure::FailureCode;

use crate::OpenAiError;

/// Maximum length of a call's error in the sources.
const ERROR_CHARS_MAX: usize = 300;
/// Maximum length of the answer quoted in a vote. The call's own entry has more of it.
const VOTE_CHARS_MAX: usize = 200;

pub(super) fn one_line(error: &OpenAiError) -> String {
    plain_line(&format!("{:.ERROR_CHARS_MAX$}", error.message))
}

/// Converts the groups to votes. Returns none if all replies are free text and no two are equal.
pub(super) fn votes(groups: Vec<Group<usize>>) -> Vec<Vote> {
    if groups
        .iter()
        .all(|group| group.answer.is_whole_reply() && group.voters.len() == 1)
    {
        return Vec::new();
    }
    groups
        .into_iter()
        .map(|group| Vote {
            answer: format!("{:.VOTE_CHARS_MAX$}", group.answer.to_string()),
            calls: group.voters,
        })
        .collect()
}

/// Returns the sum of all calls' bills. It names the winner's server, or else the first.
pub(super) fn total_bill(sources: &Sources) -> Option<ModelBill> {
    let mut calls: Vec<_> = sources.calls.iter().collect();
    calls.rotate_left(sources.winner.unwrap_or(0));
    calls
        .into_iter()
        .filter_map(|call| call.bill)
        .reduce(ModelBill::plus)
}

/// Returns the text of the reply to a tie. A client that does not read the sources must not take it
/// for an answer.
pub(super) fn tie(sources: &Sources) -> String {
    let describe = |vote: &Vote| {
        let models: Vec<&str> = vote
            .calls
            .iter()
            .map(|call| sources.calls[*call].model.as_str())
            .collect();
        format!("\n- {} ({})", vote.answer, models.join(", "))
    };
    let answers: String = sources.votes.iter().map(describe).collect();
    format!(
        "This is a tie: the models disagree, and no stronger model could decide.{answers}\n\
         No answer is confirmed."
    )
}

/// Returns whether an error is a freeze or an exhausted budget, which the user can act on.
pub(super) const fn is_own_limit(error: &OpenAiError) -> bool {
    matches!(
        error.failure_code,
        FailureCode::Frozen | FailureCode::Budget
    )
}

/// Returns the error of a council that has no answer. `errors` are in the order of the calls.
pub(super) fn failure(sources: &Sources, errors: Vec<OpenAiError>) -> OpenAiError {
    let mut reasons = Vec::new();
    for call in &sources.calls {
        if let SourceState::Failed { reason } = &call.state {
            reasons.push(format!("{}: {reason}", call.model));
        }
    }
    reasons.dedup();

    let cost = sources.cost();
    let paid = if cost.is_zero() {
        String::new()
    } else {
        format!("; the calls cost {cost}")
    };
    let message = format!("the council has no answer ({}){paid}", reasons.join("; "));

    // Prefer an error that the user can act on. Otherwise use that of the last call.
    match errors.into_iter().max_by_key(is_own_limit) {
        // A retry would pay for the replies again.
        Some(error) if error.is_retryable && !cost.is_zero() => OpenAiError::failed(message),
        Some(error) => error.with_message(message),
        None => OpenAiError::failed(message),
    }
}
