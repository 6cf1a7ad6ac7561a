//! The steps that `init` and `join` share: describing a new member, writing the node's directory
//! and running the node.

use std::sync::Arc;
use std::thread;

use anyhow::{Context as _, Result, bail};
use mesh30k_api::diagnosis::{FindingKind as Kind, Severity};
use mesh30k_home::config::datadir::{self, DataDir};
use mesh30k_home::config::{Config, Layers, NetworkFile, Origin};
use mesh30k_home::keys::identity::NodeIdentity;
use mesh30k_ledger::features::topology::NodeRegistration;
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::types::{ChainId, Hash, MemberName, TimeMs};
use mesh30k_node::data_format;
use mesh30k_publisher::seat_token::SeatToken;
use mesh30k_resources::Monitor;
use mesh30k_runtime::clock::wall_ms;
use mesh30k_terminal::sentence;

use super::consent;
use super::log_place::LogPlace;
use super::region::RegionChoice;
use super::reporter::{ProgressReporter, RunMode};
use super::screen::Screen;
use super::test_network::apply_for_seat;
use crate::claim;
use crate::cmd::node::background::BackgroundNode;
use crate::cmd::node::{self, NodeArgs};
use crate::confirm::{is_confirmed, is_interactive};
use crate::diagnosis::checks;
use crate::diagnosis::facts::{Disk, Keys, Port};
use crate::exit::UsageError;
use crate::joined::JoinedNode;
use crate::machine::Machine;
use crate::node_dir::NodeDir;
use crate::render::Output;
use crate::session::Session;

/// Cap on the default number of built-in agents. A new node may host eight agents in total, so the
/// rest are left for attached agents.
const WORKERS_MAX: usize = 4;
/// Maximum number of peers of a bootstrap node. Keeps peer sockets plus database files below the
/// usual limit of 1,024 file descriptors.
const BOOTSTRAP_PEERS: usize = 512;
/// Memory that a temporary member keeps for its node.
const NODE_RESERVE_MIB: u64 = 512;
const BACKGROUND_QUESTION: &str =
    "Keep the node running in the background, so that you can use this terminal?";

/// The flags and the output of a command that runs a node.
pub(crate) struct Launch<'a> {
    session: &'a Session,
    pub(super) node: &'a NodeArgs,
    /// The name with which this machine enters a private mesh.
    pub(crate) name: MemberName,
    is_bootstrap_node: bool,
    /// Whether the node joins as a temporary member.
    pub(super) is_temporary: bool,
    /// Whether `--background` was given.
    pub(crate) wants_background: bool,
    /// The token with which the node applies to be a validator.
    pub(super) seat_token: Option<SeatToken>,
    /// Text to print once the node is ready, instead of the usual suggestions.
    pub(crate) instructions: Option<String>,
    pub(crate) screen: Screen,
}

/// A machine that is about to found or join a private mesh. Its data directory is locked until this
/// is dropped.
pub(crate) struct Newcomer {
    pub(crate) identity: NodeIdentity,
    /// The node publishes its addresses later, once it runs.
    pub(crate) registration: NodeRegistration,
    _data: DataDir,
}

impl<'a> Launch<'a> {
    pub(crate) fn new(
        session: &'a Session,
        node: &'a NodeArgs,
        name: Option<MemberName>,
        is_bootstrap_node: bool,
    ) -> Result<Self> {
        let name = name.unwrap_or_else(|| Machine::this().name.clone());
        let screen = Screen::open()?;
        Ok(Self {
            session,
            node,
            name,
            is_bootstrap_node,
            is_temporary: false,
            wants_background: false,
            seat_token: None,
            instructions: None,
            screen,
        })
    }

