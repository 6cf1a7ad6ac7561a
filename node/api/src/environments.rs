//! `POST /v1/environments`: resolves the packages of a native job to exact versions.
//! It requires the owner token, or a token with job rights.
//!
//! The answer is an [`Environment`] for a task's specification. The node keeps its lock file like
//! an uploaded blob.

pub use mesh30k_types::native::{Environment, EnvironmentKind};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The body of `POST /v1/environments`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct EnvironmentRequest {
    pub kind: EnvironmentKind,
    /// The content of the `environment.yml` or `requirements.txt`.
    pub text: String,
    /// The version of Python, such as `3.12`. For a requirements file, the default is that of the
    /// node's system.
    #[serde(default)]
    pub python: Option<String>,
}
