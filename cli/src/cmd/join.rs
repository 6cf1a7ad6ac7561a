//! `mesh30k join`: creates a node, joins a network and runs the node, in one command.

mod progress;
mod reporter;
mod screen;
mod source;

use std::io::IsTerminal as _;
use std::sync::Arc;
use std::thread;

use anyhow::{Context as _, Result, bail};
use clap::Args;
use mesh30k_config::{Config, Layers, NetworkFile, Origin};
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::types::TimeMs;
use mesh30k_runtime::clock::wall_ms;

use self::reporter::ProgressReporter;
use self::screen::Screen;
use self::source::Source;
use super::node::{self, NodeArgs};
use crate::diagnosis::facts::{Disk, Keys, Port};
use crate::diagnosis::{Finding, State, checks};
use crate::exit::UsageError;
use crate::joined::JoinedNode;
use crate::node_dir::NodeDir;
use crate::output::sentence;
use crate::session::Session;

/// Cap on the default number of built-in agents. A new node may host eight agents in total, so the rest are left for
/// attached agents.
const WORKERS_MAX: usize = 4;
/// Maximum number of peers of a bootstrap node. Keeps peer sockets plus database files below the usual limit of 1,024
/// file descriptors.
const BOOTSTRAP_PEERS: usize = 512;

const HELP: &str = "Examples:
  mesh30k join network.json
  mesh30k join https://example.org/network.json --region KE --set tasks.parallel=1
  mesh30k join

Flags are saved in the node's configuration file. Without --agents, the node
hosts one agent per CPU core, up to 4.";

/// Join a network and run a node, creating it if needed.
#[derive(Args)]
#[command(after_help = HELP)]
pub(crate) struct Join {
    /// Path or URL of a network file, or the name of a built-in network [default: the most recently joined network]
    network: Option<String>,
    #[command(flatten)]
    node: NodeArgs,
    /// Run as a bootstrap node and a relay for nodes behind NAT, without hosting agents.
    #[arg(long, conflicts_with = "agents")]
    bootstrap_node: bool,
}

impl Join {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        let screen = Screen::open(session.wants_json())?;
        let ended = self.join(session, &screen);
        screen.flush();
        ended
    }

    fn join(&self, session: &Session, screen: &Screen) -> Result<()> {
        let (folder, network) = self.find(screen)?;
        if let Some(pid) = folder.holder() {
            let reason =
                format!("already running as pid {pid}; nothing was changed; stop it first to change its settings");
            screen.finding(&State::Ok.of("node", reason));
            return Ok(());
        }
        let settings = self.settings(&folder, &network)?;
        let config = self.config(&folder, settings.clone())?;
        pass(screen, &checks::disk(&Disk::inspect(&config)?, None))?;
        pass(screen, &checks::ports(&Port::inspect(&config, false)))?;
        let account = KeyPolicy::single(folder.write(&network, &settings)?.account().public()).account();
        pass(screen, &checks::keys(&Keys::inspect(&config)))?;
        let announced = JoinedNode { folder: folder.clone(), api: config.api.listen }.announce();
        if let Err(error) = &announced {
            let reason = format!("other commands cannot discover this node ({}); pass --api to them", sentence(error));
            screen.finding(&State::Warn.of("node", reason));
        }
        let is_default_node = announced.is_ok() && !session.uses_other_node();
        let reporter = ProgressReporter {
            screen: screen.clone(),
            config: config.clone(),
            network,
            folder,
            account,
            is_default_node,
        };
        // The thread is detached, so that Ctrl-C does not wait for a running diagnosis.
        thread::Builder::new().name("narrator".into()).spawn(move || reporter.run()).context("starting a thread")?;
        node::run(&config, Arc::new(|_| {}))?;
        screen.text("\nStopped. Run `mesh30k join` to resume.");
        Ok(())
    }

    /// Locates and validates the network file and the node's data directory. Fails if the directory holds a node from
    /// another network.
    fn find(&self, screen: &Screen) -> Result<(NodeDir, NetworkFile)> {
        let dir = self.node.dir.as_deref();
        let (folder, network, source) = if self.network.is_none()
            && let Some(folder) = JoinedNode::folder_or(dir)?
            && let Some(network) = folder.network()?
        {
            (folder, network, None)
        } else {
            let source = Source::named(self.network.as_deref())?;
            let network = source.read()?;
            (NodeDir::of(dir, &network)?, network, Some(source))
        };
        screen.text(&format!("Joining {}", network.genesis().chain));
        folder.check_network(&network)?;
        let known = folder.network()?;
        pass(screen, &checks::network(&network, known.as_ref() == Some(&network), TimeMs(wall_ms())))?;
        let fingerprint = network.fingerprint();
        screen.finding(&if known.is_none() && source.is_some_and(|source| source.is_unprotected()) {
            State::Warn.of("fingerprint", format!("{fingerprint} was downloaded without TLS; compare it with the fingerprint that the operators publish"))
        } else {
            State::Ok.of("fingerprint", fingerprint)
        });
        Ok((folder, network))
    }

    /// Returns the settings to write to the node's configuration file.
    fn settings(&self, folder: &NodeDir, network: &NetworkFile) -> Result<Layers> {
        let mut layers = self.node.settings(folder, network)?;
        let workers = thread::available_parallelism().map_or(1, usize::from).min(WORKERS_MAX);
        let mut unless_set = vec![("agents.count", workers), ("tasks.parallel", workers)];
        if self.bootstrap_node {
            layers = layers.flag("--bootstrap-node", "p2p.relay", "true")?;
            layers = layers.flag("--bootstrap-node", "agents.count", "0")?;
            unless_set.push(("p2p.max_peers", BOOTSTRAP_PEERS));
        }
        for (key, value) in unless_set {
            if layers.origin(key) == Origin::Default {
                layers = layers.flag("join", key, &value.to_string())?;
            }
        }
        Ok(layers)
    }

    /// Returns the effective configuration. Rejects settings that would stop other commands from finding the node.
    fn config(&self, folder: &NodeDir, settings: Layers) -> Result<Config> {
        let layers = self.node.over(node::with_environment(settings)?)?;
        // On a terminal, log output would obscure the progress lines.
        let is_quiet = layers.origin("log.level") == Origin::Default && std::io::stderr().is_terminal();
        let mut config = layers.finish()?;
        if is_quiet {
            config.log.level = "error".to_owned();
        }
        if config.api.listen.port() == 0 {
            bail!(UsageError(
                "other commands cannot find an API on port 0; choose a fixed port with --api-listen".into()
            ));
        }
        let (data, own) = (config.node.data_dir.as_path(), folder.path());
        let [real_data, real_own] = [data, own].map(|path| path.canonicalize().unwrap_or_else(|_| path.to_owned()));
        if real_data != real_own {
            let (data, own) = (data.display(), own.display());
            bail!(UsageError(format!(
                "node.data_dir is {data}, but the node's directory is {own}; correct the setting or --dir"
            )));
        }
        Ok(config)
    }
}

/// Prints a finding, or returns it as an error if it is a failure.
fn pass(screen: &Screen, finding: &Finding) -> Result<()> {
    if finding.state == State::Fail {
        bail!("{}", finding.reason);
    }
    screen.finding(finding);
    Ok(())
}
