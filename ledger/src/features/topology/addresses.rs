//! Where a node is reached, when that changes.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{NodeRecord, index, registration, service, sponsorship};
use crate::rejection::Rejection;
use crate::types::{NodeId, period_of};
use crate::working::{Call, Stop, Working};

/// Says where the account's node is to be dialled from now on.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct ChangeAddresses {
    /// In place of all that were known, within the same limits as when it registered; none behind a router.
    pub addresses: Vec<String>,
}

/// A node is reached elsewhere.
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
#[error("node {node} is reached at other addresses from now on")]
pub struct AddressesChanged {
    pub node: NodeId,
}

impl ChangeAddresses {
    pub(crate) fn apply(&self, working: &mut Working<'_>, call: &Call<'_>) -> Result<AddressesChanged, Stop> {
        registration::check_addresses(&self.addresses)?;
        if let Some(sponsor) = call.sponsor {
            sponsorship::count(working, &sponsor)?;
        }
        let node: NodeId =
            working.read(&index::node_of_account(&call.account))?.ok_or(Rejection::NodeMissing(call.account))?;
        let mut record: NodeRecord = working.must_read(&NodeRecord::key(node))?;
        let is_reachable = !self.addresses.is_empty() && sponsorship::is_vouched(working, call);
        let is_known = record.addresses == self.addresses && (record.service.is_reachable || !is_reachable);
        if is_known && !record.has_to_report_back() {
            return Err(Rejection::AlreadyDone("the node is known at these addresses".into()).into());
        }
        record.addresses.clone_from(&self.addresses);
        // A voter keeps its seats, and dials the others: two that left at once would take their group's quorum with them.
        record.service.is_reachable = is_reachable;
        // The day of a return is none of service, and many a home has another address each day.
        if record.service.is_away() {
            service::came_back(working, &mut record, period_of(working.now))?;
        }
        working.write(NodeRecord::key(node), &record);
        Ok(AddressesChanged { node })
    }
}
