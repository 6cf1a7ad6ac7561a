//! Host keys that were rotated out but remain slashable, so that a host cannot disown a false
//! receipt.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};

use crate::keys::PublicKey;
use crate::records::{Deadline, Globals};
use crate::rejection::{Limit, Rejection};
use crate::state::keyspace::key;
use crate::types::{NodeId, TimeMs};

/// Maximum number of host key rotations per node within one unbonding period.
pub const MAX_RETIRED_HOST_KEYS: usize = 8;

/// A node's previous host keys, each with the time until which it is slashable.
#[derive(
    Debug, Clone, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize,
)]
pub struct RetiredHostKeys(Vec<(PublicKey, Deadline)>);

impl RetiredHostKeys {
    /// Key prefix of these records.
    pub(crate) const PREFIX: &'static [u8] = b"cZ";

    pub(crate) fn key(node: NodeId) -> Vec<u8> {
        key(Self::PREFIX, &[&node.0.to_be_bytes()])
    }

    /// Iterates over the keys that are slashable at `now`, starting with the node's `current` key.
    pub(crate) fn slashable(
        &self,
        current: PublicKey,
        globals: &Globals,
        now: TimeMs,
    ) -> impl Iterator<Item = PublicKey> {
        let retired = self
            .0
            .iter()
            .filter(move |(_, until)| now < globals.time_of(*until, now));
        std::iter::once(current).chain(retired.map(|(key, _)| *key))
    }

    /// Adds a key that stays slashable for `unbonding_ms`, and drops the expired keys.
    pub(crate) fn retire(
        &mut self,
        key: PublicKey,
        globals: &Globals,
        now: TimeMs,
        unbonding_ms: u64,
    ) -> Result<(), Rejection> {
        self.0
            .retain(|(_, until)| now < globals.time_of(*until, now));
        if self.0.len() >= MAX_RETIRED_HOST_KEYS {
            let found = self.0.len() as u64;
            let max = MAX_RETIRED_HOST_KEYS as u64;
            return Err(Rejection::TooMany {
                what: Limit::HostKeyRotations,
                found,
                max,
            });
        }
        self.0
            .push((key, globals.deadline(now.plus_ms(unbonding_ms), now)));
        Ok(())
    }
}
