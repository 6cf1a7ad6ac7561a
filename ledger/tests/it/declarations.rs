//! Declarations, and their attestation by a majority of the reviewers.

use crate::common::economy::{self, attest, declare};
use crate::common::tasks::{PART, escrow_terms, mesh, report};
use crate::common::{self, World, alice, bob, id_of, key, operator, region};
use mesh30k_ledger::features::pricing::Price;
use mesh30k_ledger::operation::{Effect, EscrowOpen, Operation};
use mesh30k_ledger::outcome::Outcome;
use mesh30k_ledger::query::{self, needed_reserve};
use mesh30k_ledger::rejection::Rejection;
use mesh30k_ledger::types::{Declaration, EscrowId, Hardware, NodeId, Purpose, Uftns};

fn in_force(outcome: &Outcome) -> bool {
    match outcome {
        Outcome::Executed {
            effect: Effect::Declared(declared),
            ..
        } => declared.in_force,
        Outcome::Executed {
            effect: Effect::Attested(attested),
            ..
        } => attested.endorsements.is_majority(),
        other => panic!("{other:?}"),
    }
}

/// Returns a declaration for Kenya, which is on the access list.
fn ke() -> Declaration {
    Declaration::Region(region("KE"))
}

fn pay(world: &mut World, escrow: EscrowId, part: u32) -> Price {
    economy::pay(world, &alice(), escrow, report(part)).price
}

#[test]
fn declared_region_needs_two_attestations() {
    let mut world = mesh(World::new());
    let premium = |world: &World| {
        needed_reserve(&world.state, &id_of(&bob()), PART, None)
            .unwrap()
            .premium
    };
    assert_eq!(premium(&world), Uftns(2_000));
    assert!(!in_force(&world.one(&bob(), declare(ke()))));
    let account = query::account(&world.state, &id_of(&bob()))
        .unwrap()
        .unwrap();
    assert_eq!(
        (account.region, account.attested_region()),
        (Some(region("KE")), None),
        "not where it was before either"
    );
    assert_eq!(premium(&world), Uftns(2_000));
    for guardian_or_oracle in [operator(), key(1)] {
        assert_eq!(
            world.refusal(&guardian_or_oracle, attest(&bob(), ke())),
            "missing_role"
        );
    }
    // A repeated attestation does not count twice.
    assert!(!in_force(&world.one(&key(4), attest(&bob(), ke()))));
    assert!(matches!(
        world.one(&key(4), attest(&bob(), ke())).rejection(),
        Some(Rejection::AlreadyDone(_))
    ));
    assert_eq!(premium(&world), Uftns(2_000));
    assert!(in_force(&world.one(&key(3), attest(&bob(), ke()))));
    assert_eq!(premium(&world), Uftns::ZERO);
    assert!(
        matches!(
            world.one(&key(2), attest(&bob(), ke())).rejection(),
            Some(Rejection::Unknown(_))
        ),
        "it is done"
    );

    // After a change of region, the account has no attested region until the new one is attested.
    // Old attestations do not carry over.
    let de = Declaration::Region(region("DE"));
    assert!(!in_force(&world.one(&bob(), declare(de))));
    assert_eq!(premium(&world), Uftns(2_000));
    world.must(&key(2), attest(&bob(), de));
    assert!(!in_force(&world.one(&bob(), declare(ke()))));
    assert!(matches!(
        world.one(&key(3), attest(&bob(), de)).rejection(),
        Some(Rejection::Unknown(_))
    ));
    assert!(
        !in_force(&world.one(&key(2), attest(&bob(), ke()))),
        "the attestation count restarts"
    );
}

#[test]
fn only_renewable_share_increase_needs_attestation() {
    let mut world = mesh(World::new());
    let share = |world: &World| {
        query::node(&world.state, NodeId(1))
            .unwrap()
            .unwrap()
            .renewable_ppm
    };
    assert_eq!(share(&world), 500_000);
    assert!(!in_force(
        &world.one(&key(1), declare(Declaration::RenewablePpm(800_000)))
    ));
    assert_eq!(share(&world), 500_000);
    let charged_share = |world: &mut World| {
        economy::task(world, &alice(), PART, report(0))
            .footprint
            .renewable_ppm
    };
    assert_eq!(charged_share(&mut world), 500_000);
    world.must(&key(2), attest(&key(1), Declaration::RenewablePpm(800_000)));
    assert!(in_force(&world.one(
        &key(3),
        attest(&key(1), Declaration::RenewablePpm(800_000))
    )));
    assert_eq!(share(&world), 800_000);
    assert_eq!(charged_share(&mut world), 800_000);
    assert!(
        in_force(&world.one(&key(1), declare(Declaration::RenewablePpm(100_000)))),
        "a lower share needs no attestation"
    );
    assert_eq!(share(&world), 100_000);
    assert!(matches!(
        world
            .one(&bob(), declare(Declaration::RenewablePpm(1)))
            .rejection(),
        Some(Rejection::NodeMissing(_))
    ));
}

/// The rates are fixed when the escrow opens, so an account that then leaves the access list pays
/// no premium.
#[test]
fn later_changes_do_not_exhaust_reserve() {
    let mut world = mesh(World::new());
    // This covers the carbon charge but not a premium.
    let open = EscrowOpen {
        reserve_per_part: Uftns(1_500),
        ..escrow_terms(&world, 1, 600_000)
    };
    let (escrow, _) = world.must(&alice(), Operation::EscrowOpen(open));
    world.must(&alice(), declare(Declaration::Region(region("DE"))));
    let price = pay(&mut world, escrow, 0);
    assert_eq!(
        [price.carbon, price.premium, price.uncovered],
        [476, 0, 0].map(Uftns)
    );
}

#[test]
fn reviewer_cannot_attest_own_declaration() {
    let mut world = World::new();
    world.must(&key(2), declare(ke()));
    assert_eq!(
        world.refusal(&key(2), attest(&key(2), ke())),
        "self_reference"
    );
    assert!(!in_force(&world.one(&key(3), attest(&key(2), ke()))));
    assert!(in_force(&world.one(&key(4), attest(&key(2), ke()))));
}

#[test]
fn hardware_applies_at_once_and_replaces_previous_one() {
    let mut world = World::new();
    let hardware = |slots| Hardware {
        embodied_g: 3_600,
        lifespan_h: 1_000,
        slots,
    };
    for slots in [2, 8] {
        assert!(in_force(
            &world.one(&key(1), declare(Declaration::Hardware(hardware(slots))))
        ));
        assert_eq!(
            query::hardware(&world.state, NodeId(1)).unwrap(),
            Some(hardware(slots))
        );
    }
    for slots in [0, u32::MAX] {
        assert_eq!(
            world.refusal(&key(1), declare(Declaration::Hardware(hardware(slots)))),
            "out_of_bounds"
        );
    }
    assert_eq!(
        world.refusal(&bob(), declare(Declaration::Hardware(hardware(1)))),
        "node_missing"
    );
}

#[test]
fn private_mesh_needs_no_attestation() {
    let mut world = common::mesh::mesh(2);
    let zone = Declaration::Zone(region("FR").into());
    let purpose = Declaration::Purpose(Purpose::ClimateScience);
    for what in [ke(), Declaration::RenewablePpm(900_000), zone, purpose] {
        assert!(in_force(&world.one(&key(2), declare(what))), "{what}");
    }
}
