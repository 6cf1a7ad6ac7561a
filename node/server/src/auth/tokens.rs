//! Routes that issue and revoke spending tokens and dashboard logins.

use axum::extract::State;
use axum::http::HeaderMap;
use axum::{Extension, Json};
use mesh30k_api::routes;
use mesh30k_api::tokens::{
    EndedPlans, LoginAnswer, OwnerAnswer, RevokeAnswer, TokenAnswer, TokenRequest, TokenRow,
};
use mesh30k_api::work::Accepted;
use mesh30k_home::tokens::TokenError;
use mesh30k_ledger::types::TimeMs;
use mesh30k_platform::process::own_uid;
use mesh30k_platform::sockets::client_uid;
use mesh30k_runtime::clock;
use mesh30k_tasks::gate;
use mesh30k_types::agent_name::AgentName;
use tokio::sync::Mutex;

use super::not_the_owner;
use crate::http::bearer::token;
use crate::http::connections::SocketPair;
use crate::http::extract::{Body, Segment};
use crate::http::problem::{ApiError, sentence};
use crate::ledger::blocking;
use crate::routes::Routes;
use crate::state::ApiState;

/// Root can read the owner token anyway.
const ROOT_UID: u32 = 0;

/// Lets one request at a time read the kernel's socket table, because anyone can cause that.
static SOCKET_LOOKUP: Mutex<()> = Mutex::const_new(());

type Answer<T> = Result<Json<T>, ApiError>;

pub(crate) fn routes() -> Routes {
    Routes::new()
        .route(routes::OWNER, owner)
        .route(routes::TOKENS, list)
        .route(routes::CREATE_TOKEN, create)
        .route(routes::REVOKE_TOKEN, revoke)
        .route(routes::ROTATE_TOKEN, rotate)
        .route(routes::RENEW_TOKEN, renew)
        .route(routes::LOG_IN, log_in)
        .route(routes::REVOKE_LOGINS, log_out_all)
        .route(routes::LOG_OUT, log_out)
}

/// The directory's path names the owner and the mesh, so other users do not get it.
async fn owner(
    State(state): State<ApiState>,
    Extension(sockets): Extension<SocketPair>,
) -> Answer<OwnerAnswer> {
    let turn = SOCKET_LOOKUP.lock().await;
    let user = blocking(move || {
        let _turn = turn;
        client_uid(sockets.client, sockets.server)
    })
    .await?;

    // A system that does not tell the user must not lock the owner out. File permissions still
    // protect the token.
    if let Ok(Some(uid)) = user
        && ![own_uid(), ROOT_UID].contains(&uid)
    {
        tracing::debug!(uid, "refused to tell another user where the owner token is");
        return Err(not_the_owner());
    }

    Ok(Json(OwnerAnswer {
        directory: state.tokens().folder().to_owned(),
    }))
}

async fn list(State(state): State<ApiState>) -> Answer<Vec<TokenRow>> {
    Ok(Json(state.tokens().rows()))
}

async fn create(
    State(state): State<ApiState>,
    Body(request): Body<TokenRequest>,
) -> Answer<TokenAnswer> {
    let token = state.tokens().create(request)?;
    Ok(Json(TokenAnswer { token }))
}

async fn rotate(
    State(state): State<ApiState>,
    Segment(name): Segment<AgentName>,
) -> Answer<TokenAnswer> {
    let token = state.tokens().rotate(name)?;
    Ok(Json(TokenAnswer { token }))
}

async fn renew(
    State(state): State<ApiState>,
    Segment(name): Segment<AgentName>,
) -> Answer<TokenRow> {
    Ok(Json(state.tokens().renew(name)?))
}

async fn revoke(
    State(state): State<ApiState>,
    Segment(name): Segment<AgentName>,
) -> Answer<RevokeAnswer> {
    state.tokens().revoke(name)?;
    let cancelled_tasks = match state.member() {
        Ok(member) => Some(member.tasks.cancel_of_revoked_tokens().await?.len()),
        // The node has not joined yet. It cancels the token's tasks when it loads them.
        Err(_) => None,
    };
    Ok(Json(RevokeAnswer {
        cancelled_tasks,
        plans: EndedPlans::default(),
    }))
}

async fn log_in(State(state): State<ApiState>) -> Answer<LoginAnswer> {
    Ok(Json(state.tokens().log_in(TimeMs(clock::wall_ms()))?))
}

async fn log_out_all(State(state): State<ApiState>) -> Answer<RevokeAnswer> {
    state.tokens().log_out(None)?;
    let Ok(member) = state.member() else {
        return Ok(Json(RevokeAnswer {
            cancelled_tasks: None,
            plans: EndedPlans::default(),
        }));
    };

    let cancelled_tasks = Some(member.tasks.cancel_of_logins().await?.len());
    // Revoking holds the lock on plan approvals, so it must not wait at the gate.
    let plans = gate::exempt(member.plans.revoke_logins()).await?;
    Ok(Json(RevokeAnswer {
        cancelled_tasks,
        plans,
    }))
}

/// Ends the caller's dashboard login. Its tasks keep running, as they do when a login expires.
async fn log_out(State(state): State<ApiState>, headers: HeaderMap) -> Answer<Accepted> {
    state.tokens().log_out(Some(token(&headers)))?;
    Ok(Json(Accepted {}))
}

impl From<TokenError> for ApiError {
    fn from(error: TokenError) -> Self {
        match error {
            TokenError::Unknown => Self::not_found(sentence(&error)),
            TokenError::Taken(_) | TokenError::NoSecret(_) | TokenError::TooMany => {
                Self::conflict(sentence(&error))
            }
            TokenError::Limit { .. } => Self::refused(sentence(&error)),
            TokenError::Randomness(_) | TokenError::File(_) | TokenError::Store(_) => {
                Self::internal(&error)
            }
        }
    }
}
