//! Decides whether a member may recover the mesh, and what that would change.

use std::collections::BTreeMap;

use mesh30k_ledger::features::members::MemberRecord;
use mesh30k_ledger::finality::ValidatorSet;
use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::types::{Height, MemberName, NodeId};
use serde::{Deserialize, Serialize};

/// The effects of a recovery.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryPlan {
    /// The last final block on the survivor.
    pub height: Height,
    /// The member that becomes the only validator.
    pub survivor: MemberName,
    /// Whether the survivor becomes an operator, in which case each other member must consent.
    pub becomes_operator: bool,
    /// The lost validators, which lose their seats but stay members.
    pub replaced: Vec<MemberName>,
    /// The other members.
    pub followers: Vec<MemberName>,
    /// The members that were not kept at a restore, and leave the mesh.
    pub removed: Vec<MemberName>,
}

/// The reason why a recovery is not needed or not safe.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Refusal {
    #[error(
        "the mesh is working and needs no recovery; to remove a lost member, run \
         `mesh30k mesh member remove`. If all operators are lost, run \
         `mesh30k node recover --force`"
    )]
    Working,
    #[error("this node is still catching up with the other nodes; try again when it has finished")]
    CatchingUp,
    #[error(
        "this node was removed, or its account key is not on the ledger; run \
         `mesh30k node recover` on another member"
    )]
    NotMember,
    #[error(
        "a temporary member cannot become a validator; run `mesh30k node recover` on a permanent \
         member"
    )]
    Temporary,
    #[error(
        "this node is the only validator, so no validator is lost; `mesh30k status` shows why it \
         makes no blocks"
    )]
    OnlyValidator,
    #[error(
        "validator {0} is reachable, so the majority is not lost; `mesh30k status` shows why there \
         are no blocks. To continue without {0}, run `mesh30k node recover --force`"
    )]
    MajorityReachable(MemberName),
    #[error("only an operator can recover the mesh; run `mesh30k node recover` on {0}")]
    OperatorReachable(MemberName),
    #[error(
        "only an operator can recover the mesh; run `mesh30k node recover` on one. If all \
         operators are permanently lost, run `mesh30k node recover --force`, which each other \
         member must then accept"
    )]
    NotOperator,
    #[error(
        "another member has already recovered the mesh, and this node is catching up; if that \
         member is lost too, run `mesh30k node recover --force`"
    )]
    AlreadyRecovered,
    #[error("{0}")]
    Undecided(String),
    #[error("no member is named {0}; see `mesh30k mesh member list`")]
    UnknownMember(MemberName),
    #[error(
        "this node refuses {0}, which was not kept at the restore; if it is still a member, run \
         `mesh30k node recover --readmit {0}` first"
    )]
    NotKept(MemberName),
    #[error("this node refuses no member named {0}; `mesh30k status` names those that it refuses")]
    NotRefused(MemberName),
    #[error(
        "{0} did not show its ledger; check that it is running and has caught up, and try again"
    )]
    NoAnswer(MemberName),
    #[error(
        "{name} has block {theirs}, but this node only has block {own}; try again when this node \
         has caught up. To drop the later blocks, run `mesh30k node recover --force`"
    )]
    LongerChain {
        name: MemberName,
        theirs: Height,
        own: Height,
    },
    #[error("the network makes blocks, and needs no recovery")]
    NetworkWorking,
    #[error(
        "this validator has found no loss of data; `mesh30k status` shows why it makes no blocks. \
         To continue from its last block anyway, run `mesh30k node recover --force`"
    )]
    NotFenced,
    #[error(
        "another node has block {theirs}, but this node only has block {own}; try again when this \
         node has caught up. If that node does not deliver the blocks, run \
         `mesh30k node recover --force`"
    )]
    LaterBlocks { theirs: Height, own: Height },
    #[error("this node has seen no restart that needs your consent; see `mesh30k status`")]
    NothingToAccept,
    #[error(
        "the chain advanced after the plan was shown, so nothing was changed; run \
         `mesh30k node recover` again"
    )]
    Changed,
}

