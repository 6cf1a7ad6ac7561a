//! Upgrades a client's connection to a [tunnel](mesh30k_tasks::tunnels) into one of its own running
//! jobs.

use std::io;

use axum::Extension;
use axum::extract::{FromRequestParts, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use mesh30k_api::tasks::TunnelParams;
use mesh30k_ledger::types::NodeId;
use mesh30k_runtime::supervise;
use mesh30k_tasks::Task;
use mesh30k_types::caller::Caller;
use mesh30k_types::connectivity::{Target, UPGRADE_PROTOCOL};
use mesh30k_types::failure::{Failure, FailureCode};

use super::find;
use crate::http::bearer::token;
use crate::http::extract::{Body, Params, Segments};
use crate::http::problem::ApiError;
use crate::state::ApiState;

/// Extractor for a connection that its client wants to upgrade.
pub(super) struct Upgrade(OnUpgrade);

impl FromRequestParts<ApiState> for Upgrade {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &ApiState) -> Result<Self, ApiError> {
        let is_requested = parts
            .headers
            .get(header::UPGRADE)
            .is_some_and(|protocol| protocol == UPGRADE_PROTOCOL);
        match parts.extensions.remove() {
            Some(upgrade) if is_requested => Ok(Self(upgrade)),
            _ => Err(ApiError::bad_request(format!(
                "send the header `Upgrade: {UPGRADE_PROTOCOL}`"
            ))),
        }
    }
}

pub(super) async fn open(
    State(state): State<ApiState>,
    Extension(caller): Extension<Caller>,
    Segments((id, part)): Segments<(String, u32)>,
    Params(TunnelParams { via }): Params<TunnelParams>,
    headers: HeaderMap,
    Upgrade(upgrade): Upgrade,
    Body(target): Body<Target>,
) -> Result<Response, ApiError> {
    let tunnels = state.member()?.tasks.tunnels();
    let opened = match (via, caller) {
        (None, _) => Box::pin(tunnels.open(&own_task(&state, caller, &id)?, part, target)).await,
        (Some(member), Caller::Owner) => {
            let id = id
                .parse()
                .map_err(|_| ApiError::bad_request("with `via`, give the task's complete id"))?;
            Box::pin(tunnels.open_via(NodeId(member), id, part, target)).await
        }
        (Some(_), _) => return Err(ApiError::unauthorized("only the node's owner can do this")),
    };
    let tunnel = opened.map_err(problem)?;

    let tokens = state.tokens().clone();
    let relayed = async move {
        let client = TokioIo::new(upgrade.await.map_err(io::Error::other)?);
        // Close the tunnel if its token is rotated. The task continues, but the old secret must
        // lose access.
        tunnel
            .splice(client, || {
                caller.has_owner_rights() || tokens.spender(token(&headers)).is_some()
            })
            .await
    };
    supervise::spawn("job-tunnel", async move {
        if let Err(error) = relayed.await {
            tracing::debug!(%error, "a client's tunnel ended");
        }
    });

    let headers = [
        (header::CONNECTION, "upgrade"),
        (header::UPGRADE, UPGRADE_PROTOCOL),
    ];
    Ok((StatusCode::SWITCHING_PROTOCOLS, headers).into_response())
}

/// Returns the task if the caller may connect to its jobs. The node's owner sees every task, but
/// may not enter another person's job, which holds that person's secrets.
fn own_task(state: &ApiState, caller: Caller, id: &str) -> Result<Task, ApiError> {
    let task = find(state, caller, id)?;
    if !caller.may_enter_jobs_of(task.submitter()) {
        return Err(ApiError::refused(
            "only the person who submitted a task can connect to its jobs",
        ));
    }
    Ok(task)
}

fn problem(Failure { code, detail, .. }: Failure) -> ApiError {
    let is_transient = matches!(code, FailureCode::Busy | FailureCode::Unavailable);
    let problem = if is_transient {
        ApiError::unavailable(detail)
    } else {
        ApiError::conflict(detail)
    };
    problem.with_code(code)
}
