//! Finality proofs. They let a light client verify a block's finality and resulting state, using
//! only the genesis.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::authority::{Authority, AuthorityError};
use crate::finality::{Certificate, Commitment, Header};
use crate::genesis::Genesis;
use crate::types::BlockId;
use crate::validator_set_change::ValidatorSetChange;

/// A block's header and commitment, with the proof that both are final.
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
pub struct FinalityProof {
    /// The block's header.
    pub header: Header,
    /// The commitment that the validators signed.
    pub commitment: Commitment,
    /// The validators' certificate.
    pub certificate: Certificate,
    /// All validator-set changes from the genesis up to the certificate's validator set, in order.
    /// Empty in epoch 0.
    #[serde(default)]
    pub validator_set_changes: Vec<ValidatorSetChange>,
}

/// The reason a finality proof is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(
    missing_docs,
    reason = "each variant's error message describes its fields"
)]
pub enum FinalityProofError {
    #[error("the certificate is for block {found}, but the header is block {expected}")]
    WrongBlock { found: BlockId, expected: BlockId },
    #[error("the header's {0} differs from the certificate's")]
    HeaderMismatch(&'static str),
    #[error("the certificate cannot be traced back to the genesis")]
    Authority(#[from] AuthorityError),
    #[error("the commitment does not match the certified hash")]
    WrongCommitment,
}

impl FinalityProof {
    /// Verifies the proof against the genesis.
    pub fn verify(&self, genesis: &Genesis) -> Result<(), FinalityProofError> {
        let authority = Authority::led_by(genesis, &self.validator_set_changes)?;
        check(
            &authority,
            &self.header,
            &self.commitment,
            &self.certificate,
        )
    }
}

/// Like [`FinalityProof::verify`], for a caller that has already verified the validator-set
/// changes.
pub fn check(
    authority: &Authority,
    header: &Header,
    commitment: &Commitment,
    certificate: &Certificate,
) -> Result<(), FinalityProofError> {
    if certificate.block != header.id() {
        return Err(FinalityProofError::WrongBlock {
            found: certificate.block,
            expected: header.id(),
        });
    }

    let same = [
        ("chain", header.chain == authority.context().chain),
        ("epoch", header.epoch == certificate.epoch),
        ("round", header.round == certificate.round),
        ("height", header.height == certificate.height),
        ("parent", header.parent == certificate.parent),
    ];
    if let Some((field, _)) = same.iter().find(|(_, equal)| !equal) {
        return Err(FinalityProofError::HeaderMismatch(field));
    }

    authority.check(certificate)?;
    if commitment.hash() != certificate.commitment {
        return Err(FinalityProofError::WrongCommitment);
    }
    Ok(())
}
