//! Validator-set changes, verifiable from the genesis alone.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::codec::encode;
use crate::finality::{Certificate, Header, ValidatorSet};
use crate::keys::PublicKey;
use crate::member_recovery::MemberRecovery;
use crate::operators::Operators;
use crate::operators_proof::OperatorsProof;
use crate::query;
use crate::signing::{ChainContext, Domain, KeyedSignature, signing_hash};
use crate::state::{StateError, StateRead};
use crate::types::{BlockId, ChainId, Epoch, Hash, Height, NodeId, Round, TimeMs};

/// Maximum size of an encoded validator-set change, in bytes.
pub const MAX_SET_CHANGE_BYTES: usize = 64 * 1_024;

/// Proof of a change of the validator set.
#[derive(
    Debug,
    Clone,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum ValidatorSetChange {
    /// A restart command from the operators, after a halt or the loss of too many validators.
    Restart(SignedRestartTerms),
    /// A change approved by vote and certified in the last block of an epoch.
    Voted(VotedSetChange),
    /// The recovery of a private mesh by one of its members.
    Recovery(Box<MemberRecovery>),
}

/// The last block of an epoch. Its header names the next validator set, and the outgoing set
/// certifies it.
#[derive(
    Debug,
    Clone,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct VotedSetChange {
    /// The block's header, which contains the hash of the next set.
    pub header: Header,
    /// The certificate signed by the outgoing validator set.
    pub certificate: Certificate,
    pub validators: ValidatorSet,
}

/// The operator-signed part of a restart command. A light client needs only this part.
#[derive(
    Debug,
    Clone,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct RestartTerms {
    /// The halted chain.
    pub context: ChainContext,
    /// Certificate of the final block from which the chain resumes.
    pub base: Certificate,
    /// Blocks after the base that the restart keeps, in order. They lack a quorum of votes.
    pub retained: Vec<BlockResult>,
    /// The epoch after the restart.
    pub epoch: Epoch,
    /// The new round.
    pub round: Round,
    /// A new chain id, for a restart after a fork. Such a command does not change the old chain's
    /// validator set.
    pub new_chain: Option<ChainId>,
    /// The validator set after the restart. On a public network, it is a subset of the previous
    /// one.
    pub validators: ValidatorSet,
    /// Hash of the old validators' signed restart statements. The full restart command contains the
    /// statements themselves.
    pub statements: Hash,
    /// Expiry time. Each node checks it against its local clock when applying the command.
    pub valid_until: TimeMs,
}

/// A block and the hash of its execution result.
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
pub struct BlockResult {
    pub height: Height,
    pub block: BlockId,
    /// Hash of the commitment after executing the block.
    pub commitment: Hash,
}

/// Restart terms with the operators' signatures, in strictly ascending key order.
#[derive(
    Debug,
    Clone,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct SignedRestartTerms {
    /// The signed terms.
    pub terms: RestartTerms,
    /// The operators after the base block. Only they may sign.
    pub operators: Box<OperatorsProof>,
    pub signatures: Vec<KeyedSignature>,
}

/// The reason a validator-set change is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(
    missing_docs,
    reason = "each variant's error message describes its fields"
)]
pub enum ValidatorSetChangeError {
    #[error("the change is {bytes} bytes, the limit is {MAX_SET_CHANGE_BYTES}")]
    TooLarge { bytes: usize },
    #[error("the change is for chain {found} (or another genesis), expected {expected}")]
    OtherChain { found: ChainId, expected: ChainId },
    #[error("the restart creates a new chain, {0}, and does not apply to this one")]
    NewChain(ChainId),
    #[error(
        "the change leads to epoch {epoch}, round {round}; expected epoch {expected_epoch}, round \
         {expected_round}"
    )]
    Sequence {
        epoch: Epoch,
        round: Round,
        expected_epoch: Epoch,
        expected_round: Round,
    },
    #[error("the new validator set is empty, unsorted, unchanged or has a duplicate key")]
    Validators,
    #[error("the restart seats node {0} or changes its key, which only a vote can do")]
    NewValidator(NodeId),
    #[error("the restart does not prove who the operators were after its base block {0}")]
    UnprovenOperators(Height),
    #[error("{found} operators signed the restart, {threshold} are needed")]
    TooFewOperators { found: usize, threshold: u8 },
    #[error(
        "the signature of {0} is invalid, out of order, or not from an operator at the base block"
    )]
    Signature(PublicKey),
    #[error(
        "only a member can recover a private mesh, and only the operators can restart a public \
         network"
    )]
    NetworkKind,
    #[error("the recovery is not proven to come from a member (it names node {0})")]
    Survivor(NodeId),
    #[error("base block {0} is not certified by the previous validators")]
    Base(Height),
    #[error("block {0} does not name the new validator set")]
    NotNamed(Height),
    #[error("the retained blocks do not follow consecutively from base block {0}")]
    Stays(Height),
}

