//! Carbon report: its sums must match the submitted receipts and the balance of the carbon pool.

use mesh30k_ledger::features::awards::AwardTerms;
use mesh30k_ledger::features::escrow::{CLOSED_ESCROW_MS, EnergyMethod, TaskReport};
use mesh30k_ledger::operation::{
    CancelAward, EndorseAward, EscrowOpen, EscrowRelease, Operation, PartReleased,
};
use mesh30k_ledger::query::{self, CarbonReport};
use mesh30k_ledger::types::{Contribution, Declaration, Hardware, Purpose, Uftns};

use crate::common::economy::{award, declare, release, task, world};
use crate::common::tasks::{escrow_terms, mesh, open, receipt, report, sum_report};
use crate::common::{World, alice, bob, id_of, key, operator, region};

/// Executes one operation and adds its block to the report.
fn step(
    world: &mut World,
    sums: &mut CarbonReport,
    after_ms: u64,
    who: &mesh30k_ledger::keys::SecretKey,
    op: Operation,
) {
    let signed = world.signed(who, op);
    let (block, execution) = world.run(after_ms, vec![signed]);
    assert!(
        execution.outcomes[0].is_executed(),
        "{:?}",
        execution.outcomes
    );
    sums.add_block(&world.state, &block, &execution.outcomes)
        .unwrap();
}

fn check_funds(world: &World, sums: &CarbonReport) {
    let pool = sums.carbon_pool(&world.genesis.pools, &query::totals(&world.state).unwrap());
    assert!(pool.balances(), "{pool:?}");
    assert!(sums.total().balances());
}

#[test]
fn report_sums_released_parts() {
    let mut world = mesh(World::new());
    let mut sums = CarbonReport::default();
    let hardware = Hardware {
        embodied_g: 3_600,
        lifespan_h: 1_000,
        slots: 2,
    };
    step(
        &mut world,
        &mut sums,
        10,
        &key(1),
        declare(Declaration::Hardware(hardware)),
    );
    let open = EscrowOpen {
        purpose: Purpose::ClimateScience,
        ..escrow_terms(&world, 3, 600_000)
    };
    let (escrow, _) = world.must(&alice(), Operation::EscrowOpen(open));
    let measured = TaskReport {
        energy_method: EnergyMethod::Counters,
        ..report(0)
    };
    let first = release(&world, escrow, measured);
    step(&mut world, &mut sums, 10, &alice(), first);
    let second = release(&world, escrow, report(1));
    step(&mut world, &mut sums, 10, &alice(), second);

    let total = sums.total();
    // Two parts of 5 units and 90.014 J each. Each is charged for 4,751 ug; the grid intensity
    // alone gives 9,502 ug.
    assert_eq!(
        (total.parts, total.units, total.energy_mj, total.reported_mj),
        (2, 10, 180_028, 180_000)
    );
    assert_eq!(
        (total.carbon_ug, total.location_ug, total.baseline_ug),
        (9_502, 19_004, 3_502)
    );
    assert_eq!(
        (total.base_uftns, total.carbon_uftns, total.premium_uftns),
        (10_000, 952, 0)
    );
    // Alice is in Kenya, and so does not pay the premium of 20 %.
    assert_eq!(total.waived_premium_uftns, 2_000);
    // The hardware has 3.6 kg of embodied carbon, a 1,000-hour lifespan and capacity for 2 parts at
    // once. A part that runs for 1 ms therefore accounts for 0.5 ug, which is rounded up.
    assert_eq!(
        (total.embodied_ug, total.sci_ug_per_part()),
        (2, Some(9_503))
    );
    assert_eq!(total.mean_mg_per_kwh(), Some(380_020));
    assert_eq!(
        (total.renewable_mj, total.measured_mj, total.unmetered_parts),
        (90_014, 90_000, 0)
    );
    assert_eq!(total.avoided_ug(), -6_000);
    let methods = sums.by(|key| key.method);
    assert_eq!(
        methods.keys().copied().collect::<Vec<_>>(),
        [EnergyMethod::Counters, EnergyMethod::Tdp]
    );
    let purposes = sums.by(|key| (key.requester, key.requester_region, key.purpose));
    let expected = (id_of(&alice()), Some(region("KE")), Purpose::ClimateScience);
    assert_eq!(
        purposes.into_iter().collect::<Vec<_>>(),
        [(expected, total)]
    );
    check_funds(&world, &sums);
}

#[test]
fn receipt_counts_as_many_parts_as_it_has_runs() {
    let mut world = mesh(World::new());
    let mut sums = CarbonReport::default();
    let escrow = open(&mut world, 1, 600_000);
    let release = release(&world, escrow, sum_report(7));
    step(&mut world, &mut sums, 10, &alice(), release);

    let total = sums.total();
    assert_eq!((total.parts, total.units), (7, 7));
    assert_eq!((total.carbon_ug, total.base_uftns), (4_751, 5_000));
    check_funds(&world, &sums);
}

#[test]
fn waived_premium_is_what_others_pay() {
    let mut world = world();
    let [(waived, inside), (unwaived, outside)] = [alice(), bob()].map(|requester| {
        let price = task(&mut world, &requester, Uftns(1_001), report(0)).price;
        (
            query::waived_premium(&world.state, &id_of(&requester), &price).unwrap(),
            price.premium,
        )
    });
    assert_eq!(
        [waived, inside, unwaived, outside],
        [Uftns(201), Uftns::ZERO, Uftns::ZERO, Uftns(201)]
    );
}

