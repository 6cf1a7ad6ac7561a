//! `mesh30k node`: make, run and configure one node.

mod rotate;

use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, Result, bail};
use clap::{Args, Subcommand};
use mesh30k_config::datadir::{self, DataDir};
use mesh30k_config::{Config, Layers, NetworkFile, Value, compose, explain};
use mesh30k_keys::identity::NodeIdentity;
use mesh30k_ledger::genesis::Genesis;
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::types::AccountId;
use mesh30k_node::node::Node as RunningNode;
use mesh30k_runtime::output::{Lines, flush_log};
use mesh30k_runtime::{priority, telemetry};
use serde::Serialize;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::cmd::recover::Recover;
use crate::exit::UsageError;
use crate::files::read_json;
use crate::output::{json, line, lines, note};
use crate::session::Session;

/// Name of the configuration file in a node's folder.
const CONFIG_FILE: &str = "node.toml";
/// Name of the copy of the genesis in a node's folder.
const GENESIS_FILE: &str = "genesis.json";
/// Largest genesis that is read.
const GENESIS_BYTES_MAX: u64 = 16 << 20;
/// Ports that a new node tries one after the other, where no address is named.
const PORTS: u16 = 100;

/// Make, run or configure one node.
#[derive(Subcommand)]
pub(crate) enum Node {
    /// Make a node's folder: keys, genesis, configuration.
    #[command(after_help = "Example: mesh30k node init --network network.json --agents 10 --region KE")]
    Init(InitArgs),
    /// Run a node until Ctrl-C.
    #[command(after_help = "Example: mesh30k node run --config ~/.local/share/mesh30k/mesh30k-local/node.toml")]
    Run {
        /// Its configuration.
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
        /// Sets one key of the configuration, above the file and the environment; may be repeated.
        #[arg(long = "set", value_name = "KEY=VALUE")]
        settings: Vec<String>,
    },
    /// The public keys of a node, for votes and payments; its private keys stay where they are.
    #[command(after_help = "Example: mesh30k node identity --config ~/.local/share/mesh30k/mesh30k-local/node.toml")]
    Identity {
        /// Its configuration.
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
    },
    /// New keys for what a node signs as a host, and for its agents; its account keeps its own. The node takes them up while it runs.
    #[command(after_help = "Example: mesh30k node rotate --config ~/.local/share/mesh30k/mesh30k-local/node.toml")]
    Rotate {
        /// Its configuration.
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
    },
    /// Let a chain go on that lost its majority of validators, or halted.
    #[command(subcommand)]
    Recover(Recover),
    /// The configuration in force, or every key explained.
    #[command(after_help = "Example: mesh30k node config --explain")]
    Config {
        /// Every key with its meaning, range, unit and default.
        #[arg(long)]
        explain: bool,
        /// A configuration file to put together with the environment.
        #[arg(long, value_name = "FILE", conflicts_with = "explain")]
        config: Option<PathBuf>,
    },
}

/// What a new node needs to know.
#[derive(Args, Clone)]
pub(crate) struct InitArgs {
    /// The network to join: a file with its chain, genesis and bootstrap addresses.
    #[arg(long, value_name = "FILE")]
    pub(crate) network: PathBuf,
    /// The node's folder; one per network in the data directory when not given.
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: Option<PathBuf>,
    /// Agents to host.
    #[arg(long)]
    pub(crate) agents: Option<u32>,
    /// Where the machine stands: two letters of ISO 3166.
    #[arg(long)]
    pub(crate) region: Option<String>,
    /// Where to listen for other nodes.
    #[arg(long, value_name = "MULTIADDR")]
    pub(crate) listen: Vec<String>,
    /// Where the HTTP API listens.
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) api_listen: Option<String>,
}

