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
    /// Whether the survivor becomes an operator, because no other remains.
    pub becomes_operator: bool,
    /// The lost validators, which stop being members.
    pub removed: Vec<MemberName>,
    /// The other members. They follow the survivor when they next reach it.
    pub followers: Vec<MemberName>,
}

/// The reason why a recovery is not needed or not safe.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Refusal {
    #[error("the mesh is working and needs no recovery; to remove a lost member, run `mesh30k mesh member remove`")]
    Working,
    #[error("this node is still catching up with the other members; try again when it has finished")]
    CatchingUp,
    #[error(
        "this node was removed, or its validator key is not on the ledger; run `mesh30k node recover` on another member"
    )]
    NotMember,
    #[error("a temporary member cannot become a validator; run `mesh30k node recover` on a permanent member")]
    Temporary,
    #[error("this node is the only validator, so no validator is lost; `mesh30k status` shows why it makes no blocks")]
    OnlyValidator,
    #[error(
        "validator {0} is reachable, so the majority is not lost; `mesh30k status` shows why there are no blocks. To \
         continue without {0}, stop it first"
    )]
    MajorityReachable(MemberName),
    #[error(
        "validator {0} is reachable and may have blocks that this node lacks; run `mesh30k node recover` on {0}. If {0} has \
         lost its data, stop it and try again here"
    )]
    ValidatorReachable(MemberName),
    #[error("{name} has block {theirs}, but this node only has block {own}; run `mesh30k node recover` on {name}")]
    LongerChain { name: MemberName, theirs: Height, own: Height },
    #[error("the chain advanced after the plan was shown, so nothing was changed; run `mesh30k node recover` again")]
    Changed,
}

/// What a node knows about a stalled mesh.
pub(super) struct StalledMesh {
    pub(super) own_validator_key: PublicKey,
    pub(super) height: Height,
    pub(super) members: Vec<MemberRecord>,
    pub(super) validators: ValidatorSet,
    pub(super) operator_keys: Vec<PublicKey>,
    /// The last final block of each other member that is reachable.
    pub(super) reachable: BTreeMap<NodeId, Height>,
}

impl StalledMesh {
    /// Returns this node's id and the plan.
    pub(super) fn plan(&self) -> Result<(NodeId, RecoveryPlan), Refusal> {
        let is_me = |member: &&MemberRecord| member.validator_key == self.own_validator_key;
        let me = self.members.iter().find(is_me).filter(|me| !me.is_leaving).ok_or(Refusal::NotMember)?;
        if me.is_temporary {
            return Err(Refusal::Temporary);
        }
        let is_validator = |member: &MemberRecord| self.validators.get(member.node).is_some();
        let others = self.members.iter().filter(|member| member.node != me.node);
        let (lost, followers): (Vec<&MemberRecord>, Vec<&MemberRecord>) =
            others.partition(|member| is_validator(member));
        if lost.is_empty() {
            return Err(Refusal::OnlyValidator);
        }
        if let Some(other) = lost.iter().find(|member| self.reachable.contains_key(&member.node)) {
            let refusal = if is_validator(me) { Refusal::MajorityReachable } else { Refusal::ValidatorReachable };
            return Err(refusal(other.name.clone()));
        }
        let heights = followers.iter().filter_map(|member| Some((*self.reachable.get(&member.node)?, &member.name)));
        if let Some((theirs, name)) = heights.max().filter(|(theirs, _)| *theirs > self.height) {
            // A temporary member cannot recover the mesh, so this node must first sync its blocks.
            if followers.iter().any(|member| member.name == *name && member.is_temporary) {
                return Err(Refusal::CatchingUp);
            }
            return Err(Refusal::LongerChain { name: name.clone(), theirs, own: self.height });
        }
        let has_operator = followers.iter().chain([&me]).any(|member| self.operator_keys.contains(&member.account_key));
        let names = |members: Vec<&MemberRecord>| members.into_iter().map(|member| member.name.clone()).collect();
        let plan = RecoveryPlan {
            height: self.height,
            survivor: me.name.clone(),
            becomes_operator: !has_operator,
            removed: names(lost),
            followers: names(followers),
        };
        Ok((me.node, plan))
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

    /// Returns the plan of member `me` at block 10. There are five members, and the first is the operator.
    /// Member 7 is temporary, and exists only in its own plan.
    fn plan(me: u8, validators: &[u8], reachable: &[(u64, u64)]) -> Result<RecoveryPlan, Refusal> {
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
        let seat = |one: MemberRecord| Validator { node: one.node, key: one.validator_key, account: one.account };
        let mesh = StalledMesh {
            own_validator_key: member(me).validator_key,
            height: Height(10),
            members: (1..=5).chain((me == 7).then_some(me)).map(member).collect(),
            validators: ValidatorSet(validators.iter().copied().map(member).map(seat).collect()),
            operator_keys: vec![member(1).account_key],
            reachable: reachable.iter().map(|(node, height)| (NodeId(*node), Height(*height))).collect(),
        };
        mesh.plan().map(|(_, plan)| plan)
    }

    #[test]
    fn plan_removes_only_the_other_validators() {
        let second = plan(2, &[1, 2, 3], &[(4, 10)]).unwrap();
        assert_eq!((second.removed, second.followers), (vec![name(1), name(3)], vec![name(4), name(5)]));
        assert!(second.becomes_operator);
        assert!(!plan(1, &[1, 2, 3], &[]).unwrap().becomes_operator);
        assert!(!plan(5, &[2], &[]).unwrap().becomes_operator, "an offline operator remains");
    }

    #[test]
    fn recovery_is_refused_if_it_could_lose_blocks() {
        assert_eq!(plan(2, &[1, 2, 3], &[(3, 10)]), Err(Refusal::MajorityReachable(name(3))));
        assert_eq!(plan(4, &[1, 2, 3], &[(3, 9)]), Err(Refusal::ValidatorReachable(name(3))));
        let longer = Refusal::LongerChain { name: name(5), theirs: Height(12), own: Height(10) };
        assert_eq!(plan(2, &[1, 2, 3], &[(4, 11), (5, 12)]), Err(longer));
        assert_eq!(plan(1, &[1], &[]), Err(Refusal::OnlyValidator));
        assert_eq!(plan(7, &[1], &[]), Err(Refusal::Temporary));
        assert_eq!(plan(6, &[1], &[]), Err(Refusal::NotMember));
    }
}