#[test]
fn size_of_a_model_changes_the_footprint_but_no_payment() {
    let pay = |energy_method, energy_mj| {
        let mut world = world();
        task(
            &mut world,
            &bob(),
            Uftns(10_000),
            TaskReport {
                fuel: 0,
                energy_mj,
                energy_method,
                ..report(0)
            },
        )
    };
    // The part has 300 tokens.
    let usual = pay(EnergyMethod::ClassDefault, 1);
    assert_eq!(usual.footprint.energy_mj, 90_000);
    assert!(
        usual.credits_ug > 0 && !usual.price.carbon.is_zero(),
        "{usual:?}"
    );
    for (claimed_mj, counted_mj) in [(0, 300), (15_000, 15_000), (u64::MAX, 30_000_000)] {
        let sized = pay(EnergyMethod::PerToken, claimed_mj);
        assert_eq!(sized.footprint.energy_mj, counted_mj);
        assert_eq!(
            PartReleased {
                footprint: usual.footprint,
                ..sized
            },
            usual
        );
    }
}

#[test]
fn avoided_emissions_are_net_of_extra_runs_up_to_a_limit() {
    // The part emits 4,751 ug, and its baseline is 1,751 ug.
    for (extra_ug, counted_ug) in [(0, 0), (1_751, 1_751), (u64::MAX, 32 * 1_751)] {
        let mut world = mesh(World::new());
        let mut sums = CarbonReport::default();
        let escrow = open(&mut world, 1, 60_000);
        let release = EscrowRelease {
            escrow,
            receipt: receipt(&world, report(0)),
            deficit_ug: 0,
            extra_ug,
        };
        step(
            &mut world,
            &mut sums,
            10,
            &alice(),
            Operation::EscrowRelease(release),
        );
        let total = sums.total();
        assert_eq!(
            (total.carbon_ug, total.extra_carbon_ug),
            (4_751 + counted_ug, counted_ug)
        );
        assert_eq!(total.avoided_ug(), -3_000 - i128::from(counted_ug));
        check_funds(&world, &sums);
    }
}

#[test]
fn invented_work_with_an_unpaid_charge_counts_as_unmetered() {
    let mut world = mesh(World::new());
    let mut sums = CarbonReport::default();
    let escrow = open(&mut world, 1, 60_000);
    let mut invented = report(0);
    invented.tokens = u64::MAX;
    let release = crate::common::economy::release(&world, escrow, invented);
    step(&mut world, &mut sums, 10, &alice(), release);
    assert_eq!(
        (
            sums.total().unmetered_parts,
            sums.total().carbon_ug,
            sums.total().baseline_ug
        ),
        (1, 0, 0)
    );
}

#[test]
fn merged_pages_equal_full_report() {
    let mut world = mesh(World::new());
    let escrow = open(&mut world, 40, 600_000_000);
    let mut whole = CarbonReport::default();
    let mut pages = Vec::new();
    for part in 0..40 {
        let op = release(&world, escrow, report(part));
        let signed = world.signed(&alice(), op);
        let (block, execution) = world.run(600_000, vec![signed]);
        whole
            .add_block(&world.state, &block, &execution.outcomes)
            .unwrap();
        if part % 7 == 0 {
            pages.push(CarbonReport::default());
        }
        let page = pages.last_mut().unwrap();
        page.add_block(&world.state, &block, &execution.outcomes)
            .unwrap();
    }
    let mut merged = CarbonReport::default();
    for row in pages.iter().flat_map(CarbonReport::rows) {
        merged.add_row(&row);
    }
    assert_eq!(merged, whole);
    assert!(whole.by(|key| key.hour).len() >= 6);
    check_funds(&world, &whole);
    // If a row is missing, the report's sums no longer match the balances of the funds.
    let rows: Vec<_> = whole.rows().skip(1).collect();
    let mut short = CarbonReport::default();
    for row in &rows {
        short.add_row(row);
    }
    let pool = short.carbon_pool(&world.genesis.pools, &query::totals(&world.state).unwrap());
    assert!(!pool.balances());
}

#[test]
fn carbon_pool_reconciles_at_every_stage_of_an_award() {
    let mut world = world();
    let mut sums = CarbonReport::default();
    let mut amount = 0;
    for kind in [Contribution::Climate, Contribution::Data] {
        for (reviewers, is_canceled) in [(2..3, true), (2..4, true), (2..4, false)] {
            amount += 1;
            let terms = AwardTerms {
                kind,
                ..award(&bob(), Uftns(amount))
            };
            let endorsements =
                reviewers.map(|number| (key(number), Operation::EndorseAward(EndorseAward(terms))));
            let cancel = is_canceled.then(|| {
                (
                    operator(),
                    Operation::CancelAward(CancelAward { award: terms.id() }),
                )
            });
            for (who, op) in endorsements.chain(cancel) {
                step(&mut world, &mut sums, 10, &who, op);
                check_funds(&world, &sums);
            }
        }
    }
    assert_eq!(
        (sums.awards().queued_uftns, sums.awards().returned_uftns),
        (5, 2)
    );
}

#[test]
fn report_of_an_old_block_does_not_need_its_escrow() {
    let mut world = mesh(World::new());
    let escrow = open(&mut world, 1, 600_000);
    let signed = world.signed(&alice(), release(&world, escrow, report(0)));
    let (block, execution) = world.run(10, vec![signed]);
    let rows = |world: &World| {
        let mut sums = CarbonReport::per_task();
        sums.add_block(&world.state, &block, &execution.outcomes)
            .unwrap();
        sums.rows().collect::<Vec<_>>()
    };
    let before = rows(&world);
    world.run(CLOSED_ESCROW_MS, vec![]);
    assert_eq!(query::escrow(&world.state, &escrow).unwrap(), None);
    assert_eq!(rows(&world), before);
}
