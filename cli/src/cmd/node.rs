//! `mesh30k node`: creates, runs and configures a node.

pub(crate) mod background;
mod backup;
pub(crate) mod blob;
pub(crate) mod config;
mod data;
pub(crate) mod disk_space;
mod export;
mod jobs;
mod leave;
mod logs;
pub(crate) mod mcp;
mod profile;
mod recover;
mod resources;
mod rotate;
mod runtime;
mod service;
pub(crate) mod timekeeping;
mod token;
mod update;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, Result, bail};
use clap::{Args, Subcommand};
use mesh30k_arrival_core::hosted::Emulation;
use mesh30k_emulator::{Replay, ReplayEmulator, ReplayedEnvironment};
use mesh30k_home::config::{AgentSettings, Config, Layers, NetworkFile, datadir};
use mesh30k_home::keys::identity::NodeIdentity;
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::types::AccountId;
use mesh30k_node::{Node as RunningNode, Progress, data_format};
use mesh30k_runtime::output::flush_log;
use mesh30k_runtime::telemetry;
use mesh30k_terminal::sentence;
use mesh30k_text::CommandLine;
use serde::Serialize;
use serde_json::json;

use self::recover::Recover;
pub(crate) use self::update::version_to_report;
use crate::claim::{self, Claim};
use crate::damage;
use crate::exit::UsageError;
use crate::joined::{JoinedNode, NodePlace};
use crate::node_dir::NodeDir;
use crate::output::note;
use crate::render::{Feed, Output};
use crate::session::Session;
use crate::signal::Signals;

const RESOURCES_HELP: &str = "Example: mesh30k node resources

To change a limit, use `node config set resources.cores 2` and restart the node.
`node config --explain` lists all limits.";

