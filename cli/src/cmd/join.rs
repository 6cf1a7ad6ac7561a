//! `mesh30k join`: one command to be a part of a mesh.

mod narrator;
mod progress;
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

use self::narrator::Narrator;
use self::screen::Screen;
use self::source::Source;
use super::node::{self, NodeArgs};
use crate::diagnosis::facts::{Disk, Keys, Port};
use crate::diagnosis::{Finding, State, checks};
use crate::exit::UsageError;
use crate::joined::Joined;
use crate::node_folder::NodeFolder;
use crate::output::sentence;
use crate::session::Session;

/// Agents of a node that is told no number, at most: of a newcomer's eight places some stay for its owner's own.
const WORKERS_MAX: usize = 4;
/// Peers of a bootstrap node: with its database they fit the 1,024 files that a process may usually open.
const BOOTSTRAP_PEERS: usize = 512;

const HELP: &str = "\
Examples:
  mesh30k join network.json
  mesh30k join https://example.org/network.json --region KE --set tasks.parallel=1
  mesh30k join

Flags are kept in the node's configuration. Without --agents it hosts one a core, at most 4.";

/// Make a node if there is none, join a network and run until Ctrl-C.
#[derive(Args)]
#[command(after_help = HELP)]
pub(crate) struct Join {
    /// A network file, its URL, or the name of a network this program was built with; the network joined last when not given.
    network: Option<String>,
    #[command(flatten)]
    node: NodeArgs,
    /// Be a way in for newcomers and a relay between homes, and host no agents.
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
            let reason = format!("it runs already, as pid {pid}, and stays as it is; stop it to change its settings");
            screen.finding(&State::Ok.of("node", reason));
            return Ok(());
        }
        let settings = self.settings(&folder, &network)?;
        let config = self.config(&folder, settings.clone())?;
        pass(screen, &checks::disk(&Disk::look(&config)?, None))?;
        pass(screen, &checks::ports(&Port::look(&config, false)))?;
        let account = KeyPolicy::single(folder.write(&network, &settings)?.account().public()).account();
        pass(screen, &checks::keys(&Keys::look(&config)))?;
        let announced = Joined { folder: folder.clone(), api: config.api.listen }.announce();
        if let Err(error) = &announced {
            let reason = format!("other commands will not find it ({}); name it with --api", sentence(error));
            screen.finding(&State::Warn.of("node", reason));
        }
        let is_found = announced.is_ok() && !session.asks_elsewhere();
        let narrator = Narrator { screen: screen.clone(), config: config.clone(), network, folder, account, is_found };
        // Ends with the process: Ctrl-C does not wait for a diagnosis.
        thread::Builder::new().name("narrator".into()).spawn(move || narrator.run()).context("starting a thread")?;
        node::run(&config, Arc::new(|_| {}))?;
        screen.text("\nStopped. `mesh30k join` goes on from here.");
        Ok(())
    }

    /// The network that is meant and the folder of its node, once the file is found fit for both.
    fn find(&self, screen: &Screen) -> Result<(NodeFolder, NetworkFile)> {
        let dir = self.node.dir.as_deref();
        let (folder, network, source) = if self.network.is_none()
            && let Some(folder) = Joined::folder_or(dir)?
            && let Some(network) = folder.network()?
        {
            (folder, network, None)
        } else {
            let source = Source::named(self.network.as_deref())?;
            let network = source.read()?;
            (NodeFolder::of(dir, &network)?, network, Some(source))
        };
        screen.text(&format!("Joining {}", network.genesis().chain));
        folder.admit(&network)?;
        let known = folder.network()?;
        pass(screen, &checks::network(&network, known.as_ref() == Some(&network), TimeMs(wall_ms())))?;
        let fingerprint = network.fingerprint();
        screen.finding(&if known.is_none() && source.is_some_and(|source| source.is_unprotected()) {
            State::Warn.of("fingerprint", format!("{fingerprint} came without TLS; compare it with the operators' own"))
        } else {
            State::Ok.of("fingerprint", fingerprint)
        });
        Ok((folder, network))
    }

    /// What the node's configuration file is to say.
    fn settings(&self, folder: &NodeFolder, network: &NetworkFile) -> Result<Layers> {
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

    /// What the node runs with. Refused is what would hide it from other commands.
    fn config(&self, folder: &NodeFolder, settings: Layers) -> Result<Config> {
        let layers = self.node.over(node::with_environment(settings)?)?;
        // On a terminal the log would drown the steps.
        let is_quiet = layers.origin("log.level") == Origin::Default && std::io::stderr().is_terminal();
        let mut config = layers.finish()?;
        if is_quiet {
            config.log.level = "error".to_owned();
        }
        if config.api.listen.port() == 0 {
            bail!(UsageError("other commands can't find an API at port 0; name a port with --api-listen".into()));
        }
        let (data, own) = (config.node.data_dir.as_path(), folder.path());
        let [real_data, real_own] = [data, own].map(|path| path.canonicalize().unwrap_or_else(|_| path.to_owned()));
        if real_data != real_own {
            let (data, own) = (data.display(), own.display());
            bail!(UsageError(format!("node.data_dir is {data}, the node's folder is {own}; correct it, or --dir")));
        }
        Ok(config)
    }
}

/// Shows a finding, or ends with it when it is a failure.
fn pass(screen: &Screen, finding: &Finding) -> Result<()> {
    if finding.state == State::Fail {
        bail!("{}", finding.reason);
    }
    screen.finding(finding);
    Ok(())
}
