//! The nodes of the owners that a caller has listed.

use std::collections::BTreeSet;

use mesh30k_ledger::types::NodeId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{OWNERS_MAX, OwnerListError};

/// The ids of 1 to 8 nodes. Unlike a member's name, an id is never reused.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(try_from = "BTreeSet<NodeId>", into = "BTreeSet<NodeId>")]
#[schemars(with = "BTreeSet<NodeId>")]
pub struct HostList([NodeId; OWNERS_MAX]);

impl TryFrom<BTreeSet<NodeId>> for HostList {
    type Error = OwnerListError;

    fn try_from(hosts: BTreeSet<NodeId>) -> Result<Self, OwnerListError> {
        let last = hosts.last().copied().filter(|_| hosts.len() <= OWNERS_MAX);
        let last = last.ok_or(OwnerListError)?;

        // The last id fills the unused places, so that the list can be copied.
        let mut hosts = hosts.into_iter();
        Ok(Self(std::array::from_fn(|_| hosts.next().unwrap_or(last))))
    }
}

impl From<HostList> for BTreeSet<NodeId> {
    fn from(list: HostList) -> Self {
        list.0.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_has_one_to_eight_hosts() {
        for (json, is_valid) in [
            ("[]", false),
            ("[2,5]", true),
            ("[1,2,3,4,5,6,7,8]", true),
            ("[1,2,3,4,5,6,7,8,9]", false),
        ] {
            let list = serde_json::from_str::<HostList>(json).ok();
            let written = list.map(|list| serde_json::to_string(&list).unwrap());
            assert_eq!(written.as_deref(), is_valid.then_some(json));
        }
    }
}
