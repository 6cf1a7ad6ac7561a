//! Error responses, shared by all routes.

use mesh30k_types::failure::FailureCode;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// RFC 9457 problem details, the body of every error.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Problem {
    /// Problem type, as a stable URL path. The node serves an explanation at this path.
    #[serde(rename = "type")]
    pub kind: String,
    /// Short human-readable summary.
    pub title: String,
    /// HTTP status.
    pub status: u16,
    /// Human-readable description of this error and, where possible, how to fix it.
    pub detail: String,
    /// Why the work failed. Set only if the request was for a task or a call.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure_code: Option<FailureCode>,
}

impl Problem {
    /// Returns a 404 that a client has found by itself.
    pub fn not_found(detail: String) -> Self {
        Self::new(NOT_FOUND, "Not found", 404, detail)
    }

    /// Returns a 400 that a client has found by itself.
    pub fn bad_request(detail: String) -> Self {
        Self::new(BAD_REQUEST, "Bad request", 400, detail)
    }

    fn new(kind: &str, title: &str, status: u16, detail: String) -> Self {
        Self {
            kind: kind.to_owned(),
            title: title.to_owned(),
            status,
            detail,
            failure_code: None,
        }
    }
}

/// Problem type: a parameter or the body is invalid.
pub const BAD_REQUEST: &str = "/problems/bad-request";

/// Problem type: the path or the resource does not exist.
pub const NOT_FOUND: &str = "/problems/not-found";

/// The `Server` header of this version's responses.
pub const SERVER: &str = concat!("mesh30k/", env!("CARGO_PKG_VERSION"));

/// Problem type: no agent matches the event's filters.
pub const NO_AGENTS_MATCH: &str = "/problems/no-agents-match";

/// Problem type: the required token is missing.
pub const UNAUTHORIZED: &str = "/problems/unauthorized";

/// Problem type: the node is starting.
pub const STARTING: &str = "/problems/starting";

/// The 503 response sent while the node is starting. It applies to every route except `/healthz`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct StartingAnswer {
    /// The standard problem details.
    #[serde(flatten)]
    pub problem: Problem,
    /// Always `starting`.
    pub state: String,
    /// Description of the current startup step.
    pub step: String,
    /// Time since startup began, in milliseconds.
    pub elapsed_ms: u64,
}
