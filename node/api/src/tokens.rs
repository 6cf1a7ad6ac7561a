//! `/v1/tokens`: what lets a program spend from the node's account. Every request carries the owner's token.

use std::net::SocketAddr;
use std::path::PathBuf;

use mesh30k_core::attached::AgentName;
use mesh30k_ledger::types::Uftns;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The file with the owner's token. Clients know its name, so that no answer makes them read another file.
pub const OWNER_TOKEN_FILE: &str = "owner.token";

/// What that file holds.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
pub struct OwnerToken {
    /// Where the node listens. The token is sent nowhere else: anybody who is asked may name this node's folder as its own.
    pub api: SocketAddr,
    pub token: String,
}

impl OwnerToken {
    /// Whether it may be sent to this URL.
    #[must_use]
    pub fn is_for(&self, base: &str) -> bool {
        base == format!("http://{}", self.api) || base == format!("http://localhost:{}", self.api.port())
    }
}

/// `GET /v1/owner`, open to all: the owner is whoever can read [`OWNER_TOKEN_FILE`].
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct OwnerAnswer {
    /// Where that file is.
    pub folder: PathBuf,
}

/// `POST /v1/tokens`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TokenRequest {
    pub name: AgentName,
    /// The most it ever spends.
    pub limit_uftns: Uftns,
}

/// Answer to `POST /v1/tokens`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct TokenAnswer {
    /// Said this once; the node keeps its hash.
    pub token: String,
}

/// One row of `GET /v1/tokens`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub struct TokenRow {
    pub name: AgentName,
    pub limit_uftns: Uftns,
    /// With what is set aside for work that runs.
    pub spent_uftns: Uftns,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_owners_token_goes_to_its_own_node_only() {
        let owner = OwnerToken { api: ([127, 0, 0, 1], 7400).into(), token: String::new() };
        assert!(owner.is_for("http://127.0.0.1:7400") && owner.is_for("http://localhost:7400"));
        assert!(!owner.is_for("http://127.0.0.1:7401") && !owner.is_for("http://192.0.2.1:7400"));
    }
}
