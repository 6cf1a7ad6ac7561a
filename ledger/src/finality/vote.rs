//! Finality votes.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::codec::encode;
use crate::keys::{PublicKey, SecretKey, Signature, verify};
use crate::signing::{ChainContext, Domain, signing_hash};
use crate::types::{BlockId, Epoch, Hash, Height, NodeId, Round};

/// The voting phase. Only the first is used. The second is reserved for two-phase finality, which
/// is not implemented.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    std::hash::Hash,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// The validator executed the block and votes for its result.
    First,
    /// The validator saw a certificate of first-phase votes. Reserved for two-phase finality.
    Second,
}

/// The highest first-phase certificate that a validator has seen. Reserved for two-phase finality.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    std::hash::Hash,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct Lock {
    /// The certificate's round.
    pub round: Round,
    /// The certificate's height.
    pub height: Height,
}

/// One validator's vote on a block and its execution result.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    std::hash::Hash,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[schemars(rename = "FinalityVote")]
pub struct Vote {
    /// The voting phase.
    pub phase: Phase,
    /// The chain that the vote is for.
    pub context: ChainContext,
    /// The epoch of the voter's validator set.
    pub epoch: Epoch,
    /// The round, which increases with each chain restart.
    pub round: Round,
    /// Height of the block.
    pub height: Height,
    pub block: BlockId,
    /// Id of the parent block.
    pub parent: BlockId,
    /// Hash of the [`super::Commitment`] after executing the block.
    pub commitment: Hash,
    /// Reserved for two-phase finality, which is not implemented. Always `None`.
    pub lock: Option<Lock>,
    /// The voting validator.
    pub validator: NodeId,
}

impl Vote {
    /// Returns the hash that the validator signs.
    pub fn signing_hash(&self) -> Hash {
        signing_hash(Domain::Vote, &self.context, &encode(self))
    }

    /// Signs the vote. The caller must record it in the sign log first.
    pub fn sign(self, key: &SecretKey) -> SignedVote {
        SignedVote {
            vote: self,
            signature: key.sign(self.signing_hash().as_bytes()),
        }
    }
}

/// A vote with its signature.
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
pub struct SignedVote {
    /// The signed vote.
    pub vote: Vote,
    /// Signature by the validator key.
    pub signature: Signature,
}

impl SignedVote {
    /// Returns whether `key` signed the vote.
    pub fn is_signed_by(&self, key: &PublicKey) -> bool {
        verify(key, self.vote.signing_hash().as_bytes(), &self.signature)
    }
}
