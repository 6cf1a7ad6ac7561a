//! Proof of who the operators were after a block.
//!
//! A vote can replace the operators, so the genesis cannot name who may restart the chain. Instead,
//! a restart carries a Merkle proof of the operators after its base block, which the old validators
//! certified.
//!
//! Former operators can still prove that they held office at an old block. But a restart cannot add
//! a validator, so they cannot certify a block after it. A node with state also checks
//! [`applies_to`](crate::validator_set_change::SignedRestartTerms::applies_to), which fails once
//! the node has seen them replaced.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::codec::encode;
use crate::finality::{Certificate, Commitment};
use crate::operators::Operators;
use crate::query;
use crate::smt::{self, StateProof};
use crate::state::{StateError, StateRead, keyspace};

/// The operators after a block, with a Merkle proof.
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
pub struct OperatorsProof {
    /// The claimed operators. They are untrusted until [`Self::verify`] succeeds.
    pub operators: Operators,
    /// The commitment of the block.
    pub commitment: Commitment,
    /// Proof that `operators` is under the commitment's state root.
    pub proof: StateProof,
}

impl OperatorsProof {
    /// Builds the proof from the state after a block and from that block's commitment.
    pub fn build(state: &dyn StateRead, commitment: Commitment) -> Result<Self, StateError> {
        Ok(Self {
            operators: query::operators(state)?,
            commitment,
            proof: smt::prove(state, keyspace::OPERATORS)?,
        })
    }

    /// Returns the operators after the certified block, or `None` if the proof does not hold for
    /// that block. The caller must verify the certificate.
    pub fn verify(&self, certificate: &Certificate) -> Option<&Operators> {
        let Self {
            operators,
            commitment,
            proof,
        } = self;
        let is_proven = commitment.hash() == certificate.commitment
            && proof
                .verify(
                    &commitment.state_root,
                    keyspace::OPERATORS,
                    Some(encode(operators).as_slice()),
                )
                .is_ok();
        is_proven.then_some(operators)
    }
}
