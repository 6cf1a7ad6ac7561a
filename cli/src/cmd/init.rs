//! `mesh30k init`: creates a private mesh of this machine and runs its node.

use anyhow::{Result, bail};
use clap::Args;
use mesh30k_home::config::{NetworkDescription, NetworkFile};
use mesh30k_ledger::genesis::{Founder, Genesis};
use mesh30k_ledger::tables;
use mesh30k_ledger::types::{ChainId, MemberName, TimeMs};
use mesh30k_runtime::clock::wall_ms;

use super::join::Launch;
use super::node::NodeArgs;
use crate::claim;
use crate::node_dir::NodeDir;
use crate::render::Output;
use crate::session::Session;

const HELP: &str = "Examples:
  mesh30k init lab
  mesh30k init lab --background --native-jobs all
  mesh30k init lab --name server --set p2p.announce=/dns4/lab.example.org/tcp/7430

Runs until Ctrl-C, unless you choose the background. You become the operator,
and can add machines with the `invite` command. If the mesh already exists
here, its node starts again.";

/// Create a private mesh and run its first node.
#[derive(Args)]
#[command(after_help = HELP)]
pub(crate) struct Init {
    /// Name of the mesh: up to 32 characters from a-z, 0-9 and -.
    mesh: ChainId,
    /// Name of this machine in the mesh [default: its host name]
    #[arg(long)]
    name: Option<MemberName>,
    /// Leave the node running in the background, and return once it is ready.
    #[arg(long)]
    background: bool,
    #[command(flatten)]
    node: NodeArgs,
}

impl Init {
    pub(crate) fn run(self, session: &Session) -> Result<Output> {
        let mut launch = Launch::new(session, &self.node, self.name.clone(), false)?;
        launch.wants_background = self.background;

        let folder = NodeDir::of(self.node.dir.as_deref(), self.mesh)?;
        let folder = if self.node.dir.is_some() {
            folder
        } else {
            claim::own_or(folder)?
        };
        crate::damage::repair(&folder)?;
        launch.warn_of_second_node(&folder, self.mesh);

        let genesis = match folder.genesis()? {
            Some(genesis)
                if genesis.chain == self.mesh && genesis.kind().is_membership_closed() =>
            {
                launch.screen.text(&format!(
                    "The mesh {} already exists in {}",
                    self.mesh,
                    folder.path().display()
                ));
                genesis
            }
            Some(other) => bail!(folder.other_network(&other)),
            None => self.create(&launch, &folder)?,
        };

        let network = match folder.network()? {
            Some(saved) => saved,
            None => NetworkFile::new(NetworkDescription::of(genesis, Vec::new()))?,
        };
        launch.run(folder, &network)
    }

    fn create(&self, launch: &Launch<'_>, folder: &NodeDir) -> Result<Genesis> {
        let newcomer = launch.newcomer(folder)?;
        launch
            .screen
            .text(&format!("Creating the private mesh {}", self.mesh));
        let founder = Founder {
            name: launch.name.clone(),
            account_key: newcomer.identity.account().public(),
            validator_key: newcomer.identity.validator().public(),
            registration: newcomer.registration,
        };
        Ok(Genesis::private(
            self.mesh,
            TimeMs(wall_ms()),
            founder,
            tables::regions()?,
        ))
    }
}
