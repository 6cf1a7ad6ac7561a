//! The allow list of members that the owner of a restored node has kept.
//!
//! A backup cannot know who was removed later, and a removed machine shows only the blocks from
//! before its removal. So the node treats every other member as removed, whatever its ledger says:
//!
//! - The roster omits it, so it is a guest on the network, and no witness for the fence.
//! - Its key is no operator key, and this node accepts no transaction with its signature.
//! - If such members could certify a block by themselves, only kept members may supply blocks.
//! - This node's next recovery removes it from the ledger.
//!
//! Only the owner ends a refusal. A newer ledger that still lists the member proves nothing,
//! because the lost disk may have had the only copy of the removal.

use std::collections::BTreeSet;
use std::path::Path;

use mesh30k_ledger::features::members::MemberRecord;
use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::types::TimeMs;
use mesh30k_runtime::private_file::{self, FileError};
use serde::{Deserialize, Serialize};

const FILE: &str = "kept_members.json";

/// The owner's answers at a restore.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptMembers {
    /// The time of the backup's last block.
    pub backed_up_at: TimeMs,
    /// The list does not apply to members that join after this time.
    pub applies_until: TimeMs,
    /// The account keys of the kept members, including this node's own.
    pub keys: BTreeSet<PublicKey>,
}

impl KeptMembers {
    /// Reads the list of the data directory `dir`. There is none unless a restore has left a member
    /// out.
    pub fn load(dir: &Path) -> Result<Option<Self>, FileError> {
        private_file::load(&dir.join(FILE))
    }

    /// Writes the list to the data directory `dir`. Blocks.
    pub fn save(&self, dir: &Path) -> Result<(), FileError> {
        private_file::save(&dir.join(FILE), self)
    }

    /// Returns whether the node treats `member` as removed.
    pub fn refuses(&self, member: &MemberRecord) -> bool {
        member.joined <= self.applies_until && !self.keys.contains(&member.account_key)
    }

    /// Returns whether `member` is refused although the restore could not name it. Only a recovery
    /// that the owner confirms may remove such a member.
    pub(crate) fn awaits_decision_on(&self, member: &MemberRecord) -> bool {
        self.refuses(member) && member.joined > self.backed_up_at
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::types::{AccountId, NodeId};

    use super::*;

    fn member(key: u8, joined_ms: u64) -> MemberRecord {
        MemberRecord {
            node: NodeId(key.into()),
            name: "ben".parse().unwrap(),
            account: AccountId([key; 20]),
            account_key: PublicKey([key; 32]),
            validator_key: PublicKey([key; 32]),
            joined: TimeMs(joined_ms),
            is_leaving: false,
            is_temporary: false,
        }
    }

    #[test]
    fn list_applies_to_members_from_before_the_restore() {
        let kept = KeptMembers {
            backed_up_at: TimeMs(10),
            applies_until: TimeMs(20),
            keys: BTreeSet::from([PublicKey([1; 32])]),
        };

        for (member, is_refused, is_undecided) in [
            (member(1, 5), false, false),
            (member(1, 15), false, false),
            (member(2, 10), true, false),
            (member(2, 15), true, true),
            (member(2, 21), false, false),
        ] {
            assert_eq!(kept.refuses(&member), is_refused, "{member:?}");
            assert_eq!(kept.awaits_decision_on(&member), is_undecided, "{member:?}");
        }
    }
}
