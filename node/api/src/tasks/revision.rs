//! The provenance of a task's results.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Revision;
use crate::calls::Content;

/// Query parameters of `GET /v1/tasks/{id}/revision`.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RevisionParams {
    /// The revision's number, from 1. The default is the latest.
    pub number: Option<u32>,
}

/// Response to `GET /v1/tasks/{id}/revision`: the code with which a task was submitted or retried.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RevisionAnswer {
    pub number: u32,
    /// Number of parts that have ended with this revision, or will run it.
    pub parts: u32,
    pub revision: Revision,
    /// The content of the origin's `files`, unless the node has evicted it.
    pub files: Option<Content>,
    /// The environment's lock file, unless the node has evicted it.
    pub lock_file: Option<Content>,
}
