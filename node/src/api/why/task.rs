//! Why a task waits: the mesh lets none through, nobody can do it, or nobody has it done or pays.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use mesh30k_api::troubles::{Severity, Trouble, TroubleKind};
use mesh30k_api::why::Explanation;
use mesh30k_core::registry::{AgentState, Query, Record};
use mesh30k_ledger::features::escrow::EscrowStatus;
use mesh30k_ledger::types::{EscrowId, TimeMs};

use super::{begin, count, keeps_from_serving};
use crate::api::extract::Segment;
use crate::api::problem::ApiError;
use crate::api::state::ApiState;
use crate::api::status::look;

/// Absent agents that are told by name.
const NAMED_MAX: usize = 5;

struct Facts {
    id: EscrowId,
    status: EscrowStatus,
    deadline: TimeMs,
    parts: u32,
    paid: u32,
    /// Parts that are not paid, though this node has their receipt.
    done: usize,
    /// Of the agents that can do it.
    active: usize,
    /// The others, each as its owner calls it, if that is so.
    absent: Vec<Option<String>>,
}

pub(super) async fn answer(
    State(state): State<ApiState>,
    Segment(id): Segment<EscrowId>,
) -> Result<Json<Explanation>, ApiError> {
    let member = state.member()?;
    let shown = member.tasks.show(&id).map_err(|error| ApiError::internal(&error))?;
    let unknown = || ApiError::not_found(format!("there is no task {id}; see `mesh30k why transaction {id}`"));
    let (escrow, receipts) = shown.ok_or_else(unknown)?;
    let mut why = begin(&look(&state), |trouble| escrow.status == EscrowStatus::Open && holds_tasks_up(trouble));
    let query = Query { capabilities: escrow.capability, n: usize::MAX, state: None, ..Query::default() };
    let able = member.mesh.find(&query).await;
    let (registry, now) = (member.mesh.registry(), member.mesh.now());
    let is_active = |record: &&Arc<Record>| registry.state(record.agent, now) == Some(AgentState::Active);
    let (active, absent): (Vec<_>, Vec<_>) = able.iter().partition(is_active);
    let called = |it: &Arc<Record>| it.name.map(|name| format!("{name} (agent {} on node {})", it.agent, it.host));
    let facts = Facts {
        id,
        status: escrow.status,
        deadline: escrow.release_deadline,
        parts: escrow.parts,
        paid: escrow.released_parts,
        done: receipts.iter().filter(|part| !escrow.is_released(**part)).count(),
        active: active.len(),
        absent: absent.into_iter().map(called).collect(),
    };
    explain(&mut why, &facts);
    Ok(Json(why))
}

fn holds_tasks_up(trouble: &Trouble) -> bool {
    keeps_from_serving(trouble)
        || matches!(trouble.kind, TroubleKind::Frozen | TroubleKind::Breaker)
        || (trouble.kind, trouble.severity) == (TroubleKind::Mode, Severity::Fail)
}

fn explain(why: &mut Explanation, Facts { id, status, deadline, parts, paid, done, active, absent }: &Facts) {
    let (show, progress) = (format!("mesh30k task show {id}"), format!("{paid} of {}", count((*parts).into(), "part")));
    match status {
        EscrowStatus::Settled => return why.fact("It waits no more: it is done and paid.", Some(&show)),
        EscrowStatus::Refunded => {
            let text = format!("It was cancelled or ran out of time with {progress} paid; the rest went back.");
            return why.cause(text, Some(&show));
        }
        EscrowStatus::Open => {}
    }
    let named: Vec<&str> = absent.iter().flatten().take(NAMED_MAX).map(String::as_str).collect();
    let work = "mesh30k task work --help";
    if *done > 0 {
        why.cause(format!("Its opener has not paid for {} done.", count(*done as u64, "part")), Some(work));
    } else if *active == 0 {
        let who = if named.is_empty() { String::new() } else { format!(" Away: {}.", named.join(", ")) };
        why.cause(format!("No agent that can do it is active.{who}"), Some("mesh30k mesh agents --state offline"));
    } else if !named.is_empty() {
        let text = format!(
            "Its opener may have stopped asking. Or it asks by name for one of those that are away: {}.",
            named.join(", ")
        );
        why.cause(text, Some("mesh30k mesh agents --state offline"));
    }
    let able = count((active + absent.len()) as u64, "agent");
    why.fact(format!("It is open, with {progress} paid. Of {able} that can do it, {active} can be asked now."), None);
    why.fact("A task goes on only while its opener's `task run` or `task work` runs.", None);
    why.fact(
        format!("What is not paid comes back at {deadline}, or sooner by:"),
        Some(&format!("mesh30k task cancel {id} --key KEY")),
    );
}

#[cfg(test)]
mod tests {
    use super::super::causes;
    use super::*;

    #[test]
    fn an_absent_agent_is_named_unless_the_work_is_done() {
        let said = |status, done, active, absent: &[Option<&str>]| {
            let absent = absent.iter().map(|name| name.map(str::to_owned)).collect();
            let facts =
                Facts { id: EscrowId::ZERO, status, deadline: TimeMs(0), parts: 2, paid: 1, done, active, absent };
            causes(|why| explain(why, &facts))
        };
        assert_eq!(said(EscrowStatus::Open, 0, 3, &[None]), "");
        assert_eq!(said(EscrowStatus::Settled, 0, 0, &[]), "");
        assert_eq!(said(EscrowStatus::Open, 0, 0, &[Some("poet")]), "No agent that can do it is active. Away: poet.\n");
        assert!(said(EscrowStatus::Open, 0, 1, &[Some("poet")]).ends_with("that are away: poet.\n"));
        assert_eq!(said(EscrowStatus::Open, 1, 0, &[Some("poet")]), "Its opener has not paid for 1 part done.\n");
        assert!(said(EscrowStatus::Refunded, 0, 1, &[]).contains("1 of 2 parts paid"));
    }
}