/// What a node knows about a stalled mesh.
pub(super) struct StalledMesh {
    pub(super) own_account_key: PublicKey,
    pub(super) own_validator_key: PublicKey,
    /// Whether this node is fenced, and so cannot sign in the current round.
    pub(super) is_fenced: bool,
    pub(super) is_forced: bool,
    pub(super) height: Height,
    pub(super) members: Vec<MemberRecord>,
    pub(super) validators: ValidatorSet,
    pub(super) operator_keys: Vec<PublicKey>,
    /// The last final block of each other member that is reachable and has not forked.
    pub(super) reachable: BTreeMap<NodeId, Height>,
    /// The members that were not kept when this node was restored.
    pub(super) refused: Vec<MemberRecord>,
}

impl StalledMesh {
    /// Returns this node's id and the plan.
    pub(super) fn plan(&self) -> Result<(NodeId, RecoveryPlan), Refusal> {
        let is_me = |member: &&MemberRecord| member.account_key == self.own_account_key;
        let me = self
            .members
            .iter()
            .find(is_me)
            .filter(|me| !me.is_leaving)
            .ok_or(Refusal::NotMember)?;
        if me.is_temporary {
            return Err(Refusal::Temporary);
        }

        let is_validator = |member: &MemberRecord| self.validators.get(member.node).is_some();
        let others = self
            .members
            .iter()
            .filter(|member| member.node != me.node && !self.refused.contains(member));
        let (lost, followers): (Vec<&MemberRecord>, Vec<&MemberRecord>) =
            others.partition(|member| is_validator(member));

        let is_operator = |member: &MemberRecord| self.operator_keys.contains(&member.account_key);
        if !is_operator(me) {
            if let Some(operator) = self.reachable_members().find(|member| is_operator(member)) {
                return Err(Refusal::OperatorReachable(operator.name.clone()));
            }
            if !self.is_forced {
                return Err(Refusal::NotOperator);
            }
        }
        if !self.is_forced {
            self.check_majority_is_lost(me)?;
        }

        let names = |members: Vec<&MemberRecord>| {
            members
                .into_iter()
                .map(|member| member.name.clone())
                .collect()
        };
        let plan = RecoveryPlan {
            height: self.height,
            survivor: me.name.clone(),
            becomes_operator: !is_operator(me),
            replaced: names(lost),
            followers: names(followers),
            removed: names(self.refused.iter().collect()),
        };
        Ok((me.node, plan))
    }

    fn reachable_members(&self) -> impl Iterator<Item = &MemberRecord> {
        self.members
            .iter()
            .filter(|member| self.reachable.contains_key(&member.node))
    }

