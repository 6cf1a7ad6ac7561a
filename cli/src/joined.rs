//! Records the nodes that this user has started, so that other commands can find them.
//!
//! The most recently started node is the default, and `--network` or `--api` selects another. Each record
//! is a small file in the user's data directory, and names its machine. It remains after the node
//! stops, unless the node was temporary.

use std::cmp::Reverse;
use std::fs::{self, DirEntry};
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Once, OnceLock};

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use mesh30k_home::config::datadir;
use mesh30k_home::config::running::data_home;
use mesh30k_ledger::types::Hash;
use mesh30k_node::data_format;
use serde::{Deserialize, Serialize};

use crate::claim::Claim;
use crate::exit::{StoppedError, UsageError};
use crate::files::{read_if_present, replace};
use crate::machine::Machine;
use crate::networks::KnownNode;
use crate::node_dir::NodeDir;
use crate::output::note;

/// The directory of the records. A network's name cannot contain a dot, so no network's directory
/// has this name.
const RECORDS: &str = "joined.d";
/// Maximum number of recorded permanent nodes of one machine besides the newest.
const EARLIER_MAX: usize = 96;
/// Maximum number of recorded temporary nodes, over all machines. The machine of a killed node may
/// never return to delete its record.
const TEMPORARY_MAX: usize = 256;

/// The value of `--network`.
static SELECTED_NETWORK: OnceLock<String> = OnceLock::new();

/// The record of one node. Each has its own file, so that machines that share a home directory need
/// no lock.
#[derive(Serialize, Deserialize)]
struct Record {
    #[serde(flatten)]
    node: JoinedNode,
    /// A record without a machine applies everywhere.
    machine: Option<Machine>,
    /// Higher for a node that was started later.
    sequence: u64,
    #[serde(skip)]
    file: PathBuf,
}

impl Record {
    /// Returns the records of all machines, newest first. A user without a home directory has none.
    fn list() -> Result<Vec<Self>> {
        Self::read_all(Self::files()?)
    }

    fn read_all(files: impl IntoIterator<Item = PathBuf>) -> Result<Vec<Self>> {
        let mut records = Vec::new();
        for file in files {
            records.extend(Self::read(file)?);
        }
        records.sort_by_key(|record| Reverse(record.sequence));
        Ok(records)
    }

    fn files() -> Result<Vec<PathBuf>> {
        let Some(dir) = data_home()
            .ok()
            .map(|home| home.join(RECORDS))
            .filter(|dir| dir.exists())
        else {
            return Ok(Vec::new());
        };
        let entries = fs::read_dir(&dir).and_then(Iterator::collect::<io::Result<Vec<_>>>);
        let entries = entries.with_context(|| format!("listing {}", dir.display()))?;
        Ok(entries
            .iter()
            .map(DirEntry::path)
            .filter(|file| file.extension().is_some_and(|it| it == "json"))
            .collect())
    }

    /// Returns `None` if another process has just deleted the file.
    fn read(file: PathBuf) -> Result<Option<Self>> {
        let Some(bytes) = read_if_present(&file)? else {
            return Ok(None);
        };
        let record: Self = serde_json::from_slice(&bytes).with_context(|| {
            format!(
                "{} is not a record of a node; delete it, and run `mesh30k join --dir DIR`",
                file.display()
            )
        })?;
        Ok(Some(Self { file, ..record }))
    }

    fn is_own(&self) -> bool {
        self.machine.as_ref().is_none_or(Machine::is_this)
    }

    /// Returns whether this machine owns the node's directory or could take it over. An unreadable
    /// claim is ignored here, and reported when the node starts.
    fn is_within_reach(&self) -> bool {
        let folder = &self.node.folder;
        match Claim::of(folder) {
            Ok(Some(claim)) => claim.machine.is_this() || claim.is_transferable(folder),
            Ok(None) | Err(_) => self.is_own(),
        }
    }

    /// Returns whether this record is obsolete once this machine has started `node`.
    fn is_replaced_by(&self, node: &JoinedNode) -> bool {
        let has_same_dir = self.node.folder.path() == node.folder.path();
        if self.is_own() {
            // A missing directory proves nothing, because each batch job may have a private /tmp.
            has_same_dir
                || (self.node.api == node.api && (self.node.is_temporary || !node.is_temporary))
        } else {
            // Another machine's record is replaced only in the shared data directory. Outside it,
            // the same path may be a different, local directory on each machine.
            has_same_dir && data_home().is_ok_and(|home| node.folder.path().starts_with(home))
        }
    }
}

