//! A validator says which protocol versions it runs.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{ProtocolRecord, protocol};
use crate::parameters::Parameter;
use crate::rejection::{Rejection, within};
use crate::types::NodeId;
use crate::working::{Call, Stop, Working};

/// Says which versions the account's validator runs; a later word replaces an earlier one. Nodes send it by themselves.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct SignalVersion {
    /// The newest; at least the one in force.
    pub version: u64,
}

/// A validator said which versions it runs.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    thiserror::Error,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[error("validator {node} runs protocol versions up to {version}")]
pub struct VersionSignalled {
    pub node: NodeId,
    pub version: u64,
}

impl SignalVersion {
    pub(crate) fn apply(&self, working: &mut Working<'_>, call: &Call<'_>) -> Result<VersionSignalled, Stop> {
        let mut record = protocol(working)?;
        within("protocol version", self.version, record.version, Parameter::ProtocolVersion.bounds().1)?;
        let validators = &working.chain.validators;
        let unknown = || Rejection::Unknown { what: "a validator with account".into(), id: call.account.to_string() };
        let node = validators.0.iter().find(|seat| seat.account == call.account).ok_or_else(unknown)?.node;
        record.signals.retain(|node, _| validators.get(*node).is_some());
        record.signals.insert(node, self.version);
        working.write(ProtocolRecord::KEY.to_vec(), &record);
        Ok(VersionSignalled { node, version: self.version })
    }
}
