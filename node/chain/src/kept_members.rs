//! The allow list of members that the owner of a restored node has kept.
//!
//! A backup does not record later removals, and a removed machine can hide its removal by serving
//! only earlier blocks. The node therefore treats every member that is not on the list as removed,
//! whatever its ledger says:
//!
//! - The roster omits it, so it is a guest on the network, and no witness for the fence.
//! - Its key is no operator key, and this node accepts no transaction with its signature.
//! - If such members could certify a block by themselves, only kept members may supply blocks.
//! - This node's next recovery removes it from the ledger.
//!
//! Until its removal, such a member can add other machines, or itself under a new name. It may
//! create invitations, and it knows the token with which it joined. The list therefore also applies
//! to new members, unless the ledger shows that no refused member had access to their invitation.
//!
//! Only the owner can lift a refusal. A newer ledger that still lists the member proves nothing,
//! because the lost disk may have had the only copy of the removal.

use std::collections::BTreeSet;
use std::path::Path;

use mesh30k_ledger::features::members::{InvitationRecord, MemberRecord};
use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::types::{NodeId, TimeMs};
use mesh30k_runtime::private_file::{self, FileError};
use serde::{Deserialize, Serialize};

const FILE: &str = "kept_members.json";

/// The members that the owner chose to keep during a restore.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptMembers {
    /// The time of the backup's last block.
    pub backed_up_at: TimeMs,
    /// A member that joins after this time with a trusted invitation is added to the list. This is
    /// the time of the backup if the owner chose to keep later members, and otherwise the time of
    /// the restore.
    pub admits_after: TimeMs,
    /// The list does not apply to members that join after this time. It is `None` while a refused
    /// member may be able to bring in others.
    pub applies_until: Option<TimeMs>,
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
        self.applies_until.is_none_or(|end| member.joined <= end)
            && !self.keys.contains(&member.account_key)
    }

    /// Returns whether `member` is refused but joined after the backup, so that the owner was never
    /// asked about it. Only a recovery that the owner confirms may remove such a member.
    pub(crate) fn awaits_decision_on(&self, member: &MemberRecord) -> bool {
        self.refuses(member) && member.joined > self.backed_up_at
    }

    /// Returns the list for a ledger whose last block has the time `now`. `members` must be in the
    /// order of their admission, so that a new member's invitations count too.
    pub(crate) fn updated(
        &self,
        members: &[MemberRecord],
        invitations: &[InvitationRecord],
        now: TimeMs,
    ) -> Self {
        let mut list = self.clone();
        // Make the list apply indefinitely again if a refused member is back. A fork can undo a
        // removal.
        if list.refuses_permanent_member(members) {
            list.applies_until = None;
        }

        for member in members {
            if list.refuses(member)
                && member.joined > list.admits_after
                && list.trusts_invitation_of(member.node, members, invitations)
            {
                list.keys.insert(member.account_key);
            }
        }

        // Set an end date only after `admits_after`. Before that, the next block may add another
        // refused member.
        if now > list.admits_after && !list.refuses_permanent_member(members) {
            list.applies_until.get_or_insert(now);
        }
        list
    }

    /// Returns whether a refused member has invitations or tokens that its removal would revoke.
    /// The removal of a temporary member revokes nothing.
    fn refuses_permanent_member(&self, members: &[MemberRecord]) -> bool {
        members
            .iter()
            .any(|member| self.refuses(member) && !member.is_temporary && !member.is_leaving)
    }

    /// Returns whether a kept member has invited `node`, with a token that only kept members had
    /// used before. An operator can delete its invitation, so a missing one is not trusted.
    fn trusts_invitation_of(
        &self,
        node: NodeId,
        members: &[MemberRecord],
        invitations: &[InvitationRecord],
    ) -> bool {
        let Some(invitation) = invitations.iter().find(|it| it.admitted.contains(&node)) else {
            return false;
        };

        let earlier = invitation.admitted.iter().take_while(|it| **it != node);
        earlier.chain([&invitation.issuer]).all(|holder| {
            members
                .iter()
                .any(|member| member.node == *holder && !self.refuses(member))
        })
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::features::members::InvitedRole;
    use mesh30k_ledger::types::AccountId;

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

    fn invitation(issuer: u64, admitted: &[u64]) -> InvitationRecord {
        InvitationRecord {
            key: PublicKey([0; 32]),
            issuer: NodeId(issuer),
            expires: TimeMs(100),
            uses_left: 0,
            role: InvitedRole::Operator,
            admitted: admitted.iter().copied().map(NodeId).collect(),
        }
    }

    /// Returns the list of a restore at time 20 that keeps only member 1.
    fn restored() -> KeptMembers {
        KeptMembers {
            backed_up_at: TimeMs(10),
            admits_after: TimeMs(20),
            applies_until: None,
            keys: BTreeSet::from([PublicKey([1; 32])]),
        }
    }

    fn refused(list: &KeptMembers, members: &[MemberRecord]) -> Vec<u64> {
        let refused = members.iter().filter(|member| list.refuses(member));
        refused.map(|member| member.node.0).collect()
    }

    #[test]
    fn list_applies_to_members_from_before_its_end() {
        let kept = KeptMembers {
            applies_until: Some(TimeMs(20)),
            ..restored()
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

    #[test]
    fn refused_member_brings_in_nobody() {
        let members = [member(1, 0), member(2, 5), member(3, 21), member(4, 22)];

        for (invitations, expected) in [
            // A chain of invitations from the kept member, and one from the refused member.
            (vec![invitation(3, &[4]), invitation(1, &[3])], vec![2]),
            (
                vec![invitation(2, &[3]), invitation(3, &[4])],
                vec![2, 3, 4],
            ),
            // A token that only kept members know, and one that the refused member knows.
            (vec![invitation(1, &[3, 4])], vec![2]),
            (
                vec![invitation(1, &[2, 3]), invitation(1, &[4])],
                vec![2, 3],
            ),
            // The invitation, its issuer or an earlier user has left the ledger.
            (vec![invitation(1, &[4])], vec![2, 3]),
            (
                vec![invitation(9, &[3]), invitation(1, &[9, 4])],
                vec![2, 3, 4],
            ),
        ] {
            let list = restored().updated(&members, &invitations, TimeMs(30));
            assert_eq!(refused(&list, &members), expected, "{invitations:?}");
            assert_eq!(list.applies_until, None);
        }
    }

    #[test]
    fn invitation_keeps_a_member_from_before_the_restore_only_with_the_later_members() {
        let members = [member(1, 0), member(2, 5), member(3, 15), member(4, 16)];
        let invitations = [
            invitation(1, &[2]),
            invitation(1, &[3]),
            invitation(2, &[4]),
        ];

        for (admits_after, expected) in [(20, vec![2, 3, 4]), (10, vec![2, 4])] {
            let list = KeptMembers {
                admits_after: TimeMs(admits_after),
                ..restored()
            };
            let list = list.updated(&members, &invitations, TimeMs(30));
            assert_eq!(refused(&list, &members), expected);
        }
    }

    #[test]
    fn list_ends_with_the_removal_of_the_last_refused_permanent_member() {
        let owner = member(1, 0);
        let catching_up = restored().updated(std::slice::from_ref(&owner), &[], TimeMs(15));
        assert_eq!(catching_up.applies_until, None);

        // Member 2 has left, but the machine that it invited could invite others.
        let members = [owner.clone(), member(3, 21)];
        let open = catching_up.updated(&members, &[], TimeMs(25));
        assert_eq!(open.applies_until, None);

        let leaving = MemberRecord {
            is_leaving: true,
            ..member(3, 21)
        };
        let temporary = MemberRecord {
            is_temporary: true,
            ..member(4, 22)
        };
        let mut members = vec![owner.clone(), leaving, temporary];
        let ended = open.updated(&members, &[], TimeMs(30));
        members.push(member(5, 31));
        assert_eq!(ended.updated(&members, &[], TimeMs(40)), ended);
        assert_eq!(refused(&ended, &members), [3, 4]);

        // On another branch, member 3 was never removed.
        let members = [owner, member(3, 21), member(5, 31)];
        let forked = ended.updated(&members, &[invitation(3, &[5])], TimeMs(40));
        assert_eq!(refused(&forked, &members), [3, 5]);
    }
}