/// Returns the records that exceed a limit. `records` begins with the newest.
fn surplus(records: Vec<Record>) -> impl Iterator<Item = Record> {
    let (temporary, permanent): (Vec<_>, Vec<_>) = records
        .into_iter()
        .partition(|record| record.node.is_temporary);
    let own = permanent.into_iter().filter(Record::is_own);
    own.skip(EARLIER_MAX)
        .chain(temporary.into_iter().skip(TEMPORARY_MAX))
}

fn remove_record(file: &Path) -> Result<()> {
    match fs::remove_file(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.with_context(|| format!("removing {}", file.display())),
    }
}

/// Returns the file that records the node in `folder` for this machine.
fn record_file(folder: &NodeDir) -> Result<PathBuf> {
    let machine = Machine::this();
    let id = Hash::of(&serde_json::to_vec(&(machine, folder))?).to_string();
    Ok(data_home()?
        .join(RECORDS)
        .join(format!("{}-{id:.16}.json", machine.name)))
}

/// The data directory and API address of the joined node.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct JoinedNode {
    pub(crate) folder: NodeDir,
    pub(crate) api: SocketAddr,
    /// Whether the node is a temporary member, whose directory is deleted when it stops.
    #[serde(default)]
    pub(crate) is_temporary: bool,
}

impl JoinedNode {
    /// Makes a node of this network the default for the rest of the process.
    pub(crate) fn select_network(name: &str) {
        SELECTED_NETWORK.get_or_init(|| name.to_owned());
    }

    fn default_among(mut nodes: impl Iterator<Item = Self>) -> Option<Self> {
        let Some(name) = SELECTED_NETWORK.get() else {
            return nodes.next();
        };
        nodes
            .filter(|node| KnownNode::of_joined(node).is_some_and(|known| known.has_name(name)))
            .min_by_key(|node| node.folder.holder().is_none())
    }

    /// Returns the default node, or `None` if no node has joined or its data directory was removed.
    pub(crate) fn try_find() -> Result<Option<Self>> {
        Ok(Self::default_among(Self::load()?.into_iter()).filter(Self::exists))
    }

    /// Like [`Self::try_find`], but only warns if the record cannot be read.
    pub(crate) fn find() -> Option<Self> {
        Self::read().filter(Self::exists)
    }

    fn exists(&self) -> bool {
        // A node that was moved while it ran may have written a last file to the old path.
        self.folder.config_file().exists() || !datadir::lacks_node(self.folder.path())
    }

    /// Returns the error to show if the record names a data directory that no longer exists.
    pub(crate) fn moved() -> Option<UsageError> {
        let folder = Self::read().filter(|node| !node.exists())?.folder;
        Some(UsageError(format!(
            "the node's directory {} no longer exists; if you moved it, run \
             `mesh30k join --dir NEW`. If it is lost, run `mesh30k node restore BACKUP`, or start \
             a new node with `mesh30k init NAME` or `mesh30k join TOKEN|NETWORK`",
            folder.path().display()
        )))
    }

    /// Returns the recorded nodes that are running, newest first.
    pub(crate) fn running() -> impl Iterator<Item = Self> {
        Self::all().filter(|joined| joined.folder.holder().is_some())
    }

    fn read() -> Option<Self> {
        Self::default_among(Self::all())
    }

    /// Like [`Self::load`], but only warns of an error, for commands that also work without a
    /// joined node.
    pub(crate) fn all() -> impl Iterator<Item = Self> {
        static WARNING: Once = Once::new();
        let nodes = Self::load()
            .inspect_err(|error| WARNING.call_once(|| note(format_args!("Warning: {error:#}"))));
        nodes.into_iter().flatten()
    }

    /// Returns this machine's nodes, the default one first.
    fn load() -> Result<Vec<Self>> {
        let mut records = Record::list()?;
        records.retain(|it| {
            !it.node.is_temporary || (it.is_own() && it.node.folder.holder().is_some())
        });
        // A machine without records may have replaced another one, so it also sees the nodes that
        // it could take over.
        if records.iter().any(Record::is_own) {
            records.retain(Record::is_own);
        }

        let nodes = records
            .into_iter()
            .filter(Record::is_within_reach)
            .map(|record| record.node);
        let (temporary, permanent): (Vec<_>, Vec<_>) = nodes.partition(|node| node.is_temporary);

        // Prefer a running permanent node as the default, because a temporary node's tasks end when
        // it stops.
        let is_running = permanent
            .first()
            .is_some_and(|node| node.folder.holder().is_some());
        Ok(if is_running {
            [permanent, temporary]
        } else {
            [temporary, permanent]
        }
        .concat())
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
        let dir = data_home()?.join(RECORDS);
        fs::create_dir_all(&dir).with_context(|| format!("creating {}", dir.display()))?;
        let file = record_file(&self.folder)?;

        // The old record may be damaged. It stays until it is replaced, so that a crash here does
        // not lose the node.
        let earlier =
            Record::read_all(Record::files()?.into_iter().filter(|other| *other != file))?;
        let sequence = earlier
            .first()
            .map_or(0, |newest| newest.sequence.saturating_add(1));

        let record = Record {
            node: self.clone(),
            machine: Some(Machine::this().clone()),
            sequence,
            file,
        };
        replace(&record.file, &serde_json::to_string_pretty(&record)?)?;

        let (replaced, kept): (Vec<_>, Vec<_>) = earlier
            .into_iter()
            .partition(|other| other.is_replaced_by(self));
        for other in replaced.into_iter().chain(surplus(kept)) {
            remove_record(&other.file)?;
        }
        Ok(())
    }

