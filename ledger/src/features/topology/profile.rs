//! Node profiles: the name and the contact that a node's owner publishes.
//!
//! Names are not unique, and nobody checks them. Show a name together with the node's id.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::index;
use crate::rejection::{Done, Field, Rejection, within};
use crate::state::StateError;
use crate::types::{NodeId, is_unprintable};
use crate::working::{Call, ExecError, WorkingState};

/// Maximum length of a node's name, in bytes.
pub const MAX_NODE_NAME_BYTES: usize = 32;
/// Maximum length of a node's contact, in bytes.
pub const MAX_CONTACT_BYTES: usize = 128;

/// What a node's owner has published about it. Each field is one line of plain text, and is empty
/// if it is not set.
#[derive(
    Debug,
    Clone,
    Default,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct NodeProfile {
    /// At most [`MAX_NODE_NAME_BYTES`] bytes.
    pub name: String,
    /// How to reach the owner. At most [`MAX_CONTACT_BYTES`] bytes.
    pub contact: String,
}

impl NodeProfile {
    /// Checks the lengths, and that no character can hide or reorder text.
    pub fn check(&self) -> Result<(), Rejection> {
        let fields = [
            (Field::NodeName, &self.name, MAX_NODE_NAME_BYTES),
            (Field::Contact, &self.contact, MAX_CONTACT_BYTES),
        ];
        for (field, text, bytes_max) in fields {
            within(field, text.len() as u64, 0, bytes_max as u64)?;
            if let Some(letter) = text.chars().find(|letter| is_unprintable(*letter)) {
                return Err(Rejection::ControlInTitle(letter.into()));
            }
        }
        Ok(())
    }
}

/// Replaces the profile of the account's node. An empty profile deletes it. It needs protocol
/// version 3.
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
pub struct SetProfile {
    pub profile: NodeProfile,
}

/// A node's profile changed.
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
#[error("profile of node {node} changed")]
pub struct ProfileSet {
    pub node: NodeId,
}

impl SetProfile {
    pub(crate) fn apply(
        &self,
        working: &mut WorkingState<'_>,
        call: &Call,
    ) -> Result<ProfileSet, ExecError> {
        self.profile.check()?;
        let node = working.own_node(&call.account)?.id;
        if take_profile(working, node)? == self.profile {
            return Err(Rejection::AlreadyDone(Done::ProfileSet).into());
        }

        if self.profile != NodeProfile::default() {
            working.write(index::profile(node), &self.profile);
        }
        if !self.profile.name.is_empty() {
            working.write(index::node_of_name(&self.profile.name, node), &node);
        }
        Ok(ProfileSet { node })
    }
}

/// Deletes a node's profile and its entry in the index of names. Returns the profile, which is
/// empty if the node had none.
pub(super) fn take_profile(
    working: &mut WorkingState<'_>,
    node: NodeId,
) -> Result<NodeProfile, StateError> {
    let Some(profile) = working.read::<NodeProfile>(&index::profile(node))? else {
        return Ok(NodeProfile::default());
    };

    working.remove(index::profile(node));
    if !profile.name.is_empty() {
        working.remove(index::node_of_name(&profile.name, node));
    }
    Ok(profile)
}