/// Create, run and configure a node.
#[derive(Subcommand)]
pub(crate) enum Node {
    /// Run a node until Ctrl-C.
    #[command(after_help = "Examples:\n  \
        mesh30k node run\n  \
        mesh30k node run --config /etc/mesh30k/node.toml")]
    Run {
        #[command(flatten)]
        place: NodePlace,
        /// Override a configuration key, taking precedence over the file and the environment; can
        /// be repeated.
        #[arg(long = "set", value_name = "KEY=VALUE")]
        settings: Vec<String>,
    },
    /// Stop the node, whether it runs in the background, in a terminal or as a service.
    #[command(after_help = "Example: mesh30k node stop")]
    Stop {
        #[command(flatten)]
        place: NodePlace,
    },
    /// Keep the node running in the background, after logout and reboot.
    Service(service::Service),
    /// Show the node's event log of recent state changes.
    Logs(logs::Logs),
    /// List or stop the jobs that run or wait on this machine.
    Jobs(jobs::Jobs),
    /// Finish the running jobs and take no new ones, for example before a reboot.
    Drain(jobs::Drain),
    /// Take jobs again after a drain, including those that you have stopped.
    #[command(after_help = "Example: mesh30k node resume")]
    Resume,
    /// Leave the validator set of a public network, and wait until it is safe to stop the node.
    #[command(after_help = leave::HELP)]
    Leave(leave::Leave),
    /// Publish or show this node's name and contact.
    #[command(after_help = profile::HELP)]
    Profile(profile::Profile),
    /// Update this program to the latest signed release.
    Update(update::Update),
    /// Offer directories of this machine to native jobs as data sets.
    #[command(subcommand)]
    Data(data::Data),
    /// Store, share and replicate files and directories.
    #[command(subcommand)]
    Blob(blob::Blob),
    /// Manage the tokens (API keys) with which other programs use the node's API.
    #[command(subcommand)]
    Token(token::Token),
    /// Run a Model Context Protocol (MCP) server for AI assistants.
    Mcp(mcp::Mcp),
    /// Show the effective configuration, document all keys, or change one.
    Config(config::Configure),
    /// Show the limits on CPU cores and memory, and what the node offers to other nodes.
    ///
    /// Asks the running node. With --dir or --config, reads this machine directly instead.
    #[command(after_help = RESOURCES_HELP)]
    Resources {
        #[command(flatten)]
        place: NodePlace,
    },
    /// Back up a node with its keys, agents, plans and tasks; the node can keep running.
    ///
    /// The backup also contains the ledger. --passphrase-file or MESH30K_PASSPHRASE encrypts it.
    #[command(after_help = "Example: mesh30k node backup --out node.backup")]
    Backup {
        #[command(flatten)]
        place: NodePlace,
        /// Output file, which must not exist yet, or - for stdout.
        #[arg(long, short, value_name = "FILE")]
        out: PathBuf,
    },
    /// Verify a backup and restore a node's data directory from it.
    #[command(after_help = "Example: mesh30k node restore node.backup --dir restored")]
    Restore {
        /// File written by `node backup`.
        backup: PathBuf,
        /// Directory to restore into, which must be new or empty
        /// [default: the network's usual directory]
        #[arg(long, value_name = "DIR")]
        dir: Option<PathBuf>,
        /// Confirm that the mesh has no other member, so that the node does not wait for one.
        #[arg(long)]
        only_member: bool,
        /// Members, tokens and other grants that stay valid: all, none, or a list such as
        /// member:ben,token:editor [default: ask]
        #[arg(long, value_name = "NAMES", value_delimiter = ',')]
        keep: Vec<String>,
    },
    /// Show a node's peer ID, account and public keys.
    #[command(after_help = "Example: mesh30k node identity")]
    Identity {
        #[command(flatten)]
        place: NodePlace,
    },
    /// Rotate a node's host and agent keys, or its validator key, without a restart.
    #[command(after_help = "Examples:\n  \
        mesh30k node rotate\n  \
        mesh30k node rotate validator")]
    Rotate {
        /// The keys to replace; the account key never changes.
        #[arg(value_enum, default_value = "host")]
        kind: rotate::Kind,
        #[command(flatten)]
        place: NodePlace,
    },
    /// Create a node's data directory with keys, genesis and configuration.
    #[command(
        after_help = "Example: mesh30k node init --network network.json --agents 10 --region KE"
    )]
    Init(InitArgs),
    /// Recover a mesh or a network that has halted or lost its validator majority.
    Recover(Recover),
    /// Export a stopped node's ledger state with its proof of finality, or an accounting journal.
    Export(export::Export),
    /// Initialise a new node from an exported state instead of syncing every block.
    Import(export::Import),
}

/// Arguments of `mesh30k node init`.
#[derive(Args, Clone)]
pub(crate) struct InitArgs {
    /// Network file with the chain's genesis and bootstrap addresses.
    #[arg(long, value_name = "FILE")]
    network: PathBuf,
    #[command(flatten)]
    node: NodeArgs,
}

/// The location and initial configuration of a node.
#[derive(Args, Clone)]
pub(crate) struct NodeArgs {
    /// Data directory of the node [default: one directory per network in the user's data directory]
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: Option<PathBuf>,
    /// Number of agents to host.
    #[arg(long)]
    agents: Option<u32>,
    /// Country of this machine, for carbon figures (ISO 3166 alpha-2)
    /// [default: the country of its time zone]
    #[arg(long)]
    region: Option<String>,
    /// Who may run native programs on this machine: all, none, or member names or accounts,
    /// separated by commas.
    #[arg(long, value_name = "WHO")]
    native_jobs: Option<String>,
    /// Volunteer as a hub of a public network; needs a public address.
    #[arg(long)]
    hub: bool,
    /// Address to listen on for peer-to-peer connections.
    #[arg(long, value_name = "MULTIADDR")]
    listen: Vec<String>,
    /// Address to listen on for the HTTP API.
    #[arg(long, value_name = "ADDRESS")]
    api_listen: Option<String>,
    /// Set a key in the node's configuration file; can be repeated.
    #[arg(long = "set", value_name = "KEY=VALUE")]
    settings: Vec<String>,
}

