//! Attestations: statements by validators that a task receipt is false.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::TaskReport;
use crate::codec::encode;
use crate::keys::{PublicKey, SecretKey, Signature, verify};
use crate::signing::{ChainContext, Domain, signing_hash};
use crate::types::{Hash, NodeId};

/// A validator's statement that it ran the job, and got a different output than a report names.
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
pub struct Attestation {
    pub validator: NodeId,
    /// Signature over the report by the validator's key.
    pub signature: Signature,
}

impl Attestation {
    /// Attests that `report` is false. `key` is the validator's key in the validator set.
    pub fn sign(
        validator: NodeId,
        report: &TaskReport,
        context: &ChainContext,
        key: &SecretKey,
    ) -> Self {
        Self {
            validator,
            signature: key.sign(message(report, context).as_bytes()),
        }
    }

    /// Returns whether `key` signed this attestation for `report`.
    pub fn is_valid(&self, report: &TaskReport, context: &ChainContext, key: &PublicKey) -> bool {
        verify(key, message(report, context).as_bytes(), &self.signature)
    }
}

fn message(report: &TaskReport, context: &ChainContext) -> Hash {
    signing_hash(Domain::FalseReceipt, context, &encode(report))
}