    /// Deletes the record that this machine has written for the node in `folder` since it booted.
    pub(crate) fn forget(folder: &NodeDir) -> Result<()> {
        remove_record(&record_file(folder)?)
    }

    /// Returns the API address, or an error if the node is stopped. Another network's node may have
    /// taken a stopped node's port.
    pub(crate) fn reachable_api(self) -> Result<String, StoppedError> {
        let stopped = || {
            StoppedError(
                self.folder.path().to_owned(),
                self.folder.start_command().to_string(),
            )
        };
        self.folder
            .holder()
            .map(|_| self.api.to_string())
            .ok_or_else(stopped)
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

    /// Returns the path of the node's configuration file. Fails if the directory around it has
    /// another data format.
    pub(crate) fn config_file(&self) -> Result<PathBuf> {
        let config = self.unmigrated_config_file()?;
        data_format::check(&config.with_file_name("."))?;
        Ok(config)
    }

    /// Like [`Self::config_file`], but also accepts an older data format.
    fn unmigrated_config_file(&self) -> Result<PathBuf> {
        if let Some(config) = &self.config {
            data_format::inspect(&config.with_file_name("."))?;
            return Ok(config.clone());
        }

        let advice = "no node has joined from this machine; start one with `mesh30k init` or \
            `mesh30k join`, or select one with --dir";
        let missing = || JoinedNode::moved().unwrap_or_else(|| UsageError(advice.into()));
        let folder = JoinedNode::folder_or(self.dir.as_deref())?.ok_or_else(missing)?;
        data_format::inspect(folder.path())?;

        let config = folder.config_file();
        ensure!(
            config.exists() || !folder.has_spare_copies(),
            "{} is missing; to restore it, run `{}`",
            config.display(),
            folder.start_command()
        );
        ensure!(
            config.exists(),
            UsageError(format!(
                "{} does not exist; select the directory of a node with --dir",
                config.display()
            ))
        );
        Ok(config)
    }

    /// Like [`Self::config_file`], but first repairs and migrates the directory that contains the
    /// file.
    pub(crate) fn repaired_config_file(&self) -> Result<PathBuf> {
        let beside_config = self
            .config
            .as_ref()
            .map(|config| config.with_file_name("."));
        if let Some(folder) =
            JoinedNode::folder_or(beside_config.as_deref().or(self.dir.as_deref()))?
        {
            crate::damage::repair(&folder)?;
        }
        self.config_file()
    }

    /// Returns the node's data directory.
    pub(crate) fn folder(&self) -> Result<NodeDir> {
        NodeDir::configured(&self.config_file()?)
    }

    /// Like [`Self::folder`], but also accepts an older data format, because a new version must be
    /// able to stop the node that it replaces.
    pub(crate) fn unmigrated_folder(&self) -> Result<NodeDir> {
        NodeDir::configured(&self.unmigrated_config_file()?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(port: u16, is_temporary: bool) -> Record {
        let folder = NodeDir::at(Path::new(&format!("/invisible/{port}"))).unwrap();
        let node = JoinedNode {
            folder,
            api: SocketAddr::from(([127, 0, 0, 1], port)),
            is_temporary,
        };
        Record {
            node,
            machine: None,
            sequence: 0,
            file: PathBuf::new(),
        }
    }

    #[test]
    fn killed_temporary_nodes_are_bounded_and_displace_no_permanent_one() {
        let records = (1..=300)
            .map(|port| record(port, true))
            .chain([record(0, false)]);
        let ports: Vec<u16> = surplus(records.collect())
            .map(|old| old.node.api.port())
            .collect();
        assert_eq!(ports, Vec::from_iter(257..=300_u16));
    }

    #[test]
    fn temporary_node_in_a_private_directory_keeps_its_record() {
        assert!(!record(1, true).is_replaced_by(&record(2, true).node));
    }
}