impl Node {
    pub(crate) fn run(self, session: &Session) -> Result<Output> {
        match self {
            Self::Init(args) => args.init(),
            Self::Run { place, settings } => {
                run_configured(&place.repaired_config_file()?, &settings)
            }
            Self::Stop { place } => background::stop(&place.unmigrated_folder()?),
            Self::Identity { place } => {
                identity(&layers(Some(&place.config_file()?), &[])?.finish()?)
            }
            Self::Rotate { kind, place } => {
                let config = layers(Some(&place.config_file()?), &[])?.finish()?;
                kind.rotate(&config, &keys_of(&config)?)
            }
            Self::Backup { place, out } => backup::backup(session, &place.config_file()?, &out),
            Self::Restore {
                backup,
                dir,
                only_member,
                keep,
            } => backup::restore(session, &backup, dir.as_deref(), only_member, &keep),
            Self::Resources { place } => {
                let config = if place.is_given() {
                    Some(place.config_file()?)
                } else {
                    None
                };
                resources::show(session, config.as_deref())
            }
            Self::Service(command) => command.run(),
            Self::Logs(command) => command.run(session),
            Self::Jobs(command) => command.run(session),
            Self::Drain(command) => command.run(session),
            Self::Resume => jobs::resume(session),
            Self::Leave(command) => command.run(session),
            Self::Profile(command) => command.run(session),
            Self::Update(command) => command.run(),
            Self::Data(command) => command.run(session),
            Self::Blob(command) => command.run(session),
            Self::Token(command) => command.run(session),
            Self::Mcp(command) => command.run(session),
            Self::Recover(command) => command.run(session),
            Self::Export(command) => command.run(),
            Self::Import(command) => command.run(),
            Self::Config(command) => command.run(),
        }
    }
}

/// Runs `mesh30k node run`, and makes the node the default of other commands.
fn run_configured(file: &Path, settings: &[String]) -> Result<Output> {
    let config = layers(Some(file), settings)?.finish()?;
    let joined = JoinedNode {
        folder: NodeDir::with_config(&config.node.data_dir, file)?,
        api: config.api.listen,
        is_temporary: false,
    };

    // Refuse a data directory of a newer format before writing the claim into it. It may differ
    // from the directory of the configuration file.
    data_format::inspect(joined.folder.path())?;
    // A node that was set up by hand has no claim.
    if matches!(Claim::of(&joined.folder), Ok(Some(_)))
        && let Some(moved) = claim::take(&joined.folder, None)?
    {
        note(format_args!("Warning: {moved}"));
    }

    // A local testnet announces its nodes itself.
    let is_new_default =
        !config.harness.enabled && joined.api.port() != 0 && joined.folder.holder().is_none();
    if is_new_default && let Err(error) = joined.announce() {
        note(format_args!(
            "Other commands cannot discover this node ({}); pass --api to them.",
            sentence(&error)
        ));
    }

    let feed = Feed::open()?;
    let report = move |text: &str| {
        let mut out = Output::new(&json!({ "message": text }));
        out.lines(text.lines());
        feed.emit(out);
    };
    run(&config, Arc::new(report))?;
    Ok(Output::empty())
}

/// A node's public identity. It can be read while the node runs.
#[derive(Serialize)]
struct IdentityRow {
    peer: String,
    account: AccountId,
    host_key: PublicKey,
    validator_key: PublicKey,
}

/// Returns the node's key directory. Fails if it does not exist, or if the node has another data
/// format.
fn keys_of(config: &Config) -> Result<PathBuf> {
    data_format::check(&config.node.data_dir)?;
    let keys = datadir::keys_of(&config.node.data_dir);
    if !keys.is_dir() {
        bail!(
            "no keys found at {}; create the node with `mesh30k node init`",
            keys.display()
        );
    }
    Ok(keys)
}

