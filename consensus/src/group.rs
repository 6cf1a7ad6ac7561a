//! Identifiers of Raft groups, members and data directories.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// A Raft member id, equal to the node's id on the ledger. Ids are never reused.
pub type MemberId = u64;

/// The random id of a data directory, registered on the ledger. It is the only way to detect that a
/// node has lost its data and rejoined under its old node id.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct StoreId(pub [u8; 8]);

impl From<[u8; 32]> for StoreId {
    /// Truncates the id from the ledger to 8 bytes, because every Raft heartbeat and its response
    /// carry it. The id is public, so it only has to detect accidents, not attacks.
    fn from([a, b, c, d, e, f, g, h, ..]: [u8; 32]) -> Self {
        Self([a, b, c, d, e, f, g, h])
    }
}

impl fmt::Display for StoreId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for byte in &self.0 {
            write!(f, "{byte:02x}")?;
        }
        Ok(())
    }
}

impl fmt::Debug for StoreId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "StoreId({self})")
    }
}

/// The kind of data that a Raft group replicates.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum GroupKind {
    /// Ledger blocks. The voters are the validators.
    Global,
    /// The registry of one sector.
    Sector,
}

/// The identity of a Raft group. A new epoch or generation starts a separate group with its own
/// log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct GroupId {
    pub kind: GroupKind,
    /// The sector number, or 0 for the global group.
    pub sector: u32,
    /// The epoch of the validator set or voter set.
    pub epoch: u32,
    /// Number of times that the group has been replaced within the epoch. For the global group,
    /// this is the ledger's `Round`.
    pub generation: u32,
}

impl GroupId {
    /// Length of [`Self::key`], in bytes.
    pub const KEY_BYTES: usize = 13;

    /// Returns the id of the global group.
    pub const fn global(epoch: u32, generation: u32) -> Self {
        Self {
            kind: GroupKind::Global,
            sector: 0,
            epoch,
            generation,
        }
    }

    /// Returns the id of a sector's group.
    pub const fn sector(sector: u32, epoch: u32, generation: u32) -> Self {
        Self {
            kind: GroupKind::Sector,
            sector,
            epoch,
            generation,
        }
    }

    /// Returns the fixed-width big-endian encoding, used as the group's storage key prefix and as
    /// its id on the wire.
    pub fn key(&self) -> [u8; Self::KEY_BYTES] {
        let mut key = [0; Self::KEY_BYTES];
        key[0] = match self.kind {
            GroupKind::Global => 0,
            GroupKind::Sector => 1,
        };
        key[1..5].copy_from_slice(&self.sector.to_be_bytes());
        key[5..9].copy_from_slice(&self.epoch.to_be_bytes());
        key[9..].copy_from_slice(&self.generation.to_be_bytes());
        key
    }

    /// Decodes the output of [`Self::key`]. Returns `None` for any other input.
    pub fn from_key(key: &[u8]) -> Option<Self> {
        let key: &[u8; Self::KEY_BYTES] = key.try_into().ok()?;
        let number = |at: usize| {
            key[at..at + 4]
                .iter()
                .fold(0_u32, |n, byte| (n << 8) | u32::from(*byte))
        };

        let kind = match key[0] {
            0 => GroupKind::Global,
            1 => GroupKind::Sector,
            _ => return None,
        };
        let id = Self {
            kind,
            sector: number(1),
            epoch: number(5),
            generation: number(9),
        };

        // Accept only the canonical encoding.
        (id.key() == *key && (kind == GroupKind::Sector || id.sector == 0)).then_some(id)
    }
}

impl fmt::Display for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.kind {
            GroupKind::Global => write!(f, "global")?,
            GroupKind::Sector => write!(f, "sector-{}", self.sector)?,
        }
        write!(f, ".e{}.g{}", self.epoch, self.generation)
    }
}

/// Error returned when a group id cannot be parsed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid group id \"{text}\"; expected an id such as \"global.e0.g0\" or \"sector-3.e0.g0\""
)]
pub struct GroupIdError {
    pub text: String,
}

impl FromStr for GroupId {
    type Err = GroupIdError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let read = || {
            let mut parts = text.split('.');
            let name = parts.next()?;
            let epoch = parts.next()?.strip_prefix('e')?.parse().ok()?;
            let generation = parts.next()?.strip_prefix('g')?.parse().ok()?;
            let id = match name.strip_prefix("sector-") {
                Some(sector) => Self::sector(sector.parse().ok()?, epoch, generation),
                None if name == "global" => Self::global(epoch, generation),
                None => return None,
            };
            // Accept only the canonical form: no "+3", no leading zeros and no trailing text.
            (id.to_string() == text).then_some(id)
        };
        read().ok_or_else(|| GroupIdError {
            text: text.to_owned(),
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn names_are_stable() {
        assert_eq!(GroupId::global(0, 0).to_string(), "global.e0.g0");
        assert_eq!(GroupId::sector(3, 1, 2).to_string(), "sector-3.e1.g2");
        assert_eq!(
            GroupId::sector(1, 2, 3).key(),
            [1, 0, 0, 0, 1, 0, 0, 0, 2, 0, 0, 0, 3]
        );
        for wrong in [
            "",
            "global",
            "sector-.e0.g0",
            "sector-+3.e0.g0",
            "global.e0.g0.x",
            "global.e00.g0",
        ] {
            assert!(wrong.parse::<GroupId>().is_err(), "{wrong}");
        }
        let mut forged = GroupId::global(0, 0).key();
        forged[4] = 1;
        assert_eq!(GroupId::from_key(&forged), None);
    }

    proptest! {
        #[test]
        fn names_and_keys_round_trip(global: bool, sector: u32, epoch: u32, generation: u32) {
            let id = if global { GroupId::global(epoch, generation) } else { GroupId::sector(sector, epoch, generation) };
            prop_assert_eq!(id.to_string().parse::<GroupId>(), Ok(id));
            prop_assert_eq!(GroupId::from_key(&id.key()), Some(id));
        }
    }
}
