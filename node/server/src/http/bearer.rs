//! Identifies the caller of a request.
//!
//! `auth` does that once, and adds the [`Identity`] and its [`Caller`] to the request's extensions.
//! Handlers take `Extension<Caller>`.

use aide::OperationInput;
use aide::openapi::Operation;
use axum::extract::{FromRequestParts, Request};
use axum::http::request::Parts;
use axum::http::{HeaderMap, header};
use mesh30k_agents::Attached;
use mesh30k_api::permissions::{AS_LOGIN_HEADER, Scope};
use mesh30k_home::tokens::{TokenId, Tokens};
use mesh30k_ledger::types::{AgentId, Hash, TimeMs};
use mesh30k_runtime::clock;
use mesh30k_types::caller::{Caller, Payer};

use super::problem::ApiError;
use crate::state::ApiState;

/// Extractor that requires an agent token. It holds the id of the authenticated agent.
pub(crate) struct AgentAuth(pub(crate) AgentId);

/// Extractor that requires a spending token or an agent token.
pub(crate) struct PayerAuth {
    /// The spending limit that the caller's work counts against.
    pub(crate) token: TokenId,
    /// Set if the caller is an agent.
    pub(crate) agent: Option<AgentId>,
}

/// The credential that a request presents.
#[derive(Clone)]
pub(crate) enum Credential {
    Bearer {
        /// Empty if the request has no token.
        secret: String,
        /// See [`AS_LOGIN_HEADER`].
        is_relayed: bool,
    },
    /// The request came through the tunnel of a member or a job, which has set this extension.
    Tunnel(Caller),
}

/// A caller whose credential is valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Identity {
    pub(crate) caller: Caller,
    pub(crate) scope: Scope,
    /// Set if the caller is an attached agent.
    agent: Option<AgentId>,
}

impl Credential {
    pub(crate) fn of(request: &Request) -> Self {
        match request.extensions().get::<Caller>() {
            Some(caller) => Self::Tunnel(*caller),
            None => Self::Bearer {
                secret: token(request.headers()).to_owned(),
                is_relayed: request.headers().contains_key(AS_LOGIN_HEADER),
            },
        }
    }

    /// Returns who has this credential now. `attached` is `None` until the node has joined.
    pub(crate) fn identify(
        &self,
        tokens: &Tokens,
        attached: Option<&Attached>,
    ) -> Option<Identity> {
        let (secret, is_relayed) = match self {
            Self::Tunnel(caller) => return Identity::of(tokens, *caller),
            // Return early. The logins are locked while they are saved to disk, and a request
            // without a token, such as `status`, must not wait for that.
            Self::Bearer { secret, .. } if secret.is_empty() => return None,
            Self::Bearer { secret, is_relayed } => (secret, *is_relayed),
        };

        if tokens.is_owner(secret) {
            let caller = if is_relayed {
                Caller::Login
            } else {
                Caller::Owner
            };
            return Identity::of(tokens, caller);
        }
        if tokens.is_login(secret, TimeMs(clock::wall_ms())) {
            return Identity::of(tokens, Caller::Login);
        }
        if let Some(token) = tokens.spender(secret) {
            return Identity::of(tokens, Caller::Token(token));
        }

        let (agent, name) = attached?.named_agent_of(secret)?;
        Some(Identity {
            caller: Caller::Token(Tokens::of_agent(name)),
            scope: Scope::Agent,
            agent: Some(agent),
        })
    }

    /// Returns the key under which requests are limited. All jobs of a person share one.
    pub(crate) fn holder(&self) -> Hash {
        match self {
            Self::Bearer { secret, .. } => Hash::of(secret.as_bytes()),
            Self::Tunnel(caller) => Hash::derive(
                "mesh30k tunnel requests v1",
                &[caller.payer().namespace().as_bytes()],
            ),
        }
    }
}

impl Identity {
    /// Returns `None` if the token that pays for `caller` is revoked.
    fn of(tokens: &Tokens, caller: Caller) -> Option<Self> {
        let has_job_rights = match caller.payer() {
            Payer::NodeAccount => true,
            Payer::Token(token) => tokens.row(token)?.jobs.is_some(),
        };

        let scope = match caller {
            Caller::Owner => Scope::Owner,
            Caller::Login => Scope::Login,
            Caller::Token(_) | Caller::Member(_) if has_job_rights => Scope::Jobs,
            Caller::Token(_) | Caller::Member(_) | Caller::Job { .. } => Scope::Calls,
        };
        Some(Self {
            caller,
            scope,
            agent: None,
        })
    }
}

/// Returns the request's bearer token, or an empty string if there is none.
pub(crate) fn token(headers: &HeaderMap) -> &str {
    let value = headers
        .get(header::AUTHORIZATION)
        .and_then(|value| value.to_str().ok()?.split_once(' '));
    value
        .filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"))
        .map_or("", |(_, token)| token.trim())
}

/// An OpenAPI security scheme: one kind of token.
pub(crate) struct Scheme {
    pub(crate) name: &'static str,
    pub(crate) token: &'static str,
}

pub(crate) const AGENT: Scheme = Scheme {
    name: "agent",
    token: "an attached agent's token; see `mesh30k agent attach`",
};
pub(crate) const SPENDER: Scheme = Scheme {
    name: "spender",
    token: "a spending token; create one with `mesh30k node token add NAME --spend FTNS`",
};
pub(crate) const OWNER: Scheme = Scheme {
    name: "owner",
    token: "the owner token, which `mesh30k node token owner` prints on the node's machine",
};
pub(crate) const SCHEMES: [Scheme; 3] = [AGENT, SPENDER, OWNER];

impl Scheme {
    fn missing(&self) -> ApiError {
        ApiError::unauthorized(format!(
            "this route requires `Authorization: Bearer TOKEN` with {}",
            self.token
        ))
    }

    /// Lists this scheme as one that authorises `operation`.
    pub(crate) fn add_to(&self, operation: &mut Operation) {
        operation
            .security
            .push([(self.name.to_owned(), Vec::new())].into());
    }
}

impl FromRequestParts<ApiState> for AgentAuth {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &ApiState) -> Result<Self, ApiError> {
        let agent = parts
            .extensions
            .get::<Identity>()
            .and_then(|identity| identity.agent);
        agent.map(Self).ok_or_else(|| AGENT.missing())
    }
}

impl FromRequestParts<ApiState> for PayerAuth {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &ApiState) -> Result<Self, ApiError> {
        match parts.extensions.get::<Identity>().copied() {
            Some(Identity {
                caller: Caller::Token(token),
                agent,
                ..
            }) => Ok(Self { token, agent }),
            _ => Err(SPENDER.missing()),
        }
    }
}

// The OpenAPI description takes the tokens of a route from the table of permissions.
impl OperationInput for AgentAuth {}
impl OperationInput for PayerAuth {}
