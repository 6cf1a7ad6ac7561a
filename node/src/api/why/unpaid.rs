//! Why this node was not paid: by requesters for its work, or by the ledger for its service.

use axum::Json;
use axum::extract::State;
use mesh30k_api::why::Explanation;
use mesh30k_ledger::features::escrow::{ClaimStatus, EscrowStatus};
use mesh30k_ledger::features::staking::StakeRole;
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query::{self, OwnPay};
use mesh30k_ledger::state::{StateError, StateRead};
use mesh30k_ledger::types::{AccountId, EscrowId, Scope, SpanMs, TimeMs, Uftns};

use super::{begin, count, keeps_from_serving};
use crate::api::ledger::blocking;
use crate::api::problem::ApiError;
use crate::api::state::ApiState;
use crate::api::status::look;

/// Unpaid parts that are told one by one, the newest first.
const TOLD_MAX: usize = 3;

struct Facts {
    now: TimeMs,
    /// Parts done here that the node remembers.
    done: usize,
    unpaid: Vec<UnpaidPart>,
    /// A claim must leave so long until its escrow closes, for a dispute and its ruling.
    claim_takes: SpanMs,
    pay: OwnPay,
}

struct UnpaidPart {
    escrow: EscrowId,
    part: u32,
    /// None once the escrow is closed.
    open_until: Option<TimeMs>,
    claim: Option<(ClaimStatus, TimeMs)>,
    /// What the node would have to bond more to claim it.
    bond_missing: Uftns,
}

pub(super) async fn answer(State(state): State<ApiState>) -> Result<Json<Explanation>, ApiError> {
    let mut why = begin(&look(&state), |trouble| keeps_from_serving(trouble) || trouble.scope == Some(Scope::Global));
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
            format!("For a proven offence the ledger itself pays nothing until {until}."),
            Some("mesh30k ledger evidence"),
        );
    }
    unpaid.iter().take(TOLD_MAX).for_each(|part| owed(why, part, *now, *claim_takes));
    if *done == 0 {
        why.cause(
            "This node has done no task since it started, and being online alone earns nothing. Unpaid work from \
             before is not remembered.",
            Some("mesh30k why no-work"),
        );
    } else {
        let (paid, done) = (done.saturating_sub(unpaid.len()), count(*done as u64, "task"));
        let text = format!(
            "Requesters have paid {paid} of the {done} last done here. They pay when they take the result; only what \
             one leaves unpaid has to be claimed."
        );
        why.fact(text, Some("mesh30k status"));
    }
    if let Some(seat) = pay.seat {
        let text = format!(
            "Its seat as a validator has earned {} since {}, paid by itself after midnight (UTC).",
            seat.amount, seat.since
        );
        why.fact(text, None);
    }
    for work in &pay.work {
        let (day, when) = if work.is_over { ("an earlier day's", "") } else { ("today's", " after midnight (UTC)") };
        why.fact(
            format!(
                "On top of what requesters pay, the ledger pays hosts: {} for {day} work. It comes unasked, with the account's next \
                 transaction or receipt of money{when}.",
                work.amount
            ),
            None,
        );
    }
    if let Some(paid) = pay.paid {
        why.fact(
            format!(
                "So far the ledger itself paid {} for validating and {} for hosting.",
                paid.validating, paid.hosting
            ),
            None,
        );
    }
}

fn owed(why: &mut Explanation, unpaid: &UnpaidPart, now: TimeMs, claim_takes: SpanMs) {
    let UnpaidPart { escrow, part, open_until, claim, bond_missing } = unpaid;
    let claims = format!("mesh30k market claim show {escrow}");
    let (fate, command) = match (claim, open_until) {
        (Some((ClaimStatus::Open, ends)), _) => {
            (format!("is claimed: unless disputed, it is paid from {ends} on"), claims)
        }
        (Some((ClaimStatus::Disputed, ends)), _) => {
            (format!("its claim is disputed: reviewers have until {ends}"), claims)
        }
        (Some(_), _) => ("reviewers refused its claim".to_owned(), claims),
        (None, Some(until)) if until.since_ms(now) < claim_takes.0 => (
            format!(
                "its requester has not paid, and may until {until}. It can't be claimed, for a claim takes {claim_takes} and the task ends sooner"
            ),
            format!("mesh30k task show {escrow}"),
        ),
        (None, Some(until)) => {
            let last = TimeMs(until.0.saturating_sub(claim_takes.0));
            let told =
                format!("its requester has not paid. It can be claimed until {last}, while this node is not restarted");
            if bond_missing.is_zero() {
                (told, format!("mesh30k market claim part {escrow} {part} --key node"))
            } else {
                let amount = bond_missing.to_string().replace(" FTNS", "");
                (
                    format!("{told}, but only with {bond_missing} more bonded"),
                    format!("mesh30k stake add {amount} --duty host --key node"),
                )
            }
        }
        (None, None) => (
            "will not be paid: the task was cancelled or ran out of time".to_owned(),
            format!("mesh30k task show {escrow}"),
        ),
    };
    why.cause(format!("Part {part} of a task was done here, and {fate}."), Some(&command));
}

#[cfg(test)]
mod tests {
    use super::super::causes;
    use super::*;

    #[test]
    fn work_that_is_owed_is_told_from_work_that_is_lost_and_from_none() {
        let said = |done, unpaid| {
            let pay = OwnPay { paid: None, locked_until: Some(TimeMs(5)), seat: None, work: Vec::new() };
            causes(|why| explain(why, &Facts { now: TimeMs(5), done, unpaid, claim_takes: SpanMs(4), pay }))
        };
        let short = |open_until, claim, missing| {
            vec![UnpaidPart { escrow: EscrowId::ZERO, part: 0, open_until, claim, bond_missing: Uftns(missing) }]
        };
        let part = |open_until, claim| short(open_until, claim, 0);
        assert_eq!(said(1, Vec::new()), "");
        assert!(said(0, Vec::new()).contains("done no task"));
        assert!(said(1, part(None, None)).contains("will not be paid"));
        assert!(said(1, part(Some(TimeMs(9)), None)).contains("can be claimed"));
        assert!(said(1, part(Some(TimeMs(8)), None)).contains("can't be claimed"));
        assert!(said(1, short(Some(TimeMs(9)), None, 7)).contains("only with 0.000007 FTNS more bonded"));
        assert!(said(1, part(Some(TimeMs(9)), Some((ClaimStatus::Disputed, TimeMs(8))))).contains("reviewers have"));
    }
}