fn identity(config: &Config) -> Result<Output> {
    let identity = NodeIdentity::load(&keys_of(config)?)?;
    let row = IdentityRow {
        peer: identity.transport()?.public().to_peer_id().to_string(),
        account: KeyPolicy::single(identity.account().public()).account(),
        host_key: identity.host_keys().newest().host().public(),
        validator_key: identity.validator().public(),
    };

    let mut out = Output::new(&row);
    out.line(format!("peer           {}", row.peer));
    out.line(format!("account        {}", row.account));
    out.line(format!("host key       {}", row.host_key));
    out.line(format!("validator key  {}", row.validator_key));
    Ok(out)
}

impl InitArgs {
    /// Creates the node's data directory. Never overwrites an existing configuration.
    fn init(&self) -> Result<Output> {
        let network = NetworkFile::read(&self.network)?;
        // Skip the validity period check, because founders create their nodes before the network
        // starts.
        network.verify_signatures()?;

        let folder = NodeDir::of(self.node.dir.as_deref(), network.genesis().chain)?;
        let config = folder.config_file();
        let start = CommandLine::new("mesh30k node run --config").path(&config);
        if config.exists() {
            bail!(
                "{} already exists; run the node with `{start}`",
                config.display()
            );
        }

        let identity = folder.write(&network, &self.node.settings(&folder, &network)?)?;
        let account = KeyPolicy::single(identity.account().public()).account();
        let peer = identity.transport()?.public().to_peer_id().to_string();

        let config = config.to_string_lossy();
        let mut out = Output::new(&json!({ "account": account, "peer": peer, "config": config }));
        out.line(format!("account {account}"));
        out.line(format!("peer id {peer}"));
        out.line(format!("created {config}"));
        out.line(format!("run it: {start}"));
        Ok(out)
    }
}

impl NodeArgs {
    /// Returns the settings to save: the directory's existing settings, overridden by the flags.
    pub(crate) fn settings(&self, folder: &NodeDir, network: &NetworkFile) -> Result<Layers> {
        let settings = self.over(folder.settings(network)?)?;
        config::check_consent(&settings.clone().finish()?.native, network.genesis().kind())?;
        folder.with_free_ports(settings, network)
    }

