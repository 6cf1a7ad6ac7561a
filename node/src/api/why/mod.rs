//! Why things are as they are. Each question has a file: its handler gathers facts, and a pure `explain` judges them.

mod late;
mod missed;
mod no_work;
mod task;
mod transaction;
mod unpaid;
mod vote;

use axum::Json;
use axum::extract::State;
use mesh30k_api::status::Status;
use mesh30k_api::troubles::{Severity, Trouble, TroubleKind};
use mesh30k_api::why::Explanation;
use mesh30k_ledger::types::SpanMs;

use super::routes::Routes;
use super::state::ApiState;
use super::status::look;

pub(super) fn routes() -> Routes {
    Routes::new()
        .get("/v1/why/not-ready", not_ready, "Why this node does not serve")
        .get("/v1/why/no-work", no_work::answer, "Why this node's agents get no work")
        .get("/v1/why/unpaid", unpaid::answer, "Why this node was not paid")
        .get("/v1/why/late", late::answer, "Why agents were late at T")
        .get("/v1/why/vote", vote::answer, "Whether a vote counted, and why not")
        .get("/v1/why/task/{id}", task::answer, "Why a task waits")
        .get("/v1/why/transaction/{id}", transaction::answer, "What became of a transaction")
}

async fn not_ready(State(state): State<ApiState>) -> Json<Explanation> {
    let status = look(&state);
    let mut why = begin(&status, keeps_from_serving);
    if status.not_ready.is_empty() {
        why.fact("This node is ready.", (!status.troubles.is_empty()).then_some("mesh30k status"));
    }
    let age = SpanMs(status.clock.since_ms(status.final_time));
    why.fact(format!("It has {}, and its last final block is {age} old.", count(status.peers as u64, "peer")), None);
    Json(why)
}

/// An explanation that begins with those of the node's troubles that bear on the question.
fn begin(status: &Status, bears: impl Fn(&Trouble) -> bool) -> Explanation {
    let source = format!("final block {} of {}", status.final_height, status.final_time);
    let mut why = Explanation { source, ..Explanation::default() };
    for Trouble { what, advice, command, .. } in status.troubles.iter().filter(|trouble| bears(trouble)) {
        why.cause(format!("{what} {advice}").trim_end(), command.as_deref());
    }
    why
}

fn keeps_from_serving(trouble: &Trouble) -> bool {
    trouble.kind == TroubleKind::NotReady || stops_the_ledger(trouble)
}

/// Whether nothing becomes final here, so that what the node knows may be old.
fn stops_the_ledger(trouble: &Trouble) -> bool {
    use TroubleKind::{Behind, Disk, Down, Unreachable, Upgrade};
    trouble.severity != Severity::Warn && matches!(trouble.kind, Behind | Disk | Down | Unreachable | Upgrade)
}

/// `1 agent`, `2 agents`.
fn count(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// The causes that `explain` finds, one a line.
#[cfg(test)]
fn causes(explain: impl FnOnce(&mut Explanation)) -> String {
    let mut why = Explanation::default();
    explain(&mut why);
    why.causes.iter().map(|cause| format!("{}\n", cause.text)).collect()
}
