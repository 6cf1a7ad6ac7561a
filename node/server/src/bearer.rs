//! Bearer token authentication. Each token has exactly one scope, and no scope includes another.

use aide::OperationInput;
use aide::generate::GenContext;
use aide::openapi::Operation;
use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{HeaderMap, header};
use mesh30k_ledger::types::AgentId;
use mesh30k_tasks::attached::TokenId;

use super::problem::ApiError;
use super::state::ApiState;

/// Extractor that requires an agent token. It holds the id of the authenticated agent.
pub(super) struct AgentAuth(pub(super) AgentId);

/// Extractor that requires a spending token. It holds the token's id.
pub(super) struct SpenderAuth(pub(super) TokenId);

/// Extractor that requires the owner token. That token is stored in the node's data directory.
pub(super) struct Owner;

/// Extractor that requires either the owner token or a spending token.
#[derive(Clone, Copy)]
pub(super) enum Caller {
    Owner,
    Spender(TokenId),
}

impl Caller {
    /// Returns whether the caller may see a task that was submitted with the spending token `submitter`.
    pub(super) fn may_see(self, submitter: Option<TokenId>) -> bool {
        match self {
            Self::Owner => true,
            Self::Spender(token) => submitter == Some(token),
        }
    }
}

/// Returns the request's bearer token, or an empty string if there is none.
pub(super) fn token(headers: &HeaderMap) -> &str {
    let value = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok()?.split_once(' '));
    value.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer")).map_or("", |(_, token)| token.trim())
}

/// An OpenAPI security scheme: one kind of token.
pub(super) struct Scheme {
    pub(super) name: &'static str,
    pub(super) token: &'static str,
}

const AGENT: Scheme = Scheme { name: "agent", token: "an attached agent's token; see `mesh30k agent attach`" };
const SPENDER: Scheme =
    Scheme { name: "spender", token: "a spending token; create one with `mesh30k token new NAME --spend FTNS`" };
const OWNER: Scheme =
    Scheme { name: "owner", token: "the owner token, stored in attached/owner.token in the node's data directory" };
pub(super) const SCHEMES: [Scheme; 3] = [AGENT, SPENDER, OWNER];

impl Scheme {
    fn missing(&self) -> ApiError {
        ApiError::unauthorized(format!("this route requires `Authorization: Bearer TOKEN` with {}", self.token))
    }

    fn opens(&self, operation: &mut Operation) {
        operation.security.push([(self.name.to_owned(), Vec::new())].into());
    }
}

impl FromRequestParts<ApiState> for AgentAuth {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &ApiState) -> Result<Self, ApiError> {
        let agent = state.member()?.attached.agent_of(token(&parts.headers));
        agent.map(Self).ok_or_else(|| AGENT.missing())
    }
}

impl FromRequestParts<ApiState> for SpenderAuth {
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

impl FromRequestParts<ApiState> for Caller {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &ApiState) -> Result<Self, ApiError> {
        let (tokens, token) = (&state.member()?.tokens, token(&parts.headers));
        if tokens.is_owner(token) {
            return Ok(Self::Owner);
        }
        tokens.spender(token).map(Self::Spender).ok_or_else(|| {
            ApiError::unauthorized(format!(
                "this route requires `Authorization: Bearer TOKEN` with {}, or with {}",
                OWNER.token, SPENDER.token
            ))
        })
    }
}

impl OperationInput for Caller {
    fn operation_input(_: &mut GenContext, operation: &mut Operation) {
        OWNER.opens(operation);
        SPENDER.opens(operation);
    }
}

impl OperationInput for AgentAuth {
    fn operation_input(_: &mut GenContext, operation: &mut Operation) {
        AGENT.opens(operation);
    }
}

impl OperationInput for SpenderAuth {
    fn operation_input(_: &mut GenContext, operation: &mut Operation) {
        SPENDER.opens(operation);
    }
}

impl OperationInput for Owner {
    fn operation_input(_: &mut GenContext, operation: &mut Operation) {
        OWNER.opens(operation);
    }
}
