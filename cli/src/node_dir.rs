//! The files that `join` and `node init` write to a node's data directory: configuration, genesis
//! and network file.

use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};

use anyhow::Result;
use mesh30k_home::config::datadir::{self, CONFIG_FILE, GENESIS_FILE, NETWORK_FILE};
use mesh30k_home::config::{Layers, NetworkFile, Origin, Value, compose};
use mesh30k_home::keys::identity::{ACCOUNT_KEY_FILE, NodeIdentity};
use mesh30k_ledger::genesis::Genesis;
use mesh30k_ledger::types::ChainId;
use mesh30k_membership::probe::socket_of;
use mesh30k_node::data_format;
use mesh30k_text::CommandLine;
use serde::{Deserialize, Serialize};

use crate::exit::UsageError;
use crate::files::{read_json, replace};
use crate::output::note;

/// Number of consecutive ports to try when looking for a free default port.
const PORTS: u16 = 100;

/// A node's data directory, which may not exist yet.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct NodeDir {
    dir: PathBuf,
    /// The configuration file. It is in the directory, unless the node was set up by hand.
    config: PathBuf,
}

impl NodeDir {
    pub(crate) fn at(dir: &Path) -> Result<Self> {
        let dir = std::path::absolute(dir)?;
        Ok(Self {
            config: dir.join(CONFIG_FILE),
            dir,
        })
    }

    /// Returns the data directory that the configuration file `config` selects.
    pub(crate) fn configured(config: &Path) -> Result<Self> {
        Self::with_config(&Layers::new().file(config)?.finish()?.node.data_dir, config)
    }

    pub(crate) fn with_config(dir: &Path, config: &Path) -> Result<Self> {
        Ok(Self {
            dir: std::path::absolute(dir)?,
            config: std::path::absolute(config)?,
        })
    }

    /// Returns the command that starts this node.
    pub(crate) fn start_command(&self) -> CommandLine {
        if self.dir.join(NETWORK_FILE).exists() && self.config == self.dir.join(CONFIG_FILE) {
            CommandLine::new("mesh30k join --dir").path(&self.dir)
        } else {
            CommandLine::new("mesh30k node run --config").path(&self.config)
        }
    }

    /// Returns `dir` if given, or else the network's default directory under the user's data
    /// directory. Another machine may have claimed that one.
    pub(crate) fn of(dir: Option<&Path>, chain: ChainId) -> Result<Self> {
        if let Some(dir) = dir {
            return Self::at(dir);
        }
        let xdg = std::env::var("XDG_DATA_HOME").ok();
        let home = std::env::var("HOME").ok();
        Self::at(&datadir::default_path(
            chain.as_str(),
            xdg.as_deref(),
            home.as_deref(),
        )?)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.dir
    }

    pub(crate) fn config_file(&self) -> PathBuf {
        self.config.clone()
    }

    pub(crate) fn account_key(&self) -> PathBuf {
        datadir::keys_of(&self.dir).join(ACCOUNT_KEY_FILE)
    }

    /// Returns whether a node has run here, so that missing files can be restored.
    pub(crate) fn has_spare_copies(&self) -> bool {
        self.dir.join(mesh30k_platform::files::spare::DIR).is_dir()
    }

    /// Returns the PID of the process that runs the node, if any.
    pub(crate) fn holder(&self) -> Option<u32> {
        datadir::holder(&self.dir)
    }

    /// Loads the node's saved network file, if there is one.
    pub(crate) fn network(&self) -> Result<Option<NetworkFile>> {
        let path = self.dir.join(NETWORK_FILE);
        if !path.exists() {
            return Ok(None);
        }
        Ok(Some(NetworkFile::read(&path)?))
    }

    /// Loads the node's genesis, if the directory holds a node.
    pub(crate) fn genesis(&self) -> Result<Option<Genesis>> {
        if !self.config.exists() {
            return Ok(None);
        }
        read_json(
            &self.dir.join(GENESIS_FILE),
            NetworkFile::BYTES_MAX,
            "a genesis file",
        )
        .map(Some)
    }

    /// Returns the error for an attempt to use this directory, which has the genesis `own`, for
    /// another network.
    pub(crate) fn other_network(&self, own: &Genesis) -> UsageError {
        let shown = self.dir.display();
        let chain = own.chain;
        UsageError(format!(
            "the node in {shown} belongs to another network named {chain}; choose a different \
             directory with --dir"
        ))
    }

    /// Checks that `network` has this node's genesis and is a valid successor of the node's saved
    /// network file.
    pub(crate) fn check_network(&self, network: &NetworkFile) -> Result<()> {
        let Some(own) = self.genesis()? else {
            return Ok(());
        };
        if own.hash() != network.genesis().hash() {
            return Err(self.other_network(&own).into());
        }
        if let Some(known) = self.network()? {
            network.check_successor_of(&known)?;
        }
        Ok(())
    }

