//! Claims for unpaid work, with challenge windows, disputes and randomly chosen panels. Also declared task purposes.

use crate::common::tasks::{PART, RESERVE, mesh, open, receipt, report};
use crate::common::{self, World, alice, bob, id_of, key, operator};
use mesh30k_ledger::features::escrow::{ClaimStatus, EscrowStatus};
use mesh30k_ledger::features::governance::ElectedRole;
use mesh30k_ledger::features::purpose::Purpose;
use mesh30k_ledger::features::staking::StakeRole;
use mesh30k_ledger::genesis::GenesisRole;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operation::{
    Bond, ClaimPart, DeclarePurpose, DisputeClaim, Effect, EscrowCancel, EscrowRelease, Freeze, Operation,
    PurposeFalse, ReclassifyPurpose, RuleClaim, Transfer,
};
use mesh30k_ledger::outcome::{DueEvent, Outcome};
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::rejection::Rejection;
use mesh30k_ledger::types::{AccountId, EscrowId, Scope, Uftns};

const WINDOW_MS: u64 = 10_000;
const RULING_MS: u64 = 20_000;
const DISPUTE_BOND: u64 = 1_000_000;
const HOST_BOND: u64 = 100_000;

/// Returns a ledger with seven reviewers, in which node 1 has agents and a bond.
fn world() -> World {
    let mut genesis = common::genesis();
    for (parameter, value) in [(Parameter::ChallengeMs, WINDOW_MS), (Parameter::RulingMs, RULING_MS)] {
        genesis.parameters.0.insert(parameter, value);
    }
    genesis.roles =
        reviewers().iter().map(|key| GenesisRole { role: ElectedRole::Reviewer, account: id_of(key) }).collect();
    let mut world = mesh(World::of(genesis));
    assert!(
        world.one(&key(1), Operation::Bond(Bond { role: StakeRole::Host, amount: Uftns(HOST_BOND) })).is_executed()
    );
    world
}

/// Returns the reviewers. They include Alice (the opener) and node 1 (the worker), who may not join the panel.
fn reviewers() -> Vec<SecretKey> {
    vec![alice(), bob(), operator(), key(1), key(2), key(3), key(4)]
}

fn claim(world: &mut World, escrow: EscrowId, part: u32) -> Outcome {
    let receipt = receipt(world, report(part));
    world.one(&key(1), Operation::ClaimPart(ClaimPart { escrow, receipt }))
}

fn dispute(world: &mut World, who: &SecretKey, escrow: EscrowId, part: u32) -> Outcome {
    world.one(who, Operation::DisputeClaim(DisputeClaim { escrow, part }))
}

fn rule(world: &mut World, who: &AccountId, escrow: EscrowId, pay: bool) -> Outcome {
    let key = reviewers().into_iter().find(|key| id_of(key) == *who).unwrap();
    world.one(&key, Operation::RuleClaim(RuleClaim { escrow, part: 0, pay }))
}

/// Creates a disputed claim on part 0. Returns the escrow and the dispute panel.
fn disputed(world: &mut World) -> (EscrowId, Vec<AccountId>) {
    let escrow = open(world, 2, 600_000);
    assert!(claim(world, escrow, 0).is_executed());
    assert!(dispute(world, &alice(), escrow, 0).is_executed());
    world.run(10, vec![]);
    (escrow, query::claim(&world.state, &escrow, 0).unwrap().unwrap().panel)
}

#[test]
fn undisputed_claim_is_paid_after_window() {
    let mut world = world();
    let escrow = open(&mut world, 2, 600_000);
    let worker = id_of(&key(1));
    assert!(claim(&mut world, escrow, 0).is_executed());
    assert!(matches!(claim(&mut world, escrow, 0).rejection(), Some(Rejection::AlreadyDone(_))));
    assert!(world.run(WINDOW_MS - 100, vec![]).1.due.is_empty());
    let before = world.balance(&worker);
    let due = world.run(200, vec![]).1.due;
    let [DueEvent::ClaimPaid { price: Some(price), worker: paid, part: 0, .. }] = due.as_slice() else {
        panic!("{due:?}")
    };
    assert_eq!((price.base, *paid), (Uftns(5_000), worker));
    assert_eq!(world.balance(&worker), before + 5_000);
    let late = dispute(&mut world, &alice(), escrow, 0);
    assert!(matches!(late.rejection(), Some(Rejection::AlreadyDone(_))));
    assert_eq!(query::reputation(&world.state, &worker).unwrap().unwrap().score, 502);
}

