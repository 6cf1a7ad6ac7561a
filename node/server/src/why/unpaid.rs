//! Diagnosis for `why unpaid`: why this node has not received task payments or ledger rewards.

use axum::Json;
use axum::extract::State;
use mesh30k_api::why::Explanation;
use mesh30k_ledger::features::escrow::{ClaimStatus, EscrowStatus};
use mesh30k_ledger::features::staking::StakeRole;
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query::{self, AutomaticRewards};
use mesh30k_ledger::state::{StateError, StateRead};
use mesh30k_ledger::types::{AccountId, EscrowId, Scope, SpanMs, TimeMs, Uftns};

use super::{begin, blocks_readiness, count};
use crate::ledger::blocking;
use crate::problem::ApiError;
use crate::state::ApiState;
use crate::status::current_status;

/// Maximum number of unpaid parts listed, newest first.
const LISTED_MAX: usize = 3;

struct Facts {
    now: TimeMs,
    /// Number of task parts recently completed on this node.
    done: usize,
    unpaid: Vec<UnpaidPart>,
    /// Maximum time to settle a claim: the dispute period plus the ruling period. A claim must be filed at least this
    /// long before the escrow closes.
    claim_takes: SpanMs,
    pay: AutomaticRewards,
}

struct UnpaidPart {
    escrow: EscrowId,
    part: u32,
    /// The escrow's deadline, or `None` if it is closed.
    open_until: Option<TimeMs>,
    claim: Option<(ClaimStatus, TimeMs)>,
    /// Additional stake that the node must bond before it can claim payment for the part.
    bond_missing: Uftns,
}

pub(super) async fn answer(State(state): State<ApiState>) -> Result<Json<Explanation>, ApiError> {
    let mut why =
        begin(&current_status(&state), |trouble| blocks_readiness(trouble) || trouble.scope == Some(Scope::Global));
    if let (Ok(member), Some(account)) = (state.member(), state.account()) {
        let (ledger, done) = (state.ledger().clone(), member.tasks.done_here());
        let facts = blocking(move || ledger.read(|state| gather(state, &account, &done))).await?;
        explain(&mut why, &facts.map_err(|error| ApiError::internal(&error))?);
    }
    Ok(Json(why))
}

fn gather(state: &dyn StateRead, account: &AccountId, done: &[(EscrowId, u32)]) -> Result<Facts, StateError> {
    let now = query::tip(state)?.time;
    let frozen_ms = query::globals(state)?.frozen_ms_at(now);
    let (parameters, mut unpaid) = (query::parameters(state)?, Vec::new());
    let bonded = query::bond(state, account)?.and_then(|bond| bond.bonded.get(&StakeRole::Host).copied());
    for &(escrow, part) in done {
        if let Some(record) = query::escrow(state, &escrow)?.filter(|record| !record.is_released(part)) {
            let open_until = (record.status == EscrowStatus::Open).then_some(record.effective_deadline(frozen_ms));
            let claim = query::claim(state, &escrow, part)?.map(|claim| (claim.status, claim.effective_end(frozen_ms)));
            let needed = record.claim_bond(parameters.get(Parameter::AuditPpm));
            let bond_missing = Uftns(needed.0.saturating_sub(bonded.unwrap_or_default().0));
            unpaid.push(UnpaidPart { escrow, part, open_until, claim, bond_missing });
        }
    }
    let claim_takes =
        SpanMs(parameters.get(Parameter::ChallengeMs).saturating_add(parameters.get(Parameter::RulingMs)));
    Ok(Facts { now, done: done.len(), unpaid, claim_takes, pay: query::own_pay(state, account)? })
}