impl BlockResult {
    /// Returns the block result certified by a certificate.
    pub const fn of(certificate: &Certificate) -> Self {
        Self {
            height: certificate.height,
            block: certificate.block,
            commitment: certificate.commitment,
        }
    }
}

impl RestartTerms {
    /// Returns the hash that the operators sign.
    pub fn signing_hash(&self) -> Hash {
        signing_hash(Domain::Restart, &self.context, &encode(self))
    }

    /// Returns the last block before the new validators take over.
    pub fn last(&self) -> BlockResult {
        self.retained
            .last()
            .copied()
            .unwrap_or(BlockResult::of(&self.base))
    }

    /// Returns whether this exact result is the base block or one of the retained blocks.
    pub fn lists_result(&self, result: &BlockResult) -> bool {
        BlockResult::of(&self.base) == *result || self.retained.contains(result)
    }
}

impl SignedRestartTerms {
    /// Returns whether a node with this final state may follow the restart. Once the node has
    /// reached the base block, enough of its current operators must have signed. Otherwise former
    /// operators could restart from a block at which they still held office.
    pub fn applies_to(&self, state: &dyn StateRead) -> Result<bool, StateError> {
        Ok(self.applies_after(query::tip(state)?.height, &query::operators(state)?))
    }

    /// Like [`Self::applies_to`], for a light client that knows the `operators` after block `height`.
    pub fn applies_after(&self, height: Height, operators: &Operators) -> bool {
        height < self.terms.base.height
            || operators.count_valid(&self.terms.signing_hash(), &self.signatures)
                >= usize::from(operators.threshold)
    }
}

impl ValidatorSetChange {
    /// Returns the terms of a restart or a recovery, or `None` for a change that a block made.
    pub const fn restart_terms(&self) -> Option<&RestartTerms> {
        match self {
            Self::Restart(signed) => Some(&signed.terms),
            Self::Recovery(recovery) => Some(&recovery.terms),
            Self::Voted(_) => None,
        }
    }

    /// Returns the epoch and round after the change.
    pub const fn leads_to(&self) -> (Epoch, Round) {
        match self {
            Self::Restart(signed) => (signed.terms.epoch, signed.terms.round),
            Self::Recovery(recovery) => (recovery.terms.epoch, recovery.terms.round),
            Self::Voted(voted) => (voted.header.epoch.next(), voted.header.round),
        }
    }

    /// Returns the new validator set.
    pub const fn validators(&self) -> &ValidatorSet {
        match self {
            Self::Restart(signed) => &signed.terms.validators,
            Self::Recovery(recovery) => &recovery.terms.validators,
            Self::Voted(voted) => &voted.validators,
        }
    }

    /// Returns the certificate that the change builds on: that of the base block, or of the last
    /// block of the epoch.
    pub const fn certificate(&self) -> &Certificate {
        match self {
            Self::Restart(signed) => &signed.terms.base,
            Self::Recovery(recovery) => &recovery.terms.base,
            Self::Voted(voted) => &voted.certificate,
        }
    }

    /// Returns the last block before the change.
    pub fn last(&self) -> BlockResult {
        match self {
            Self::Restart(signed) => signed.terms.last(),
            Self::Recovery(recovery) => recovery.terms.last(),
            Self::Voted(voted) => BlockResult::of(&voted.certificate),
        }
    }
}

/// Returns the validator-set changes that lead up to this epoch and round.
pub fn up_to(all: &[ValidatorSetChange], epoch: Epoch, round: Round) -> &[ValidatorSetChange] {
    let reached = all
        .iter()
        .take_while(|handover| handover.leads_to() <= (epoch, round))
        .count();
    all.get(..reached).unwrap_or(all)
}

/// Returns the validator-set changes needed to verify a certificate: those up to its epoch and
/// round. If the certificate lacks a quorum, also includes the restart that retained its block.
/// `first` is the genesis validator set.
pub fn needed_for_certificate<'a>(
    first: &ValidatorSet,
    all: &'a [ValidatorSetChange],
    certificate: &Certificate,
) -> &'a [ValidatorSetChange] {
    let reached = up_to(all, certificate.epoch, certificate.round);
    let validators = reached.last().map_or(first, ValidatorSetChange::validators);
    let retaining_restart = usize::from(certificate.signatures.len() < validators.quorum());
    all.get(..reached.len().saturating_add(retaining_restart))
        .unwrap_or(all)
}

/// Returns the ids of the nodes that signed a certificate.
pub fn signers(certificate: &Certificate) -> Vec<NodeId> {
    certificate
        .signatures
        .iter()
        .map(|signature| signature.node)
        .collect()
}
