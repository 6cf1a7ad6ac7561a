//! The active protocol version and the validators' readiness for the next one.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

use crate::finality::ValidatorSet;
use crate::rejection::Rejection;
use crate::types::{Height, NodeId};

/// The protocol version of the next block. This record's storage key and encoding must never
/// change, because older builds read it to detect that they are outdated.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct ProtocolRecord {
    pub version: u64,
    /// Height at which this version became active.
    pub since: Height,
    /// Maps each validator, or each member of a private mesh, to the newest version that it
    /// supports, as last signalled.
    pub signals: BTreeMap<NodeId, u64>,
    /// The heights at which the earlier versions became active, oldest first.
    pub earlier_since: Vec<Height>,
}

/// A protocol version that has passed a vote but is not active yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PendingUpgrade {
    pub version: u64,
    /// Validators that have signalled support for it.
    pub ready: Vec<NodeId>,
    /// Validators that have not signalled support.
    pub missing: Vec<NodeId>,
    /// Number of ready validators required for activation.
    pub needed: usize,
}

/// The chain uses a protocol version that this node does not support.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the chain needs protocol version {needed} from block {since}, but this node supports up to \
     version {supported} and has stopped following it; install a newer mesh30k and start it with \
     the same data directory"
)]
pub struct Outdated {
    pub since: Height,
    pub needed: u64,
    pub supported: u64,
}

impl ProtocolRecord {
    pub(crate) const KEY: &'static [u8] = b"gU";

    /// Returns the record of a chain that starts with `version`.
    pub(crate) const fn initial(version: u64) -> Self {
        Self {
            version,
            since: Height(1),
            signals: BTreeMap::new(),
            earlier_since: Vec::new(),
        }
    }

    /// Checks that a node supporting versions up to `supported` can execute the next block.
    ///
    /// # Errors
    /// Returns [`Outdated`] if the active version is newer.
    pub const fn check(&self, supported: u64) -> Result<(), Outdated> {
        if self.version > supported {
            return Err(Outdated {
                since: self.since,
                needed: self.version,
                supported,
            });
        }
        Ok(())
    }

    /// Rejects what needs a later version than the active one.
    pub(crate) const fn must_have(&self, needed: u64) -> Result<(), Rejection> {
        if self.version < needed {
            return Err(Rejection::ProtocolInactive {
                needed,
                active: self.version,
            });
        }
        Ok(())
    }

    /// Returns the first height above `height` at which a new version became active, if there is
    /// one.
    pub fn next_activation(&self, height: Height) -> Option<Height> {
        self.earlier_since
            .iter()
            .copied()
            .chain([self.since])
            .find(|since| *since > height)
    }

    /// Returns the newest version that `node` is known to support: its last signal, or else the
    /// active version.
    pub fn supported_by(&self, node: NodeId) -> u64 {
        self.signals
            .get(&node)
            .map_or(self.version, |signalled| self.version.max(*signalled))
    }

    /// Returns the validators' readiness for the approved version `voted`, or `None` if it is not
    /// newer than the active version.
    pub(crate) fn pending(&self, voted: u64, validators: &ValidatorSet) -> Option<PendingUpgrade> {
        if voted <= self.version {
            return None;
        }

        let supports_voted = |node: &NodeId| {
            self.signals
                .get(node)
                .is_some_and(|newest| *newest >= voted)
        };
        let (ready, missing) = validators
            .0
            .iter()
            .map(|seat| seat.node)
            .partition(supports_voted);

        // Require a quorum plus half of the remaining validators. Validators that have not upgraded
        // stop at activation, so with a bare quorum a single further failure would halt the chain.
        let needed = validators
            .len()
            .saturating_add(validators.quorum())
            .div_ceil(2);
        Some(PendingUpgrade {
            version: voted,
            ready,
            missing,
            needed,
        })
    }
}

impl PendingUpgrade {
    pub(crate) const fn is_ready(&self) -> bool {
        self.ready.len() >= self.needed
    }

    /// Returns whether the node must signal its version again. This happens after an upgrade or
    /// downgrade, when its recorded signal differs from `supported`, its newest supported version.
    pub fn awaits_signal(&self, node: NodeId, supported: u64) -> bool {
        let wrong_side = if supported >= self.version {
            &self.missing
        } else {
            &self.ready
        };
        wrong_side.contains(&node)
    }
}
