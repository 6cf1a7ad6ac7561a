//! `/v1/owner`, `/v1/tokens` and `/v1/logins`: the owner token, spending tokens and the dashboard's
//! login tokens.

use std::net::SocketAddr;
use std::path::PathBuf;

use mesh30k_ledger::types::{Purpose, TimeMs, Uftns};
use mesh30k_tasks_core::spec::Prefer;
use mesh30k_types::agent_name::AgentName;
use schemars::JsonSchema;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};

/// Name of the owner token file. Clients hard-code it, so a malicious server cannot trick them into
/// sending another file.
pub const OWNER_TOKEN_FILE: &str = "owner.token";

/// Environment variable with the token that the CLI sends to the node named by `--api`.
pub const API_TOKEN_VARIABLE: &str = "MESH30K_API_TOKEN";
/// The environment variable with the token of `mesh30k node mcp`.
pub const MCP_TOKEN_VARIABLE: &str = "MESH30K_TOKEN";

/// Tells a user without a suitable token how to get one.
pub const HOW_TO_GET_ACCESS: &str =
    "to run jobs on another user's node, ask its owner to run `mesh30k node token add NAME --jobs`";

/// A token ends with this separator and the id of the user who runs its node.
pub const ISSUER_SEPARATOR: &str = "_u";

/// Returns the user who runs the node of `token`. Clients use it to recognise another user's server
/// on the node's port.
pub fn issuer_uid(token: &str) -> Option<u32> {
    token.rsplit_once(ISSUER_SEPARATOR)?.1.parse().ok()
}

/// Contents of the owner token file.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
pub struct OwnerToken {
    /// The node's API address. Clients send the token only to this address. Otherwise another
    /// server could steal the token by claiming this node's directory.
    pub api: SocketAddr,
    pub token: String,
}

impl OwnerToken {
    /// Returns true if the token may be sent to the given base URL.
    pub fn is_for(&self, base: &str) -> bool {
        base == format!("http://{}", self.api)
            || base == format!("http://localhost:{}", self.api.port())
    }
}

/// Response of `GET /v1/owner`, which needs no token, but answers only the node's own user and
/// root. Any user who can read [`OWNER_TOKEN_FILE`] is the owner.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct OwnerAnswer {
    /// Directory that contains the owner token file.
    pub directory: PathBuf,
}

/// Response of `POST /v1/logins`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct LoginAnswer {
    /// The login token. It can do only what the dashboard offers.
    pub token: String,
    pub expires: TimeMs,
}

/// Request body of `POST /v1/tokens`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TokenRequest {
    /// The name `node:ID` lets that member submit tasks through this node. Its token has no secret.
    pub name: AgentName,
    /// Total spending limit of the token, until it is renewed.
    pub limit_uftns: Uftns,
    /// Lets the token's holder upload files and submit tasks, including native programs.
    #[serde(default)]
    pub jobs: Option<JobRights>,
    #[serde(default, deserialize_with = "from_object")]
    pub model_calls: CallSettings,
}

/// Refuses a list. Serde would read `[null, null]` as the two fields in order, which the schema
/// does not allow.
fn from_object<'de, D: Deserializer<'de>>(deserializer: D) -> Result<CallSettings, D::Error> {
    CallSettings::deserialize(serde_json::Map::deserialize(deserializer)?).map_err(D::Error::custom)
}

/// The purpose of a model call, and its criterion for choosing a server. A request and a token can
/// each set them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct CallSettings {
    /// A token's purpose is also the highest that its requests may declare.
    pub purpose: Option<Purpose>,
    pub prefer: Option<Prefer>,
}

/// The right to upload files and submit tasks. A token without it can only make calls.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct JobRights {
    /// Limit for the token's new uploads and the inputs of its unfinished tasks. The default is a
    /// quarter of the blob store's quota.
    pub storage_bytes: Option<u64>,
}

/// Response of `POST /v1/tokens` and `POST /v1/tokens/{name}/rotate`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct TokenAnswer {
    /// The token. It is returned only once; the node stores only its hash.
    pub token: String,
}

/// Response of `POST /v1/tokens/{name}/revoke` and `POST /v1/logins/revoke`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RevokeAnswer {
    /// Number of queued and running tasks that the revocation has cancelled. It is absent if the
    /// node has not loaded its tasks yet.
    pub cancelled_tasks: Option<usize>,
    /// All zero for a token, which cannot start a plan.
    pub plans: EndedPlans,
}

/// What the revocation of all logins has ended of the node's plans.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct EndedPlans {
    /// Number of active runs that a login or its schedule had started or resumed.
    pub cancelled_runs: usize,
    /// Number of schedules that a login had activated.
    pub stopped_schedules: usize,
    /// Number of plans whose approval came from a revoked login, and is revoked too.
    pub revoked_plans: usize,
}

/// One row of `GET /v1/tokens`, and the response of `POST /v1/tokens/{name}/renew`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub struct TokenRow {
    pub name: AgentName,
    pub limit_uftns: Uftns,
    /// Amount spent, including amounts reserved for running work.
    pub spent_uftns: Uftns,
    /// Set if the token may upload files and submit tasks.
    pub jobs: Option<JobRights>,
    /// The defaults of the token's model calls.
    #[serde(default)]
    pub model_calls: CallSettings,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn owner_token_is_sent_only_to_its_node() {
        let owner = OwnerToken {
            api: ([127, 0, 0, 1], 7400).into(),
            token: String::new(),
        };
        assert!(owner.is_for("http://127.0.0.1:7400") && owner.is_for("http://localhost:7400"));
        assert!(!owner.is_for("http://127.0.0.1:7401") && !owner.is_for("http://192.0.2.1:7400"));
    }
}