    /// Returns the node's directory: the one in `--dir`, or else the one that this machine claims
    /// for the network.
    pub(super) fn choose_folder(
        &self,
        chain: ChainId,
        invitation: Option<PublicKey>,
    ) -> Result<NodeDir> {
        let usual = NodeDir::of(self.node.dir.as_deref(), chain)?;
        if self.node.dir.is_some() {
            return Ok(usual);
        }
        // Invalid flags must leave no directory behind.
        self.node.over(node::with_environment(Layers::new())?)?;
        let (folder, finding) = claim::choose(&usual, invitation)?;
        if let Some(finding) = &finding {
            self.screen.finding(finding);
        }
        self.warn_of_second_node(&folder, chain);
        Ok(folder)
    }

    /// Warns if a node is about to be created in `folder`, although this machine has one of that
    /// network elsewhere.
    pub(crate) fn warn_of_second_node(&self, folder: &NodeDir, chain: ChainId) {
        if self.node.dir.is_none()
            && !folder.config_file().exists()
            && let Some(other) = JoinedNode::all()
                .filter(|other| !other.is_temporary)
                .find(|other| is_own_node_of(other, chain))
        {
            let cause = format!(
                "this machine already has a node of {chain}, and this command creates another one"
            );
            let remedy = format!(
                "to start the existing one, run `{}`",
                other.folder.start_command()
            );
            self.screen
                .finding(&Severity::Warn.of(Kind::Node, cause).with_remedy(remedy));
        }
    }

    /// Claims `folder` for this machine.
    pub(super) fn claim(&self, folder: &NodeDir, invitation: Option<PublicKey>) -> Result<()> {
        datadir::check_unoccupied(folder.path())?;
        if let Some(moved) = claim::take(folder, invitation)? {
            self.screen.finding(&moved);
        }
        Ok(())
    }

    /// Creates the keys in `folder`, unless an earlier attempt has. Invalid flags fail here, before
    /// an invitation is used.
    pub(crate) fn newcomer(&self, folder: &NodeDir) -> Result<Newcomer> {
        let layers = self.node.over(node::with_environment(Layers::new())?)?;
        let region = RegionChoice::of(&layers)?.region;

        self.claim(folder, None)?;
        let data = data_format::open(folder.path())?;
        let identity = NodeIdentity::open(&data.keys(), data.has_run())?;

        let registration = NodeRegistration {
            transport_key: identity.transport_key().public().0.to_vec(),
            host_key: identity.host_keys().newest().host().public(),
            store_id: Hash(data.store_id()),
            addresses: Vec::new(),
            region,
            is_volunteer: false,
        };
        Ok(Newcomer {
            identity,
            registration,
            _data: data,
        })
    }

    /// Saves the settings, and runs the node until Ctrl-C or starts it in the background. Does
    /// nothing if the node is already running.
    pub(crate) fn run(&self, folder: NodeDir, network: &NetworkFile) -> Result<Output> {
        let screen = &self.screen;
        claim::check(&folder)?;

        if let Some(pid) = folder.holder() {
            let running = format!("already running as pid {pid}");
            let outcome = if self.changes_settings(&folder, network)? {
                Severity::Warn
                    .of(
                        Kind::Node,
                        format!("{running}, so the new settings were not applied"),
                    )
                    .with_remedy("stop the node, and run this command again")
            } else {
                Severity::Ok.of(Kind::Node, format!("{running}, so nothing was changed"))
            };
            screen.finding(&outcome);
            self.finish_for_running_node(&folder, network)?;
            return Ok(Output::empty());
        }

        let settings = self.settings(&folder, network)?;
        let config = self.config(&folder, settings.clone())?;
        let mode = self.choose_mode(&folder)?;

        let disk = Disk::inspect(&config)?;
        let mut space = checks::disk(&disk, None);
        // An existing node starts read-only, and resumes by itself once there is room.
        if space.severity == Severity::Fail && folder.config_file().exists() {
            space.severity = Severity::Warn;
        }
        screen.report_or_fail(&space)?;
        node::disk_space::wait(&config)?;
        if let Some(warning) = checks::network_file_system(&disk) {
            let remedy = "next time, set TMPDIR or --dir to a directory on a local disk";
            screen.finding(&if self.is_temporary {
                warning.with_remedy(remedy)
            } else {
                warning
            });
        }

        screen.report_or_fail(&checks::ports(&Port::inspect(&config, false)))?;

        // The checks have passed, so write the node's directory.
        self.claim(&folder, None)?;
        let account =
            KeyPolicy::single(folder.write(network, &settings)?.account().public()).account();
        screen.report_or_fail(&checks::keys(&Keys::inspect(&config)))?;

        let joined = JoinedNode {
            folder: folder.clone(),
            api: config.api.listen,
            is_temporary: self.is_temporary,
        };
        let is_default_node = self.announce(&joined);
        let reporter = ProgressReporter {
            screen: screen.clone(),
            config: config.clone(),
            folder,
            account,
            mode,
            is_default_node,
            is_temporary: self.is_temporary,
            is_test_network: network.genesis().chain.is_test_network()
                && !network.genesis().kind().is_membership_closed(),
            seat_token: self.seat_token.clone(),
            instructions: self.instructions.clone(),
        };
        if mode == RunMode::Background {
            return self.start_in_background(&reporter);
        }

        // The thread is detached, so that Ctrl-C does not wait for a running diagnosis.
        thread::Builder::new()
            .name("reporter".into())
            .spawn(move || reporter.run(|| true))
            .context("starting a thread")?;
        node::run(&config, Arc::new(|_| {}))?;
        let next = if self.is_temporary {
            "`mesh30k join TOKEN` to join again"
        } else {
            "`mesh30k join` to resume"
        };
        screen.text(&format!("\nStopped. Run {next}."));
        Ok(Output::empty())
    }

