//! Commands that use a network through its gateways: the choice of that network, the default key
//! without a node, and the report of what was proved.

use anyhow::{Result, bail};
use mesh30k_api::explorer::Page;
use mesh30k_client::ApiClient;
use mesh30k_client::gateway::{Assurance, StateAge};
use mesh30k_home::config::NetworkFile;
use mesh30k_home::config::datadir::NETWORK_FILE;
use mesh30k_home::keys::keystore::KeyKind;
use mesh30k_ledger::types::{ChainId, SpanMs, visible};
use mesh30k_membership_core::freeze::HALTED_AFTER_MS;
use mesh30k_publisher::host::STATUS_PAGE;
use mesh30k_publisher::mirrors;

use super::{NODE_KEY, SavedToken, Session};
use crate::added_network::AddedNetwork;
use crate::exit::UsageError;
use crate::joined::JoinedNode;
use crate::networks::KnownNode;
use crate::output::note;
use crate::render::Output;

/// The added network that a command uses.
#[derive(Clone)]
pub(super) struct Chosen {
    network: AddedNetwork,
    client: ApiClient,
    /// The number of changes of validators that were verified before this command.
    known_changes: usize,
}

impl Session {
    /// Returns a light client if the command uses a network through its gateways.
    pub(super) fn gateway_client(&self) -> Result<Option<ApiClient>> {
        Ok(self.chosen()?.map(|chosen| chosen.client.clone()))
    }

    fn chosen(&self) -> Result<Option<&Chosen>> {
        if let Some(chosen) = self.gateway.get() {
            return Ok(chosen.as_ref());
        }

        let mut chosen = None;
        if let Some(network) = self.choose_added_network()? {
            let client = network.client()?;
            chosen = Some(Chosen {
                known_changes: client.verified_changes()?,
                network,
                client,
            });
        }
        Ok(self.gateway.get_or_init(|| chosen).as_ref())
    }

    /// The user's own node comes first. Gateways replace it only while it is stopped, and only
    /// those of the same network.
    fn choose_added_network(&self) -> Result<Option<AddedNetwork>> {
        if self.uses_other_node() {
            return Ok(None);
        }
        let mut names = AddedNetwork::names()?;
        if let Some(wanted) = &self.args.network {
            names.retain(|name| {
                name.as_str() == wanted
                    || KnownNode::of_added(*name).is_some_and(|known| known.has_name(wanted))
            });
        }
        if names.is_empty() {
            return Ok(None);
        }

        if let Some(node) = JoinedNode::find().as_ref().and_then(KnownNode::of_joined) {
            if node.is_running {
                return Ok(None);
            }
            for name in &names {
                let network = AddedNetwork::load(*name)?;
                if network.file.genesis().hash() == node.genesis {
                    return Ok(Some(network));
                }
            }
            if self.args.network.is_none() {
                return Ok(None);
            }
        }
        if self.args.network.is_none() && SavedToken::load()?.is_some() {
            return Ok(None);
        }

        let exact = names
            .iter()
            .find(|it| Some(it.as_str()) == self.args.network.as_deref());
        match (exact, names.as_slice()) {
            (Some(name), _) | (None, [name]) => AddedNetwork::load(*name).map(Some),
            _ => {
                let names: Vec<&str> = names.iter().map(ChainId::as_str).collect();
                bail!(UsageError(format!(
                    "you have added several networks ({}); select one with --network NAME",
                    names.join(", ")
                )))
            }
        }
    }

