//! The record of a vote.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};

use super::Choice;
use crate::state::keyspace::key;
use crate::types::{AccountId, ProposalId};

/// One account's vote.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct VoteRecord {
    pub choice: Choice,
    /// The voter's explanation. May be empty.
    pub reason: String,
    /// The bonus on the voter's own tokens, in ppm. At most 500,000.
    pub bonus_ppm: u64,
}

impl VoteRecord {
    /// Key prefix of these records.
    pub(crate) const PREFIX: &'static [u8] = b"gv";

    /// Returns the key prefix of all votes on one proposal.
    pub(crate) fn keys_of(id: ProposalId) -> Vec<u8> {
        key(Self::PREFIX, &[&id.0.to_be_bytes()])
    }

    pub(crate) fn key(id: ProposalId, voter: &AccountId) -> Vec<u8> {
        key(Self::PREFIX, &[&id.0.to_be_bytes(), &voter.0])
    }

    /// Returns the voter in a [`Self::key`].
    pub(crate) fn voter_in(key: &[u8]) -> Option<AccountId> {
        key.last_chunk::<20>().copied().map(AccountId)
    }
}