    /// Chooses between foreground and background. Only a new node asks the user, so that a restart
    /// never blocks on a prompt.
    fn choose_mode(&self, folder: &NodeDir) -> Result<RunMode> {
        if self.wants_background {
            return Ok(RunMode::Background);
        }
        if self.is_temporary || folder.config_file().exists() || !is_interactive() {
            return Ok(RunMode::Foreground);
        }

        self.screen.flush();
        Ok(if is_confirmed(BACKGROUND_QUESTION)? {
            RunMode::Background
        } else {
            RunMode::Foreground
        })
    }

    /// Starts the node as another process, and reports its progress until it is ready.
    fn start_in_background(&self, reporter: &ProgressReporter) -> Result<Output> {
        let mut node = BackgroundNode::start(&reporter.folder, self.node.to_settings())?;
        self.screen
            .finding(&Severity::Ok.of(Kind::Node, node.summary()));

        reporter.run(|| node.check_running().is_ok());
        node.check_running()?;
        Ok(Output::empty())
    }

    /// Does what the command would have done once its node was ready.
    fn finish_for_running_node(&self, folder: &NodeDir, network: &NetworkFile) -> Result<()> {
        if let Some(token) = &self.seat_token {
            self.screen.finding(&apply_for_seat(
                &self.config(folder, folder.settings(network)?)?,
                token,
            ));
        }
        if let Some(instructions) = &self.instructions {
            self.screen.text(instructions);
        }
        Ok(())
    }

    /// Records the node for other commands, and returns whether they use it by default.
    fn announce(&self, joined: &JoinedNode) -> bool {
        let warn = |cause: &str, remedy: &str| {
            self.screen
                .finding(&Severity::Warn.of(Kind::Node, cause).with_remedy(remedy))
        };

        let running = JoinedNode::running().next();
        let is_second_choice =
            self.is_temporary && running.as_ref().is_some_and(|other| !other.is_temporary);
        let select_this = format!("for this node, pass --api http://{}", joined.api);
        if self.session.has_testnet() {
            warn("other commands use the local testnet", &select_this);
        } else if is_second_choice {
            warn(
                "other commands use this machine's permanent node",
                &select_this,
            );
        } else if let Some(JoinedNode { folder, api, .. }) = running {
            let select_other = format!(
                "for the one in {}, pass --network with its name, or --api http://{api}",
                folder.path().display()
            );
            warn("other commands now use this node", &select_other);
        }

        if let Err(error) = joined.announce() {
            warn(
                &format!(
                    "other commands cannot discover this node ({})",
                    sentence(&error)
                ),
                "pass --api to them",
            );
            return false;
        }

        !is_second_choice && !self.session.uses_other_node()
    }

