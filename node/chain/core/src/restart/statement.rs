//! Recovery statements: a surviving validator's signed record of its last blocks and votes in a
//! round.
//!
//! A statement lists the validator's last final block and the later blocks that may be final on
//! other nodes. By signing it, the validator promises not to vote in that round again.

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_consensus::finality::chain::MAX_UNFINAL;
use mesh30k_ledger::block::Block;
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::finality::{Certificate, Phase, SignedVote, ValidatorSet};
use mesh30k_ledger::keys::{Signature, verify};
use mesh30k_ledger::signing::{ChainContext, Domain, signing_hash};
use mesh30k_ledger::types::{Epoch, Hash, NodeId, Round};
use serde::{Deserialize, Serialize};

/// A block above the last final one, and this validator's vote for it.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct TailBlock {
    /// The block as stored in the Raft log.
    pub block: Block,
    /// The validator's vote. If it had not voted yet, it does so when creating the statement.
    pub vote: SignedVote,
}

/// A validator's recovery statement: its last blocks and votes in a round.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct Statement {
    pub context: ChainContext,
    pub node: NodeId,
    /// The epoch of the validator's set.
    pub epoch: Epoch,
    /// The round being abandoned. The validator never votes in it again.
    pub round: Round,
    /// The certificate of the validator's last final block.
    pub last_final: Certificate,
    /// The blocks in the Raft log above the last final block, in order.
    pub tail: Vec<TailBlock>,
}

/// A statement signed with the validator's key.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct SignedStatement {
    pub statement: Statement,
    /// The validator's signature.
    pub signature: Signature,
}

impl Statement {
    /// Returns the hash that the validator signs.
    pub fn signing_hash(&self) -> Hash {
        signing_hash(Domain::RestartStatement, &self.context, &encode(self))
    }
}

impl SignedStatement {
    /// Returns whether a member of `validators` signed this statement and all votes in it.
    pub fn is_signed_in(&self, validators: &ValidatorSet) -> bool {
        let statement = &self.statement;
        let Some(seat) = validators.get(statement.node) else {
            return false;
        };

        verify(
            &seat.key,
            statement.signing_hash().as_bytes(),
            &self.signature,
        ) && statement.tail.len() <= MAX_UNFINAL
            && statement.tail.iter().all(|tail_block| {
                self.is_own_vote(&tail_block.vote, &tail_block.block)
                    && tail_block.vote.is_signed_by(&seat.key)
            })
    }

    /// Returns whether `signed` is a vote for `block` by this statement's validator, in its round.
    fn is_own_vote(&self, signed: &SignedVote, block: &Block) -> bool {
        let statement = &self.statement;
        let vote = &signed.vote;
        let header = &block.header;
        (vote.phase, vote.validator) == (Phase::First, statement.node)
            && (vote.context, vote.epoch, vote.round)
                == (statement.context, statement.epoch, statement.round)
            && (vote.height, vote.block, vote.parent) == (header.height, block.id(), header.parent)
    }
}
