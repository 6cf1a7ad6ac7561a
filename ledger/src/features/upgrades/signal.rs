//! Version signalling by validators, and by the members of a private mesh.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::{ProtocolRecord, protocol};
use crate::parameters::Parameter;
use crate::rejection::{Field, Missing, Rejection, within};
use crate::types::{AccountId, NodeId};
use crate::working::{Call, ExecError, WorkingState};

/// Signals a node's newest supported protocol version, replacing any earlier signal. Nodes send
/// this operation automatically.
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
pub struct SignalVersion {
    /// The newest supported version. Must be at least the active one.
    pub version: u64,
}

/// A node signalled its newest supported version.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    Error,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[error("node {node} supports protocol versions up to {version}")]
pub struct VersionSignalled {
    pub node: NodeId,
    pub version: u64,
}

impl SignalVersion {
    pub(crate) fn apply(
        &self,
        working: &mut WorkingState<'_>,
        call: &Call,
    ) -> Result<VersionSignalled, ExecError> {
        let mut record = protocol(working)?;
        within(
            Field::ProtocolVersion,
            self.version,
            record.version,
            Parameter::ProtocolVersion.bounds().1,
        )?;

        let signers: Vec<(AccountId, NodeId)> = if working.kind().is_membership_closed() {
            working
                .members()?
                .iter()
                .map(|member| (member.account, member.node))
                .collect()
        } else {
            working
                .chain
                .validators
                .0
                .iter()
                .map(|seat| (seat.account, seat.node))
                .collect()
        };
        let unknown = Rejection::Unknown(Missing::ValidatorAccount(call.account));
        let node = signers
            .iter()
            .find(|(account, _)| *account == call.account)
            .ok_or(unknown)?
            .1;

        record
            .signals
            .retain(|node, _| signers.iter().any(|(_, signer)| signer == node));
        record.signals.insert(node, self.version);
        working.write(ProtocolRecord::KEY.to_vec(), &record);
        Ok(VersionSignalled {
            node,
            version: self.version,
        })
    }
}
