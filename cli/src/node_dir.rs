//! The files that `join` and `node init` write to a node's data directory: configuration, genesis and network file.

use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};

use anyhow::Result;
use mesh30k_config::datadir::{self, DataDir};
use mesh30k_config::{Layers, NetworkFile, Origin, Value, compose};
use mesh30k_keys::identity::{ACCOUNT_KEY_FILE, NodeIdentity};
use mesh30k_ledger::genesis::Genesis;
use mesh30k_membership::probe::socket_of;
use serde::{Deserialize, Serialize};

use crate::exit::UsageError;
use crate::files::{read_json, replace};
use crate::output::note;

pub(crate) const CONFIG_FILE: &str = "node.toml";
pub(crate) const GENESIS_FILE: &str = "genesis.json";
pub(crate) const NETWORK_FILE: &str = "network.json";
/// Number of consecutive ports to try when looking for a free default port.
const PORTS: u16 = 100;

/// A node's data directory, which may not exist yet.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct NodeDir(PathBuf);

impl NodeDir {
    pub(crate) fn at(dir: &Path) -> Result<Self> {
        Ok(Self(std::path::absolute(dir)?))
    }

    /// Returns `dir` if given, or else the network's default directory under the user's data directory.
    pub(crate) fn of(dir: Option<&Path>, network: &NetworkFile) -> Result<Self> {
        if let Some(dir) = dir {
            return Self::at(dir);
        }
        let (xdg, home) = (std::env::var("XDG_DATA_HOME").ok(), std::env::var("HOME").ok());
        Ok(Self(datadir::default_path(network.genesis().chain.as_str(), xdg.as_deref(), home.as_deref())?))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }

    pub(crate) fn config_file(&self) -> PathBuf {
        self.0.join(CONFIG_FILE)
    }

    pub(crate) fn account_key(&self) -> PathBuf {
        datadir::keys_of(&self.0).join(ACCOUNT_KEY_FILE)
    }

    /// Returns the PID of the process that runs the node, if any.
    pub(crate) fn holder(&self) -> Option<u32> {
        datadir::holder(&self.0)
    }

    /// Loads the node's saved network file, if there is one.
    pub(crate) fn network(&self) -> Result<Option<NetworkFile>> {
        let path = self.0.join(NETWORK_FILE);
        Ok(path.exists().then(|| NetworkFile::read(&path)).transpose()?)
    }

    /// Checks that `network` has this node's genesis and is a valid successor of the node's saved network file.
    pub(crate) fn check_network(&self, network: &NetworkFile) -> Result<()> {
        if !self.config_file().exists() {
            return Ok(());
        }
        let own: Genesis = read_json(&self.0.join(GENESIS_FILE), NetworkFile::BYTES_MAX, "a genesis file")?;
        if own.hash() != network.genesis().hash() {
            let (shown, chain) = (self.0.display(), own.chain);
            return Err(UsageError(format!(
                "the node in {shown} belongs to another network named {chain}; choose a different directory \
                 with --dir"
            ))
            .into());
        }
        Ok(self.network()?.map_or(Ok(()), |known| network.check_successor_of(&known))?)
    }

    /// Returns the saved configuration. Also merges in the settings from `network`, unless the node has already saved
    /// that file.
    pub(crate) fn settings(&self, network: &NetworkFile) -> Result<Layers> {
        let (config, mut brought) = (self.config_file(), network.settings());
        if !config.exists() {
            let text = |path: &Path| Value::Text(path.display().to_string());
            brought.extend([("network.genesis", text(&self.0.join(GENESIS_FILE))), ("node.data_dir", text(&self.0))]);
        } else if self.network()?.as_ref() == Some(network) {
            brought.clear();
        }
        Ok(self.written()?.text(&config, &compose(&brought)?)?)
    }

    /// Assigns free ports to a new node if none are configured and the default ports are in use, e.g. by another node.
    pub(crate) fn with_free_ports(&self, layers: Layers) -> Result<Layers> {
        let (config, usual, mut moved) = (self.config_file(), Layers::new().finish()?, Vec::new());
        let is_open = |key| !config.exists() && layers.origin(key) == Origin::Default;
        if is_open("p2p.listen")
            && let Some(free) = usual.p2p.listen.first().and_then(|address| socket_of(address)).and_then(next_free)
        {
            moved.push(("p2p.listen", Value::List(vec![format!("/ip4/0.0.0.0/tcp/{}", free.port())])));
        }
        if is_open("api.listen")
            && let Some(free) = next_free(usual.api.listen)
        {
            note(format_args!("Port {} is in use; this node's API will listen on {free}.", usual.api.listen.port()));
            moved.push(("api.listen", Value::Text(free.to_string())));
        }
        Ok(layers.text(&config, &compose(&moved)?)?)
    }

    /// Creates missing files and writes changed ones. This is idempotent, so an interrupted run can be repeated.
    pub(crate) fn write(&self, network: &NetworkFile, settings: &Layers) -> Result<NodeIdentity> {
        let data = DataDir::open(&self.0)?;
        let identity = NodeIdentity::load_or_create(&data.keys())?;
        if !self.config_file().exists() {
            replace(&self.0.join(GENESIS_FILE), &serde_json::to_string_pretty(network.genesis())?)?;
        }
        // Rewrite the file only if a value changed, to preserve the user's comments.
        let text = settings.to_text()?;
        if text != self.written()?.to_text()? {
            replace(&self.config_file(), &text)?;
        }
        // Write the network file last. Once it is saved, later runs no longer merge its settings, so a crash before the
        // configuration was written would lose them.
        if self.network()?.as_ref() != Some(network) {
            replace(&self.0.join(NETWORK_FILE), &network.to_json())?;
        }
        Ok(identity)
    }

    fn written(&self) -> Result<Layers> {
        let config = self.config_file();
        Ok(if config.exists() { Layers::new().file(&config)? } else { Layers::new() })
    }
}

/// Returns the first free port after the default port. Returns `None` if the default port is free, or if no free port
/// was found.
fn next_free(usual: SocketAddr) -> Option<SocketAddr> {
    let mut sockets = (usual.port()..usual.port().saturating_add(PORTS)).map(|port| SocketAddr::new(usual.ip(), port));
    sockets.find(|socket| TcpListener::bind(socket).is_ok()).filter(|free| *free != usual)
}