    /// Returns the saved configuration. Also merges in the settings from `network`, unless the node
    /// has already saved that file.
    pub(crate) fn settings(&self, network: &NetworkFile) -> Result<Layers> {
        let config = self.config_file();
        let mut from_network = network.settings();
        if config.exists() && self.network()?.as_ref() == Some(network) {
            from_network.clear();
        }
        Ok(self.written()?.text(&config, &compose(&from_network)?)?)
    }

    /// Moves the node to free ports if the ones that were chosen for it are in use, e.g. by another
    /// node.
    ///
    /// This happens when the node is created. In a private mesh it also happens later, because a
    /// second member on this machine may have taken the ports of a stopped one. Ports that a flag
    /// or a variable sets never move.
    pub(crate) fn with_free_ports(&self, layers: Layers, network: &NetworkFile) -> Result<Layers> {
        let file = self.config_file();
        let usual = Layers::new().finish()?;
        let own = layers.clone().finish()?;

        let may_move = |key| match layers.origin(key) {
            Origin::Default => !file.exists() || network.genesis().kind().is_membership_closed(),
            Origin::File(_) => network.genesis().kind().is_membership_closed(),
            _ => false,
        };
        let first_socket = |listen: &[String]| socket_of(listen.first()?);
        let wildcards = |port: u16| {
            [
                format!("/ip4/0.0.0.0/tcp/{port}"),
                format!("/ip6/::/tcp/{port}"),
            ]
        };

        let mut moved = Vec::new();
        // Keep the saved port if the node announces an address, which may lead to that port through
        // a router's port forwarding.
        if may_move("p2p.listen")
            && (own.p2p.announce.is_empty() || !file.exists())
            && let (Some(usual), Some(first)) = (
                first_socket(&usual.p2p.listen),
                first_socket(&own.p2p.listen),
            )
            && wildcards(first.port()).starts_with(&own.p2p.listen)
            && let Some(free) = other_port(usual, first)
        {
            let listen = wildcards(free.port())
                .into_iter()
                .take(own.p2p.listen.len())
                .collect();
            moved.push(("p2p.listen", Value::List(listen)));
        }

        if may_move("api.listen")
            && let Some(free) = other_port(usual.api.listen, own.api.listen)
        {
            note(format_args!(
                "Port {} is in use; this node's API will listen on {free}.",
                own.api.listen.port()
            ));
            moved.push(("api.listen", Value::Text(free.to_string())));
        }

        Ok(layers.text(&file, &compose(&moved)?)?)
    }

    /// Creates missing files and writes changed ones. This is idempotent, so an interrupted run can
    /// be repeated.
    pub(crate) fn write(&self, network: &NetworkFile, settings: &Layers) -> Result<NodeIdentity> {
        let data = data_format::open(&self.dir)?;
        // Check under the lock, because a concurrent `init` may have created another mesh here.
        if let Some(own) = self
            .genesis()?
            .filter(|own| own.hash() != network.genesis().hash())
        {
            return Err(self.other_network(&own).into());
        }

        let identity = NodeIdentity::open(&data.keys(), data.has_run())?;
        if !self.config_file().exists() {
            replace(
                &self.dir.join(GENESIS_FILE),
                &serde_json::to_string_pretty(network.genesis())?,
            )?;
        }

        // Rewrite the file only if a value changed, to preserve the user's comments.
        let text = settings.to_text()?;
        if !self.config.exists() || text != self.written()?.to_text()? {
            replace(&self.config_file(), &text)?;
        }

        // Write the network file last. Once it is saved, later runs no longer merge its settings,
        // so a crash before the configuration was written would lose them.
        if self.network()?.as_ref() != Some(network) {
            replace(&self.dir.join(NETWORK_FILE), &network.to_json())?;
        }
        Ok(identity)
    }

    fn written(&self) -> Result<Layers> {
        let config = self.config_file();
        Ok(if config.exists() {
            Layers::new().file(&config)?
        } else {
            Layers::new()
        })
    }
}

/// Returns a free port in the default range, which starts at `usual`. Returns `None` if `own` is
/// free or is outside that range, or if no port is free.
fn other_port(usual: SocketAddr, own: SocketAddr) -> Option<SocketAddr> {
    let range = || {
        (usual.port()..usual.port().saturating_add(PORTS))
            .map(|port| SocketAddr::new(usual.ip(), port))
    };
    if !range().any(|socket| socket == own) || try_reserve_port(own) {
        return None;
    }
    range().find(|socket| try_reserve_port(*socket))
}

/// Returns whether a TCP port is free, and if so, keeps other nodes from choosing it before this
/// one listens. The lock is a UDP socket with the same number, which stays open until the process
/// ends.
fn try_reserve_port(socket: SocketAddr) -> bool {
    TcpListener::bind(socket).is_ok() && UdpSocket::bind(socket).map(std::mem::forget).is_ok()
}