#[test]
fn claim_accepted_during_window_is_paid_once() {
    let mut world = world();
    let escrow = open(&mut world, 1, 600_000);
    claim(&mut world, escrow, 0);
    let accepted = EscrowRelease { escrow, receipt: receipt(&world, report(0)) };
    assert!(world.one(&alice(), Operation::EscrowRelease(accepted)).is_executed());
    let before = world.balance(&id_of(&key(1)));
    world.run(WINDOW_MS, vec![]);
    assert_eq!(world.balance(&id_of(&key(1))), before);
    assert_eq!(query::totals(&world.state).unwrap().escrows, Uftns::ZERO);
}

#[test]
fn independent_panel_rules_by_majority() {
    let mut world = world();
    let (escrow, panel) = disputed(&mut world);
    assert_eq!(panel.len(), 3);
    assert!(!panel.contains(&id_of(&alice())) && !panel.contains(&id_of(&key(1))));
    let outsider = reviewers().iter().map(id_of).find(|id| !panel.contains(id)).unwrap();
    assert_eq!(rule(&mut world, &outsider, escrow, false).rejection(), Some(&Rejection::NotDrawn(outsider)));
    assert!(rule(&mut world, &panel[0], escrow, true).is_executed());
    assert!(matches!(rule(&mut world, &panel[0], escrow, true).rejection(), Some(Rejection::AlreadyDone(_))));
    assert!(rule(&mut world, &panel[1], escrow, false).is_executed());
    let before = world.balance(&id_of(&key(1)));
    let last = rule(&mut world, &panel[2], escrow, true);
    // The worker gets the part's price, the opener's dispute bond, and the proposer's half of the fee.
    assert_eq!(world.balance(&id_of(&key(1))), before + 5_000 + DISPUTE_BOND + last.fee().0 / 2);
    assert_eq!(query::claim(&world.state, &escrow, 0).unwrap().unwrap().status, ClaimStatus::Paid);
    let late = rule(&mut world, &panel[1], escrow, false);
    assert!(matches!(late.rejection(), Some(Rejection::AlreadyDone(_))));
}

#[test]
fn refused_claim_slashes_worker_and_refunds_opener() {
    let mut world = world();
    let opener = id_of(&alice());
    let before = world.balance(&opener);
    let (escrow, panel) = disputed(&mut world);
    rule(&mut world, &panel[0], escrow, false);
    rule(&mut world, &panel[1], escrow, false);
    // The worker loses 10 % of its bond, and the opener gets 5 % of that penalty.
    let record = query::bond(&world.state, &id_of(&key(1))).unwrap().unwrap();
    assert_eq!(record.slashed, Uftns(HOST_BOND / 10));
    let again = claim(&mut world, escrow, 0);
    assert!(matches!(again.rejection(), Some(Rejection::AlreadyDone(_))), "a refused receipt stays refused");
    world.run(600_000, vec![]);
    assert_eq!(query::escrow(&world.state, &escrow).unwrap().unwrap().status, EscrowStatus::Refunded);
    let fees = 20 + 30;
    assert_eq!(world.balance(&opener), before - fees + HOST_BOND / 10 / 20);
    assert!(query::reputation(&world.state, &id_of(&key(1))).unwrap().unwrap().score < 500);
}

#[test]
fn dispute_without_ruling_costs_no_bond() {
    let mut world = world();
    let (escrow, _) = disputed(&mut world);
    let due = world.run(RULING_MS, vec![]).1.due;
    assert_eq!(due, [DueEvent::ClaimLapsed { escrow, part: 0 }]);
    let record = query::claim(&world.state, &escrow, 0).unwrap().unwrap();
    assert_eq!((record.status, record.bond), (ClaimStatus::Refused, Uftns::ZERO));
    assert_eq!(query::bond(&world.state, &id_of(&key(1))).unwrap().unwrap().slashed, Uftns::ZERO);
    assert_eq!(query::totals(&world.state).unwrap().escrows.0, 2 * (PART.0 + RESERVE.0));
}

