//! Credit retirement: what workers below the renewable target owe, and how the obligation is settled.

use crate::common::tasks::{mesh, open, receipt, report};
use crate::common::{self, World, alice, bob, id_of, key};
use mesh30k_ledger::features::carbon::{RetirementRecord, missing_ug};
use mesh30k_ledger::features::escrow::{TaskReport, carbon_ug};
use mesh30k_ledger::features::pricing::Price;
use mesh30k_ledger::operation::{
    AttestSaving, ClaimSaving, Effect, EscrowRelease, Operation, PartReleased, RetireCredits, TransferCredits,
};
use mesh30k_ledger::outcome::Outcome;
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::types::{EscrowId, Hash, PERIOD_MS, Uftns};
use proptest::prelude::*;

/// Credits owed for one part: 45 % of its 7,125 ug. The renewable share is 25 %, which is 45 percentage points below
/// the target.
const OWED_UG: u64 = 3_207;

/// Pays for a part. Returns its price and the worker's income, excluding the fee share that node 1 earns as proposer.
fn pay(world: &mut World, escrow: EscrowId, report: TaskReport) -> (Price, u64) {
    let before = world.balance(&id_of(&key(1)));
    let receipt = receipt(world, report);
    let (_, outcome) = world.must(&alice(), Operation::EscrowRelease(EscrowRelease { escrow, receipt }));
    let Outcome::Executed { effect: Effect::PartReleased(PartReleased { price, .. }), fee } = outcome else {
        panic!("{outcome:?}")
    };
    (price, world.balance(&id_of(&key(1))) - before - fee.0 / 2)
}

fn issue(world: &mut World, name: &[u8], ug: u64) {
    let evidence = Hash::of(name);
    world.must(&bob(), Operation::ClaimSaving(ClaimSaving { evidence, baseline_ug: ug, actual_ug: 0 }));
    for n in [2, 3] {
        world.must(&key(n), Operation::AttestSaving(AttestSaving { evidence }));
    }
}

fn owed(world: &World) -> RetirementRecord {
    query::retirement(&world.state, &id_of(&key(1))).unwrap().unwrap_or_default()
}

#[test]
fn charge_needs_ended_period_and_available_credits() {
    let mut world = mesh(World::new());
    let escrow = open(&mut world, 8, 9 * PERIOD_MS);
    issue(&mut world, b"some", 1_000);
    let (price, paid) = pay(&mut world, escrow, report(0));
    assert_eq!((price.withheld, price.base.0), (Uftns::ZERO, paid), "the period runs");
    assert_eq!((owed(&world).accrued_ug, owed(&world).due_ug), (OWED_UG, 0));
    world.must(&bob(), Operation::RetireCredits(RetireCredits { amount_ug: 1_000 }));
    world.run(PERIOD_MS, vec![]);
    let (price, paid) = pay(&mut world, escrow, report(1));
    assert_eq!((price.withheld, price.base.0), (Uftns::ZERO, paid), "all credits are retired: none can be had");
    assert_eq!((owed(&world).accrued_ug, owed(&world).due_ug), (OWED_UG, OWED_UG));

    // Credits for 1,000 ug are available, so only that much is charged. The money goes to the carbon pool.
    issue(&mut world, b"more", 1_000);
    let pool = query::totals(&world.state).unwrap().carbon_pool.0;
    let (price, paid) = pay(&mut world, escrow, report(2));
    assert_eq!((price.withheld, paid), (Uftns(100), price.base.0 - 100));
    let totals = query::totals(&world.state).unwrap();
    assert_eq!(totals.carbon_pool.0, pool + price.carbon.0 - price.green.0 + 100);
    assert_eq!((owed(&world).due_ug, owed(&world).paid_ug), (OWED_UG - 1_000, 1_000));
    assert_eq!(
        query::credit_totals(&world.state).unwrap().held_ug,
        1_000,
        "paying does not retire other accounts' credits"
    );
}

