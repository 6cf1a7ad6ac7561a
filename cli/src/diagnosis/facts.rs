//! Looking at the machine, the bootstrap nodes and the node, without changing any.

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result};
use mesh30k_api::client::{ApiClient, ClientError};
use mesh30k_api::status::Status;
use mesh30k_config::{Config, NetworkFile, datadir};
use mesh30k_keys::identity::{ACCOUNT_KEY_FILE, are_exposed, read_account_key};
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::types::AccountId;
use mesh30k_node::probe::{Probe, probe_all, socket_of};
use mesh30k_runtime::disk::DiskLimits;

use crate::output::sentence;

/// How long a node on this machine may take to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// Variables that name a proxy, in the order in which `ureq` reads them.
const PROXY_VARIABLES: [&str; 6] = ["ALL_PROXY", "all_proxy", "HTTPS_PROXY", "https_proxy", "HTTP_PROXY", "http_proxy"];

/// All that a diagnosis stands on.
pub(crate) struct Facts {
    pub(crate) keys: Keys,
    pub(crate) disk: Disk,
    pub(crate) ports: Vec<Port>,
    pub(crate) proxy_variable: Option<&'static str>,
    pub(crate) bootstrap: Vec<Probe>,
    pub(crate) process: Process,
}

/// The process that runs the node.
pub(crate) enum Process {
    Stopped,
    /// With what it says that it is doing.
    Starting(String),
    /// It holds the folder, and its API does not answer.
    Mute {
        pid: u32,
    },
    Running(Box<Status>),
}

impl Facts {
    /// Takes seconds where a bootstrap node is silent.
    pub(crate) fn gather(config: &Config, network: &NetworkFile) -> Result<Self> {
        let bootstrap = probe_all(&network.genesis().context(), &config.network.bootstrap);
        let bootstrap = bootstrap.context("calling on the bootstrap nodes")?;
        let holder = datadir::holder(&config.node.data_dir);
        let process = holder.map_or(Process::Stopped, |pid| match client(config).status() {
            Ok(status) => Process::Running(Box::new(status)),
            Err(ClientError::Refused(problem)) => Process::Starting(problem.detail),
            Err(_) => Process::Mute { pid },
        });
        let (keys, disk, ports) = (Keys::look(config), Disk::look(config)?, Port::look(config, holder.is_some()));
        Ok(Self { keys, disk, ports, proxy_variable: proxy_variable(), bootstrap, process })
    }
}

/// The node's keys.
pub(crate) struct Keys {
    /// Or why its key can't be used.
    pub(crate) account: Result<AccountId, String>,
    /// Their folder, if other users have rights to a file in it.
    pub(crate) exposed: Option<PathBuf>,
}

impl Keys {
    pub(crate) fn look(config: &Config) -> Self {
        let dir = datadir::keys_of(&config.node.data_dir);
        let key = read_account_key(&dir.join(ACCOUNT_KEY_FILE)).map_err(|error| sentence(&error.into()));
        let exposed = are_exposed(&dir).then_some(dir);
        Self { account: key.map(|key| KeyPolicy::single(key.public()).account()), exposed }
    }
}

/// The disk of the node's folder, which need not be there yet.
pub(crate) struct Disk {
    pub(crate) dir: PathBuf,
    pub(crate) free_bytes: u64,
    pub(crate) limits: DiskLimits,
}

impl Disk {
    pub(crate) fn look(config: &Config) -> Result<Self> {
        let dir = config.node.data_dir.clone();
        let nearest = dir.ancestors().find(|dir| dir.exists()).unwrap_or(Path::new("."));
        let reading = mesh30k_node::disk::read(nearest).with_context(|| format!("looking at {}", nearest.display()))?;
        Ok(Self { dir, free_bytes: reading.free_bytes, limits: config.node.disk_limits() })
    }
}

/// A port that the node listens at.
pub(crate) struct Port {
    /// The flag of `join` that names it.
    pub(crate) flag: &'static str,
    pub(crate) socket: SocketAddr,
    /// Why it can't be had.
    pub(crate) refusal: Option<ErrorKind>,
}

impl Port {
    /// Those of a running node are its own, and are not tried.
    pub(crate) fn look(config: &Config, is_running: bool) -> Vec<Self> {
        let for_peers = config.p2p.listen.iter().filter_map(|address| Some(("--listen", socket_of(address)?)));
        let look = |(flag, socket)| {
            let refusal = if is_running { None } else { TcpListener::bind(socket).err().map(|error| error.kind()) };
            Self { flag, socket, refusal }
        };
        for_peers.chain([("--api-listen", config.api.listen)]).map(look).collect()
    }
}

/// A client of the node with this configuration.
pub(crate) fn client(config: &Config) -> ApiClient {
    ApiClient::with_timeout(&config.api.listen.to_string(), ANSWER_TIMEOUT)
}

/// The variable that names a proxy. Its value may hold a password, and is never shown.
pub(crate) fn proxy_variable() -> Option<&'static str> {
    PROXY_VARIABLES.into_iter().find(|name| std::env::var_os(name).is_some_and(|value| !value.is_empty()))
}
