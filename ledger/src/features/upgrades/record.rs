//! The protocol version in force, and who is ready for a later one.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

use crate::finality::ValidatorSet;
use crate::types::{Height, NodeId};

/// The rules that the next block follows. No version may change its key or its encoding: by it older programs learn that they are too old.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct ProtocolRecord {
    pub version: u64,
    /// The first block of that version.
    pub since: Height,
    /// The newest version that each validator runs, as far as it has said so.
    pub signals: BTreeMap<NodeId, u64>,
}

/// A version that is voted and not in force yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PendingUpgrade {
    pub version: u64,
    /// Validators that have said that they run it.
    pub ready: Vec<NodeId>,
    /// The other validators.
    pub missing: Vec<NodeId>,
    /// So many have to be ready.
    pub needed: usize,
}

/// The chain has gone on to rules that a node does not know.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "from block {since} on the chain needs protocol version {needed}, this node runs up to version {supported} and has stopped following \
     it; install a newer mesh30k and start it on the same data directory"
)]
pub struct Outdated {
    pub since: Height,
    pub needed: u64,
    pub supported: u64,
}

impl Default for ProtocolRecord {
    fn default() -> Self {
        Self { version: 1, since: Height(1), signals: BTreeMap::new() }
    }
}

impl ProtocolRecord {
    pub(crate) const KEY: &'static [u8] = b"gU";

    /// Whether a node that runs versions up to `supported` may carry out the next block.
    ///
    /// # Errors
    /// What its operator is to be told, if not.
    pub const fn check(&self, supported: u64) -> Result<(), Outdated> {
        if self.version > supported {
            return Err(Outdated { since: self.since, needed: self.version, supported });
        }
        Ok(())
    }

    /// How far the voted version has come; nothing unless it is later than the one in force.
    pub(crate) fn pending(&self, voted: u64, validators: &ValidatorSet) -> Option<PendingUpgrade> {
        if voted <= self.version {
            return None;
        }
        let runs_it = |node: &NodeId| self.signals.get(node).is_some_and(|newest| *newest >= voted);
        let (ready, missing) = validators.0.iter().map(|seat| seat.node).partition(runs_it);
        // A quorum and half of the rest: with a bare quorum, the next fault would stop the chain.
        let needed = validators.len().saturating_add(validators.quorum()).div_ceil(2);
        Some(PendingUpgrade { version: voted, ready, missing, needed })
    }
}

impl PendingUpgrade {
    pub(crate) const fn is_ready(&self) -> bool {
        self.ready.len() >= self.needed
    }

    /// Whether a node that runs versions up to `supported` is counted on the wrong side: it was updated, or set back.
    #[must_use]
    pub fn awaits_signal(&self, node: NodeId, supported: u64) -> bool {
        let wrong_side = if supported >= self.version { &self.missing } else { &self.ready };
        wrong_side.contains(&node)
    }
}
