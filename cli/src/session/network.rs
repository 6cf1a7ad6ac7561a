//! Checks the choice of a network, and tells the user what a command has chosen.

use anyhow::{Result, ensure};
use mesh30k_client::wallet::Wallet;

use super::Session;
use crate::added_network::AddedNetwork;
use crate::exit::UsageError;
use crate::joined::JoinedNode;
use crate::networks::{self, KnownNode};
use crate::render::{Output, emit};

impl Session {
    /// Lists this user's nodes, the default one first.
    pub(crate) fn known_nodes(&self) -> Vec<KnownNode> {
        KnownNode::all(self.testnet.as_ref())
    }

    /// Fails if `--network` names no network of this user, or contradicts `--api`.
    pub(crate) fn check_network_exists(&self) -> Result<()> {
        let Some(name) = &self.args.network else {
            return Ok(());
        };
        let conflict = "--network and --api both select a node; remove one, or unset MESH30K_API";
        ensure!(self.api().is_none(), UsageError(conflict.into()));
        // A damaged network is not listed, but the user must still be able to select it.
        if AddedNetwork::names()?
            .iter()
            .any(|added| added.as_str() == name)
        {
            return Ok(());
        }
        networks::check_exists(&self.known_nodes(), name)
    }

    /// Fails if a command that signs would have to guess its network.
    pub(super) fn check_network_is_unambiguous(&self) -> Result<()> {
        let running = JoinedNode::running().count()
            + usize::from(self.has_testnet())
            + AddedNetwork::names()?.len();
        if self.api().is_some() || running < 2 {
            return Ok(());
        }
        networks::check_is_unambiguous(&self.known_nodes(), self.args.network.as_deref())
    }

    /// Says on which network, through which node and with which key a command signs.
    pub(crate) fn announce_signer(wallet: &Wallet, key: &str) -> Result<()> {
        let mut out = Output::empty();
        out.hint(format_args!(
            "Signing on {} with key {key}, through {}.",
            wallet.context().chain,
            wallet.client().base()
        ));
        emit(out)
    }
}
