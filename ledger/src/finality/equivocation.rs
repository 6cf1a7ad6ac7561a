//! Equivocation: a validator signing two conflicting messages.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Header, Phase, SignedHeader, SignedVote, Vote};
use crate::keys::PublicKey;
use crate::signing::ChainContext;
use crate::types::{Epoch, Height, NodeId, Round};

/// The kind of message that a validator signs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub enum SignedMessageKind {
    /// A vote in the given phase.
    Vote(Phase),
    /// A header proposed as Raft leader.
    Header {
        /// The Raft term.
        term: u64,
    },
}

/// The position of a signed message in the protocol: signer, epoch, round, height and kind of
/// message. A validator may sign only one message per signing slot. Any number of conflicting
/// messages in one slot is a single offence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub struct SigningSlot {
    /// The signer.
    pub validator: NodeId,
    /// The epoch of the signer's validator set.
    pub epoch: Epoch,
    /// The round, which increases with each chain restart.
    pub round: Round,
    /// Height of the block.
    pub height: Height,
    /// The kind of message.
    pub part: SignedMessageKind,
}

impl SigningSlot {
    /// Returns the signing slot of a vote.
    pub const fn of_vote(vote: &Vote) -> Self {
        let Vote {
            validator,
            epoch,
            round,
            height,
            phase,
            ..
        } = *vote;
        Self {
            validator,
            epoch,
            round,
            height,
            part: SignedMessageKind::Vote(phase),
        }
    }

    /// Returns the signing slot of a header.
    pub const fn of_header(header: &Header) -> Self {
        let Header {
            proposer,
            epoch,
            round,
            height,
            term,
            ..
        } = *header;
        Self {
            validator: proposer,
            epoch,
            round,
            height,
            part: SignedMessageKind::Header { term },
        }
    }
}

/// Unverified evidence that a validator signed two different messages in one signing slot.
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
#[serde(untagged)]
pub enum Equivocation {
    /// Two votes at one height.
    Votes {
        first: SignedVote,
        second: SignedVote,
    },
    /// Two headers at one height in one term.
    Headers {
        first: SignedHeader,
        second: SignedHeader,
    },
}

impl Equivocation {
    /// Returns the signing slots of both messages. They are equal if the evidence is valid.
    pub const fn places(&self) -> [SigningSlot; 2] {
        match self {
            Self::Votes { first, second } => [
                SigningSlot::of_vote(&first.vote),
                SigningSlot::of_vote(&second.vote),
            ],
            Self::Headers { first, second } => [
                SigningSlot::of_header(&first.header),
                SigningSlot::of_header(&second.header),
            ],
        }
    }

    /// Returns the signing slot of the first message.
    pub const fn place(&self) -> SigningSlot {
        let [first, _] = self.places();
        first
    }

    /// Returns whether `key` signed both messages for this chain.
    pub fn is_signed_by(&self, key: &PublicKey, context: &ChainContext) -> bool {
        match self {
            Self::Votes { first, second } => [first, second]
                .into_iter()
                .all(|signed| signed.vote.context == *context && signed.is_signed_by(key)),
            Self::Headers { first, second } => [first, second]
                .into_iter()
                .all(|signed| signed.is_signed_by(key, context)),
        }
    }
}
