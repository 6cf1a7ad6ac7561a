//! The node that joined last: one small file under the user's data folder says where it is, also after it has stopped.

use std::net::SocketAddr;
use std::path::Path;

use anyhow::{Context as _, Result};
use mesh30k_config::running::data_home;
use serde::{Deserialize, Serialize};

use crate::exit::StoppedError;
use crate::files::{read_json, replace};
use crate::node_folder::NodeFolder;

const FILE: &str = "joined.json";
const FILE_BYTES_MAX: u64 = 1 << 16;

/// Where other commands find a node.
#[derive(Serialize, Deserialize)]
pub(crate) struct Joined {
    pub(crate) folder: NodeFolder,
    pub(crate) api: SocketAddr,
}

impl Joined {
    /// None when no node has joined, or its folder was removed.
    pub(crate) fn find() -> Option<Self> {
        let joined: Self = read_json(&data_home().ok()?.join(FILE), FILE_BYTES_MAX, "a node's place").ok()?;
        joined.folder.config_file().exists().then_some(joined)
    }

    /// The folder that is named, else the joined node's.
    pub(crate) fn folder_or(dir: Option<&Path>) -> Result<Option<NodeFolder>> {
        Ok(dir.map(NodeFolder::at).transpose()?.or_else(|| Self::find().map(|joined| joined.folder)))
    }

    pub(crate) fn announce(&self) -> Result<()> {
        let home = data_home()?;
        std::fs::create_dir_all(&home).with_context(|| format!("making {}", home.display()))?;
        replace(&home.join(FILE), &serde_json::to_string_pretty(self)?)
    }

    /// Its address while it runs: afterwards a node of another network may have the port.
    pub(crate) fn living_api(self) -> Result<String, StoppedError> {
        self.folder.holder().map(|_| self.api.to_string()).ok_or_else(|| StoppedError(self.folder.path().to_owned()))
    }
}
