//! Records the nodes that this user has started, so that other commands can find them.
//!
//! The most recently started node is the default, and `--api` selects an earlier one. The record is a small file in the
//! user's data directory. It remains after the nodes stop.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Once;

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use mesh30k_config::running::data_home;
use serde::{Deserialize, Serialize};

use crate::exit::{StoppedError, UsageError};
use crate::files::{read_json, replace};
use crate::node_dir::NodeDir;
use crate::output::note;

const FILE: &str = "joined.json";
const FILE_BYTES_MAX: u64 = 1 << 16;
/// Maximum number of recorded nodes besides the default one.
const EARLIER_MAX: usize = 32;

/// The contents of [`FILE`].
#[derive(Serialize, Deserialize)]
struct Record {
    #[serde(flatten)]
    latest: JoinedNode,
    /// Newest first.
    #[serde(default)]
    earlier: Vec<JoinedNode>,
}

/// The data directory and API address of the joined node.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct JoinedNode {
    pub(crate) folder: NodeDir,
    pub(crate) api: SocketAddr,
}

impl JoinedNode {
    /// Returns the default node, or `None` if no node has joined or its data directory was removed.
    pub(crate) fn try_find() -> Result<Option<Self>> {
        Ok(Self::load()?.into_iter().next().filter(Self::exists))
    }

    /// Like [`Self::try_find`], but only warns if the record cannot be read.
    pub(crate) fn find() -> Option<Self> {
        Self::read().filter(Self::exists)
    }

    fn exists(&self) -> bool {
        self.folder.config_file().exists()
    }

    /// Returns the error to show if the record names a data directory that no longer exists.
    pub(crate) fn moved() -> Option<UsageError> {
        let folder = Self::read()?.folder;
        (!folder.path().exists()).then(|| {
            UsageError(format!(
                "the node's directory {} no longer exists; if you moved it, run `mesh30k join --dir NEW`, or else \
                 start a new node with `mesh30k init NAME` or `mesh30k join TOKEN|NETWORK`",
                folder.path().display()
            ))
        })
    }

    /// Returns the recorded nodes that are running, newest first.
    pub(crate) fn running() -> impl Iterator<Item = Self> {
        Self::all().filter(|joined| joined.folder.holder().is_some())
    }

    fn read() -> Option<Self> {
        Self::all().next()
    }

    /// Like [`Self::load`], but only warns of an error, for commands that also work without a joined node.
    fn all() -> impl Iterator<Item = Self> {
        static WARNING: Once = Once::new();
        let nodes = Self::load().inspect_err(|error| WARNING.call_once(|| note(format_args!("Warning: {error:#}"))));
        nodes.into_iter().flatten()
    }

    /// Returns the recorded nodes, newest first. A user without a home directory has none.
    fn load() -> Result<Vec<Self>> {
        let Ok(home) = data_home() else { return Ok(Vec::new()) };
        let path = home.join(FILE);
        if !path.exists() {
            return Ok(Vec::new());
        }
        let advice = "cannot find your nodes; delete their record, and run `mesh30k join --dir DIR`";
        let record: Record = read_json(&path, FILE_BYTES_MAX, "a record of the joined node").context(advice)?;
        Ok(std::iter::once(record.latest).chain(record.earlier).collect())
    }

    /// Returns `dir` if given, or else the joined node's data directory.
    pub(crate) fn folder_or(dir: Option<&Path>) -> Result<Option<NodeDir>> {
        Ok(match dir {
            Some(dir) => Some(NodeDir::at(dir)?),
            None => Self::try_find()?.map(|joined| joined.folder),
        })
    }

    /// Makes this node the default. Replaces any entry with the same directory or API address.
    pub(crate) fn announce(&self) -> Result<()> {
        let home = data_home()?;
        std::fs::create_dir_all(&home).with_context(|| format!("creating {}", home.display()))?;
        let others = Self::all().filter(|other| other.api != self.api && other.folder.path() != self.folder.path());
        let record = Record { latest: self.clone(), earlier: others.take(EARLIER_MAX).collect() };
        replace(&home.join(FILE), &serde_json::to_string_pretty(&record)?)
    }

    /// Returns the API address, or an error if the node is stopped. Another network's node may have taken a stopped
    /// node's port.
    pub(crate) fn reachable_api(self) -> Result<String, StoppedError> {
        let stopped = || StoppedError(self.folder.path().to_owned(), self.folder.start_command());
        self.folder.holder().map(|_| self.api.to_string()).ok_or_else(stopped)
    }
}

/// The options that select an existing node on this machine.
#[derive(Args, Clone)]
pub(crate) struct NodePlace {
    /// Directory of the node [default: that of the most recently started node]
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: Option<PathBuf>,
    /// Configuration file of the node, instead of --dir.
    #[arg(long, value_name = "FILE", conflicts_with = "dir")]
    config: Option<PathBuf>,
}

impl NodePlace {
    /// Returns whether the user selected a node.
    pub(crate) const fn is_given(&self) -> bool {
        self.dir.is_some() || self.config.is_some()
    }

    /// Returns the path of the node's configuration file.
    pub(crate) fn config_file(&self) -> Result<PathBuf> {
        if let Some(config) = &self.config {
            return Ok(config.clone());
        }
        let advice = "no node has joined from this machine; start one with `mesh30k init` or `mesh30k join`, or select \
                      one with --dir";
        let missing = || JoinedNode::moved().unwrap_or_else(|| UsageError(advice.into()));
        let folder = JoinedNode::folder_or(self.dir.as_deref())?.ok_or_else(missing)?;
        let config = folder.config_file();
        ensure!(
            config.exists(),
            UsageError(format!("{} does not exist; select the directory of a node with --dir", config.display()))
        );
        Ok(config)
    }

    /// Returns the node's data directory.
    pub(crate) fn folder(&self) -> Result<NodeDir> {
        NodeDir::configured(&self.config_file()?)
    }
}
