//! Collects facts about the machine, the bootstrap nodes and the local node, without changing
//! anything.

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use mesh30k_api::status::Status;
use mesh30k_client::fetch::proxy_variable;
use mesh30k_client::{ApiClient, ClientError};
use mesh30k_home::config::{Config, datadir};
use mesh30k_home::keys::identity::{ACCOUNT_KEY_FILE, are_exposed, read_account_key};
use mesh30k_ledger::genesis::Genesis;
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::types::{AccountId, ChainId};
use mesh30k_membership::probe::{Probe, probe_all, socket_of};
use mesh30k_runtime::disk::DiskLimits;

use super::set_aside::{self, SetAside};

/// The inputs of all diagnostic checks.
pub(crate) struct Facts {
    pub(crate) keys: Keys,
    pub(crate) disk: Disk,
    pub(crate) set_aside: Vec<SetAside>,
    pub(crate) ports: Vec<Port>,
    pub(crate) proxy_variable: Option<&'static str>,
    /// `None` in a private mesh. Its members find each other through the ledger, and do not answer
    /// probes.
    pub(crate) bootstrap: Option<Vec<Probe>>,
    /// The command that starts the node.
    pub(crate) start_command: String,
    pub(crate) process: Process,
    pub(crate) launched: Option<Launched>,
}

/// The test network that `network launch` has created on this node, at an IP address.
pub(crate) struct Launched {
    pub(crate) chain: ChainId,
    /// The address that the node announces.
    pub(crate) address: SocketAddr,
}

impl Launched {
    fn inspect(config: &Config, genesis: &Genesis) -> Option<Self> {
        // The check of the keys reports an unreadable one.
        let own = read_account_key(&datadir::keys_of(&config.node.data_dir).join(ACCOUNT_KEY_FILE))
            .ok()?
            .public();
        let address = socket_of(config.p2p.announce.first()?)?;
        let is_founder = genesis.chain.is_test_network() && genesis.operators.keys == [own];
        is_founder.then_some(Self {
            chain: genesis.chain,
            address,
        })
    }
}

/// The state of the node's process.
pub(crate) enum Process {
    Stopped,
    /// The node is starting. The string describes its current startup step.
    Starting(String),
    /// A process holds the data directory's lock, but its API does not respond.
    Unresponsive {
        pid: u32,
    },
    Running(Box<Status>),
}

impl Facts {
    /// Collects all facts. This takes several seconds if a bootstrap node does not respond.
    pub(crate) fn gather(config: &Config) -> Result<Self> {
        let genesis = config.genesis()?;
        let bootstrap = if genesis.kind().is_membership_closed() {
            None
        } else {
            Some(
                probe_all(&genesis.context(), &config.network.bootstrap)
                    .context("probing the bootstrap nodes")?,
            )
        };

        let holder = datadir::holder(&config.node.data_dir);
        let process = match holder {
            Some(pid) => match client(config).status() {
                Ok(status) => Process::Running(Box::new(status)),
                Err(ClientError::Refused(problem)) => Process::Starting(problem.detail),
                Err(_) => Process::Unresponsive { pid },
            },
            None => Process::Stopped,
        };

        let keys = Keys::inspect(config);
        let disk = Disk::inspect(config)?;
        let ports = Port::inspect(config, holder.is_some());
        let start_command = "mesh30k join".to_owned();
        let launched = Launched::inspect(config, &genesis);
        Ok(Self {
            keys,
            disk,
            set_aside: set_aside::find(&config.node.data_dir),
            ports,
            proxy_variable: proxy_variable(),
            bootstrap,
            start_command,
            process,
            launched,
        })
    }
}

/// The state of the node's keys.
pub(crate) struct Keys {
    /// The node's account, or the reason why its key cannot be used.
    pub(crate) account: anyhow::Result<AccountId>,
    /// Path of the key directory if any key file is accessible to other users, and otherwise
    /// `None`.
    pub(crate) exposed: Option<PathBuf>,
}

impl Keys {
    pub(crate) fn inspect(config: &Config) -> Self {
        let dir = datadir::keys_of(&config.node.data_dir);
        let key = read_account_key(&dir.join(ACCOUNT_KEY_FILE));
        match (key, are_exposed(&dir, config.node.group_readable_keys)) {
            (Ok(key), Ok(is_exposed)) => Self {
                account: Ok(KeyPolicy::single(key.public()).account()),
                exposed: is_exposed.then_some(dir),
            },
            (Err(error), _) | (_, Err(error)) => Self {
                account: Err(error.into()),
                exposed: None,
            },
        }
    }
}

/// The disk that holds the node's data directory. The directory need not exist yet.
pub(crate) struct Disk {
    pub(crate) dir: PathBuf,
    pub(crate) free_bytes: u64,
    pub(crate) limits: DiskLimits,
    /// The type of the file system, if it is known to be a network file system.
    pub(crate) network_type: Option<&'static str>,
}

impl Disk {
    pub(crate) fn inspect(config: &Config) -> Result<Self> {
        let dir = config.node.data_dir.clone();
        let nearest = dir
            .ancestors()
            .find(|dir| dir.exists())
            .unwrap_or(Path::new("."));
        let reading = mesh30k_chain::database::disk::read(nearest)
            .with_context(|| format!("checking free space in {}", nearest.display()))?;

        let network_type = match mesh30k_platform::mounts::network_file_system(&dir.join("db")) {
            Err(error) if matches!(error.kind(), ErrorKind::Unsupported | ErrorKind::NotFound) => {
                None
            }
            found => {
                found.with_context(|| format!("checking the file system of {}", dir.display()))?
            }
        };

        Ok(Self {
            dir,
            free_bytes: reading.free_bytes,
            limits: config.node.disk_limits(),
            network_type,
        })
    }
}

/// A port that the node listens on.
pub(crate) struct Port {
    /// The `join` flag that sets this port.
    pub(crate) flag: &'static str,
    pub(crate) socket: SocketAddr,
    /// The error from binding the port, if any.
    pub(crate) refusal: Option<ErrorKind>,
}

impl Port {
    /// Tests each configured port by binding it. Skips the test if the node is running, because the
    /// node then holds the ports.
    pub(crate) fn inspect(config: &Config, is_running: bool) -> Vec<Self> {
        let mut sockets: Vec<SocketAddr> = config
            .p2p
            .listen
            .iter()
            .filter_map(|address| socket_of(address))
            .collect();
        // The IPv6 half of the default is optional, because a kernel may have no IPv6.
        sockets.dedup_by(|next, first| next.ip().is_unspecified() && next.port() == first.port());

        let for_peers = sockets.into_iter().map(|socket| ("--listen", socket));
        let mut ports = Vec::new();
        for (flag, socket) in for_peers.chain([("--api-listen", config.api.listen)]) {
            let refusal = if is_running {
                None
            } else {
                TcpListener::bind(socket).err().map(|error| error.kind())
            };
            ports.push(Self {
                flag,
                socket,
                refusal,
            });
        }
        ports
    }
}

/// Returns an API client for the node with this configuration.
pub(crate) fn client(config: &Config) -> ApiClient {
    ApiClient::new(&config.api.listen.to_string())
}