impl Node {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        match self {
            Self::Init(args) => {
                let made = args.init()?;
                line(format!("made {}", made.display()));
                line(format!("run it: mesh30k node run --config {}", made.display()));
                Ok(())
            }
            Self::Run { config, settings } => run(&layers(Some(&config), &settings)?.finish()?),
            Self::Identity { config } => identity(session, &layers(Some(&config), &[])?.finish()?),
            Self::Rotate { config } => {
                let config = layers(Some(&config), &[])?.finish()?;
                rotate::rotate(session, &config, &keys_of(&config)?)
            }
            Self::Recover(step) => step.run(session),
            Self::Config { explain: true, .. } => {
                lines(explain().trim_end());
                Ok(())
            }
            Self::Config { config, .. } => {
                let config = layers(config.as_deref(), &[])?.finish()?;
                if session.wants_json() {
                    return json(&config);
                }
                lines(toml::to_string(&config)?.trim_end());
                Ok(())
            }
        }
    }
}

/// What others have to know of a node; works while it runs.
#[derive(Serialize)]
struct IdentityRow {
    peer: String,
    account: AccountId,
    host_key: PublicKey,
    validator_key: PublicKey,
}

/// The folder with a node's keys, which is there.
fn keys_of(config: &Config) -> Result<PathBuf> {
    let keys = datadir::keys_of(&config.node.data_dir);
    if !keys.is_dir() {
        bail!("there are no keys at {}; `mesh30k node init` makes a node's folder with its keys", keys.display());
    }
    Ok(keys)
}

fn identity(session: &Session, config: &Config) -> Result<()> {
    let identity = NodeIdentity::load_or_create(&keys_of(config)?)?;
    let row = IdentityRow {
        peer: identity.transport()?.public().to_peer_id().to_string(),
        account: KeyPolicy::single(identity.account().public()).account(),
        host_key: identity.host_keys().newest().host().public(),
        validator_key: identity.validator().public(),
    };
    if session.wants_json() {
        return json(&row);
    }
    line(format!("peer           {}", row.peer));
    line(format!("account        {}", row.account));
    line(format!("host key       {}", row.host_key));
    line(format!("validator key  {}", row.validator_key));
    Ok(())
}

impl InitArgs {
    /// The configuration file of the node's folder, there or to be made; refused when the folder is that of a node of another network.
    pub(crate) fn config_path(&self) -> Result<PathBuf> {
        let network = NetworkFile::read(&self.network)?;
        let folder = self.folder(&network)?;
        let (config, genesis) = (folder.join(CONFIG_FILE), folder.join(GENESIS_FILE));
        if config.exists() && genesis.exists() {
            let own: Genesis = read_json(&genesis, GENESIS_BYTES_MAX, "a genesis")?;
            if own.hash() != network.genesis().hash() {
                let shown = folder.display();
                return Err(UsageError(format!(
                    "the node in {shown} belongs to another network of the name {}; choose another folder with --dir",
                    own.chain
                ))
                .into());
            }
        }
        Ok(config)
    }

    fn folder(&self, network: &NetworkFile) -> Result<PathBuf> {
        if let Some(dir) = &self.dir {
            return Ok(std::path::absolute(dir)?);
        }
        let (xdg, home) = (std::env::var("XDG_DATA_HOME").ok(), std::env::var("HOME").ok());
        Ok(datadir::default_path(network.genesis().chain.as_str(), xdg.as_deref(), home.as_deref())?)
    }

    /// Makes the node's folder; an existing configuration is never overwritten.
    pub(crate) fn init(&self) -> Result<PathBuf> {
        let network = NetworkFile::read(&self.network)?;
        // Whatever the time: founders make their nodes before the network starts.
        network.verify_signatures()?;
        let folder = self.folder(&network)?;
        let config = folder.join(CONFIG_FILE);
        if config.exists() {
            bail!("{} exists already; run it with `mesh30k node run --config {0}`", config.display());
        }
        let text = self.compose(&network, &folder)?;
        let data = DataDir::open(&folder)?;
        let identity = NodeIdentity::load_or_create(&data.keys())?;
        fs::write(folder.join(GENESIS_FILE), serde_json::to_vec_pretty(network.genesis())?)
            .with_context(|| format!("writing {}", folder.join(GENESIS_FILE).display()))?;
        // Last: a folder with a configuration is complete.
        write_new(&config, &text)?;
        line(format!("account {}", KeyPolicy::single(identity.account().public()).account()));
        line(format!("peer id {}", identity.transport()?.public().to_peer_id()));
        Ok(config)
    }

