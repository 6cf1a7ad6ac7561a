//! `mesh30k join`: creates a node, joins a network and runs the node, in one command.

mod consent;
mod invited;
mod launch;
mod log_place;
mod offers;
mod progress;
mod region;
mod reporter;
mod scratch;
mod screen;
mod test_network;

use std::path::Path;

use anyhow::{Result, bail};
use clap::Args;
use mesh30k_api::diagnosis::{FindingKind as Kind, Severity};
use mesh30k_home::config::NetworkFile;
use mesh30k_ledger::types::{MemberName, TimeMs};
use mesh30k_membership::private::InvitationToken;
use mesh30k_runtime::clock::wall_ms;

pub(crate) use self::launch::Launch;
use mesh30k_home::config::datadir::NETWORK_FILE;
use mesh30k_publisher::seat_token::SeatToken;

use super::node::NodeArgs;
use super::node::timekeeping::dir_before_restart;
use crate::claim;
use crate::damage;
use crate::diagnosis::checks;
use crate::exit::UsageError;
use crate::joined::JoinedNode;
use crate::network_source::Source;
use crate::node_dir::NodeDir;
use crate::output::note;
use crate::render::Output;
use crate::session::Session;

const HELP: &str = "Examples:
  mesh30k join TOKEN
  mesh30k join https://example.org/network.json --region KE --set resources.cores=1
  mesh30k join --background

An operator of a private mesh prints a TOKEN with the `invite` command.
To keep it out of the process list, put it in MESH30K_INVITATION instead.
A URL that ends in #FINGERPRINT must serve the network with that fingerprint.
Flags are saved in the node's configuration file. Without --agents, the node
hosts one agent per CPU core, up to 4.";

/// Join a network and run a node, creating it if needed.
#[derive(Args)]
#[command(after_help = HELP)]
pub(crate) struct Join {
    /// Invitation token, path or URL of a network file, or name of a built-in network
    /// [default: the most recently joined network]
    #[arg(
        value_name = "TOKEN|NETWORK",
        env = "MESH30K_INVITATION",
        hide_env_values = true
    )]
    network: Option<String>,
    /// Name of this machine in a private mesh [default: its host name]
    #[arg(long)]
    name: Option<MemberName>,
    /// Leave the node running in the background, and return once it is ready.
    #[arg(long)]
    background: bool,
    #[command(flatten)]
    node: NodeArgs,
    /// Run as a bootstrap node, the first contact of new nodes, without hosting agents.
    #[arg(long, conflicts_with = "agents")]
    bootstrap_node: bool,
    /// Apply to be a validator of a public test network, with a token that `network launch`
    /// printed.
    #[arg(long, value_name = "TOKEN", conflicts_with = "bootstrap_node")]
    validator: Option<String>,
    /// Do nothing unless the node in --dir is this machine's.
    #[arg(long, hide = true, requires = "dir")]
    if_own: bool,
}

impl Join {
    pub(crate) fn run(mut self, session: &Session) -> Result<Output> {
        if self.network.is_none() && self.node.dir.is_none() {
            // After a restart in place, keep the same directory. Another node may have become the
            // default in the meantime.
            self.node.dir = dir_before_restart();
        }

        if (self.network.is_none() || self.node.dir.is_some())
            && let Some(folder) = JoinedNode::folder_or(self.node.dir.as_deref())?
        {
            damage::repair(&folder)?;
        }

        if self.if_own
            && let Some(dir) = self.node.dir.as_deref()
            && !claim::is_served_here(&NodeDir::at(dir)?)?
        {
            // Exit successfully. After a failure, launchd would restart the service forever.
            note(format_args!(
                "This machine has no node in {}, so nothing was started.",
                dir.display()
            ));
            return Ok(Output::empty());
        }

        let mut launch = Launch::new(session, &self.node, self.name.clone(), self.bootstrap_node)?;
        launch.wants_background = self.background;
        launch.seat_token = self
            .validator
            .as_deref()
            .map(str::parse::<SeatToken>)
            .transpose()?;

        let (folder, network) = match self.network.as_deref() {
            // The name of a network file may start like a token.
            Some(token) if InvitationToken::is_meant(token) && !Path::new(token).exists() => {
                return invited::join(launch, token);
            }
            _ => self.find(&launch)?,
        };
        launch.run(folder, &network)
    }

    /// Locates and validates the network file and the node's data directory. Fails if the directory
    /// holds a node from another network.
    fn find(&self, launch: &Launch<'_>) -> Result<(NodeDir, NetworkFile)> {
        let dir = self.node.dir.as_deref();
        let screen = &launch.screen;

        // Without a named network, an existing node rejoins the one that it has saved.
        let (folder, network, source) = if self.network.is_none()
            && let Some(folder) = JoinedNode::folder_or(dir)?
            && let Some(network) = folder.network()?
        {
            (folder, network, None)
        } else {
            let missing = match (&self.network, dir) {
                (Some(_), _) => None,
                (None, None) => JoinedNode::moved(),
                (None, Some(dir)) => Some(UsageError(format!(
                    "{} does not exist; select the directory of a node with --dir, or name the \
                     token or the network to join",
                    dir.join(NETWORK_FILE).display()
                ))),
            };
            let source =
                Source::named(self.network.as_deref()).map_err(|error| missing.unwrap_or(error))?;

            let network = source.read()?;
            let folder = NodeDir::of(dir, network.genesis().chain)?;
            let folder = if dir.is_some() {
                folder
            } else {
                claim::own_or(folder)?
            };
            (folder, network, Some(source))
        };

        screen.text(&format!("Joining {}", network.genesis().chain));
        damage::repair(&folder)?;
        folder.check_network(&network)?;
        let saved = folder.network()?;
        if saved.is_none() && network.genesis().kind().is_membership_closed() {
            bail!(UsageError(
                "a private mesh admits only by invitation; ask an operator to run `mesh30k invite`"
                    .into()
            ));
        }

        screen.report_or_fail(&checks::network(
            &network,
            saved.as_ref() == Some(&network),
            TimeMs(wall_ms()),
        ))?;

        let fingerprint = network.fingerprint();
        let finding = if saved.is_none() && source.as_ref().is_some_and(Source::is_unprotected) {
            Severity::Warn
                .of(
                    Kind::Fingerprint,
                    format!("{fingerprint} was downloaded without TLS"),
                )
                .with_remedy("compare it with the fingerprint that the operators publish")
        } else {
            Severity::Ok.of(Kind::Fingerprint, fingerprint)
        };
        screen.finding(&finding);

        if source.is_none() || network.genesis().kind().is_membership_closed() {
            return Ok((folder, network));
        }
        let own = launch.choose_folder(network.genesis().chain, None)?;
        own.check_network(&network)?;
        Ok((own, network))
    }
}
