//! The signed contents of a network file.

use std::collections::BTreeMap;

use mesh30k_ledger::checkpoint::Checkpoint;
use mesh30k_ledger::features::upgrades::NEWEST_VERSION;
use mesh30k_ledger::genesis::Genesis;
use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::state_receipt::StateReceipt;
use mesh30k_ledger::types::{Height, TimeMs};
use serde::{Deserialize, Serialize};

use super::error::NetworkFileError;

/// Maximum number of bootstrap addresses in a file.
pub(super) const ADDRESSES_MAX: usize = 64;
/// Clock skew tolerated when checking whether the network has started.
const CLOCK_SKEW_MS: u64 = 60_000;
/// How long a proof of the operators stays valid: 90 days. A new node cannot know whether the
/// operators were replaced later. This limits how long former operators can sign a file that the
/// node accepts.
const OPERATORS_TRUSTED_MS: u64 = 90 * 24 * 3_600_000;

/// The signed part of a network file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkDescription {
    /// Edition number, starting at 1. It prevents an old file from replacing a newer one.
    pub edition: u64,
    /// The chain's genesis.
    pub genesis: Genesis,
    /// Proof of the operators after a recent block. They sign this file. Without a proof, the
    /// genesis operators do.
    pub operators_proof: Option<Box<StateReceipt>>,
    /// Maps each founder's genesis account key to the founder's name.
    pub founders: BTreeMap<PublicKey, String>,
    pub bootstrap: Vec<BootstrapNode>,
    /// A trusted checkpoint, or `None` before the chain has blocks.
    pub checkpoint: Option<Checkpoint>,
    /// The protocol version that a node must support to follow the chain.
    pub protocol: u64,
    /// Time from which nodes can join.
    pub starts: TimeMs,
    /// Time at which the operators shut the network down.
    pub ends: Option<TimeMs>,
    /// URL of the network file for the successor network.
    pub successor: Option<String>,
    /// Maps the names of related web pages to their URLs.
    pub pages: BTreeMap<String, String>,
    /// Expiry time of this edition. Nodes cannot join with an expired file. `None` for local
    /// networks. [`Self::latest_expiry`] applies in any case.
    pub expires: Option<TimeMs>,
}

/// A bootstrap node: an initial contact for new nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BootstrapNode {
    /// Name of the person who runs the node.
    pub name: String,
    /// Multiaddresses that end in `/p2p/PEER`.
    pub addresses: Vec<String>,
}

impl NetworkDescription {
    /// Creates the first edition of a network that starts at its genesis time and has no end date.
    pub fn of(genesis: Genesis, bootstrap: Vec<BootstrapNode>) -> Self {
        Self {
            edition: 1,
            starts: genesis.time,
            protocol: genesis.parameters.get(Parameter::ProtocolVersion),
            genesis,
            operators_proof: None,
            founders: BTreeMap::new(),
            bootstrap,
            checkpoint: None,
            ends: None,
            successor: None,
            pages: BTreeMap::new(),
            expires: None,
        }
    }

    /// Returns the time at which this edition expires at the latest: 90 days after the block that
    /// proves its signers, or after the genesis. `None` for a private mesh, whose file has no
    /// signers.
    pub fn latest_expiry(&self) -> Option<TimeMs> {
        if self.genesis.kind().is_membership_closed() {
            return None;
        }
        let proven_at = self
            .operators_proof
            .as_ref()
            .map_or(self.genesis.time, |proof| proof.finality.header.time);
        Some(proven_at.plus_ms(OPERATORS_TRUSTED_MS))
    }

    /// Returns the time from which nodes cannot join with this edition.
    pub fn expiry(&self) -> Option<TimeMs> {
        self.expires.into_iter().chain(self.latest_expiry()).min()
    }

    /// Returns the height of the block that proves the operators, or 0 for the genesis operators.
    pub(super) fn operators_height(&self) -> Height {
        self.operators_proof
            .as_ref()
            .map_or(Height(0), |proof| proof.finality.header.height)
    }

    pub(super) fn addresses(&self) -> impl Iterator<Item = &String> {
        self.bootstrap.iter().flat_map(|node| &node.addresses)
    }

    pub(super) fn check_joinable(&self, now: TimeMs) -> Result<(), NetworkFileError> {
        // Check the network's end date before the file's expiry. An ended network's file eventually
        // expires too, but only the `Ended` error names the successor.
        if let Some(at) = self.ends.filter(|at| now >= *at) {
            return Err(NetworkFileError::Ended {
                at,
                successor: self.successor.clone(),
            });
        }

        if let Some(at) = self.expiry().filter(|at| now >= *at) {
            return Err(NetworkFileError::Expired { at, now });
        }

        // A private mesh starts when it is founded, even if the founder's clock or this one is
        // wrong.
        if now.plus_ms(CLOCK_SKEW_MS) < self.starts && !self.genesis.kind().is_membership_closed() {
            return Err(NetworkFileError::NotStarted {
                at: self.starts,
                now,
            });
        }

        if self.protocol > NEWEST_VERSION {
            return Err(NetworkFileError::Protocol {
                needed: self.protocol,
                spoken: NEWEST_VERSION,
            });
        }
        Ok(())
    }
}
