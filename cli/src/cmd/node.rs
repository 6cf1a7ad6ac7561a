//! `mesh30k node`: make, run and configure one node.

mod backup;
mod rotate;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, Result, bail};
use clap::{Args, Subcommand};
use mesh30k_config::datadir;
use mesh30k_config::{Config, Layers, NetworkFile, explain};
use mesh30k_keys::identity::NodeIdentity;
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::types::AccountId;
use mesh30k_node::node::{Node as RunningNode, Progress};
use mesh30k_runtime::output::{Lines, flush_log};
use mesh30k_runtime::{priority, telemetry};
use serde::Serialize;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::cmd::recover::Recover;
use crate::exit::UsageError;
use crate::node_folder::NodeFolder;
use crate::output::{json, line, lines};
use crate::session::Session;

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
    /// Keys, settings and agents' state in one file; the node may run.
    #[command(after_help = "Example: mesh30k node backup --config node.toml --out node.backup")]
    Backup {
        /// Its configuration.
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
        /// A file that is not there yet.
        #[arg(long, value_name = "FILE")]
        out: PathBuf,
    },
    /// Verify a backup and make the node's folder of it again.
    #[command(after_help = "Example: mesh30k node restore node.backup --dir restored")]
    Restore {
        /// What `node backup` wrote.
        backup: PathBuf,
        /// An empty or new folder.
        #[arg(long, value_name = "DIR")]
        dir: PathBuf,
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
    network: PathBuf,
    #[command(flatten)]
    node: NodeArgs,
}

/// Where a node lies, and what is to stand in its configuration.
#[derive(Args, Clone)]
pub(crate) struct NodeArgs {
    /// The node's folder; one per network in the data directory when not given.
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: Option<PathBuf>,
    /// Agents to host.
    #[arg(long)]
    agents: Option<u32>,
    /// Where the machine stands: two letters of ISO 3166.
    #[arg(long)]
    region: Option<String>,
    /// Where to listen for other nodes.
    #[arg(long, value_name = "MULTIADDR")]
    listen: Vec<String>,
    /// Where the HTTP API listens.
    #[arg(long, value_name = "ADDRESS")]
    api_listen: Option<String>,
    /// Writes one key into the node's configuration; may be repeated.
    #[arg(long = "set", value_name = "KEY=VALUE")]
    settings: Vec<String>,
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
            Self::Run { config, settings } => {
                // A node goes on whoever reads what it says.
                let out = Lines::to(std::io::stdout())?;
                run(&layers(Some(&config), &settings)?.finish()?, Arc::new(move |text: &str| out.line(text)))
            }
            Self::Identity { config } => identity(session, &layers(Some(&config), &[])?.finish()?),
            Self::Rotate { config } => {
                let config = layers(Some(&config), &[])?.finish()?;
                rotate::rotate(session, &config, &keys_of(&config)?)
            }
            Self::Backup { config, out } => backup::backup(session, &config, &out),
            Self::Restore { backup, dir } => backup::restore(session, &backup, &dir),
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
    /// Makes the node's folder; an existing configuration is never overwritten.
    fn init(&self) -> Result<PathBuf> {
        let network = NetworkFile::read(&self.network)?;
        // Whatever the time: founders make their nodes before the network starts.
        network.verify_signatures()?;
        let folder = NodeFolder::of(self.node.dir.as_deref(), &network)?;
        let config = folder.config_file();
        if config.exists() {
            bail!("{} exists already; run it with `mesh30k node run --config {0}`", config.display());
        }
        let identity = folder.write(&network, &self.node.settings(&folder, &network)?)?;
        line(format!("account {}", KeyPolicy::single(identity.account().public()).account()));
        line(format!("peer id {}", identity.transport()?.public().to_peer_id()));
        Ok(config)
    }
}

impl NodeArgs {
    /// What the folder's configuration is to say: the flags, over what it says by itself.
    pub(crate) fn settings(&self, folder: &NodeFolder, network: &NetworkFile) -> Result<Layers> {
        folder.with_free_ports(self.over(folder.settings(network)?)?)
    }

    /// The flags, over other layers.
    pub(crate) fn over(&self, mut layers: Layers) -> Result<Layers> {
        for (flag, key, value) in [
            ("--agents", "agents.count", self.agents.map(|agents| agents.to_string())),
            ("--region", "node.region", self.region.clone()),
            ("--listen", "p2p.listen", (!self.listen.is_empty()).then(|| self.listen.join(","))),
            ("--api-listen", "api.listen", self.api_listen.clone()),
        ] {
            if let Some(value) = value {
                layers = layers.flag(flag, key, &value)?;
            }
        }
        with_flags(layers, &self.settings)
    }
}

/// Defaults, file, environment, flags.
pub(crate) fn layers(config: Option<&Path>, settings: &[String]) -> Result<Layers> {
    let mut layers = Layers::new();
    if let Some(path) = config {
        layers = layers.file(path)?;
    }
    with_flags(with_environment(layers)?, settings)
}

pub(crate) fn with_environment(layers: Layers) -> Result<Layers> {
    // Variables that are not text can't be ours.
    let variables =
        std::env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    Ok(layers.variables(variables)?)
}

fn with_flags(mut layers: Layers, settings: &[String]) -> Result<Layers> {
    for setting in settings {
        let pair = setting.split_once('=');
        let (key, value) = pair.ok_or_else(|| UsageError(format!("--set takes KEY=VALUE, not `{setting}`")))?;
        layers = layers.flag("--set", key, value)?;
    }
    Ok(layers)
}

/// Runs a node until Ctrl-C or SIGTERM; a second signal ends the process at once.
pub(crate) fn run(config: &Config, progress: Progress) -> Result<()> {
    telemetry::init(&config.log, std::env::var("RUST_LOG").ok().as_deref())?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .on_thread_start(priority::give_way)
        .build()
        .context("starting the runtime")?;
    let ended = runtime.block_on(async {
        let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
        // Registration may have to wait for validators; leaving must not.
        let started = tokio::select! {
            started = RunningNode::start(config, progress) => Some(started?),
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
