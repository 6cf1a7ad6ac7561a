//! Serves the gateway to the jobs of this node's tasks that have `--models`.
//!
//! The tunnel authenticates the job, so its API key is ignored. Its requests pass through the API's
//! usual layers as a [`Caller::Job`], and can reach only the gateway.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::{HeaderValue, header};
use axum::middleware::{self, Next};
use axum::response::Response;
use mesh30k_ledger::types::Hash;
use mesh30k_models::calls::CallGroup;
use mesh30k_runtime::{shared_tick, supervise};
use mesh30k_tasks::Task;
use mesh30k_tasks::tunnels::GatewayConnection;
use mesh30k_types::caller::Caller;
use tokio_util::sync::CancellationToken;

use super::openai::ROOT;
use crate::http::connections;
use crate::http::problem::ApiError;
use crate::state::ApiState;

/// Interval at which the cost of a connection's calls is stored, and at which a starting node is
/// checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Headers that are removed from a job's requests. With an idempotency key, a job could read the
/// answer to one of its submitter's own requests.
const IGNORED_HEADERS: [&str; 4] = ["authorization", "idempotency-key", "origin", "x-api-key"];

/// Answers the requests of jobs with `app`, until `shutdown` is cancelled.
pub(crate) async fn serve(state: ApiState, app: Router, shutdown: CancellationToken) {
    if state.control().is_membership_closed() {
        shutdown
            .run_until_cancelled(accept(&state, &app, &shutdown))
            .await;
    }
}

async fn accept(state: &ApiState, app: &Router, shutdown: &CancellationToken) {
    let tunnels = loop {
        match state.member() {
            Ok(member) => break member.tasks.tunnels(),
            Err(_) => shared_tick::sleep(CHECK_INTERVAL).await,
        }
    };

    // All connections of a task share one budget.
    let mut budgets: BTreeMap<Hash, (Task, CallGroup)> = BTreeMap::new();
    while let Some(GatewayConnection { task, stream }) = tunnels.next_gateway_connection().await {
        let id = task.status().id;
        if !budgets.contains_key(&id) {
            budgets.retain(|_, (task, _)| !task.status().state.has_ended());
        }
        let (limit, used) = task.model_budget();
        let (_, budget) = budgets
            .entry(id)
            .or_insert_with(|| (task.clone(), CallGroup::resumed(limit, used)));

        let job = (task.submitter().job(id), budget.clone());
        let app = Router::new()
            .fallback_service(app.clone())
            .layer(middleware::from_fn_with_state(job, admit));
        let served = connections::serve_stream(stream, app, shutdown.clone());
        supervise::spawn(
            "job-gateway",
            record_cost(task, budget.clone(), Box::pin(served)),
        );
    }
}

/// Runs the connection `served`, and periodically stores the cost of the task's calls.
async fn record_cost(task: Task, budget: CallGroup, mut served: impl Future<Output = ()> + Unpin) {
    loop {
        let has_ended = tokio::time::timeout(CHECK_INTERVAL, &mut served)
            .await
            .is_ok();
        task.note_model_cost(budget.used());
        if has_ended {
            return;
        }
    }
}

/// Refuses paths outside the gateway. Adds the caller and the task's budget to the request as
/// extensions, which a client cannot forge.
async fn admit(
    State((caller, budget)): State<(Caller, CallGroup)>,
    mut request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    if !request
        .uri()
        .path()
        .strip_prefix(ROOT)
        .is_some_and(|rest| rest.starts_with('/'))
    {
        return Err(ApiError::not_found(format!(
            "a job reaches only the paths below {ROOT}/; use $OPENAI_BASE_URL"
        )));
    }

    let headers = request.headers_mut();
    for name in IGNORED_HEADERS {
        headers.remove(name);
    }
    headers.insert(header::HOST, HeaderValue::from_static("localhost"));
    // This marks the request as remote, so it gets nothing that a local client gets without a
    // token.
    headers.insert(header::VIA, HeaderValue::from_static("1.1 mesh30k"));

    request.extensions_mut().insert(caller);
    request.extensions_mut().insert(budget);
    Ok(next.run(request).await)
}
