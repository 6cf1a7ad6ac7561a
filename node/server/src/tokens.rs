//! Owner routes to create, list and revoke spending tokens.

use axum::Json;
use axum::extract::State;
use mesh30k_api::tokens::{OwnerAnswer, TokenAnswer, TokenRequest, TokenRow};
use mesh30k_api::work::Accepted;
use mesh30k_tasks::attached::TokenError;
use mesh30k_types::agent_name::AgentName;

use super::bearer::Owner;
use super::extract::{Body, Segment};
use super::problem::{ApiError, sentence};
use super::routes::Routes;
use super::state::ApiState;

type Answer<T> = Result<Json<T>, ApiError>;

pub(super) fn routes() -> Routes {
    Routes::new()
        .get("/v1/owner", owner, "Get the location of the owner token")
        .get("/v1/tokens", list, "List spending tokens")
        .post("/v1/tokens", create, "Create a spending token")
        .post("/v1/tokens/{name}/revoke", revoke, "Revoke a token")
}

async fn owner(State(state): State<ApiState>) -> Answer<OwnerAnswer> {
    Ok(Json(OwnerAnswer { directory: state.member()?.tokens.folder().to_owned() }))
}

async fn list(State(state): State<ApiState>, _: Owner) -> Answer<Vec<TokenRow>> {
    Ok(Json(state.member()?.tokens.rows()))
}

async fn create(State(state): State<ApiState>, _: Owner, Body(request): Body<TokenRequest>) -> Answer<TokenAnswer> {
    Ok(Json(TokenAnswer { token: state.member()?.tokens.create(request)? }))
}

async fn revoke(State(state): State<ApiState>, _: Owner, Segment(name): Segment<AgentName>) -> Answer<Accepted> {
    state.member()?.tokens.revoke(name)?;
    Ok(Json(Accepted {}))
}

impl From<TokenError> for ApiError {
    fn from(error: TokenError) -> Self {
        match error {
            TokenError::Unknown => Self::not_found(sentence(&error)),
            TokenError::Taken(_) | TokenError::TooMany => Self::conflict(sentence(&error)),
            TokenError::Limit { .. } => Self::refused(sentence(&error)),
            TokenError::Randomness(_) | TokenError::File(_) => Self::internal(&error),
        }
    }
}
