//! Chain recovery: the operators' restart command, which resumes a chain after a halt or the loss
//! of a majority of validators.
//!
//! This module defines what the operators sign and what a node checks before applying it. The
//! command names the last final block (the base) and includes its certificate. Operators therefore
//! decide whether the chain continues, but cannot choose its state.
//!
//! The command also contains signed recovery statements from enough validators to guarantee two
//! things. First, no more blocks can be certified in the old round. Second, every block certified
//! in that round is known to at least one of those validators.

mod statement;
mod tail;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_consensus::finality::{FinalTip, HaltCause};
use mesh30k_ledger::block::Block;
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::finality::{Certificate, ValidatorSet};
use mesh30k_ledger::keys::{SecretKey, verify};
use mesh30k_ledger::operators::Operators;
use mesh30k_ledger::operators_proof::OperatorsProof;
use mesh30k_ledger::signing::{ChainContext, KeyedSignature};
use mesh30k_ledger::types::{ChainId, Epoch, Hash, Height, NodeId, Round, TimeMs};
use mesh30k_ledger::validator_set_change::{
    BlockResult, RestartTerms, SignedRestartTerms, ValidatorSetChange,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

use crate::block_time::latest_block_time;

pub use statement::{SignedStatement, Statement, TailBlock};

/// Maximum number of signatures on a restart command.
pub(crate) const MAX_SIGNATURES: usize = 16;

/// The operators' command to restart a halted chain.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct Restart {
    /// The halted chain.
    pub context: ChainContext,
    /// The certificate of the base block: the final block from which the chain continues.
    pub base: Certificate,
    /// The retained blocks. These are above the base and may be final according to the statements.
    /// Receipts for their transactions use this list as proof of finality.
    pub retained: Vec<BlockResult>,
    /// The new epoch. It is incremented if the validator set changes, and unchanged otherwise.
    pub epoch: Epoch,
    /// The new round, one above the previous round. Rounds never repeat.
    pub round: Round,
    /// A new chain id, or `None` to keep the current id. A new id is required if conflicting blocks
    /// became final, or if enough validators equivocated to cause a fork.
    pub new_chain: Option<ChainId>,
    /// The new validator set, a subset of the old one.
    pub validators: ValidatorSet,
    /// Signed recovery statements from validators of the old set.
    pub statements: Vec<SignedStatement>,
    /// Expiry time. Each node checks it against its own clock.
    pub valid_until: TimeMs,
}

/// A restart command with the operators' signatures.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct SignedRestart {
    pub command: Restart,
    /// The operators after the base block. Only they may sign.
    pub operators: OperatorsProof,
    pub signatures: Vec<KeyedSignature>,
}

/// The local state needed to validate a restart command.
#[derive(Clone, Copy, Debug)]
pub struct RestartContext<'a> {
    pub context: &'a ChainContext,
    /// The node's last final block.
    pub tip: FinalTip,
    /// The validator set for the next block.
    pub validators: &'a ValidatorSet,
    /// The validator set that certified the command's base block. It differs from `validators` if
    /// that block ended its epoch.
    pub certifiers: &'a ValidatorSet,
    pub at: (Epoch, Round),
    /// The cause of the halt, if the node has halted.
    pub halted: Option<HaltCause>,
    pub now: TimeMs,
}

