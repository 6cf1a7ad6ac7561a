//! Headers: what validators vote on.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::codec::encode;
use crate::keys::{PublicKey, Signature, verify};
use crate::signing::{ChainContext, Domain, signing_hash};
use crate::types::{BlockId, ChainId, Epoch, Hash, Height, NodeId, Round, TimeMs};

/// What validators vote on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct Header {
    pub chain: ChainId,
    /// The validator set that certifies it.
    pub epoch: Epoch,
    /// Counts resets.
    pub round: Round,
    pub height: Height,
    /// The block before it; the genesis hash for height 1.
    pub parent: BlockId,
    /// Merkle root of the encoded transactions, see [`Block::transactions_root`](crate::block::Block::transactions_root).
    pub tx_root: Hash,
    /// State root after the parent: what this block is executed on.
    pub parent_state_root: Hash,
    /// Hash of the validator set of the next block.
    pub next_validators_hash: Hash,
    /// Block time, later than the parent's.
    pub time: TimeMs,
    /// Raft term of the leader that proposed it.
    pub term: u64,
    /// Who proposed it.
    pub proposer: NodeId,
    /// Reserved for level 2 finality: the hash of a reset certificate. A block that has one is refused.
    pub reset: Option<Hash>,
}

impl Header {
    /// The block's name.
    #[must_use]
    pub fn id(&self) -> BlockId {
        Hash::derive("mesh30k block id v1", &[&encode(self)])
    }

    /// What the proposer signs.
    #[must_use]
    pub fn signing_hash(&self, context: &ChainContext) -> Hash {
        signing_hash(Domain::Header, context, &encode(self))
    }
}

/// A header with its proposer's signature: what a block carries without its body.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct SignedHeader {
    /// What is signed.
    pub header: Header,
    /// By the validator key of the proposer.
    pub signature: Signature,
}

impl SignedHeader {
    /// Whether this key signed it for this chain.
    #[must_use]
    pub fn is_signed_by(&self, key: &PublicKey, context: &ChainContext) -> bool {
        verify(key, self.header.signing_hash(context).as_bytes(), &self.signature)
    }
}
