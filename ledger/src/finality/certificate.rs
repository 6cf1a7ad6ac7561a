//! Quorum certificates: matching votes from two thirds of the validators.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Lock, Phase, SignedVote, ValidatorSet, Vote};
use crate::keys::{Signature, verify, verify_batch};
use crate::signing::ChainContext;
use crate::types::{BlockId, ChainId, Epoch, Hash, Height, NodeId, Round};

/// One validator's signature in a certificate.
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
pub struct NodeSignature {
    pub node: NodeId,
    /// Signature over the vote that [`Certificate::vote_of`] returns for this node.
    pub signature: Signature,
}

/// Proof that a block is final.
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
pub struct Certificate {
    /// The voting phase. Always `First`, because only single-phase finality is implemented.
    pub phase: Phase,
    pub context: ChainContext,
    /// The epoch of the signing validators.
    pub epoch: Epoch,
    /// The round, which increases with each chain restart.
    pub round: Round,
    /// Height of the block.
    pub height: Height,
    pub block: BlockId,
    /// Id of the parent block.
    pub parent: BlockId,
    /// Hash of the commitment after executing the block.
    pub commitment: Hash,
    /// Reserved for two-phase finality, which is not implemented. Always `None`.
    pub lock: Option<Lock>,
    /// The signatures, in strictly ascending order of node id.
    pub signatures: Vec<NodeSignature>,
}

/// The reason a certificate is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CertificateError {
    /// The certificate is for another chain or genesis.
    #[error("certificate is for chain {found} (or another genesis), expected {expected}")]
    WrongChain {
        /// The chain named in the certificate.
        found: ChainId,
        expected: ChainId,
    },
    /// The certificate has fewer votes than the quorum.
    #[error("certificate for height {height} has {votes} votes, {quorum} are needed")]
    TooFew {
        /// Height of the block.
        height: Height,
        /// Number of signatures present.
        votes: usize,
        /// Number of signatures required.
        quorum: usize,
    },
    /// The signers are not in strictly ascending order, so a vote is duplicated or the encoding is
    /// not canonical.
    #[error("signatures of the certificate are not in strictly ascending order at node {0}")]
    Order(NodeId),
    /// A signer is not a validator in this epoch.
    #[error("node {0} signed the certificate but is not a validator in its epoch")]
    UnknownSigner(NodeId),
    /// A signature is invalid.
    #[error("signature of node {0} in the certificate is not valid")]
    BadSignature(NodeId),
    /// The votes cannot form a certificate because they differ.
    #[error("the vote of node {0} does not match the first vote")]
    Differ(NodeId),
}

impl Certificate {
    /// Builds a certificate from matching votes, given in any order. Does not verify the
    /// signatures.
    ///
    /// # Errors
    /// Fails if there are no votes, a validator appears twice, or the votes differ.
    pub fn assemble(votes: &[SignedVote]) -> Result<Self, CertificateError> {
        let Some(first) = votes.first().map(|signed| signed.vote) else {
            return Err(CertificateError::TooFew {
                height: Height(0),
                votes: 0,
                quorum: 1,
            });
        };

        let mut certificate = Self {
            phase: first.phase,
            context: first.context,
            epoch: first.epoch,
            round: first.round,
            height: first.height,
            block: first.block,
            parent: first.parent,
            commitment: first.commitment,
            lock: first.lock,
            signatures: Vec::with_capacity(votes.len()),
        };
        for SignedVote { vote, signature } in votes {
            if certificate.vote_of(vote.validator) != *vote {
                return Err(CertificateError::Differ(vote.validator));
            }
            certificate.signatures.push(NodeSignature {
                node: vote.validator,
                signature: *signature,
            });
        }

        certificate
            .signatures
            .sort_by_key(|signature| signature.node);
        certificate.check_order()?;
        Ok(certificate)
    }

    /// Reconstructs a validator's vote from the certificate, so that its signature can be verified.
    pub const fn vote_of(&self, validator: NodeId) -> Vote {
        Vote {
            phase: self.phase,
            context: self.context,
            epoch: self.epoch,
            round: self.round,
            height: self.height,
            block: self.block,
            parent: self.parent,
            commitment: self.commitment,
            lock: self.lock,
            validator,
        }
    }

    /// Checks the chain, the quorum and every signature against the epoch's validators.
    pub fn verify(
        &self,
        validators: &ValidatorSet,
        context: &ChainContext,
    ) -> Result<(), CertificateError> {
        self.check_votes(validators, context, validators.quorum())
    }

    /// Like [`Self::verify`], but one vote is enough. Use it when the block is trusted by other
    /// means.
    pub fn check_signatures(
        &self,
        validators: &ValidatorSet,
        context: &ChainContext,
    ) -> Result<(), CertificateError> {
        self.check_votes(validators, context, 1)
    }

    fn check_votes(
        &self,
        validators: &ValidatorSet,
        context: &ChainContext,
        quorum: usize,
    ) -> Result<(), CertificateError> {
        if self.context != *context {
            return Err(CertificateError::WrongChain {
                found: self.context.chain,
                expected: context.chain,
            });
        }
        let votes = self.signatures.len();
        if votes < quorum || votes == 0 {
            return Err(CertificateError::TooFew {
                height: self.height,
                votes,
                quorum,
            });
        }
        self.check_order()?;

        let mut checks = Vec::with_capacity(votes);
        for NodeSignature { node, signature } in &self.signatures {
            let validator = validators
                .get(*node)
                .ok_or(CertificateError::UnknownSigner(*node))?;
            checks.push((
                *node,
                validator.key,
                self.vote_of(*node).signing_hash(),
                *signature,
            ));
        }
        let batch: Vec<_> = checks
            .iter()
            .map(|(_, key, message, signature)| (*key, message.0.as_slice(), *signature))
            .collect();
        if verify_batch(&batch) {
            return Ok(());
        }

        // A failed batch does not say which signature is invalid.
        match checks
            .iter()
            .find(|(_, key, message, signature)| !verify(key, &message.0, signature))
        {
            Some((node, ..)) => Err(CertificateError::BadSignature(*node)),
            None => Ok(()),
        }
    }

    fn check_order(&self) -> Result<(), CertificateError> {
        let pairs = self.signatures.iter().zip(self.signatures.iter().skip(1));
        for (before, after) in pairs {
            if before.node >= after.node {
                return Err(CertificateError::Order(after.node));
            }
        }
        Ok(())
    }
}