    /// Returns these flags with a further `--set` for each key and value.
    pub(crate) fn with_settings(&self, more: impl Iterator<Item = (&'static str, String)>) -> Self {
        let mut args = self.clone();
        args.settings
            .extend(more.map(|(key, value)| format!("{key}={value}")));
        args
    }

    /// Applies the flags on top of `layers`.
    pub(crate) fn over(&self, mut layers: Layers) -> Result<Layers> {
        for (flag, key, value) in self.named_flags() {
            layers = layers.flag(flag, key, &value)?;
        }
        with_flags(layers, &self.settings)
    }

    /// Returns all flags as values of `--set`.
    pub(crate) fn to_settings(&self) -> Vec<String> {
        let named = self.named_flags();
        let named = named.map(|(_, key, value)| format!("{key}={value}"));
        named.chain(self.settings.iter().cloned()).collect()
    }

    /// Returns the name, the configuration key and the value of each given flag other than `--set`.
    fn named_flags(&self) -> impl Iterator<Item = (&'static str, &'static str, String)> {
        let flags = [
            (
                "--agents",
                "agents.count",
                self.agents.map(|agents| agents.to_string()),
            ),
            ("--region", "node.region", self.region.clone()),
            (
                "--native-jobs",
                config::NATIVE_ALLOW,
                self.native_jobs.clone(),
            ),
            (
                "--listen",
                "p2p.listen",
                (!self.listen.is_empty()).then(|| self.listen.join(",")),
            ),
            ("--hub", "p2p.hub", self.hub.then(|| "true".to_owned())),
            ("--api-listen", "api.listen", self.api_listen.clone()),
        ];

        flags
            .into_iter()
            .filter_map(|(flag, key, value)| Some((flag, key, value?)))
    }
}

/// Loads the configuration layers in increasing precedence: defaults, file, environment, flags.
pub(crate) fn layers(config: Option<&Path>, settings: &[String]) -> Result<Layers> {
    let mut layers = Layers::new();
    if let Some(path) = config {
        layers = layers.file(path)?;
    }
    with_flags(with_environment(layers)?, settings)
}

pub(crate) fn with_environment(layers: Layers) -> Result<Layers> {
    // Skip variables that are not UTF-8; they cannot be mesh30k settings.
    let variables = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    Ok(layers.variables(variables)?)
}

fn with_flags(mut layers: Layers, settings: &[String]) -> Result<Layers> {
    for setting in settings {
        let pair = setting.split_once('=');
        let (key, value) =
            pair.ok_or_else(|| UsageError(format!("--set takes KEY=VALUE, not `{setting}`")))?;
        layers = layers.flag("--set", key, value)?;
    }
    Ok(layers)
}

/// Returns the agent emulator for a local testnet node, or `None` if the node hosts real agents.
fn emulation(agents: &AgentSettings) -> Result<Emulation> {
    if !agents.replay {
        return Ok(None);
    }
    let replay = Replay::embedded().context("the delay measurements in this binary are damaged")?;
    let environment = ReplayedEnvironment::new(agents.seed, Arc::new(replay));
    Ok(Some(Arc::new(ReplayEmulator::new(
        environment,
        agents.classes.counts(agents.count),
    ))))
}

/// Runs a node until Ctrl-C, SIGTERM or SIGHUP; a second signal ends the process at once.
pub(crate) fn run(config: &Config, progress: Progress) -> Result<()> {
    disk_space::wait(config)?;
    damage::repair(&NodeDir::at(&config.node.data_dir)?)?;
    telemetry::init(&config.log, std::env::var("RUST_LOG").ok().as_deref())?;
    timekeeping::start()?;
    let gateway = mesh30k_publisher::Gateway::default();
    mesh30k_publisher::service::start(config, gateway.clone())?;

    let emulation = emulation(&config.agents)?;
    let runtime = runtime::start().context("starting the runtime")?;

    let ended = runtime.block_on(async {
        let mut signals = Signals::listen()?;
        // Handle shutdown signals during startup too. Startup can block until the validators
        // register the node.
        let started = tokio::select! {
            started = RunningNode::start(config, emulation, progress) => Some(started?),
            error = timekeeping::watch(&config.node.data_dir) => return Err(error),
            () = signals.next() => None,
        };
        let Some(node) = started else { return Ok(()) };
        gateway.open(node.api()).await;

        // This future may hold the data directory's lock, so it must outlive the shutdown.
        let mut locked = std::pin::pin!(damage::keep_locked(&config.node.data_dir));
        let ended = tokio::select! {
            // Skip the graceful shutdown, which would write files to the data directory's old path.
            error = &mut locked => return Err(error),
            () = signals.next() => Ok(()),
            removed = node.removed() => Err(anyhow::Error::from(removed)),
            error = timekeeping::watch(&config.node.data_dir) => Err(error),
        };

        let shutdown = async {
            if ended.is_ok() && node.machine().has_jobs_with_checkpoints() {
                crate::output::note(
                    "Waiting for jobs to save their checkpoints. Press Ctrl-C to stop at once.",
                );
                node.machine().save_checkpoints().await;
            }
            jobs::warn_of_interruption(&node.machine().jobs());
            node.shutdown().await;
        };

        // A second signal cuts the shutdown short.
        tokio::select! {
            () = shutdown => {}
            () = signals.next() => {}
        }
        ended
    });

    runtime.block_on(gateway.close());
    flush_log();
    ended
}