    /// Resolves [`NODE_KEY`] for a user without a node of the network: it stands for their only key.
    /// Returns any other name unchanged.
    pub(crate) fn key_name<'a>(&'a self, name: &'a str) -> Result<&'a str> {
        if name != NODE_KEY || self.is_stored(name) {
            return Ok(name);
        }
        let Some(Chosen { network, .. }) = self.chosen()? else {
            return Ok(name);
        };
        let own_node = JoinedNode::find().as_ref().and_then(KnownNode::of_joined);
        if own_node.is_some_and(|node| node.genesis == network.file.genesis().hash()) {
            return Ok(name);
        }

        let mut keys = self.keystore()?.list()?;
        keys.retain(|key| key.kind != KeyKind::WatchOnly);
        let names: Vec<String> = keys.iter().map(|key| key.name.to_string()).collect();
        match names.as_slice() {
            [only] => Ok(self.only_key.get_or_init(|| only.clone())),
            [] => bail!(UsageError(
                "you have no key yet; create one with `mesh30k wallet key add me`".to_owned()
            )),
            _ => bail!(UsageError(format!(
                "you have several keys ({}) and no node of {}, so there is no default; name one \
                 as the account to show, or with --key to sign",
                names.join(", "),
                network.name
            ))),
        }
    }

    /// Adds the link to a page of the explorer, if the network has one.
    pub(crate) fn link(&self, out: &mut Output, page: Page) {
        if let Some(base) = self.explorer() {
            out.hint(format_args!("In the explorer: {}", page.url(&base)));
        }
    }

    /// A link is optional, so an unreadable network file only leaves it out.
    fn explorer(&self) -> Option<String> {
        if let Some(assurance) = self.client.get()?.assurance() {
            return Some(assurance.gateway);
        }
        let file = NetworkFile::read(&self.local_node()?.path().join(NETWORK_FILE)).ok()?;
        let page = file.description().pages.get(STATUS_PAGE)?;
        mirrors::is_mirrored(&file).then(|| visible(page).to_string())
    }

    /// Adds what the answers so far rest on to the JSON of a result, if they came from gateways.
    pub(super) fn add_verification(&self, out: &mut Output) {
        if let Some(assurance) = self.client.get().and_then(ApiClient::assurance) {
            out.add_json_field("verification", &assurance);
        }
    }

    /// Adds to a command's result what it rests on, if it came from gateways.
    pub(crate) fn with_assurance(&self, result: Result<Output>) -> Result<Output> {
        let Some(Some(chosen)) = self.gateway.get() else {
            return result;
        };
        let Some(assurance) = chosen.client.assurance() else {
            return result;
        };
        let notes = explain_assurance(&assurance);

        let Ok(mut out) = result else {
            for text in notes {
                note(text);
            }
            return result;
        };
        if !notes.is_empty() {
            self.add_verification(&mut out);
        }
        for text in notes {
            out.note(text);
        }
        if let Err(error) = chosen.update_gateways() {
            out.note(format_args!(
                "Warning: cannot update the list of gateways: {error:#}"
            ));
        }
        Ok(out)
    }
}

impl Chosen {
    /// Takes the gateways of the current validators, if the command has seen the set change.
    fn update_gateways(&self) -> Result<()> {
        if self.client.verified_changes()? == self.known_changes
            || !mirrors::is_mirrored(&self.network.file)
        {
            return Ok(());
        }
        let mut network = self.network.clone();
        network
            .gateways
            .set_validators(&mirrors::contacts(&self.client)?);
        network.save()
    }
}

/// Says how old the answers are, and what was not proved.
pub(crate) fn explain_assurance(assurance: &Assurance) -> Vec<String> {
    let warnings = assurance.warnings.iter();
    let mut notes: Vec<String> = warnings
        .map(|warning| format!("Warning: {}", visible(warning)))
        .collect();

    if let Some(StateAge { height, age_ms }) = assurance.state {
        let age = SpanMs(age_ms / 1_000 * 1_000);
        notes.push(if age_ms < HALTED_AFTER_MS {
            format!(
                "Verified at block {height}, {} s old, through {}.",
                age_ms / 1_000,
                assurance.gateway
            )
        } else {
            format!(
                "Warning: this is the state at block {height}, {age} ago, and no gateway proves a \
                 newer one. The chain has halted, the gateways withhold blocks, or your clock is \
                 wrong."
            )
        });
    }
    if !assurance.unproved.is_empty() {
        let unproved: Vec<&str> = assurance.unproved.iter().map(String::as_str).collect();
        notes.push(format!("Not proved: {}.", unproved.join("; ")));
    }
    notes
}
