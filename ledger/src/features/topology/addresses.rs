//! Updating a node's addresses.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::{NodeRecord, index, registration, service, sponsorship};
use crate::rejection::{Done, Rejection};
use crate::types::{NodeId, period_of};
use crate::working::{Call, ExecError, WorkingState};

/// Replaces the dial addresses of the account's node.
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
pub struct ChangeAddresses {
    /// The new addresses, with the same limits as at registration. Empty for a node behind NAT.
    pub addresses: Vec<String>,
}

/// A node's addresses changed.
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
#[error("addresses of node {node} changed")]
pub struct AddressesChanged {
    pub node: NodeId,
}

impl ChangeAddresses {
    pub(crate) fn apply(
        &self,
        working: &mut WorkingState<'_>,
        call: &Call,
    ) -> Result<AddressesChanged, ExecError> {
        registration::check_addresses(&self.addresses)?;
        if let Some(sponsor) = call.sponsor {
            sponsorship::count(working, &sponsor)?;
        }

        let node: NodeId = working
            .read(&index::node_of_account(&call.account))?
            .ok_or(Rejection::NodeMissing(call.account))?;
        let mut record: NodeRecord = working.must_read(&NodeRecord::key(node))?;
        let is_trusted =
            working.kind().trusts_reports() || sponsorship::is_paid_by_validator(working, call);
        let is_reachable = !self.addresses.is_empty() && is_trusted;
        let is_unchanged =
            record.addresses == self.addresses && (record.service.is_reachable || !is_reachable);
        if is_unchanged && !record.must_resubmit_addresses() {
            return Err(Rejection::AlreadyDone(Done::AddressesSet).into());
        }

        record.addresses.clone_from(&self.addresses);
        // A voter that loses inbound reachability stays in its Raft groups and uses outbound
        // connections. Removing it would be unsafe, because a group that loses two voters at once
        // has no quorum.
        record.service.is_reachable = is_reachable;

        // Mark the node as online, but do not count today as a day of service. Otherwise an address
        // change alone would earn one, and many nodes behind NAT change address daily.
        if record.service.is_away() {
            service::mark_online(working, &mut record, period_of(working.now))?;
        }

        working.write_node(&record)?;
        Ok(AddressesChanged { node })
    }
}
