//! `/v1/data-sets`: the directories that hosts offer to native jobs.
//!
//! A token with job rights may search. Everything else requires the owner token.

use std::collections::BTreeSet;
use std::path::PathBuf;

use mesh30k_ledger::types::NodeId;
use mesh30k_types::failure::Failure;
use mesh30k_types::host_dir::DirName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::jobs::JobRow;

/// Maximum number of data sets on one node.
pub const DATA_SETS_MAX: usize = 64;
/// Maximum number of paths in a [`DataSearch`].
pub const SEARCH_PATHS_MAX: usize = 64;
/// Maximum length of each of them, in bytes.
pub const SEARCH_PATH_BYTES_MAX: usize = 512;

/// A directory of this machine that jobs can ask for by name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DataSet {
    pub name: DirName,
    /// An absolute path.
    pub dir: PathBuf,
}

/// Response of `POST /v1/data-sets`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct AddedDataSet {
    pub name: DirName,
    /// The canonical path.
    pub dir: PathBuf,
    /// The files and directories that jobs cannot open now, relative to `dir`. The node looks only
    /// at the entries near the top of a large data set.
    pub hidden: Vec<String>,
}

/// Response of `POST /v1/data-sets/{name}/remove`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RemovedDataSet {
    pub name: DirName,
    pub dir: PathBuf,
    /// The jobs that the node has ended.
    pub ended: Vec<JobRow>,
}

/// The body of `POST /v1/data-sets/search`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct DataSearch {
    /// Absolute paths to look for.
    pub paths: Vec<String>,
}

/// What one member offers to this node's jobs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MemberData {
    pub node: NodeId,
    pub name: String,
    /// If this is false, both lists are empty.
    pub has_answered: bool,
    pub data_sets: Vec<DirName>,
    /// The paths of the search that every job finds there.
    pub paths: BTreeSet<String>,
}

/// Checks the paths of a [`DataSearch`].
///
/// # Errors
/// Fails if there are too many, or one is relative or too long.
pub fn check_search(paths: &[String]) -> Result<(), Failure> {
    let is_valid = |path: &String| path.starts_with('/') && path.len() <= SEARCH_PATH_BYTES_MAX;
    if paths.len() <= SEARCH_PATHS_MAX && paths.iter().all(is_valid) {
        return Ok(());
    }
    Err(Failure::invalid(format!(
        "a search takes at most {SEARCH_PATHS_MAX} absolute paths of at most \
         {SEARCH_PATH_BYTES_MAX} bytes each"
    )))
}