    fn compose(&self, network: &NetworkFile, folder: &Path) -> Result<String> {
        let path = |path: PathBuf| Value::Text(path.display().to_string());
        let mut settings =
            vec![("network.genesis", path(folder.join(GENESIS_FILE))), ("node.data_dir", path(folder.to_owned()))];
        settings.extend(network.settings());
        if let Some(agents) = self.agents {
            settings.push(("agents.count", Value::Integer(i64::from(agents))));
        }
        if let Some(region) = &self.region {
            settings.push(("node.region", Value::Text(region.clone())));
        }
        let defaults = Layers::new().finish()?;
        let usual = defaults.p2p.listen.first().and_then(|address| address.rsplit('/').next()?.parse().ok());
        if !self.listen.is_empty() {
            settings.push(("p2p.listen", Value::List(self.listen.clone())));
        } else if let Some(port) = usual.and_then(|usual| other_port(Ipv4Addr::UNSPECIFIED, usual)) {
            settings.push(("p2p.listen", Value::List(vec![format!("/ip4/0.0.0.0/tcp/{port}")])));
        }
        if let Some(address) = &self.api_listen {
            settings.push(("api.listen", Value::Text(address.clone())));
        } else if let Some(port) = other_port(Ipv4Addr::LOCALHOST, defaults.api.listen.port()) {
            note(format_args!("Port {} is taken: this node's API is at 127.0.0.1:{port}.", defaults.api.listen.port()));
            settings.push(("api.listen", Value::Text(format!("127.0.0.1:{port}"))));
        }
        Ok(compose(&settings)?)
    }
}

/// The next free port, when somebody listens at the usual one, as another node on this machine does.
fn other_port(address: Ipv4Addr, usual: u16) -> Option<u16> {
    let is_free = |port: &u16| TcpListener::bind((address, *port)).is_ok();
    if is_free(&usual) { None } else { (usual..usual.saturating_add(PORTS)).find(is_free) }
}

fn write_new(path: &Path, text: &str) -> Result<()> {
    let file = OpenOptions::new().write(true).create_new(true).mode(0o644).open(path);
    file.and_then(|mut file| file.write_all(text.as_bytes())).with_context(|| format!("writing {}", path.display()))
}

/// Defaults, file, environment, flags.
pub(crate) fn layers(config: Option<&Path>, settings: &[String]) -> Result<Layers> {
    let mut layers = Layers::new();
    if let Some(path) = config {
        layers = layers.file(path)?;
    }
    // Variables that are not text can't be ours.
    let variables =
        std::env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    layers = layers.variables(variables)?;
    for setting in settings {
        let pair = setting.split_once('=');
        let (key, value) = pair.ok_or_else(|| UsageError(format!("--set takes KEY=VALUE, not `{setting}`")))?;
        layers = layers.flag("--set", key, value)?;
    }
    Ok(layers)
}

/// Runs a node until Ctrl-C or SIGTERM; a second signal ends the process at once.
pub(crate) fn run(config: &Config) -> Result<()> {
    telemetry::init(&config.log, std::env::var("RUST_LOG").ok().as_deref())?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .on_thread_start(priority::give_way)
        .build()
        .context("starting the runtime")?;
    let ended = runtime.block_on(async {
        let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
        // Registration may have to wait for validators; leaving must not.
        // A node goes on whoever reads what it says.
        let out = Lines::to(std::io::stdout())?;
        let started = tokio::select! {
            started = RunningNode::start(config, Arc::new(move |text: &str| out.line(text))) => Some(started?),
            () = asked_to_end(&mut interrupt, &mut terminate) => None,
        };
        let Some(node) = started else { return Ok(()) };
        asked_to_end(&mut interrupt, &mut terminate).await;
        tokio::select! {
            () = node.shutdown() => {}
            () = asked_to_end(&mut interrupt, &mut terminate) => {}
        }
        Ok(())
    });
    flush_log();
    ended
}

async fn asked_to_end(interrupt: &mut Signal, terminate: &mut Signal) {
    tokio::select! {
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
    }
}
