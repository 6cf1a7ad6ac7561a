//! Diagnosis for `doctor unpaid`: why this node has not received task payments.

use axum::Json;
use axum::extract::State;
use mesh30k_api::diagnosis::{Diagnosis, FindingKind};
use mesh30k_ledger::features::escrow::EscrowStatus;
use mesh30k_ledger::query;
use mesh30k_ledger::state::{StateError, StateRead};
use mesh30k_ledger::types::{AccountId, EscrowId, Scope, TimeMs, Uftns};
use mesh30k_tasks::HostedPart;

use super::{DiagnosisBuilder, blocks_readiness, count};
use crate::ledger::blocking;
use crate::problem::ApiError;
use crate::state::ApiState;
use crate::status::current_status;

/// Maximum number of unpaid parts listed, newest first.
const LISTED_MAX: usize = 3;

struct Facts {
    now: TimeMs,
    /// Number of task parts recently completed on this node for other nodes.
    done: usize,
    unpaid: Vec<UnpaidPart>,
    jailed_until: Option<TimeMs>,
    /// The earnings that the ledger holds.
    locked: Uftns,
}

struct UnpaidPart {
    escrow: EscrowId,
    price: Uftns,
    /// The escrow's deadline, or `None` if the escrow can no longer pay for the part.
    open_until: Option<TimeMs>,
}

pub(super) async fn answer(State(state): State<ApiState>) -> Result<Json<Diagnosis>, ApiError> {
    let status = current_status(&state);
    let mut why = DiagnosisBuilder::from_alerts(FindingKind::Unpaid, &status, |alert| {
        blocks_readiness(alert) || alert.scope == Some(Scope::Global)
    });
    if let (Ok(member), Some(account)) = (state.member(), state.account()) {
        let ledger = state.ledger().clone();
        let mut done = member.tasks.hosted();
        // Free parts are neither paid nor owed.
        done.retain(|part| part.escrow.is_some());
        let facts =
            blocking(move || ledger.reader().read(|state| gather(state, &account, &done))).await?;
        let facts = facts.map_err(|error| ApiError::internal(&error))?;
        if status.kind.is_work_paid() {
            explain(&mut why, &facts);
        } else {
            explain_private(&mut why, &facts.unpaid);
        }
        explain_locked(&mut why, facts.locked);
    }
    Ok(Json(why.build()))
}

fn gather(
    state: &dyn StateRead,
    account: &AccountId,
    done: &[HostedPart],
) -> Result<Facts, StateError> {
    let now = query::tip(state)?.time;
    let globals = query::globals(state)?;
    let mut unpaid = Vec::new();
    for hosted in done.iter().filter(|hosted| !hosted.is_paid) {
        let Some(escrow) = hosted.escrow else {
            continue;
        };
        let open_until = query::escrow(state, &escrow)?
            .filter(|record| {
                record.status == EscrowStatus::Open && !record.is_released(hosted.part)
            })
            .map(|record| globals.time_of(record.deadline, now));
        unpaid.push(UnpaidPart {
            escrow,
            price: hosted.price,
            open_until,
        });
    }
    let jailed_until = query::jail(state, account)?.map(|jail| jail.until);
    let locked = query::locked_earnings(state, account)?;
    Ok(Facts {
        now,
        done: done.len(),
        unpaid,
        jailed_until,
        locked,
    })
}

fn explain_locked(why: &mut DiagnosisBuilder, locked: Uftns) {
    if !locked.is_zero() {
        let text = format!(
            "The ledger holds {locked} of this node's earnings. Each payment reaches the balance \
             an hour after this node has published the key of its output."
        );
        why.note(text, Some("mesh30k wallet balance node"));
    }
}

fn explain_private(why: &mut DiagnosisBuilder, unpaid: &[UnpaidPart]) {
    for part in unpaid
        .iter()
        .filter(|part| !part.price.is_zero())
        .take(LISTED_MAX)
    {
        owed(why, part);
    }
    why.note(
        "Tasks are free in a private mesh, and only agents that have a price earn FTNS. The member \
         list shows how much work each member has done.",
        Some("mesh30k mesh member list"),
    );
}

fn explain(
    why: &mut DiagnosisBuilder,
    Facts {
        now,
        done,
        unpaid,
        jailed_until,
        locked,
    }: &Facts,
) {
    if let Some(until) = jailed_until.filter(|until| until > now) {
        why.cause(
            format!("Requesters do not use this node until {until}, because of a proven offence."),
            Some("mesh30k wallet stake evidence"),
        );
    }
    for part in unpaid.iter().take(LISTED_MAX) {
        owed(why, part);
    }
    // A restart forgets the completed parts, but not their locked payments.
    if *done == 0 && locked.is_zero() {
        why.cause(
            "This node has completed no task with a price recently. Native jobs and its own tasks \
             are free, and uptime alone earns nothing.",
            Some("mesh30k doctor no-work"),
        );
    } else if *done > 0 {
        let paid = done.saturating_sub(unpaid.len());
        let done = count(*done as u64, "task");
        let text = format!(
            "Requesters have paid for {paid} of the last {done} completed on this node. A \
             requester can decrypt a result only after paying for it."
        );
        why.note(text, Some("mesh30k status"));
    }
}

fn owed(
    why: &mut DiagnosisBuilder,
    UnpaidPart {
        escrow,
        price,
        open_until,
    }: &UnpaidPart,
) {
    let outlook = match open_until {
        Some(until) => format!("The requester has not paid yet, and can pay until {until}."),
        None => "It will not be paid. The task was cancelled or expired, or the requester did not \
            accept this node's result."
            .to_owned(),
    };
    let command = format!("mesh30k task escrow show {escrow}");
    why.cause(
        format!("This node completed a part of a task for {price}. {outlook}"),
        Some(&command),
    );
}

#[cfg(test)]
mod tests {
    use super::super::causes;
    use super::*;

    #[test]
    fn distinguishes_pending_lost_and_no_work() {
        let output = |done, unpaid| {
            let now = TimeMs(5);
            causes(|why| {
                explain(
                    why,
                    &Facts {
                        now,
                        done,
                        unpaid,
                        jailed_until: Some(now),
                        locked: Uftns::ZERO,
                    },
                )
            })
        };
        let part = |open_until| {
            vec![UnpaidPart {
                escrow: EscrowId::ZERO,
                price: Uftns(7),
                open_until,
            }]
        };
        assert_eq!(output(1, Vec::new()), "");
        assert!(output(0, Vec::new()).contains("completed no task"));
        assert!(output(0, Vec::new()).contains("uptime alone earns nothing"));
        assert!(output(1, part(None)).contains("for 0.000007 FTNS. It will not be paid"));
        assert!(output(1, part(Some(TimeMs(9)))).contains("has not paid yet"));
    }

    #[test]
    fn locked_earnings_show_that_there_was_work() {
        let facts = Facts {
            now: TimeMs(5),
            done: 0,
            unpaid: Vec::new(),
            jailed_until: None,
            locked: Uftns(7),
        };
        assert_eq!(causes(|why| explain(why, &facts)), "");
    }
}
