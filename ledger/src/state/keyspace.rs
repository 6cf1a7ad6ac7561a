//! The storage key layout. A key's first byte is its domain. A *committed* domain is covered by the
//! state root and has its own Merkle tree. This module defines the keys of chain-wide records. Each
//! feature defines its own keys.

use super::{StateError, decode_record};
use crate::codec::encode;
use crate::records::{Due, Lane};
use crate::types::{AccountId, TimeMs};

/// Accounts.
pub(crate) const ACCOUNTS: u8 = b'a';
/// Chain-wide records: totals, validators, due queue, tables.
pub(crate) const CHAIN: u8 = b'c';
/// Escrows.
pub(crate) const ESCROWS: u8 = b'e';
/// Parameters, proposals, votes, freezes, operators.
pub(crate) const GOVERNANCE: u8 = b'g';
/// Nodes, agents, sectors, clusters.
pub(crate) const TOPOLOGY: u8 = b't';
/// The domains under the state root, in order.
pub(crate) const COMMITTED: [u8; 5] = [ACCOUNTS, CHAIN, ESCROWS, GOVERNANCE, TOPOLOGY];
/// Leaves of the sparse Merkle trees, in buckets. Derived from the records.
pub(crate) const LEAVES: u8 = b'L';
/// Inner nodes of the sparse Merkle trees, in pages. Derived from the leaves.
pub(crate) const TREE: u8 = b'S';

/// Builds a record key from its type prefix and id parts. Each record type has a unique two-byte
/// prefix that starts with the domain.
pub(crate) fn key(prefix: &[u8], parts: &[&[u8]]) -> Vec<u8> {
    let mut key = Vec::with_capacity(
        parts
            .iter()
            .fold(prefix.len(), |sum, part| sum.saturating_add(part.len())),
    );
    key.extend_from_slice(prefix);
    for part in parts {
        key.extend_from_slice(part);
    }
    key
}

/// Returns an account's storage key. It avoids allocation because most reads in a block are account
/// reads.
pub(crate) fn account(id: &AccountId) -> [u8; 21] {
    let mut key = [ACCOUNTS; 21];
    if let Some(place) = key.last_chunk_mut::<20>() {
        *place = id.0;
    }
    key
}

pub(crate) const GLOBALS: &[u8] = b"cg";
pub(crate) const VALIDATORS: &[u8] = b"cv";
pub(crate) const EPOCH: &[u8] = b"cn";
/// The pending validator set, which takes over after the next block.
pub(crate) const NEXT_VALIDATORS: &[u8] = b"cw";
pub(crate) const CONTEXT: &[u8] = b"cx";
pub(crate) const REGIONS: &[u8] = b"cr";
pub(crate) const BASE_FEE: &[u8] = b"cb";
/// The sum of all leaps of block time. It is stored from the first leap or step back.
pub(crate) const LEAP_TOTAL: &[u8] = b"cl";
/// The id of the first block after each long pause, by height.
pub(crate) const PAUSES: &[u8] = b"cP";
pub(crate) const DUE: &[u8] = b"cd";
pub(crate) fn due_lane(lane: Lane) -> Vec<u8> {
    key(DUE, &[&[lane as u8]])
}
pub(crate) fn due(at: TimeMs, due: &Due) -> Vec<u8> {
    key(&due_lane(due.lane()), &[&at.0.to_be_bytes(), &encode(due)])
}

pub(crate) const PARAMETERS: &[u8] = b"gP";
pub(crate) const OPERATORS: &[u8] = b"gO";
/// The kind of network. Only a private mesh stores it.
pub(crate) const KIND: &[u8] = b"gK";

// Data derived from the last header is stored under `m` and is not part of the state root.
pub(crate) const TIP: &[u8] = b"mt";
pub(crate) const DOMAIN_ROOTS: &[u8] = b"mr";
pub(crate) const BLOCK_PEAKS: &[u8] = b"mp";

/// Parses a due-queue key into its time and action.
pub(crate) fn parse_due(key: &[u8]) -> Result<(TimeMs, Due), StateError> {
    let corrupt = || StateError::Corrupt {
        key: hex::encode(key),
        reason: "malformed due queue key".into(),
    };
    let (_lane, rest) = key
        .strip_prefix(DUE)
        .and_then(<[u8]>::split_first)
        .ok_or_else(corrupt)?;
    let (time, due) = rest.split_first_chunk::<8>().ok_or_else(corrupt)?;
    Ok((TimeMs(u64::from_be_bytes(*time)), decode_record(key, due)?))
}