#[test]
fn rejects_invalid_claims() {
    let mut world = world();
    let escrow = open(&mut world, 2, 600_000);
    let good = receipt(&world, report(0));
    let stranger = world.one(&bob(), Operation::ClaimPart(ClaimPart { escrow, receipt: good }));
    assert!(matches!(stranger.rejection(), Some(Rejection::NotOwner { .. })));
    let unknown = ClaimPart { escrow: common::tasks::report(0).task, receipt: good };
    assert!(matches!(world.one(&key(1), Operation::ClaimPart(unknown)).rejection(), Some(Rejection::UnknownEscrow(_))));
    let mut forged = good;
    forged.report.fuel += 1;
    let forged = world.one(&key(1), Operation::ClaimPart(ClaimPart { escrow, receipt: forged }));
    assert!(matches!(forged.rejection(), Some(Rejection::BadHostSignature)));
    assert!(matches!(claim(&mut world, escrow, 2).rejection(), Some(Rejection::UnknownPart { .. })));
    let short = open(&mut world, 1, WINDOW_MS + RULING_MS - 1);
    assert!(matches!(claim(&mut world, short, 0).rejection(), Some(Rejection::DeadlineTooFar { .. })));
    assert!(matches!(dispute(&mut world, &alice(), escrow, 0).rejection(), Some(Rejection::Unknown(_))));
    assert!(claim(&mut world, escrow, 0).is_executed());
    assert!(matches!(dispute(&mut world, &bob(), escrow, 0).rejection(), Some(Rejection::NotOpener { .. })));
    let early = world.one(&key(2), Operation::RuleClaim(RuleClaim { escrow, part: 0, pay: true }));
    assert!(matches!(early.rejection(), Some(Rejection::AlreadyDone(_))), "nothing to rule on");

    let unbonded = mesh(World::new());
    let mut world = unbonded;
    let escrow = open(&mut world, 1, 1_000_000_000);
    let refused = claim(&mut world, escrow, 0);
    let needed = Rejection::BondTooSmall { role: StakeRole::Host, needed: Uftns(10 * PART.0), bonded: Uftns::ZERO };
    assert_eq!(refused.rejection(), Some(&needed));
}

#[test]
fn global_freeze_pauses_claim_deadlines() {
    let mut world = world();
    let escrow = open(&mut world, 1, WINDOW_MS + RULING_MS + 1_000);
    claim(&mut world, escrow, 0);
    let until = world.now().plus_ms(60_000);
    world.one(&operator(), Operation::Freeze(Freeze { scope: Scope::Global, reason: "drill".into(), until }));
    world.run(60_000, vec![]);
    let status = |world: &World| query::claim(&world.state, &escrow, 0).unwrap().unwrap().status;
    world.run(2_000, vec![]);
    assert_eq!(status(&world), ClaimStatus::Open);
    assert!(dispute(&mut world, &alice(), escrow, 0).is_executed());
    world.run(WINDOW_MS, vec![]);
    assert_eq!(status(&world), ClaimStatus::Disputed);
    world.run(RULING_MS, vec![]);
    world.run(RULING_MS, vec![]);
    assert_eq!(status(&world), ClaimStatus::Refused);
    assert_eq!(query::totals(&world.state).unwrap().escrows, Uftns::ZERO);
}

#[test]
fn two_reviewers_can_reclassify_purpose() {
    let mut world = world();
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
    let mut world = self::world();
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
    let mut world = self::world();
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

fn cancel(world: &mut World, who: &SecretKey, escrow: EscrowId) -> Outcome {
    world.one(who, Operation::EscrowCancel(EscrowCancel { escrow }))
}

#[test]
fn unclaimable_escrow_is_refunded_at_once() {
    let mut world = world();
    // This deadline is too short to dispute a claim and rule on it.
    let escrow = open(&mut world, 2, WINDOW_MS + RULING_MS - 100);
    assert!(matches!(cancel(&mut world, &bob(), escrow).rejection(), Some(Rejection::NotOpener { .. })));
    assert!(cancel(&mut world, &alice(), escrow).is_executed());
    let before = world.balance(&id_of(&alice()));
    let due = world.run(10, vec![]).1.due;
    assert!(matches!(due.as_slice(), [DueEvent::EscrowRefunded { .. }]), "{due:?}");
    assert_eq!(world.balance(&id_of(&alice())), before + 2 * (PART.0 + RESERVE.0));
    assert_eq!(cancel(&mut world, &alice(), escrow).rejection(), Some(&Rejection::EscrowClosed(escrow)));
}

#[test]
fn host_can_claim_before_refund() {
    let mut world = world();
    let escrow = open(&mut world, 2, 600_000);
    assert!(cancel(&mut world, &alice(), escrow).is_executed());
    assert!(world.run(WINDOW_MS - 100, vec![]).1.due.is_empty());
    assert!(claim(&mut world, escrow, 0).is_executed());
    assert!(matches!(cancel(&mut world, &alice(), escrow).rejection(), Some(Rejection::AlreadyDone(_))));
    let paid = world.run(WINDOW_MS, vec![]).1.due;
    assert!(matches!(paid.as_slice(), [DueEvent::ClaimPaid { part: 0, .. }]), "{paid:?}");
    let rest = world.run(RULING_MS + 100, vec![]).1.due;
    assert!(matches!(rest.as_slice(), [DueEvent::EscrowRefunded { .. }]), "{rest:?}");
}
