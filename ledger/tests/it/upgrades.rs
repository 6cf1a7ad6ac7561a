//! Protocol upgrades: a new version needs a passed vote and signals from enough validators. The
//! rules then change between two blocks.

use crate::common::{World, alice, bob, genesis, key, mesh, operator};
use crate::seats::{candidate, passed, seat};
use mesh30k_ledger::execute::BlockError;
use mesh30k_ledger::features::governance::{ParameterChange, ProposalKind, ProposalStatus};
use mesh30k_ledger::features::upgrades::{NEWEST_VERSION, Outdated, PendingUpgrade};
use mesh30k_ledger::operation::{Freeze, Operation, Propose, SignalVersion};
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::rejection::Rejection;
use mesh30k_ledger::types::{Height, NodeId, Scope};

fn upgrade(value: u64) -> ProposalKind {
    ProposalKind::Parameter(vec![ParameterChange {
        parameter: Parameter::ProtocolVersion,
        value,
    }])
}

fn vote(world: &mut World, version: u64) {
    assert_eq!(passed(world, upgrade(version)), ProposalStatus::Executed);
}

const fn runs(version: u64) -> Operation {
    Operation::SignalVersion(SignalVersion { version })
}

fn signal(world: &mut World, validators: &[u8], version: u64) {
    for n in validators {
        world.must(&key(*n), runs(version));
    }
}

fn in_force(world: &World) -> u64 {
    query::protocol(&world.state).unwrap().version
}

fn pending(world: &World) -> Option<PendingUpgrade> {
    query::pending_upgrade(&world.state).unwrap()
}

/// Returns an operation that version 1 accepts and version 2 rejects.
fn hidden_title() -> Operation {
    Operation::Propose(Propose::new("harmless\u{1b}[8m", upgrade(1)))
}

#[test]
fn upgrade_activates_in_block_after_last_signal() {
    let mut world = World::new();
    vote(&mut world, 2);
    signal(&mut world, &[1, 2, 3], 2);
    assert_eq!(
        (in_force(&world), pending(&world).unwrap().missing),
        (1, vec![NodeId(4)])
    );
    let last = vec![
        world.signed(&key(4), runs(2)),
        world.signed(&bob(), hidden_title()),
    ];
    assert!(
        world
            .run(10, last)
            .1
            .outcomes
            .iter()
            .all(|outcome| outcome.is_executed())
    );
    let record = query::protocol(&world.state).unwrap();
    assert_eq!(
        (record.version, record.since, pending(&world)),
        (2, world.height().next(), None)
    );
    assert_eq!(
        world.one(&bob(), hidden_title()).rejection(),
        Some(&Rejection::ControlInTitle(0x1b))
    );
    vote(&mut world, 1);
    assert_eq!(
        (in_force(&world), pending(&world)),
        (2, None),
        "there is no way back"
    );
}

#[test]
fn upgrade_needs_vote_which_can_be_revoked() {
    let mut world = World::new();
    vote(&mut world, 2);
    vote(&mut world, 1);
    signal(&mut world, &[1, 2, 3, 4], 3);
    assert_eq!(in_force(&world), 1);
    vote(&mut world, 2);
    assert_eq!(
        in_force(&world),
        2,
        "who runs a version runs those before it"
    );
}

#[test]
fn private_mesh_upgrades_without_a_vote_once_every_member_can() {
    let next = mesh::VERSION + 1;
    let mut world = mesh::mesh(3);
    signal(&mut world, &[1, 2], next);
    assert_eq!(
        in_force(&world),
        mesh::VERSION,
        "member 3 does not validate, but would be left behind"
    );
    signal(&mut world, &[2], mesh::VERSION);
    signal(&mut world, &[3], next + 1);
    assert_eq!(in_force(&world), mesh::VERSION, "member 2 has downgraded");
    signal(&mut world, &[2], next + 1);
    assert_eq!(in_force(&world), next);
}

#[test]
fn every_activation_height_is_remembered() {
    let mut world = World::new();
    let [first, second] = [2, 3].map(|version| {
        vote(&mut world, version);
        signal(&mut world, &[1, 2, 3, 4], version);
        world.height().next()
    });
    let record = query::protocol(&world.state).unwrap();
    let found = [Height(1), first, second].map(|height| record.next_activation(height));
    assert_eq!(found, [Some(first), Some(second), None]);
}

#[test]
fn removed_member_does_not_hold_back_an_upgrade() {
    let mut world = mesh::mesh(3);
    signal(&mut world, &[1, 2], NEWEST_VERSION + 1);
    world.must(&key(1), mesh::remove(3));
    assert_eq!(in_force(&world), NEWEST_VERSION + 1);
}

#[test]
fn only_latest_validator_signal_counts() {
    let mut world = World::new();
    vote(&mut world, 2);
    assert!(matches!(
        world.one(&alice(), runs(2)).rejection(),
        Some(Rejection::Unknown(_))
    ));
    assert!(matches!(
        world.one(&key(1), runs(0)).rejection(),
        Some(Rejection::OutOfBounds { .. })
    ));
    signal(&mut world, &[1, 2, 3], 2);
    let awaited = |(node, supported)| {
        pending(&world)
            .unwrap()
            .awaits_signal(NodeId(node), supported)
    };
    assert_eq!(
        [(1, 2), (1, 1), (4, 2), (4, 1), (9, 2)].map(awaited),
        [false, true, true, false, false]
    );
    signal(&mut world, &[1], 1);
    signal(&mut world, &[4], 2);
    assert_eq!(in_force(&world), 1);
}

#[test]
fn upgrade_needs_five_of_six_next_validators() {
    let mut world = World::new();
    vote(&mut world, 2);
    signal(&mut world, &[1, 2, 3], 2);
    for n in [5, 6] {
        candidate(&mut world, n);
        assert_eq!(
            passed(&mut world, seat(n.into(), Some(&key(n + 50)))),
            ProposalStatus::Executed
        );
        // This is the last block of the epoch. The signal makes all of that epoch's validators
        // ready for the upgrade.
        signal(&mut world, &[n - 1], 2);
        assert_eq!((in_force(&world), pending(&world).unwrap().needed), (1, 5));
    }
    world.run(10, vec![]);
    assert_eq!(in_force(&world), 2);
}

#[test]
fn frozen_chain_can_be_upgraded() {
    let mut world = World::new();
    let until = world.now().plus_ms(60_000);
    world.must(
        &operator(),
        Operation::Freeze(Freeze {
            scope: Scope::Global,
            reason: "a defect".into(),
            until,
        }),
    );
    vote(&mut world, 2);
    signal(&mut world, &[1, 2, 3, 4], 2);
    assert_eq!(in_force(&world), 2);
}

#[test]
fn unsupported_version_stops_execution() {
    let mut world = World::new();
    let needed = NEWEST_VERSION + 1;
    vote(&mut world, needed);
    signal(&mut world, &[1, 2, 3, 4], needed);
    let error = world.try_run(10, vec![]).unwrap_err();
    assert!(!error.is_deterministic(), "others do carry it out");
    let since = world.height().next();
    assert_eq!(
        error,
        BlockError::Outdated(Outdated {
            since,
            needed,
            supported: NEWEST_VERSION
        })
    );
}

#[test]
fn genesis_may_set_later_version() {
    let mut genesis = genesis();
    genesis.parameters.set(Parameter::ProtocolVersion, 2);
    let mut world = World::of(genesis);
    assert_eq!((in_force(&world), pending(&world)), (2, None));
    assert!(!world.one(&bob(), hidden_title()).is_executed());
}
