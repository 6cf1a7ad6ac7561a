//! A compact approximate set of agent names, which lets a search skip the sectors that lack a name.

use std::collections::BTreeSet;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::types::Hash;
use mesh30k_types::agent_name::AgentName;
use serde::{Deserialize, Serialize};

/// Maximum number of fingerprints (8 KiB), so that a summary fits in a gossip message.
const NAMES_MAX: usize = 2_048;

/// The 32-bit fingerprints of a sector's agent names. A model is an agent, so this covers model
/// names too.
///
/// There are no false negatives. With `n` names, the false positive rate is `n / 2^32`. A filter of
/// more than 2,048 names matches every name.
#[derive(
    Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, BorshSerialize, BorshDeserialize,
)]
pub struct NameFilter {
    fingerprints: BTreeSet<u32>,
    is_saturated: bool,
}

impl NameFilter {
    /// Returns `false` only if `name` is not in the set.
    pub fn may_contain(&self, name: AgentName) -> bool {
        self.is_saturated || self.fingerprints.contains(&fingerprint(name))
    }

    /// Returns whether this filter matches every name that `other` matches.
    pub fn covers(&self, other: &Self) -> bool {
        self.is_saturated || !other.is_saturated && other.fingerprints.is_subset(&self.fingerprints)
    }
}

impl FromIterator<AgentName> for NameFilter {
    fn from_iter<I: IntoIterator<Item = AgentName>>(names: I) -> Self {
        let fingerprints: BTreeSet<u32> = names.into_iter().map(fingerprint).collect();
        let is_saturated = fingerprints.len() > NAMES_MAX;
        Self {
            fingerprints: if is_saturated {
                BTreeSet::new()
            } else {
                fingerprints
            },
            is_saturated,
        }
    }
}

fn fingerprint(name: AgentName) -> u32 {
    let [a, b, c, d, ..] = Hash::of(name.as_str().as_bytes()).0;
    u32::from_le_bytes([a, b, c, d])
}
