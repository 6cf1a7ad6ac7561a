//! Extractors that identify the caller by its bearer token. `auth` has already checked that the
//! token may call the route.

use aide::OperationInput;
use aide::openapi::Operation;
use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{HeaderMap, header};
use mesh30k_api::permissions::{AS_LOGIN_HEADER, Permission, Scope};
use mesh30k_ledger::types::{AgentId, TimeMs};
use mesh30k_runtime::clock;
use mesh30k_tokens::{TokenId, Tokens};

use super::problem::ApiError;
use super::state::ApiState;

/// Extractor that requires an agent token. It holds the id of the authenticated agent.
pub(super) struct AgentAuth(pub(super) AgentId);

/// Extractor that requires a spending token. It holds the token's id.
pub(super) struct SpenderAuth(pub(super) TokenId);

/// Extractor that requires a spending token or an agent token.
pub(super) struct PayerAuth {
    /// The spending limit that the caller's work counts against.
    pub(super) token: TokenId,
    /// Set if the caller is an agent.
    pub(super) agent: Option<AgentId>,
}

/// Extractor that requires the owner token, a login token or a spending token.
#[derive(Clone, Copy)]
pub(super) enum Caller {
    Owner,
    /// A browser that sees the owner's tasks, but must not reach the owner's files.
    Login,
    Spender(TokenId),
}

impl Caller {
    /// Returns the caller's spending token, or `None` if the node's owner pays.
    pub(super) const fn token(self) -> Option<TokenId> {
        match self {
            Self::Owner | Self::Login => None,
            Self::Spender(token) => Some(token),
        }
    }
}

/// Returns the request's bearer token, or an empty string if there is none.
pub(super) fn token(headers: &HeaderMap) -> &str {
    let value = headers
        .get(header::AUTHORIZATION)
        .and_then(|value| value.to_str().ok()?.split_once(' '));
    value
        .filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"))
        .map_or("", |(_, token)| token.trim())
}

/// Returns the scope of the request's token, if that is one of `tokens`. Agent tokens are stored
/// elsewhere.
pub(super) fn scope_of(tokens: &Tokens, headers: &HeaderMap) -> Option<Scope> {
    let secret = token(headers);
    // The logins are locked while they are saved, and `status` must not wait for the disk.
    if secret.is_empty() {
        return None;
    }
    if tokens.is_owner(secret) {
        return Some(if headers.contains_key(AS_LOGIN_HEADER) {
            Scope::Login
        } else {
            Scope::Owner
        });
    }
    if tokens.is_login(secret, TimeMs(clock::wall_ms())) {
        return Some(Scope::Login);
    }
    if tokens.is_of_jobs(secret) {
        return Some(Scope::Calls);
    }
    let row = tokens.row(tokens.spender(secret)?)?;
    Some(if row.jobs.is_some() {
        Scope::Jobs
    } else {
        Scope::Calls
    })
}

/// Returns whether the request's token has [`Permission::Operate`].
pub(super) fn may_operate(state: &ApiState, headers: &HeaderMap) -> bool {
    scope_of(state.tokens(), headers).is_some_and(|scope| Permission::Operate.is_granted_to(scope))
}

/// An OpenAPI security scheme: one kind of token.
pub(super) struct Scheme {
    pub(super) name: &'static str,
    pub(super) token: &'static str,
}

pub(super) const AGENT: Scheme = Scheme {
    name: "agent",
    token: "an attached agent's token; see `mesh30k agent attach`",
};
pub(super) const SPENDER: Scheme = Scheme {
    name: "spender",
    token: "a spending token; create one with `mesh30k node token add NAME --spend FTNS`",
};
pub(super) const OWNER: Scheme = Scheme {
    name: "owner",
    token: "the owner token, which `mesh30k node token owner` prints on the node's machine",
};
pub(super) const SCHEMES: [Scheme; 3] = [AGENT, SPENDER, OWNER];

impl Scheme {
    fn missing(&self) -> ApiError {
        ApiError::unauthorized(format!(
            "this route requires `Authorization: Bearer TOKEN` with {}",
            self.token
        ))
    }

    pub(super) fn opens(&self, operation: &mut Operation) {
        operation
            .security
            .push([(self.name.to_owned(), Vec::new())].into());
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
        let id = state.tokens().spender(token(&parts.headers));
        id.map(Self).ok_or_else(|| SPENDER.missing())
    }
}

impl FromRequestParts<ApiState> for PayerAuth {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &ApiState) -> Result<Self, ApiError> {
        let secret = token(&parts.headers);
        if let Some(token) = state.tokens().spender(secret) {
            return Ok(Self { token, agent: None });
        }
        let attached = &state.member()?.attached;
        let row = attached
            .agent_of(secret)
            .and_then(|agent| attached.row(agent))
            .ok_or_else(|| SPENDER.missing())?;
        Ok(Self {
            token: Tokens::of_agent(row.name),
            agent: Some(row.agent),
        })
    }
}

impl FromRequestParts<ApiState> for Caller {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &ApiState) -> Result<Self, ApiError> {
        match scope_of(state.tokens(), &parts.headers) {
            Some(Scope::Owner) => return Ok(Self::Owner),
            Some(Scope::Login) => return Ok(Self::Login),
            _ => {}
        }
        state
            .tokens()
            .spender(token(&parts.headers))
            .map(Self::Spender)
            .ok_or_else(|| {
                ApiError::unauthorized(format!(
                    "this route requires `Authorization: Bearer TOKEN` with {}, or with {}",
                    OWNER.token, SPENDER.token
                ))
            })
    }
}

// The OpenAPI description takes the tokens of a route from the table of permissions.
impl OperationInput for Caller {}
impl OperationInput for AgentAuth {}
impl OperationInput for SpenderAuth {}
impl OperationInput for PayerAuth {}
