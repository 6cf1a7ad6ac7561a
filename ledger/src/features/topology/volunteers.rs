//! Volunteering as a hub, and the index of the volunteers that can take another seat.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::{NodeRecord, index};
use crate::rejection::{Done, Rejection};
use crate::state::{StateError, decode_record};
use crate::types::{AccountId, NodeId};
use crate::working::{Call, ExecError, WorkingState};

/// Offers the account's node as a hub, or withdraws the offer. A hub that withdraws keeps its seats
/// until a daily attestation hands them over. A private mesh has no hubs.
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
pub struct Volunteer {
    /// Whether the node may become a sector voter.
    pub is_volunteer: bool,
}

/// A node volunteered as a hub, or withdrew.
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
#[error("node {node} {} as a hub", if *is_volunteer { "volunteered" } else { "withdrew" })]
pub struct Volunteered {
    pub node: NodeId,
    /// `false` if the node withdrew.
    pub is_volunteer: bool,
}

impl Volunteer {
    pub(crate) fn apply(
        &self,
        working: &mut WorkingState<'_>,
        call: &Call,
    ) -> Result<Volunteered, ExecError> {
        if working.kind().is_membership_closed() {
            return Err(Rejection::NoHubs.into());
        }
        let mut node = working.own_node(&call.account)?;
        if node.service.is_volunteer == self.is_volunteer {
            return Err(Rejection::AlreadyDone(Done::VolunteerSet).into());
        }
        node.service.is_volunteer = self.is_volunteer;
        working.write_node(&node)?;
        Ok(Volunteered {
            node: node.id,
            is_volunteer: self.is_volunteer,
        })
    }
}

impl WorkingState<'_> {
    /// Writes a node's record and updates the index of volunteers. Use it whenever the node's
    /// service or seats change.
    pub(super) fn write_node(&mut self, node: &NodeRecord) -> Result<(), StateError> {
        self.index_volunteer(node)?;
        self.write(NodeRecord::key(node.id), node);
        Ok(())
    }

    /// Updates the index of volunteers after an account has gained or lost its attested region.
    pub(crate) fn reindex_volunteer(&mut self, account: &AccountId) -> Result<(), StateError> {
        let Some(id) = self.read(&index::node_of_account(account))? else {
            return Ok(());
        };
        self.index_volunteer(&self.must_read(&NodeRecord::key(id))?)
    }

    /// Replaces the index entry of the node's stored record with the entry for `node`.
    pub(super) fn index_volunteer(&mut self, node: &NodeRecord) -> Result<(), StateError> {
        if self.kind().is_membership_closed() {
            return Ok(());
        }
        let before: Option<NodeRecord> = self.read(&NodeRecord::key(node.id))?;
        let mut old = None;
        for key in before.iter().flat_map(NodeRecord::possible_volunteer_keys) {
            if self.get(&key)?.is_some() {
                old = Some(key);
            }
        }
        let new = node.volunteer_key(
            self.attested_region(&node.account)?.is_some(),
            self.is_demoted(node.id)?,
        );
        if old != new {
            if let Some(key) = old {
                self.remove(key);
            }
            if let Some(key) = new {
                self.write(key, &node.id);
            }
        }
        Ok(())
    }

    /// Returns up to `count` volunteers of each group in the index, those with the fewest seats.
    pub(super) fn least_loaded_volunteers(&self, count: usize) -> Result<Vec<NodeId>, StateError> {
        let mut volunteers = Vec::new();
        for (is_proven, is_demoted) in index::VOLUNTEER_GROUPS {
            for (key, value) in self.scan(&index::volunteers(is_proven, is_demoted), count)? {
                volunteers.push(decode_record(&key, &value)?);
            }
        }
        Ok(volunteers)
    }
}
