//! Voted freezes and thaws, and the replacement of operators.

use super::propose;
use crate::common::mesh::{admit, invite, mesh};
use crate::common::tasks;
use crate::common::{World, alice, bob, key, operator};
use mesh30k_ledger::features::freeze::{FreezeChange, Freezer, MAX_VOTED_FREEZE_MS};
use mesh30k_ledger::features::governance::{Choice, ProposalKind, ProposalStatus};
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operation::{Freeze, Operation, Thaw};
use mesh30k_ledger::operators::Operators;
use mesh30k_ledger::query;
use mesh30k_ledger::types::{AgentId, Scope};

pub(super) const HOUR_MS: u64 = 3_600_000;
pub(super) const AGENT: Scope = Scope::Agent(AgentId(1));

/// Returns the operators' command to freeze `scope` for an hour.
pub(super) fn freeze(world: &World, scope: Scope) -> Operation {
    Operation::Freeze(Freeze {
        scope,
        reason: "drill".into(),
        until: world.now().plus_ms(HOUR_MS),
    })
}

pub(super) fn thaw(scope: Scope) -> Operation {
    Operation::Thaw(Thaw {
        scope,
        reason: "over".into(),
    })
}

pub(super) const fn voted_freeze(scope: Scope, duration_ms: u64) -> ProposalKind {
    ProposalKind::Freeze(FreezeChange { scope, duration_ms })
}

/// Returns the authority behind each active freeze.
pub(super) fn freezers(world: &World) -> Vec<Freezer> {
    query::freezes(&world.state)
        .unwrap()
        .iter()
        .map(|freeze| freeze.by)
        .collect()
}

fn operators(threshold: u8, keys: &[SecretKey]) -> ProposalKind {
    ProposalKind::Operators(Operators {
        threshold,
        keys: keys.iter().map(SecretKey::public).collect(),
    })
}

fn open_escrow(world: &World) -> Operation {
    Operation::EscrowOpen(tasks::escrow_terms(world, 1, 60_000))
}

#[test]
fn h5_vote_thaws_and_replaces_operators_who_renew_their_freeze() {
    let mut world = tasks::mesh(World::new());
    // The operator lifts its freeze when the proposal opens and again when it executes, and renews
    // it in between.
    let id = world.approve(ProposalKind::Thaw(Scope::Global));
    world.must(&operator(), freeze(&world, Scope::Global));
    world.must(&operator(), freeze(&world, AGENT));
    assert_eq!(world.end_vote(id), ProposalStatus::Queued);
    world.must(&operator(), thaw(Scope::Global));
    assert_eq!(
        (world.execute(id), freezers(&world)),
        (ProposalStatus::Executed, vec![])
    );

    // The bar covers every scope, and outlasts a vote that is extended by a late swing.
    let id = world.open(&alice(), operators(1, &[bob()]));
    world.run(4_800, vec![]);
    world.cast(&alice(), id, Choice::Yes);
    assert_eq!(world.end_vote(id), ProposalStatus::Queued);
    assert!(world.proposal(id).is_extended);
    world.run(1_900, vec![]);
    for scope in [Scope::Global, AGENT] {
        assert_eq!(
            world.refusal(&operator(), freeze(&world, scope)),
            "freeze_barred"
        );
    }
    world.must(&alice(), open_escrow(&world));
    assert_eq!(world.execute(id), ProposalStatus::Executed);

    world.run(HOUR_MS, vec![]);
    assert_eq!(
        world.refusal(&operator(), freeze(&world, Scope::Global)),
        "not_enough_operators"
    );
    world.must(&bob(), freeze(&world, Scope::Global));
}

#[test]
fn thaw_of_one_scope_bars_only_that_scope_and_only_for_a_time() {
    let mut world = tasks::mesh(World::new());
    world.must(&operator(), freeze(&world, AGENT));
    let proposal = world.pass(ProposalKind::Thaw(AGENT));
    assert!(matches!(
        proposal.undo,
        Some(ProposalKind::Freeze(FreezeChange { scope: AGENT, .. }))
    ));
    assert_eq!(freezers(&world), []);
    assert_eq!(
        world.refusal(&operator(), freeze(&world, AGENT)),
        "freeze_barred"
    );
    world.must(&operator(), freeze(&world, Scope::Agent(AgentId(2))));
    assert_eq!(
        world.pass(voted_freeze(AGENT, 1)).status,
        ProposalStatus::Executed,
        "a vote is not barred"
    );
    world.run(proposal.rules.replacement_ms(), vec![]);
    world.must(&operator(), freeze(&world, AGENT));
    world.run(73 * HOUR_MS, vec![]);
    assert_eq!(query::freeze_bars(&world.state).unwrap(), []);
}