/// The reason a restart command was refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RestartRefused {
    /// The command is for another chain.
    #[error("restart refused: the command is for chain {found}, but this node follows {own}")]
    OtherChain { found: ChainId, own: ChainId },
    /// The command has expired.
    #[error("restart refused: the command expired at {valid_until}; the current time is {now}")]
    Expired { valid_until: TimeMs, now: TimeMs },
    /// The proof of the operators does not hold for the base block.
    #[error(
        "restart refused: the command does not prove who the operators were at block {base}; build \
         it again"
    )]
    UnprovenOperators { base: Height },
    /// Too few operators signed.
    #[error(
        "restart refused: the command has {valid} valid operator signatures, but {threshold} are \
         required"
    )]
    TooFewOperators { valid: usize, threshold: u8 },
    /// The base certificate is invalid.
    #[error(
        "restart refused: the certificate of block {height} is not valid for this node's validator \
         set"
    )]
    BadCertificate { height: Height },
    /// The command would revert a final block.
    #[error(
        "restart refused: the command starts at block {base}, but block {own} is already final on \
         this node; only a new chain may start at a lower block"
    )]
    RevertsFinalBlock { base: Height, own: Height },
    /// This node has not reached the base block.
    #[error(
        "restart refused: the command starts at block {base}, but this node is only at block {own} \
         and the statements do not contain the blocks in between; sync them first"
    )]
    NotReached { base: Height, own: Height },
    /// The base block differs from the block that is final on this node.
    #[error(
        "restart refused: the command names {found} as block {base}, but {own} is final on this \
         node"
    )]
    OtherBlock {
        base: Height,
        found: Hash,
        own: Hash,
    },
    /// The epoch or round is not the expected next one.
    #[error(
        "restart refused: the command specifies epoch {epoch}, round {round}; expected epoch \
         {expected_epoch}, round {expected_round}"
    )]
    Sequence {
        epoch: Epoch,
        round: Round,
        expected_epoch: Epoch,
        expected_round: Round,
    },
    /// The command sets a new chain id when it must not, or omits a required one.
    #[error("restart refused: after this halt the chain {}", if *.needed { "needs a new id" } else { "must keep its id" })]
    ChainName {
        /// Whether a new chain id is required.
        needed: bool,
    },
    /// The command contains too few validator statements.
    #[error(
        "restart refused: the command contains valid statements from {found} validators of the old \
         set, but {needed} are required; with fewer, a final block could be missed"
    )]
    TooFewStatements { found: usize, needed: usize },
    /// A statement reports a final block above the base.
    #[error(
        "restart refused: the command starts at block {base}, but its statements show that block \
         {known} is final"
    )]
    NotHighest { base: Height, known: Height },
    /// Two different results may be final at the same height.
    #[error(
        "restart refused: the statements allow two different final results for block {height}; add \
         a statement from another validator"
    )]
    Divided { height: Height },
    /// The list of retained blocks does not match the statements.
    #[error(
        "restart refused: the {named} blocks that the command retains above block {base} differ \
         from the {kept} that its statements require"
    )]
    Stays {
        base: Height,
        named: usize,
        kept: usize,
    },
    /// A retained block has a timestamp in the future, so the chain could not continue before that
    /// time.
    #[error(
        "restart refused: the statement of validator {voter} retains block {height} with timestamp \
         {time}, but the current time is {now}; check this node's clock, or build the command \
         without that statement"
    )]
    FutureBlock {
        voter: NodeId,
        height: Height,
        time: TimeMs,
        now: TimeMs,
    },
    /// The new validator set is invalid.
    #[error(
        "restart refused: the new validator set is empty, unsorted or contains a duplicate key"
    )]
    Validators,
    /// The new validator set is not a subset of the old one.
    #[error(
        "restart refused: the command seats node {0} or changes its key; add validators by vote \
         after the restart"
    )]
    NewValidator(NodeId),
}

impl Restart {
    /// Builds a restart command that continues from the highest final block in the statements.
    ///
    /// # Errors
    /// Fails if there are no statements, or if two conflicting results may be final at the same
    /// height.
    pub fn compose(
        context: ChainContext,
        statements: Vec<SignedStatement>,
        old: &ValidatorSet,
        validators: ValidatorSet,
        at: (Epoch, Round),
        valid_until: TimeMs,
    ) -> Result<Self, RestartRefused> {
        let finals = statements.iter().map(|one| &one.statement.last_final);
        let needed = statements_needed(old);
        let Some(base) = finals.max_by_key(|certificate| certificate.height).cloned() else {
            return Err(RestartRefused::TooFewStatements { found: 0, needed });
        };

        let changes = u32::from(validators != *old);
        let epoch = Epoch(at.0.0.saturating_add(changes));
        let round = Round(at.1.0.saturating_add(1));
        let kept = tail::kept(&statements, &base, old.len(), old.quorum());
        let retained = results(&kept.map_err(|height| RestartRefused::Divided { height })?);

        Ok(Self {
            context,
            base,
            retained,
            epoch,
            round,
            new_chain: None,
            validators,
            statements,
            valid_until,
        })
    }

    /// Returns the compact form of the command, in which the statements are replaced by their hash.
    /// This form is small enough to include in every finality proof.
    pub fn terms(&self) -> RestartTerms {
        RestartTerms {
            context: self.context,
            base: self.base.clone(),
            retained: self.retained.clone(),
            epoch: self.epoch,
            round: self.round,
            new_chain: self.new_chain,
            validators: self.validators.clone(),
            statements: Hash::derive(
                "mesh30k restart statements v1",
                &[&encode(&self.statements)],
            ),
            valid_until: self.valid_until,
        }
    }