    /// Refuses if the validators could continue, or if a reachable member has blocks that would be
    /// lost.
    fn check_majority_is_lost(&self, me: &MemberRecord) -> Result<(), Refusal> {
        // A member that was restored from a backup no longer has the key of its seat.
        let is_seated = |node: NodeId, key: PublicKey| {
            self.validators
                .get(node)
                .is_some_and(|seat| seat.key == key)
        };
        let voters: Vec<_> = self
            .reachable_members()
            .filter(|it| is_seated(it.node, it.validator_key))
            .collect();
        let has_own_vote = !self.is_fenced && is_seated(me.node, self.own_validator_key);
        let votes = voters.len().saturating_add(usize::from(has_own_vote));
        if votes >= self.validators.quorum() {
            return Err(match voters.first() {
                Some(voter) => Refusal::MajorityReachable(voter.name.clone()),
                None => Refusal::OnlyValidator,
            });
        }

        let heights = self
            .members
            .iter()
            .filter_map(|member| Some((*self.reachable.get(&member.node)?, &member.name)));
        match heights.max().filter(|(theirs, _)| *theirs > self.height) {
            Some((theirs, name)) => Err(Refusal::LongerChain {
                name: name.clone(),
                theirs,
                own: self.height,
            }),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::finality::Validator;
    use mesh30k_ledger::types::{AccountId, TimeMs};

    use super::*;

    fn name(node: u8) -> MemberName {
        format!("m{node}").parse().unwrap()
    }

    /// Returns the view of member `me` at block 10. There are five members, and the first is the
    /// operator. Member 7 is temporary, and exists only in its own view.
    fn mesh(me: u8, validators: &[u8], reachable: &[(u64, u64)]) -> StalledMesh {
        let member = |n: u8| MemberRecord {
            node: NodeId(n.into()),
            name: name(n),
            account: AccountId([n; 20]),
            account_key: PublicKey([n; 32]),
            validator_key: PublicKey([n + 100; 32]),
            joined: TimeMs(0),
            is_leaving: false,
            is_temporary: n == 7,
        };
        let seat = |one: MemberRecord| Validator {
            node: one.node,
            key: one.validator_key,
            account: one.account,
        };
        StalledMesh {
            own_account_key: member(me).account_key,
            is_forced: false,
            own_validator_key: member(me).validator_key,
            is_fenced: false,
            height: Height(10),
            refused: Vec::new(),
            members: (1..=5).chain((me == 7).then_some(me)).map(member).collect(),
            validators: ValidatorSet(validators.iter().copied().map(member).map(seat).collect()),
            operator_keys: vec![member(1).account_key],
            reachable: reachable
                .iter()
                .map(|(node, height)| (NodeId(*node), Height(*height)))
                .collect(),
        }
    }

    fn plan(me: u8, validators: &[u8], reachable: &[(u64, u64)]) -> Result<RecoveryPlan, Refusal> {
        mesh(me, validators, reachable).plan().map(|(_, plan)| plan)
    }

    fn forced(
        me: u8,
        validators: &[u8],
        reachable: &[(u64, u64)],
    ) -> Result<RecoveryPlan, Refusal> {
        StalledMesh {
            is_forced: true,
            ..mesh(me, validators, reachable)
        }
        .plan()
        .map(|(_, plan)| plan)
    }

    #[test]
    fn plan_replaces_only_the_other_validators() {
        let first = plan(1, &[1, 2, 3], &[(4, 10)]).unwrap();
        assert_eq!(
            (first.replaced, first.followers),
            (vec![name(2), name(3)], vec![name(4), name(5)])
        );
        assert!(!first.becomes_operator);
    }

    #[test]
    fn plan_removes_the_members_that_a_restore_has_not_kept() {
        let mut restored = mesh(1, &[1, 2, 3], &[]);
        restored.refused = restored.members[2..4].to_vec();

        let (_, plan) = restored.plan().unwrap();
        assert_eq!(plan.replaced, [name(2)]);
        assert_eq!(plan.followers, [name(5)]);
        assert_eq!(plan.removed, [name(3), name(4)]);
    }

    #[test]
    fn plain_member_recovers_only_by_force_and_without_operators() {
        assert_eq!(plan(2, &[1], &[]), Err(Refusal::NotOperator));
        assert_eq!(
            forced(2, &[3], &[(1, 10)]),
            Err(Refusal::OperatorReachable(name(1)))
        );
        assert!(forced(2, &[1, 2, 3], &[(3, 10)]).unwrap().becomes_operator);
    }

    #[test]
    fn plain_member_cannot_prevent_an_operators_recovery() {
        assert!(plan(1, &[2, 3, 4], &[(2, 10)]).is_ok());
        assert!(forced(1, &[2], &[(2, u64::MAX)]).is_ok());
    }

    #[test]
    fn restored_founder_recovers_with_a_new_validator_key() {
        let restored = StalledMesh {
            own_validator_key: PublicKey([9; 32]),
            ..mesh(1, &[1], &[(2, 10)])
        };
        assert!(restored.plan().is_ok());
    }

    #[test]
    fn recovery_is_refused_if_it_could_lose_blocks() {
        assert_eq!(
            plan(1, &[1, 2, 3], &[(3, 10)]),
            Err(Refusal::MajorityReachable(name(3)))
        );
        let longer = Refusal::LongerChain {
            name: name(5),
            theirs: Height(12),
            own: Height(10),
        };
        assert_eq!(plan(1, &[1, 2, 3], &[(4, 11), (5, 12)]), Err(longer));
        assert_eq!(plan(1, &[1], &[]), Err(Refusal::OnlyValidator));
        assert_eq!(plan(7, &[1], &[]), Err(Refusal::Temporary));
        assert_eq!(plan(6, &[1], &[]), Err(Refusal::NotMember));
    }
}
