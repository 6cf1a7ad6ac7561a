//! The emergency track: guardians act at once, and the vote ratifies the act or lets it lapse.

use super::freezes::{AGENT, HOUR_MS, freeze, freezers, thaw, voted_freeze};
use super::policy::{allow, deny};
use super::{propose, set, vote};
use crate::common::{World, alice, bob, genesis, id_of, key, operator, tasks};
use mesh30k_ledger::features::freeze::Freezer;
use mesh30k_ledger::features::governance::{
    Assessment, Choice, ElectedRole, ProposalKind, ProposalStatus, RoleChange, Track,
};
use mesh30k_ledger::features::policy::{Denial, PolicyTarget};
use mesh30k_ledger::genesis::GenesisRole;
use mesh30k_ledger::operation::{
    AttachFinding, CancelProposal, DelegateVotes, EnactProposal, Operation, WithdrawProposal,
};
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::types::{AgentId, ProposalId, Scope};

const TARGET: PolicyTarget = PolicyTarget::Agent(AgentId(1));

/// Returns a world with agents and three guardians: the operator and the accounts of nodes 1 and 2.
fn world() -> World {
    let mut genesis = genesis();
    genesis.roles.extend([1, 2].map(|n| GenesisRole {
        role: ElectedRole::Guardian,
        account: id_of(&key(n)),
    }));
    tasks::mesh(World::of(genesis))
}

const fn enact(proposal: ProposalId) -> Operation {
    Operation::EnactProposal(EnactProposal { proposal })
}

/// Opens a proposal, which the guardians of nodes 1 and 2 enact.
fn enacted(world: &mut World, kind: ProposalKind) -> ProposalId {
    let id = world.open(&key(1), kind);
    world.must(&key(1), enact(id));
    world.must(&key(2), enact(id));
    id
}

fn denial(world: &World) -> Option<Denial> {
    query::policy(&world.state).unwrap().get(&TARGET)
}

#[test]
fn two_thirds_freeze_at_once_and_ratification_keeps_the_end() {
    let mut world = world();
    let id = world.open(&key(1), voted_freeze(Scope::Global, HOUR_MS));
    assert_eq!(world.refusal(&alice(), enact(id)), "missing_role");
    world.must(&key(1), enact(id));
    assert_eq!(world.refusal(&key(1), enact(id)), "already_done");
    assert_eq!(
        (world.proposal(id).track, freezers(&world)),
        (Track::Ordinary, vec![])
    );
    world.must(&key(2), enact(id));
    let until = world.now().plus_ms(HOUR_MS);
    assert_eq!(
        (world.proposal(id).track, freezers(&world)),
        (Track::Emergency, vec![Freezer::Guardians(id)])
    );
    assert_eq!(
        world.refusal(&operator(), thaw(Scope::Global)),
        "frozen_by_proposal"
    );
    world.cast(&alice(), id, Choice::Yes);
    assert_eq!(world.end_vote(id), ProposalStatus::Executed);
    let freeze = query::freeze(&world.state, &Scope::Global)
        .unwrap()
        .unwrap();
    assert_eq!((freeze.by, freeze.until), (Freezer::Vote(id), until));
    assert_eq!(
        world.proposal(id).undo,
        Some(ProposalKind::Thaw(Scope::Global))
    );
}

#[test]
fn ratified_denial_is_permanent_and_guardians_can_act_again() {
    let mut world = world();
    let id = enacted(&mut world, deny(TARGET));
    assert!(denial(&world).unwrap().is_provisional);
    world.cast(&alice(), id, Choice::Yes);
    assert_eq!(world.end_vote(id), ProposalStatus::Executed);
    assert!(!denial(&world).unwrap().is_provisional);
    assert_eq!(world.proposal(id).undo, Some(allow(TARGET)));
    enacted(&mut world, voted_freeze(AGENT, HOUR_MS));
}

#[test]
fn guardians_enact_only_freezes_and_denials_while_voting_is_open() {
    let mut world = world();
    let passed = world.pass(deny(TARGET)).id;
    assert_eq!(world.refusal(&key(1), enact(passed)), "voting_ended");
    let appoint = RoleChange {
        role: ElectedRole::Guardian,
        account: id_of(&bob()),
        appointed: true,
    };
    let parameter = set(&[(Parameter::HoldMarginMs, 1)]);
    for kind in [
        allow(TARGET),
        ProposalKind::Thaw(AGENT),
        ProposalKind::Role(appoint),
        parameter,
    ] {
        let id = world.open(&alice(), kind);
        assert_eq!(world.refusal(&key(1), enact(id)), "not_enactable");
    }
}