    /// Returns the hash that operators sign. It covers the whole command, including the hash of the
    /// statements.
    pub fn signing_hash(&self) -> Hash {
        self.terms().signing_hash()
    }

    /// Returns the blocks up to the base that a node lacks. `tip` is its last final block.
    pub(crate) fn lacking(
        &self,
        tip: (Height, Hash),
    ) -> Result<Vec<(Block, Certificate)>, RestartRefused> {
        let base = self.base.height;
        let own = tip.0;
        if base <= own {
            return Ok(Vec::new());
        }
        tail::lacking(&self.statements, tip, &self.base)
            .ok_or(RestartRefused::NotReached { base, own })
    }

    /// Signs the command with one operator's key. Operators sign separately and offline.
    pub fn sign(&self, key: &SecretKey) -> KeyedSignature {
        KeyedSignature {
            key: key.public(),
            signature: key.sign(self.signing_hash().as_bytes()),
        }
    }
}

impl SignedRestart {
    /// Validates the command for this node and returns the blocks to finalise. These are the
    /// missing blocks up to the base, followed by the retained blocks.
    ///
    /// # Errors
    /// Returns the first check that fails. Nothing is modified.
    pub fn check(
        &self,
        node: &RestartContext<'_>,
    ) -> Result<Vec<(Block, Certificate)>, RestartRefused> {
        if self.command.context != *node.context {
            return Err(RestartRefused::OtherChain {
                found: self.command.context.chain,
                own: node.context.chain,
            });
        }
        let operators = self.signers(node.now)?;
        let valid = self.valid(operators).len();
        let threshold = operators.threshold;
        if valid < usize::from(threshold.max(1)) {
            return Err(RestartRefused::TooFewOperators { valid, threshold });
        }
        self.check_content(node)
    }

    /// Returns the operators who may sign. This check needs no node.
    ///
    /// # Errors
    /// Fails if the command has expired, or does not prove its operators.
    pub fn signers(&self, now: TimeMs) -> Result<&Operators, RestartRefused> {
        let Restart {
            valid_until, base, ..
        } = &self.command;
        if *valid_until < now {
            return Err(RestartRefused::Expired {
                valid_until: *valid_until,
                now,
            });
        }
        self.operators
            .verify(base)
            .ok_or(RestartRefused::UnprovenOperators { base: base.height })
    }

    /// The part of [`Self::check`] that needs no signature of an operator.
    pub(crate) fn check_content(
        &self,
        node: &RestartContext<'_>,
    ) -> Result<Vec<(Block, Certificate)>, RestartRefused> {
        let command = &self.command;
        let height = command.base.height;
        command
            .base
            .verify(node.certifiers, node.context)
            .map_err(|_| RestartRefused::BadCertificate { height })?;
        self.check_sequence(node)?;

        let kept = self.retained_blocks(node)?;
        if results(&kept) != command.retained {
            let base = height;
            let named = command.retained.len();
            return Err(RestartRefused::Stays {
                base,
                named,
                kept: kept.len(),
            });
        }

        check_times(node, &kept)?;
        self.check_base(node, &kept)?;
        let mut blocks = command.lacking((node.tip.height, node.tip.block))?;
        blocks.extend(kept);
        Ok(blocks)
    }

    /// Returns the retained blocks above the base. After a fork no blocks are retained, because the
    /// operators have chosen one branch for the new chain.
    fn retained_blocks(
        &self,
        node: &RestartContext<'_>,
    ) -> Result<Vec<(Block, Certificate)>, RestartRefused> {
        if needs_new_chain(node.halted) {
            return Ok(Vec::new());
        }

        let is_current_round = |one: &&SignedStatement| {
            let statement = &one.statement;
            (statement.context, statement.epoch, statement.round)
                == (*node.context, node.at.0, node.at.1)
        };
        let valid = self
            .command
            .statements
            .iter()
            .filter(is_current_round)
            .filter(|one| one.is_signed_in(node.validators));
        let found = valid
            .map(|one| one.statement.node)
            .collect::<BTreeSet<_>>()
            .len();
        let needed = statements_needed(node.validators);
        if found < needed || found < self.command.statements.len() {
            return Err(RestartRefused::TooFewStatements { found, needed });
        }

        let base = self.command.base.height;
        let finals = self
            .command
            .statements
            .iter()
            .map(|one| one.statement.last_final.height);
        if let Some(known) = finals.max().filter(|known| *known > base) {
            return Err(RestartRefused::NotHighest { base, known });
        }

        let voters = node.validators.len();
        let quorum = node.validators.quorum();
        let kept = tail::kept(&self.command.statements, &self.command.base, voters, quorum);
        kept.map_err(|height| RestartRefused::Divided { height })
    }

