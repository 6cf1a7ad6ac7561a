//! Diagnoses for `mesh30k doctor`. Each question has its own module. A module's handler gathers facts, and its pure
//! `explain` function evaluates them.

mod late;
mod missed;
mod no_work;
mod transaction;
mod unpaid;
mod vote;

use axum::Json;
use axum::extract::State;
use mesh30k_api::alerts::{Alert, AlertKind, Severity};
use mesh30k_api::status::Status;
use mesh30k_api::why::Explanation;
use mesh30k_ledger::types::SpanMs;

use super::routes::Routes;
use super::state::ApiState;
use super::status::current_status;

pub(super) fn routes() -> Routes {
    Routes::new()
        .get("/v1/why/not-ready", not_ready, "Explain why this node is not ready")
        .get("/v1/why/no-work", no_work::answer, "Explain why this node's agents get no work")
        .get("/v1/why/unpaid", unpaid::answer, "Explain why this node was not paid")
        .get("/v1/why/late", late::answer, "Explain why agents missed T")
        .get("/v1/why/vote", vote::answer, "Explain whether a vote was counted")
        .get("/v1/why/transaction/{id}", transaction::answer, "Explain a transaction's status")
}

async fn not_ready(State(state): State<ApiState>) -> Json<Explanation> {
    let status = current_status(&state);
    let mut why = begin(&status, blocks_readiness);
    if status.not_ready.is_empty() {
        why.fact("This node is ready.", (!status.alerts.is_empty()).then_some("mesh30k status"));
    }
    let age = SpanMs(status.clock.since_ms(status.final_time));
    why.fact(format!("It has {}, and its last final block is {age} old.", count(status.peers as u64, "peer")), None);
    Json(why)
}

/// Creates an explanation. Each of the node's alerts that matches the predicate `bears` becomes a cause.
fn begin(status: &Status, bears: impl Fn(&Alert) -> bool) -> Explanation {
    let source = format!("final block {} of {}", status.final_height, status.final_time);
    let mut why = Explanation { source, ..Explanation::default() };
    for Alert { message: what, advice, command, .. } in status.alerts.iter().filter(|trouble| bears(trouble)) {
        why.cause(format!("{what} {advice}").trim_end(), command.as_deref());
    }
    why
}

fn blocks_readiness(trouble: &Alert) -> bool {
    trouble.kind == AlertKind::NotReady || blocks_finality(trouble)
}

/// Returns true if the alert means that this node cannot finalise blocks. The node's data may then be stale.
fn blocks_finality(trouble: &Alert) -> bool {
    use AlertKind::{Behind, Disk, Down, Unreachable, Upgrade};
    trouble.severity != Severity::Warn && matches!(trouble.kind, Behind | Disk | Down | Unreachable | Upgrade)
}

/// Formats a count with its noun, such as `1 agent` or `2 agents`.
fn count(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Runs `explain` and returns the resulting causes, one per line.
#[cfg(test)]
fn causes(explain: impl FnOnce(&mut Explanation)) -> String {
    let mut why = Explanation::default();
    explain(&mut why);
    why.causes.iter().map(|cause| format!("{}\n", cause.text)).collect()
}
