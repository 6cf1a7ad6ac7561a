//! Records the most recently joined node, so that other commands can find it.
//!
//! The record is a small file in the user's data directory. It remains after the node stops.

use std::net::SocketAddr;
use std::path::Path;

use anyhow::{Context as _, Result};
use mesh30k_config::running::data_home;
use serde::{Deserialize, Serialize};

use crate::exit::StoppedError;
use crate::files::{read_json, replace};
use crate::node_dir::NodeDir;

const FILE: &str = "joined.json";
const FILE_BYTES_MAX: u64 = 1 << 16;

/// The data directory and API address of the joined node.
#[derive(Serialize, Deserialize)]
pub(crate) struct JoinedNode {
    pub(crate) folder: NodeDir,
    pub(crate) api: SocketAddr,
}

impl JoinedNode {
    /// Loads the record. Returns `None` if no node has joined or its data directory was removed.
    pub(crate) fn find() -> Option<Self> {
        let joined: Self =
            read_json(&data_home().ok()?.join(FILE), FILE_BYTES_MAX, "a record of the joined node").ok()?;
        joined.folder.config_file().exists().then_some(joined)
    }

    /// Returns `dir` if given, or else the joined node's data directory.
    pub(crate) fn folder_or(dir: Option<&Path>) -> Result<Option<NodeDir>> {
        Ok(dir.map(NodeDir::at).transpose()?.or_else(|| Self::find().map(|joined| joined.folder)))
    }

    pub(crate) fn announce(&self) -> Result<()> {
        let home = data_home()?;
        std::fs::create_dir_all(&home).with_context(|| format!("creating {}", home.display()))?;
        replace(&home.join(FILE), &serde_json::to_string_pretty(self)?)
    }

    /// Returns the API address, or an error if the node is stopped. Another network's node may have taken a stopped
    /// node's port.
    pub(crate) fn reachable_api(self) -> Result<String, StoppedError> {
        self.folder.holder().map(|_| self.api.to_string()).ok_or_else(|| StoppedError(self.folder.path().to_owned()))
    }
}
