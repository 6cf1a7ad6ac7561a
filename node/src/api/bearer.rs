//! Who asks, by the token in `Authorization: Bearer`. Each token has one scope, and none includes another.

use aide::OperationInput;
use aide::generate::GenContext;
use aide::openapi::Operation;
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

/// A kind of token.
pub(super) struct Scheme {
    pub(super) name: &'static str,
    pub(super) token: &'static str,
}

const AGENT: Scheme =
    Scheme { name: "agent", token: "the token of an agent that is attached; see `mesh30k agent attach`" };
const SPENDER: Scheme =
    Scheme { name: "spender", token: "a token that spends; make one with `mesh30k token new NAME --spend FTNS`" };
const OWNER: Scheme = Scheme { name: "owner", token: "the owner's token, attached/owner.token in the node's folder" };
pub(super) const SCHEMES: [Scheme; 3] = [AGENT, SPENDER, OWNER];

impl Scheme {
    fn missing(&self) -> ApiError {
        ApiError::unauthorized(format!("this needs `Authorization: Bearer TOKEN` with {}", self.token))
    }

    fn opens(&self, operation: &mut Operation) {
        operation.security.push([(self.name.to_owned(), Vec::new())].into());
    }
}

impl FromRequestParts<ApiState> for Working {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &ApiState) -> Result<Self, ApiError> {
        let agent = state.member()?.attached.agent_of(token(&parts.headers));
        agent.map(Self).ok_or_else(|| AGENT.missing())
    }
}

impl FromRequestParts<ApiState> for Spending {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &ApiState) -> Result<Self, ApiError> {
        let id = state.member()?.tokens.spender(token(&parts.headers));
        id.map(Self).ok_or_else(|| SPENDER.missing())
    }
}

impl FromRequestParts<ApiState> for Owner {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &ApiState) -> Result<Self, ApiError> {
        let is_owner = state.member()?.tokens.is_owner(token(&parts.headers));
        is_owner.then_some(Self).ok_or_else(|| OWNER.missing())
    }
}

impl OperationInput for Working {
    fn operation_input(_: &mut GenContext, operation: &mut Operation) {
        AGENT.opens(operation);
    }
}

impl OperationInput for Spending {
    fn operation_input(_: &mut GenContext, operation: &mut Operation) {
        SPENDER.opens(operation);
    }
}

impl OperationInput for Owner {
    fn operation_input(_: &mut GenContext, operation: &mut Operation) {
        OWNER.opens(operation);
    }
}
