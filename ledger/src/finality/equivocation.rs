//! Two statements of which a validator may sign one only.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Header, Phase, SignedHeader, SignedVote, Vote};
use crate::keys::PublicKey;
use crate::signing::ChainContext;
use crate::types::{Epoch, Height, NodeId, Round};

/// In what part a validator signs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub enum SigningPart {
    /// Its vote of this phase.
    Vote(Phase),
    /// The header it proposes as the leader of this term of Raft.
    Header {
        /// The term.
        term: u64,
    },
}

/// Where a validator may sign one statement only: any others there are one offence with the first, whatever they say.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub struct SigningPlace {
    /// Who signs.
    pub validator: NodeId,
    /// The validator set it signs in.
    pub epoch: Epoch,
    /// Counts resets.
    pub round: Round,
    /// Position of the block.
    pub height: Height,
    /// As what it signs.
    pub part: SigningPart,
}

impl SigningPlace {
    /// That of a vote.
    #[must_use]
    pub const fn of_vote(vote: &Vote) -> Self {
        let Vote { validator, epoch, round, height, phase, .. } = *vote;
        Self { validator, epoch, round, height, part: SigningPart::Vote(phase) }
    }

    /// That of a header.
    #[must_use]
    pub const fn of_header(header: &Header) -> Self {
        let Header { proposer, epoch, round, height, term, .. } = *header;
        Self { validator: proposer, epoch, round, height, part: SigningPart::Header { term } }
    }
}

/// Two different statements of one validator for one place, or what somebody takes for such.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
pub enum Equivocation {
    /// Two votes at one height.
    Votes { first: SignedVote, second: SignedVote },
    /// Two headers at one height in one term.
    Headers { first: SignedHeader, second: SignedHeader },
}

impl Equivocation {
    /// The places of the two: one and the same, if it is an offence.
    #[must_use]
    pub const fn places(&self) -> [SigningPlace; 2] {
        match self {
            Self::Votes { first, second } => [SigningPlace::of_vote(&first.vote), SigningPlace::of_vote(&second.vote)],
            Self::Headers { first, second } => {
                [SigningPlace::of_header(&first.header), SigningPlace::of_header(&second.header)]
            }
        }
    }

    /// The place of the first.
    #[must_use]
    pub const fn place(&self) -> SigningPlace {
        let [first, _] = self.places();
        first
    }

    /// Whether this key signed both for this chain.
    #[must_use]
    pub fn is_signed_by(&self, key: &PublicKey, context: &ChainContext) -> bool {
        match self {
            Self::Votes { first, second } => {
                [first, second].into_iter().all(|signed| signed.vote.context == *context && signed.is_signed_by(key))
            }
            Self::Headers { first, second } => {
                [first, second].into_iter().all(|signed| signed.is_signed_by(key, context))
            }
        }
    }
}