    /// Returns whether the flags differ from the saved settings.
    fn changes_settings(&self, folder: &NodeDir, network: &NetworkFile) -> Result<bool> {
        let saved = folder.settings(network)?;
        let wanted = self.node.over(saved.clone())?.finish()?;
        let saved = saved.finish()?;
        Ok((self.is_bootstrap_node && !saved.p2p.relay)
            || serde_json::to_value(wanted)? != serde_json::to_value(saved)?)
    }

    /// Returns the settings to write to the node's configuration file.
    fn settings(&self, folder: &NodeDir, network: &NetworkFile) -> Result<Layers> {
        let mut layers = self.node.settings(folder, network)?;
        let region = RegionChoice::of(&self.node.over(node::with_environment(layers.clone())?)?)?;
        if let Some(finding) = region.finding() {
            self.screen.finding(&finding);
        }

        let workers = thread::available_parallelism()
            .map_or(1, usize::from)
            .min(WORKERS_MAX);
        let mut unless_set = vec![("agents.count", workers.to_string())];
        unless_set.extend(
            region
                .time_zone
                .map(|_| ("node.region", region.region.to_string())),
        );

        if self.is_bootstrap_node {
            layers = layers.flag("--bootstrap-node", "p2p.relay", "true")?;
            layers = layers.flag("--bootstrap-node", "agents.count", "0")?;
            unless_set.push(("p2p.max_peers", BOOTSTRAP_PEERS.to_string()));
        }
        if self.is_temporary {
            unless_set.push((
                "resources.memory_mib",
                lent_memory_mib(&layers.clone().finish()?).to_string(),
            ));
        }

        for (key, value) in unless_set {
            if layers.origin(key) == Origin::Default {
                layers = layers.flag("join", key, &value)?;
            }
        }

        consent::with_answer(layers, network.genesis().kind(), &self.screen)
    }

    /// Returns the effective configuration. Rejects settings that would stop other commands from
    /// finding the node.
    fn config(&self, folder: &NodeDir, settings: Layers) -> Result<Config> {
        let layers = self.node.over(node::with_environment(settings)?)?;
        let is_level_chosen = layers.origin("log.level") != Origin::Default;
        let mut config = layers.finish()?;
        LogPlace::of_this_process().adapt(&mut config.log, is_level_chosen);

        if config.api.listen.port() == 0 {
            bail!(UsageError(
                "other commands cannot find an API on port 0; choose a fixed port with --api-listen"
                    .into()
            ));
        }

        let data = config.node.data_dir.as_path();
        let own = folder.path();
        let [real_data, real_own] =
            [data, own].map(|path| path.canonicalize().unwrap_or_else(|_| path.to_owned()));
        if real_data != real_own {
            let data = data.display();
            let own = own.display();
            bail!(UsageError(format!(
                "node.data_dir is {data}, but the node's directory is {own}; correct the setting \
                 or --dir"
            )));
        }

        Ok(config)
    }
}

/// Returns whether `node` is a node of `chain` that this machine has claimed.
fn is_own_node_of(node: &JoinedNode, chain: ChainId) -> bool {
    matches!(node.folder.genesis(), Ok(Some(genesis)) if genesis.chain == chain)
        && matches!(claim::Claim::of(&node.folder), Ok(Some(claim)) if claim.machine.is_this())
}

/// Returns the memory that a temporary member offers to jobs: all of it, except a reserve for the
/// node. Such a machine is assumed to have no other user.
fn lent_memory_mib(config: &Config) -> u64 {
    let total_mib = Monitor::new(config, TimeMs(wall_ms()))
        .latest()
        .readings
        .memory_mib;
    let reserve_mib = (total_mib / 10).max(NODE_RESERVE_MIB).min(total_mib / 2);
    total_mib - reserve_mib
}

impl Drop for Launch<'_> {
    fn drop(&mut self) {
        self.screen.flush();
    }
}
