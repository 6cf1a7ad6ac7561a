//! Who asks, by the token in `Authorization: Bearer`. Each token has one scope, and none includes another.

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{HeaderMap, header};
use mesh30k_ledger::types::AgentId;

use super::problem::ApiError;
use super::state::ApiState;
use crate::attached::TokenId;

/// The program of this agent.
pub(super) struct Working(pub(super) AgentId);

/// A program that may spend from the node's account.
pub(super) struct Spending(pub(super) TokenId);

/// Whoever can read the node's folder.
pub(super) struct Owner;

/// The token of a request; empty when it has none.
pub(super) fn token(headers: &HeaderMap) -> &str {
    let value = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok()?.split_once(' '));
    value.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer")).map_or("", |(_, token)| token.trim())
}

fn needs(what: &str) -> ApiError {
    ApiError::unauthorized(format!("this needs `Authorization: Bearer TOKEN` with {what}"))
}

impl FromRequestParts<ApiState> for Working {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &ApiState) -> Result<Self, ApiError> {
        let agent = state.member()?.attached.agent_of(token(&parts.headers));
        agent.map(Self).ok_or_else(|| needs("the token of an agent that is attached; see `mesh30k agent attach`"))
    }
}

impl FromRequestParts<ApiState> for Spending {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &ApiState) -> Result<Self, ApiError> {
        let id = state.member()?.tokens.spender(token(&parts.headers));
        id.map(Self).ok_or_else(|| needs("a token that spends; make one with `mesh30k token new NAME --spend FTNS`"))
    }
}

impl FromRequestParts<ApiState> for Owner {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &ApiState) -> Result<Self, ApiError> {
        let is_owner = state.member()?.tokens.is_owner(token(&parts.headers));
        is_owner.then_some(Self).ok_or_else(|| needs("the owner's token, attached/owner.token in the node's folder"))
    }
}