fn explain(why: &mut Explanation, Facts { now, done, unpaid, claim_takes, pay }: &Facts) {
    if let Some(until) = pay.locked_until.filter(|until| until > now) {
        why.cause(
            format!("Ledger rewards are suspended until {until} because of a proven offence."),
            Some("mesh30k ledger evidence"),
        );
    }
    unpaid.iter().take(LISTED_MAX).for_each(|part| owed(why, part, *now, *claim_takes));
    if *done == 0 {
        why.cause(
            "This node has completed no task since it started, and uptime alone earns nothing. It has no \
             record of unpaid work from before the last restart.",
            Some("mesh30k why no-work"),
        );
    } else {
        let (paid, done) = (done.saturating_sub(unpaid.len()), count(*done as u64, "task"));
        let text = format!(
            "Requesters have paid for {paid} of the last {done} completed on this node. Requesters normally \
             pay when they collect the result, so you need to file a claim only if they do not."
        );
        why.fact(text, Some("mesh30k status"));
    }
    if let Some(seat) = pay.seat {
        let text = format!(
            "This node has earned {} as a validator since {}. The reward is paid automatically after midnight (UTC).",
            seat.amount, seat.since
        );
        why.fact(text, None);
    }
    for work in &pay.work {
        let (day, when) = if work.is_over { ("an earlier day's", "") } else { ("today's", " after midnight (UTC)") };
        why.fact(
            format!(
                "In addition to requesters' payments, the ledger pays hosting rewards: {} for {day} work. The \
                 reward is paid automatically with the account's next transaction or incoming payment{when}.",
                work.amount
            ),
            None,
        );
    }
    if let Some(paid) = pay.paid {
        why.fact(
            format!("So far, the ledger has paid {} for validating and {} for hosting.", paid.validating, paid.hosting),
            None,
        );
    }
}

fn owed(why: &mut Explanation, unpaid: &UnpaidPart, now: TimeMs, claim_takes: SpanMs) {
    let UnpaidPart { escrow, part, open_until, claim, bond_missing } = unpaid;
    let claims = format!("mesh30k market claim show {escrow}");
    let (fate, command) = match (claim, open_until) {
        (Some((ClaimStatus::Open, ends)), _) => {
            (format!("has filed a claim for payment: unless the claim is disputed, it is paid at {ends}"), claims)
        }
        (Some((ClaimStatus::Disputed, ends)), _) => {
            (format!("the claim for payment is disputed: reviewers have until {ends} to rule"), claims)
        }
        (Some(_), _) => ("reviewers rejected the claim for payment".to_owned(), claims),
        (None, Some(until)) if until.since_ms(now) < claim_takes.0 => (
            format!(
                "the requester has not paid, but can still pay until {until}. The payment cannot be claimed, \
                 because a claim takes {claim_takes} to settle and the task ends sooner"
            ),
            format!("mesh30k task show {escrow}"),
        ),
        (None, Some(until)) => {
            let last = TimeMs(until.0.saturating_sub(claim_takes.0));
            let message = format!(
                "the requester has not paid. The payment can be claimed until {last}, provided this node is \
                 not restarted"
            );
            if bond_missing.is_zero() {
                (message, format!("mesh30k market claim part {escrow} {part} --key node"))
            } else {
                let amount = bond_missing.to_string().replace(" FTNS", "");
                (
                    format!("{message}, but only with {bond_missing} more bonded"),
                    format!("mesh30k stake add {amount} --role host --key node"),
                )
            }
        }
        (None, None) => (
            "the work will not be paid: the task was cancelled or expired".to_owned(),
            format!("mesh30k task show {escrow}"),
        ),
    };
    why.cause(format!("This node completed part {part} of a task, and {fate}."), Some(&command));
}

#[cfg(test)]
mod tests {
    use super::super::causes;
    use super::*;

    #[test]
    fn distinguishes_claimable_lost_and_no_work() {
        let output = |done, unpaid| {
            let pay = AutomaticRewards { paid: None, locked_until: Some(TimeMs(5)), seat: None, work: Vec::new() };
            causes(|why| explain(why, &Facts { now: TimeMs(5), done, unpaid, claim_takes: SpanMs(4), pay }))
        };
        let short = |open_until, claim, missing| {
            vec![UnpaidPart { escrow: EscrowId::ZERO, part: 0, open_until, claim, bond_missing: Uftns(missing) }]
        };
        let part = |open_until, claim| short(open_until, claim, 0);
        assert_eq!(output(1, Vec::new()), "");
        assert!(output(0, Vec::new()).contains("completed no task"));
        assert!(output(1, part(None, None)).contains("will not be paid"));
        assert!(output(1, part(Some(TimeMs(9)), None)).contains("can be claimed"));
        assert!(output(1, part(Some(TimeMs(8)), None)).contains("cannot be claimed"));
        assert!(output(1, short(Some(TimeMs(9)), None, 7)).contains("only with 0.000007 FTNS more bonded"));
        assert!(output(1, part(Some(TimeMs(9)), Some((ClaimStatus::Disputed, TimeMs(8))))).contains("reviewers have"));
    }
}