#[test]
fn lapse_leaves_the_freezes_and_denials_of_others() {
    let mut world = world();
    let voted = world.approve(deny(TARGET));
    assert_eq!(world.end_vote(voted), ProposalStatus::Queued);
    let acts = [
        enacted(&mut world, deny(TARGET)),
        enacted(&mut world, voted_freeze(AGENT, HOUR_MS)),
    ];
    world.must(&operator(), freeze(&world, AGENT));
    assert_eq!(world.execute(voted), ProposalStatus::Executed);
    assert_eq!(
        acts.map(|id| world.end_vote(id)),
        [ProposalStatus::Defeated; 2]
    );
    assert_eq!(
        (denial(&world).unwrap().proposal, freezers(&world)),
        (voted, vec![Freezer::Operators])
    );
}

#[test]
fn guardians_cannot_keep_an_act_alive_by_overlapping_or_repeating_it() {
    let mut world = world();
    let first = [
        enacted(&mut world, deny(TARGET)),
        enacted(&mut world, voted_freeze(AGENT, HOUR_MS)),
    ];
    world.run(4_000, vec![]);
    for kind in [deny(TARGET), voted_freeze(AGENT, HOUR_MS)] {
        let overlap = world.open(&key(1), kind);
        assert_eq!(world.refusal(&key(1), enact(overlap)), "already_done");
    }
    assert_eq!(
        first.map(|id| world.end_vote(id)),
        [ProposalStatus::Defeated; 2]
    );
    assert_eq!((denial(&world), freezers(&world)), (None, vec![]));
    // The suspension covers other scopes too, and the third guardian cannot act alone.
    let wider = world.open(&key(1), voted_freeze(Scope::Global, HOUR_MS));
    world.must(&operator(), enact(wider));
    for guardian in [key(1), key(2)] {
        assert_eq!(world.refusal(&guardian, enact(wider)), "guardian_suspended");
    }
    assert_eq!(freezers(&world), []);
    world.run(world.proposal(first[0]).rules.replacement_ms(), vec![]);
    enacted(&mut world, deny(TARGET));
}

#[test]
fn withdrawal_does_not_leave_an_act_in_force() {
    let mut world = world();
    let id = enacted(&mut world, voted_freeze(Scope::Global, HOUR_MS));
    world.one(
        &key(1),
        Operation::WithdrawProposal(WithdrawProposal { proposal: id }),
    );
    world.end_vote(id);
    assert_eq!(freezers(&world), []);
    let again = world.open(&key(1), voted_freeze(Scope::Global, HOUR_MS));
    assert_eq!(world.refusal(&key(1), enact(again)), "guardian_suspended");
}

#[test]
fn voted_thaw_lifts_and_bars_the_guardians_freeze() {
    let mut world = world();
    let thawing = world.approve(ProposalKind::Thaw(Scope::Global));
    assert_eq!(world.end_vote(thawing), ProposalStatus::Queued);
    enacted(&mut world, voted_freeze(AGENT, HOUR_MS));
    assert_eq!(
        (world.execute(thawing), freezers(&world)),
        (ProposalStatus::Executed, vec![])
    );
    let again = world.open(&key(1), voted_freeze(Scope::Global, HOUR_MS));
    assert_eq!(world.refusal(&key(1), enact(again)), "freeze_barred");
}

#[test]
fn governance_goes_on_under_a_global_freeze_and_dismisses_its_guardians() {
    let mut world = world();
    let act = enacted(&mut world, voted_freeze(Scope::Global, HOUR_MS));
    world.must(&operator(), freeze(&world, Scope::Global));
    let dismiss = RoleChange {
        role: ElectedRole::Guardian,
        account: id_of(&key(1)),
        appointed: false,
    };
    let proposal = world.open(&alice(), ProposalKind::Role(dismiss));
    world.must(
        &bob(),
        Operation::DelegateVotes(DelegateVotes {
            to: Some(id_of(&alice())),
            topic: None,
        }),
    );
    let finding = AttachFinding {
        proposal,
        assessment: Assessment::Sound,
        text: "overdue".into(),
    };
    world.must(&key(3), Operation::AttachFinding(finding));
    world.must(&alice(), vote(proposal, Choice::Yes));
    let text = super::opened(&world.one(&bob(), propose(ProposalKind::Text)));
    world.must(
        &bob(),
        Operation::WithdrawProposal(WithdrawProposal { proposal: text }),
    );
    enacted(&mut world, deny(TARGET));
    assert_eq!(world.end_vote(proposal), ProposalStatus::Queued);
    assert_eq!(
        world.refusal(
            &key(1),
            Operation::CancelProposal(CancelProposal { proposal })
        ),
        "not_cancelable"
    );
    assert_eq!(
        (world.execute(proposal), world.status(act)),
        (ProposalStatus::Executed, ProposalStatus::Defeated)
    );
    assert_eq!(freezers(&world), [Freezer::Operators]);
}
