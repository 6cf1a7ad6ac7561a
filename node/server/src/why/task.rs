//! Diagnosis for `why task`. The possible causes are that the mesh is blocking tasks, no agent is available, or the
//! requester is not dispatching or paying.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use mesh30k_api::alerts::{Alert, AlertKind, Severity};
use mesh30k_api::why::Explanation;
use mesh30k_ledger::features::escrow::EscrowStatus;
use mesh30k_ledger::types::{EscrowId, TimeMs};
use mesh30k_membership_core::agent_state::AgentState;
use mesh30k_membership_core::registry::{Query, Record};

use super::{begin, blocks_readiness, count};
use crate::extract::Segment;
use crate::problem::ApiError;
use crate::state::ApiState;
use crate::status::current_status;

/// Maximum number of unavailable agents listed by name.
const NAMED_MAX: usize = 5;

struct Facts {
    id: EscrowId,
    status: EscrowStatus,
    deadline: TimeMs,
    parts: u32,
    paid: u32,
    /// Number of parts that are completed but not yet paid, according to this node's receipts.
    done: usize,
    /// Number of active agents that have the required capabilities.
    active: usize,
    /// Display names of the inactive agents that have the required capabilities. An unnamed agent is `None`.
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
    let mut why =
        begin(&current_status(&state), |trouble| escrow.status == EscrowStatus::Open && blocks_tasks(trouble));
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

fn blocks_tasks(trouble: &Alert) -> bool {
    blocks_readiness(trouble)
        || matches!(trouble.kind, AlertKind::Frozen | AlertKind::Breaker)
        || (trouble.kind, trouble.severity) == (AlertKind::Mode, Severity::Fail)
}

fn explain(why: &mut Explanation, Facts { id, status, deadline, parts, paid, done, active, absent }: &Facts) {
    let (show, progress) = (format!("mesh30k task show {id}"), format!("{paid} of {}", count((*parts).into(), "part")));
    match status {
        EscrowStatus::Settled => return why.fact("The task is complete and paid.", Some(&show)),
        EscrowStatus::Refunded => {
            let text =
                format!("The task was cancelled or expired with {progress} paid. The remaining funds were refunded.");
            return why.cause(text, Some(&show));
        }
        EscrowStatus::Open => {}
    }
    let named: Vec<&str> = absent.iter().flatten().take(NAMED_MAX).map(String::as_str).collect();
    let work = "mesh30k task work --help";
    if *done > 0 {
        why.cause(
            format!("The requester has not paid for {} already completed.", count(*done as u64, "part")),
            Some(work),
        );
    } else if *active == 0 {
        let who = if named.is_empty() { String::new() } else { format!(" Unavailable: {}.", named.join(", ")) };
        why.cause(
            format!("No agent that can run this task is active.{who}"),
            Some("mesh30k mesh agents --state offline"),
        );
    } else if !named.is_empty() {
        let text = format!(
            "The requester may have stopped dispatching, or may require one of these unavailable agents by name: {}.",
            named.join(", ")
        );
        why.cause(text, Some("mesh30k mesh agents --state offline"));
    }
    let able = count((active + absent.len()) as u64, "agent");
    why.fact(
        format!("The task is open, with {progress} paid. Of {able} that can run it, {active} can be reached now."),
        None,
    );
    why.fact("A task makes progress only while its requester is running `task run` or `task work`.", None);
    why.fact(
        format!("The unspent funds are refunded to the requester at {deadline}. To refund them sooner:"),
        Some(&format!("mesh30k task cancel {id} --key KEY")),
    );
}

#[cfg(test)]
mod tests {
    use super::super::causes;
    use super::*;

    #[test]
    fn names_unavailable_agents_unless_work_is_done() {
        let output = |status, done, active, absent: &[Option<&str>]| {
            let absent = absent.iter().map(|name| name.map(str::to_owned)).collect();
            let facts =
                Facts { id: EscrowId::ZERO, status, deadline: TimeMs(0), parts: 2, paid: 1, done, active, absent };
            causes(|why| explain(why, &facts))
        };
        assert_eq!(output(EscrowStatus::Open, 0, 3, &[None]), "");
        assert_eq!(output(EscrowStatus::Settled, 0, 0, &[]), "");
        assert_eq!(
            output(EscrowStatus::Open, 0, 0, &[Some("poet")]),
            "No agent that can run this task is active. Unavailable: poet.\n"
        );
        assert!(output(EscrowStatus::Open, 0, 1, &[Some("poet")]).ends_with("unavailable agents by name: poet.\n"));
        assert_eq!(
            output(EscrowStatus::Open, 1, 0, &[Some("poet")]),
            "The requester has not paid for 1 part already completed.\n"
        );
        assert!(output(EscrowStatus::Refunded, 0, 1, &[]).contains("1 of 2 parts paid"));
    }
}