#[test]
fn retired_credits_count_once_early_or_late() {
    let mut world = mesh(World::new());
    let escrow = open(&mut world, 8, 9 * PERIOD_MS);
    issue(&mut world, b"e", 1_000_000);
    let to = id_of(&key(1));
    world.must(&bob(), Operation::TransferCredits(TransferCredits { to, amount_ug: 500_000 }));
    // Retire credits in advance. The amount is slightly more than the coming obligation.
    world.must(&key(1), Operation::RetireCredits(RetireCredits { amount_ug: OWED_UG + 7 }));
    pay(&mut world, escrow, report(0));
    world.run(PERIOD_MS, vec![]);
    assert_eq!(pay(&mut world, escrow, report(1)).0.withheld, Uftns::ZERO);
    assert_eq!((owed(&world).due_ug, owed(&world).counted_ug), (0, OWED_UG));
    world.run(PERIOD_MS, vec![]);
    // 7 ug of the retired credits remain. The rest is charged, rounded up.
    let (price, _) = pay(&mut world, escrow, report(2));
    assert_eq!(price.withheld, Uftns((OWED_UG - 7).div_ceil(10)));
    assert_eq!((owed(&world).due_ug, owed(&world).counted_ug, owed(&world).paid_ug), (0, OWED_UG + 7, OWED_UG - 7));
}

#[test]
fn nothing_is_owed_at_renewable_target() {
    let mut genesis = common::genesis();
    genesis.nodes[0].renewable_ppm = 700_000;
    let mut world = mesh(World::of(genesis));
    let escrow = open(&mut world, 2, PERIOD_MS);
    let green =
        TaskReport { renewable_ppm: 700_000, carbon_ug: carbon_ug(90_000, 380_000, 700_000).unwrap(), ..report(0) };
    pay(&mut world, escrow, green);
    assert_eq!(query::retirement(&world.state, &id_of(&key(1))).unwrap(), None);

    let mut genesis = common::genesis();
    genesis.parameters.0.insert(Parameter::RetirementTargetPpm, 0);
    let mut world = mesh(World::of(genesis));
    let escrow = open(&mut world, 2, PERIOD_MS);
    pay(&mut world, escrow, report(0));
    assert_eq!(query::retirement(&world.state, &id_of(&key(1))).unwrap(), None);
}

proptest! {
    /// The amount withheld is bounded by the worker's payout, its obligation and the credit supply. Every microgram
    /// that was due is either retired, paid for or still due. The amount equals the micrograms paid for times the
    /// credit price, rounded up.
    #[test]
    fn charge_is_bounded_by_payout_obligation_and_supply(
        due_ug: u64, retired_ug: u64, payout: u64, price in 0..=1_000_000_000_000_u64, supply_ug: u64, small: bool
    ) {
        let (payout, supply_ug) = if small { (payout % 10_000, supply_ug % 100_000) } else { (payout, supply_ug) };
        let before = RetirementRecord { accrued_ug: due_ug, ..RetirementRecord::default() };
        prop_assert_eq!(before.at(0, retired_ug).due_ug, 0, "not before the period is over");
        let mut record = before.at(1, retired_ug);
        prop_assert_eq!(record.at(1, retired_ug), record, "nothing counts twice");
        prop_assert_eq!(record.counted_ug, due_ug.min(retired_ug));
        let charge = record.charge(Uftns(payout), price, supply_ug).0;
        prop_assert!(charge <= payout && record.paid_ug <= supply_ug);
        prop_assert_eq!(record.due_ug + record.paid_ug + record.counted_ug, due_ug);
        let exact = u128::from(record.paid_ug) * u128::from(price);
        prop_assert_eq!(u128::from(charge), exact.div_ceil(1_000_000));
        // The charge is as large as possible: nothing is left to pay, or one more microgram would exceed the supply or
        // the payout.
        let next = (u128::from(record.paid_ug) + 1) * u128::from(price);
        let stopped = record.due_ug == 0 || record.paid_ug == supply_ug || next > u128::from(payout) * 1_000_000;
        prop_assert!(stopped);
    }

    #[test]
    fn cleaner_work_never_owes_more(energy in 0..10_000_000_u64, share in 0..=1_000_000_u32, other in 0..=1_000_000_u32) {
        let of = |share| missing_ug(carbon_ug(energy, 400_000, share).unwrap(), share, 700_000);
        prop_assert!(of(share.max(other)) <= of(share.min(other)));
        prop_assert_eq!(of(share) > 0, energy > 0 && share < 700_000);
    }
}