    /// Returns the valid signatures of distinct operators, sorted by key.
    fn valid(&self, operators: &Operators) -> Vec<KeyedSignature> {
        let message = self.command.signing_hash();
        let by_operators = self
            .signatures
            .iter()
            .take(MAX_SIGNATURES)
            .filter(|one| operators.keys.contains(&one.key));
        let valid = by_operators.filter(|one| verify(&one.key, message.as_bytes(), &one.signature));
        valid
            .map(|one| (one.key, *one))
            .collect::<BTreeMap<_, _>>()
            .into_values()
            .collect()
    }

    /// Converts the command to a validator-set change. Other nodes need only the genesis to verify
    /// it.
    pub fn handover(&self) -> ValidatorSetChange {
        ValidatorSetChange::Restart(SignedRestartTerms {
            terms: self.command.terms(),
            operators: Box::new(self.operators.clone()),
            signatures: self.valid(&self.operators.operators),
        })
    }

    fn check_base(
        &self,
        node: &RestartContext<'_>,
        kept: &[(Block, Certificate)],
    ) -> Result<(), RestartRefused> {
        let base = self.command.base.height;
        let own = node.tip.height;
        let forked = needs_new_chain(node.halted);
        // The node may be above the base: it may have applied part of this command, or received the
        // certificate of a retained block.
        let retained_at_tip = kept
            .iter()
            .find(|(block, _)| block.header.height == own)
            .map(|(block, _)| block.id());

        if base < own && !forked && retained_at_tip != Some(node.tip.block) {
            return Err(RestartRefused::RevertsFinalBlock { base, own });
        }
        if base == own && !forked && self.command.base.block != node.tip.block {
            return Err(RestartRefused::OtherBlock {
                base,
                found: self.command.base.block,
                own: node.tip.block,
            });
        }
        Ok(())
    }

    fn check_sequence(&self, node: &RestartContext<'_>) -> Result<(), RestartRefused> {
        let command = &self.command;
        let needed = needs_new_chain(node.halted);
        let renamed = command
            .new_chain
            .is_some_and(|name| name != node.context.chain);
        if needed != renamed || (command.new_chain.is_some() && !renamed) {
            return Err(RestartRefused::ChainName { needed });
        }

        if command.validators.is_empty() || !command.validators.is_well_formed() {
            return Err(RestartRefused::Validators);
        }
        if let Some(added) = command.validators.added_since(node.validators) {
            return Err(RestartRefused::NewValidator(added));
        }

        let (epoch, round) = node.at;
        let changes = u32::from(command.validators != *node.validators);
        let expected_epoch = Epoch(epoch.0.saturating_add(changes));
        let expected_round = Round(round.0.saturating_add(1));
        if (command.epoch, command.round) != (expected_epoch, expected_round) {
            let epoch = command.epoch;
            let round = command.round;
            return Err(RestartRefused::Sequence {
                epoch,
                round,
                expected_epoch,
                expected_round,
            });
        }
        Ok(())
    }
}

/// Refuses blocks from the future. A Byzantine validator's statement alone is enough to retain a
/// block.
fn check_times(
    node: &RestartContext<'_>,
    kept: &[(Block, Certificate)],
) -> Result<(), RestartRefused> {
    let latest = latest_block_time(node.now, node.tip.time);
    let Some((block, votes)) = kept.iter().find(|(block, _)| block.header.time > latest) else {
        return Ok(());
    };
    let voter = votes
        .signatures
        .first()
        .map_or(block.header.proposer, |signed| signed.node);
    Err(RestartRefused::FutureBlock {
        voter,
        height: block.header.height,
        time: block.header.time,
        now: node.now,
    })
}

fn results(kept: &[(Block, Certificate)]) -> Vec<BlockResult> {
    kept.iter()
        .map(|(_, certificate)| BlockResult::of(certificate))
        .collect()
}

/// Returns the minimum number of statements. A validator stops voting once it signs a statement.
/// With this many statements, the remaining validators cannot form a quorum.
pub fn statements_needed(validators: &ValidatorSet) -> usize {
    (validators.len() + 1).saturating_sub(validators.quorum())
}

/// Returns whether no restart can continue the chain after this halt.
pub const fn needs_new_chain(halted: Option<HaltCause>) -> bool {
    matches!(
        halted,
        Some(HaltCause::ConflictingFinals | HaltCause::TooManyOffenders)
    )
}

#[cfg(test)]
mod tests;
