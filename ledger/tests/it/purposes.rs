//! Declared task purposes, their reclassification and the penalty for overstating one.

use crate::common::tasks::{PART, RESERVE, open};
use crate::common::{World, alice, bob, id_of, key};
use mesh30k_ledger::features::purpose::Purpose;
use mesh30k_ledger::operation::{
    DeclarePurpose, Effect, EscrowDelegate, Operation, PurposeFalse, ReclassifyPurpose, Transfer,
};
use mesh30k_ledger::outcome::Outcome;
use mesh30k_ledger::query;
use mesh30k_ledger::rejection::Rejection;
use mesh30k_ledger::types::Uftns;

#[test]
fn two_reviewers_can_reclassify_purpose() {
    let mut world = World::new();
    let escrow = open(&mut world, 1, 600_000);
    let declare = |purpose| Operation::DeclarePurpose(DeclarePurpose { escrow, purpose });
    let correct = |purpose| Operation::ReclassifyPurpose(ReclassifyPurpose { escrow, purpose });
    let in_force = |world: &World| query::purpose(&world.state, &escrow).unwrap().unwrap().in_force;
    assert!(matches!(world.one(&key(2), correct(Purpose::Luxury)).rejection(), Some(Rejection::Unknown(_))));
    assert!(matches!(world.one(&bob(), declare(Purpose::Luxury)).rejection(), Some(Rejection::NotOpener { .. })));
    assert!(world.one(&alice(), declare(Purpose::DisasterResponse)).is_executed());
    let twice = world.one(&alice(), declare(Purpose::ClimateAdaptation));
    assert!(matches!(twice.rejection(), Some(Rejection::AlreadyDone(_))));
    assert!(world.one(&key(2), correct(Purpose::ProofOfWork)).is_executed());
    assert!(matches!(world.one(&key(2), correct(Purpose::ProofOfWork)).rejection(), Some(Rejection::AlreadyDone(_))));
    assert!(world.one(&key(3), correct(Purpose::Luxury)).is_executed());
    assert_eq!(in_force(&world), Purpose::DisasterResponse, "two reviewers, two minds");
    assert!(world.one(&key(4), correct(Purpose::ProofOfWork)).is_executed());
    assert_eq!(in_force(&world), Purpose::ProofOfWork);
}

/// Has two reviewers reclassify Alice's declared purpose. Returns her penalty and her new reputation.
fn corrected(world: &mut World, declared: Purpose, found: Purpose) -> (u64, u32) {
    let escrow = open(world, 3, 600_000);
    let declare = Operation::DeclarePurpose(DeclarePurpose { escrow, purpose: declared });
    assert!(world.one(&alice(), declare).is_executed());
    let before = world.balance(&id_of(&alice()));
    for n in [2, 3] {
        let op = ReclassifyPurpose { escrow, purpose: found };
        assert!(world.one(&key(n), Operation::ReclassifyPurpose(op)).is_executed());
    }
    let reputation = query::reputation(&world.state, &id_of(&alice())).unwrap();
    (before - world.balance(&id_of(&alice())), reputation.map_or(500, |record| record.score))
}

#[test]
fn overstated_purpose_costs_money_and_reputation() {
    // The task has three parts of 10,000. Alice pays 95 % of that for the overstated priority, plus a 10 % penalty.
    let mut world = World::new();
    let treasury = query::totals(&world.state).unwrap().treasury.0;
    assert_eq!(corrected(&mut world, Purpose::DisasterResponse, Purpose::Luxury), (28_500 + 3_000, 450));
    assert_eq!(query::totals(&world.state).unwrap().treasury.0 - treasury, 31_500);
    // Education has a priority factor of 2.0 in Alice's region, so half of the priority was overstated.
    assert_eq!(corrected(&mut world, Purpose::Education, Purpose::GeneralResearch), (15_000 + 3_000, 400));
    // There is no penalty if the new purpose has the same or a higher priority.
    assert_eq!(corrected(&mut world, Purpose::GeneralResearch, Purpose::ClimateScience), (0, 400));
}

#[test]
fn purpose_penalty_applies_once_up_to_balance() {
    let mut world = World::new();
    let escrow = open(&mut world, 3, 600_000);
    let declare = DeclarePurpose { escrow, purpose: Purpose::ClimateAdaptation };
    assert!(world.one(&alice(), Operation::DeclarePurpose(declare)).is_executed());
    let rest = world.balance(&id_of(&alice())) - 30_000;
    let poor = Transfer { to: id_of(&bob()), amount: Uftns(rest), memo: String::new() };
    assert!(world.one(&alice(), Operation::Transfer(poor)).is_executed());
    let left = world.balance(&id_of(&alice()));
    let say = |world: &mut World, n: u8, purpose| {
        world.one(&key(n), Operation::ReclassifyPurpose(ReclassifyPurpose { escrow, purpose }))
    };
    say(&mut world, 2, Purpose::ProofOfWork);
    match say(&mut world, 3, Purpose::ProofOfWork) {
        // Alice pays 98 % of 30,000, and as much of the 3,000 penalty as her balance still covers.
        Outcome::Executed { effect: Effect::PurposeFalse(PurposeFalse { difference, penalty, .. }), .. } => {
            assert_eq!((difference.0, penalty.0), (29_400, left - 29_400));
        }
        other => panic!("{other:?}"),
    }
    assert_eq!(world.balance(&id_of(&alice())), 0);
    for purpose in [Purpose::Education, Purpose::Luxury] {
        for n in [2, 3] {
            assert!(matches!(say(&mut world, n, purpose), Outcome::Executed { effect: Effect::PurposeSet(_), .. }));
        }
    }
    assert_eq!(query::escrow(&world.state, &escrow).unwrap().unwrap().locked, Uftns(3 * (PART.0 + RESERVE.0)));
}

#[test]
fn declarer_pays_purpose_penalty() {
    for (declarer, other) in [(bob(), alice()), (alice(), bob())] {
        let mut world = World::new();
        let escrow = open(&mut world, 3, 600_000);
        world.must(&alice(), Operation::EscrowDelegate(EscrowDelegate { escrow, manager: id_of(&bob()) }));
        world.must(&declarer, Operation::DeclarePurpose(DeclarePurpose { escrow, purpose: Purpose::DisasterResponse }));
        let balances = |world: &World| [&declarer, &other].map(|who| world.balance(&id_of(who)));
        let before = balances(&world);
        for n in [2, 3] {
            world.must(&key(n), Operation::ReclassifyPurpose(ReclassifyPurpose { escrow, purpose: Purpose::Luxury }));
        }
        assert_eq!(balances(&world), [before[0] - 31_500, before[1]]);
    }
}
