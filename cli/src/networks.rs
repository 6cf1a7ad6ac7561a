//! The networks that this user has a node in or has added, and the choice between them with
//! `--network`.

use std::collections::BTreeSet;
use std::path::PathBuf;

use anyhow::{Result, bail};
use clap::{Arg, ArgMatches, Command};
use mesh30k_home::config::NetworkFile;
use mesh30k_home::config::running::RunningTestnet;
use mesh30k_ledger::genesis::Genesis;
use mesh30k_ledger::types::{ChainId, Hash};
use serde::Serialize;

use crate::added_network::AddedNetwork;
use crate::exit::UsageError;
use crate::files::read_json;
use crate::joined::JoinedNode;

/// The clap id of `--network`.
pub(crate) const OPTION_ID: &str = "network_name";

/// One of this user's nodes, the local testnet, or the gateways of an added network.
#[derive(Serialize)]
pub(crate) struct KnownNode {
    pub(crate) network: ChainId,
    pub(crate) genesis: Hash,
    pub(crate) is_running: bool,
    /// The user's name for an added network. `api` is then its first gateway, and `is_running` is
    /// true.
    pub(crate) added_as: Option<ChainId>,
    pub(crate) api: String,
    pub(crate) dir: PathBuf,
}

impl KnownNode {
    /// Returns `None` if the genesis is unreadable, which `doctor` reports.
    pub(crate) fn of_joined(node: &JoinedNode) -> Option<Self> {
        let genesis = node.folder.genesis().ok()??;
        Some(Self {
            network: genesis.chain,
            genesis: genesis.hash(),
            is_running: node.folder.holder().is_some(),
            added_as: None,
            api: node.api.to_string(),
            dir: node.folder.path().to_owned(),
        })
    }

    /// Like [`Self::of_joined`], for the local testnet.
    pub(crate) fn of_testnet(testnet: &RunningTestnet) -> Option<Self> {
        let genesis: Genesis =
            read_json(&testnet.genesis, NetworkFile::BYTES_MAX, "a genesis file").ok()?;
        Some(Self {
            network: genesis.chain,
            genesis: genesis.hash(),
            is_running: true,
            added_as: None,
            api: testnet.api.clone(),
            dir: testnet.dir.clone(),
        })
    }

    /// Like [`Self::of_joined`], for an added network. A command that uses it reports any damage.
    pub(crate) fn of_added(name: ChainId) -> Option<Self> {
        let network = AddedNetwork::load(name).ok()?;
        Some(Self {
            network: network.file.genesis().chain,
            genesis: network.file.genesis().hash(),
            is_running: true,
            added_as: Some(name),
            api: network.gateways.urls().into_iter().next()?,
            dir: network.dir,
        })
    }

    /// Lists the testnet, all joined nodes and the added networks, the default one first.
    pub(crate) fn all(testnet: Option<&RunningTestnet>) -> Vec<Self> {
        let joined = JoinedNode::all().filter_map(|node| Self::of_joined(&node));
        let testnet = testnet.and_then(Self::of_testnet);
        let added = AddedNetwork::names().into_iter().flatten();
        let added = added.filter_map(Self::of_added);
        testnet.into_iter().chain(joined).chain(added).collect()
    }

    /// Returns the name to show.
    pub(crate) fn name(&self) -> &str {
        self.added_as.as_ref().unwrap_or(&self.network).as_str()
    }

    /// Returns whether `name` is the network's name, or the one given to `network launch` or
    /// `network add`.
    pub(crate) fn has_name(&self, name: &str) -> bool {
        let own = self.network.as_str();
        own == name || own.strip_suffix("-testnet") == Some(name) || self.name() == name
    }
}

/// Fails unless one of `nodes` belongs to the network `name`.
pub(crate) fn check_exists(nodes: &[KnownNode], name: &str) -> Result<()> {
    if nodes.iter().any(|node| node.has_name(name)) {
        return Ok(());
    }
    let known = match names(nodes.iter()).as_str() {
        "" => "none".to_owned(),
        names => names.to_owned(),
    };
    bail!(UsageError(format!(
        "you have no node of a network named {name} on this machine, and have not added it \
         with `mesh30k network add`; your networks: {known}"
    )))
}

/// Fails if nodes of several networks are running, and `name` does not single one out.
pub(crate) fn check_is_unambiguous(nodes: &[KnownNode], name: Option<&str>) -> Result<()> {
    let candidates: Vec<&KnownNode> = nodes
        .iter()
        .filter(|node| node.is_running && name.is_none_or(|name| node.has_name(name)))
        .collect();
    let networks: BTreeSet<Hash> = candidates.iter().map(|node| node.genesis).collect();
    if networks.len() < 2 {
        return Ok(());
    }

    let choice = match name {
        Some(_) if candidates.iter().any(|node| node.added_as.is_some()) => {
            "add the network again under another name; see `mesh30k network list`"
        }
        Some(_) => "select a node with --api; `mesh30k network list` shows their addresses",
        None => "select one with --network NAME",
    };
    bail!(UsageError(format!(
        "you use {} networks on this machine ({}), so nothing was signed; {choice}",
        networks.len(),
        names(candidates.into_iter())
    )))
}

fn names<'a>(nodes: impl Iterator<Item = &'a KnownNode>) -> String {
    let names: BTreeSet<&str> = nodes.map(|node| node.name()).collect();
    Vec::from_iter(names).join(", ")
}

/// Makes `--network` valid after any subcommand. It cannot be a global option of clap, because two
/// commands have a `--network FILE` of their own.
pub(crate) fn accept_option_below(parent: Command) -> Command {
    parent.mut_subcommands(|command| {
        let command = accept_option_below(command);
        let has_own = command
            .get_arguments()
            .any(|arg| arg.get_long() == Some("network"));
        if has_own {
            return command;
        }
        let option = Arg::new(OPTION_ID).long("network").value_name("NAME");
        command.arg(option.hide(true))
    })
}

/// Returns the last value of `--network`.
pub(crate) fn option_in(matches: &ArgMatches) -> Option<String> {
    let below = matches.subcommand().and_then(|(_, below)| option_in(below));
    below.or_else(|| matches.try_get_one::<String>(OPTION_ID).ok()?.cloned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(name: &str, genesis: u8, is_running: bool) -> KnownNode {
        KnownNode {
            network: ChainId::new(name).unwrap(),
            genesis: Hash::of(&[genesis]),
            is_running,
            added_as: None,
            api: String::new(),
            dir: PathBuf::new(),
        }
    }

    #[test]
    fn choice_is_ambiguous_only_between_running_networks() {
        let is_clear = |nodes: &[KnownNode], name| check_is_unambiguous(nodes, name).is_ok();
        let lab = || node("lab", 1, true);
        assert!(is_clear(&[lab(), lab()], None));
        assert!(is_clear(&[lab(), node("old", 2, false)], None));

        let two = [lab(), node("harbour-testnet", 2, true)];
        assert!(!is_clear(&two, None));
        assert!(is_clear(&two, Some("harbour")));
        assert!(!is_clear(&[lab(), node("lab", 2, true)], Some("lab")));
    }
}
