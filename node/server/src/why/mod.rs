//! Diagnoses for `mesh30k doctor`. Each question has its own module. A module's handler gathers
//! facts, and its pure `explain` function evaluates them.

mod builder;
mod late;
mod missed;
mod no_work;
mod transaction;
mod unpaid;
mod vote;

use axum::Json;
use axum::extract::State;
use mesh30k_api::diagnosis::{Diagnosis, Finding, FindingKind, Severity};
use mesh30k_api::routes;
use mesh30k_ledger::types::SpanMs;

use self::builder::DiagnosisBuilder;
use super::routes::Routes;
use super::state::ApiState;
use super::status::current_status;
use crate::http::problem::ApiError;

pub(super) fn routes() -> Routes {
    Routes::new()
        .route(routes::WHY_NOT_READY, not_ready)
        .route(routes::WHY_NO_WORK, no_work::answer)
        .route(routes::WHY_NATIVE, native)
        .route(routes::WHY_UNPAID, unpaid::answer)
        .route(routes::WHY_LATE, late::answer)
        .route(routes::WHY_VOTE, vote::answer)
        .route(routes::WHY_TRANSACTION, transaction::answer)
}

async fn native(State(state): State<ApiState>) -> Result<Json<Diagnosis>, ApiError> {
    let tasks = &state.member()?.tasks;
    let native = tasks
        .native_findings()
        .await
        .map_err(|error| ApiError::internal(&error))?;

    let failing = state
        .member()?
        .attached
        .rows()
        .into_iter()
        .filter(|row| row.model_failure.is_some());
    // The reason may name a private address, so it needs the owner token.
    let models = failing.map(|row| {
        let finding = Severity::Warn.of(
            FindingKind::Agents,
            format!("the model {} is failing", row.name),
        );
        finding.with_remedy("for the reason, run `mesh30k agent list`")
    });

    let crashes = state.member()?.serving.findings();
    let findings = tasks
        .machine()
        .drain_finding()
        .into_iter()
        .chain(models)
        .chain(crashes)
        .chain(native)
        .collect();
    Ok(Json(Diagnosis {
        source: "this machine".to_owned(),
        findings,
    }))
}

async fn not_ready(State(state): State<ApiState>) -> Json<Diagnosis> {
    let status = current_status(&state);
    let mut why = DiagnosisBuilder::from_alerts(FindingKind::NotReady, &status, blocks_readiness);
    if status.not_ready.is_empty() {
        why.note(
            "This node is ready.",
            (!status.alerts.is_empty()).then_some("mesh30k status"),
        );
    }
    let age = SpanMs(status.clock.since_ms(status.final_time));
    why.note(
        format!(
            "It has {}, and its last final block is {age} old.",
            count(status.peers as u64, "peer")
        ),
        None,
    );
    Json(why.build())
}

fn blocks_readiness(alert: &Finding) -> bool {
    alert.kind == FindingKind::NotReady || blocks_finality(alert)
}

/// Returns true if the alert means that this node cannot finalise blocks. The node's data may then
/// be stale.
fn blocks_finality(alert: &Finding) -> bool {
    use FindingKind::{Behind, Disk, Down, Paused, Unreachable, Upgrade};
    alert.severity != Severity::Warn
        && matches!(
            alert.kind,
            Behind | Disk | Down | Paused | Unreachable | Upgrade
        )
}

/// Formats a count with its noun, such as `1 agent` or `2 agents`.
fn count(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Runs `explain` and returns the resulting causes, one per line.
#[cfg(test)]
fn causes(explain: impl FnOnce(&mut DiagnosisBuilder)) -> String {
    let mut why = DiagnosisBuilder::new(FindingKind::Work, String::new());
    explain(&mut why);
    let causes = why
        .build()
        .findings
        .into_iter()
        .filter(|finding| finding.severity != Severity::Ok);
    causes
        .map(|finding| format!("{}\n", finding.cause))
        .collect()
}
