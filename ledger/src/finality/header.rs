//! Block headers.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::codec::encode;
use crate::keys::{PublicKey, Signature, verify};
use crate::signing::{ChainContext, Domain, signing_hash};
use crate::types::{BlockId, ChainId, Epoch, Hash, Height, NodeId, Round, TimeMs};

/// A block header, which validators vote on.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct Header {
    pub chain: ChainId,
    /// The block's epoch. It determines which validators certify the block.
    pub epoch: Epoch,
    /// The round, which increases with each chain restart.
    pub round: Round,
    pub height: Height,
    /// Id of the parent block, or the genesis hash at height 1.
    pub parent: BlockId,
    /// Merkle root of the encoded transactions, see
    /// [`Block::transactions_root`](crate::block::Block::transactions_root).
    pub tx_root: Hash,
    /// State root after the parent block. This block executes on that state.
    pub parent_state_root: Hash,
    /// Hash of the validator set that will certify the next block.
    pub next_validators_hash: Hash,
    /// Block time. It is later than the parent's, unless a private mesh corrects a wrong clock.
    pub time: TimeMs,
    /// Raft term in which the block was proposed.
    pub term: u64,
    /// The validator that proposed the block.
    pub proposer: NodeId,
    /// Hash of a reset certificate. Reserved for two-phase finality, which is not implemented. A
    /// block that sets this field is rejected.
    pub reset: Option<Hash>,
}

impl Header {
    /// Returns the block id.
    pub fn id(&self) -> BlockId {
        Hash::derive("mesh30k block id v1", &[&encode(self)])
    }

    /// Returns the hash that the proposer signs.
    pub fn signing_hash(&self, context: &ChainContext) -> Hash {
        signing_hash(Domain::Header, context, &encode(self))
    }
}

/// A header with its proposer's signature, without the transactions.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct SignedHeader {
    /// The signed header.
    pub header: Header,
    /// Signature by the proposer's validator key.
    pub signature: Signature,
}

impl SignedHeader {
    /// Returns whether `key` signed the header for this chain.
    pub fn is_signed_by(&self, key: &PublicKey, context: &ChainContext) -> bool {
        verify(
            key,
            self.header.signing_hash(context).as_bytes(),
            &self.signature,
        )
    }
}