#[test]
fn operators_cannot_thaw_or_shorten_a_voted_freeze() {
    let mut world = World::new();
    let proposal = world.pass(voted_freeze(Scope::Global, MAX_VOTED_FREEZE_MS));
    let began = world.now();
    let voted = vec![Freezer::Vote(proposal.id)];
    assert_eq!(proposal.undo, Some(ProposalKind::Thaw(Scope::Global)));
    assert_eq!(
        world.refusal(&operator(), thaw(Scope::Global)),
        "frozen_by_proposal"
    );
    world.must(&operator(), freeze(&world, Scope::Global));
    world.must(&operator(), thaw(Scope::Global));
    world.must(&operator(), freeze(&world, Scope::Global));
    world.run(2 * HOUR_MS, vec![]);
    assert_eq!(freezers(&world), voted);
    assert_eq!(world.refusal(&alice(), open_escrow(&world)), "frozen");
    world.run_at(began.plus_ms(MAX_VOTED_FREEZE_MS));
    let globals = query::globals(&world.state).unwrap();
    assert_eq!(
        (globals.frozen_since, globals.frozen_ms),
        (None, MAX_VOTED_FREEZE_MS),
        "overlaps count once"
    );
    world.must(&alice(), open_escrow(&world));
}

#[test]
fn replacing_operators_lifts_only_their_freezes() {
    let mut world = tasks::mesh(World::new());
    let voted = world.pass(voted_freeze(AGENT, HOUR_MS)).id;
    world.must(&operator(), freeze(&world, AGENT));
    world.must(&operator(), freeze(&world, Scope::Global));
    let proposal = world.pass(operators(2, &[alice(), bob()]));
    assert_eq!(proposal.undo, Some(operators(1, &[operator()])));
    assert_eq!(freezers(&world), [Freezer::Vote(voted)]);
    assert_eq!(
        world.refusal(&bob(), freeze(&world, Scope::Global)),
        "not_enough_operators"
    );
    let signed = world
        .tx(&bob(), freeze(&world, Scope::Global))
        .sign(&[&alice(), &bob()]);
    assert!(world.run(10, vec![signed]).1.outcomes[0].is_executed());
}

#[test]
fn invalid_freezes_and_operators_are_refused_at_opening() {
    let mut world = World::new();
    for (code, kind) in [
        ("out_of_bounds", voted_freeze(Scope::Global, 0)),
        (
            "out_of_bounds",
            voted_freeze(Scope::Global, MAX_VOTED_FREEZE_MS + 1),
        ),
        ("unknown_scope", voted_freeze(AGENT, 1)),
        ("unknown_scope", ProposalKind::Thaw(AGENT)),
        ("out_of_bounds", operators(1, &[])),
        ("out_of_bounds", operators(0, &[bob()])),
        ("out_of_bounds", operators(2, &[bob()])),
        (
            "out_of_bounds",
            operators(1, &(1..=17).map(key).collect::<Vec<_>>()),
        ),
        ("already_done", operators(2, &[bob(), bob()])),
    ] {
        assert_eq!(
            world.refusal(&alice(), propose(kind.clone())),
            code,
            "{kind:?}"
        );
    }
}

#[test]
fn private_operators_are_members_and_replaced_ones_lose_their_invitations() {
    let mut world = mesh(3);
    world.must(&key(1), invite(&world, 9, 1, true));
    assert_eq!(
        world.refusal(&key(2), propose(operators(1, &[bob()]))),
        "unknown"
    );
    assert_eq!(
        world.refusal(&key(2), propose(operators(2, &[key(2), key(3)]))),
        "out_of_bounds"
    );
    assert_eq!(
        world.refusal(&key(2), propose(operators(1, &[key(2)]))),
        "not_operator"
    );
    let id = world.open(&key(1), operators(1, &[key(2)]));
    world.cast(&key(2), id, Choice::Yes);
    world.cast(&key(3), id, Choice::Yes);
    assert_eq!(world.execute(id), ProposalStatus::Executed);
    assert_eq!(
        world.refusal(&key(1), admit(&world, 4, 9)),
        "unknown_invitation"
    );
    assert_eq!(
        world.refusal(&key(1), invite(&world, 10, 1, true)),
        "not_operator"
    );
    world.must(&key(2), invite(&world, 10, 1, true));
}
