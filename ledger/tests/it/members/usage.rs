//! Free tasks, and the work and carbon of each member.

use mesh30k_ledger::features::escrow::TaskReport;
use mesh30k_ledger::features::members::{Usage, WorkTotals};
use mesh30k_ledger::operation::{EscrowOpen, EscrowRelease, Operation, RecordFreeWork};
use mesh30k_ledger::query::{self, CarbonReport};
use mesh30k_ledger::types::{NodeId, Uftns};

use crate::common::mesh::{free_batch, free_work, genesis, mesh, remove};
use crate::common::tasks::{self, escrow_terms, receipt};
use crate::common::{World, id_of, key, region};

#[test]
fn free_work_is_counted_and_stays_in_the_report_after_a_removal() {
    let mut world = tasks::mesh(mesh(2));
    let free = EscrowOpen {
        amount_per_part: Uftns::ZERO,
        reserve_per_part: Uftns::ZERO,
        ..escrow_terms(&world, 1, 60_000)
    };
    let (escrow, _) = world.must(&key(2), Operation::EscrowOpen(free));
    let report = TaskReport {
        price: Uftns::ZERO,
        intensity_mg_per_kwh: Some(1_000_000),
        ..tasks::sum_report(3)
    };
    let release = Operation::EscrowRelease(EscrowRelease {
        escrow,
        receipt: receipt(&world, report),
        deficit_ug: 0,
        extra_ug: 0,
    });
    let blocks = [release, free_work()].map(|op| {
        let signed = world.signed(&key(2), op);
        world.run(10, vec![signed])
    });

    // A private mesh estimates energy from fuel and tokens, and uses the host's reading of the
    // intensity.
    let part = WorkTotals {
        parts: 3,
        fuel: report.fuel,
        cpu_us: 0,
        energy_mj: 90_014,
        carbon_ug: 25_004,
    };
    let own = WorkTotals {
        parts: 2,
        fuel: 3,
        cpu_us: 7,
        energy_mj: 1_201,
        carbon_ug: 121,
    };
    let mut both = part;
    both.add(&own);
    let usage = [1, 2].map(|n| query::usage(&world.state, &id_of(&key(n))).unwrap());
    assert_eq!(
        usage,
        [
            Usage {
                hosted: part,
                ..Usage::default()
            },
            Usage {
                hosted: own,
                requested: both,
                last_batch: 1
            }
        ]
    );

    world.must(&key(1), remove(2));
    let mut sums = CarbonReport::default();
    for (block, execution) in &blocks {
        sums.add_block(&world.state, block, &execution.outcomes)
            .unwrap();
    }
    let total = sums.total();
    assert_eq!(
        (total.parts, total.carbon_ug, total.total_uftns),
        (both.parts, both.carbon_ug, 0)
    );
}

#[test]
fn native_work_counts_by_reported_energy_and_repeated_or_invalid_batches_do_not() {
    let mut world = mesh(2);
    let native = RecordFreeWork {
        batch: 5,
        fuel: 0,
        tokens: 0,
        cpu_us: 1_000_000,
        energy_mj: 25_000,
        ..free_batch()
    };
    let next = RecordFreeWork { batch: 6, ..native };
    for batch in [
        native,
        native,
        RecordFreeWork { batch: 4, ..native },
        RecordFreeWork {
            host: NodeId(9),
            ..next
        },
        RecordFreeWork {
            parts: RecordFreeWork::PARTS_MAX + 1,
            ..next
        },
        RecordFreeWork {
            cpu_us: u64::MAX,
            ..next
        },
    ] {
        let signed = world.signed(&key(1), Operation::RecordFreeWork(batch));
        world.run(10, vec![signed]);
    }

    // One second at 25 W, on a grid with 360 g/kWh.
    let work = WorkTotals {
        parts: 2,
        fuel: 0,
        cpu_us: 1_000_000,
        energy_mj: 25_000,
        carbon_ug: 2_500,
    };
    let [requester, host] = [1, 2].map(|n| query::usage(&world.state, &id_of(&key(n))).unwrap());
    assert_eq!(
        requester,
        Usage {
            requested: work,
            last_batch: 5,
            ..Usage::default()
        }
    );
    assert_eq!(
        host,
        Usage {
            hosted: work,
            ..Usage::default()
        }
    );
}

#[test]
fn work_in_the_requesters_own_country_saves_nothing() {
    // The member is in Germany, which nobody has attested.
    let mut genesis = genesis();
    genesis
        .regions
        .intensities_mg_per_kwh
        .insert(region("DE"), 360_000);
    genesis.regions.default_intensity_mg_per_kwh = 480_000;
    let mut world = World::of(genesis);
    let at_home = RecordFreeWork {
        host: NodeId(1),
        intensity_mg_per_kwh: None,
        ..free_batch()
    };
    let signed = world.signed(&key(1), Operation::RecordFreeWork(at_home));
    let (block, execution) = world.run(10, vec![signed]);

    let mut sums = CarbonReport::default();
    sums.add_block(&world.state, &block, &execution.outcomes)
        .unwrap();
    assert_eq!(
        (sums.total().carbon_ug, sums.total().baseline_ug),
        (121, 121)
    );
    assert_eq!(
        query::baseline_region(&world.state, &id_of(&key(1))).unwrap(),
        Some(region("DE"))
    );

    let verified = RecordFreeWork {
        batch: 2,
        extra_ug: 121,
        ..at_home
    };
    let signed = world.signed(&key(1), Operation::RecordFreeWork(verified));
    let (block, execution) = world.run(10, vec![signed]);
    sums.add_block(&world.state, &block, &execution.outcomes)
        .unwrap();
    assert_eq!(sums.total().avoided_ug(), -121);
}

#[test]
fn work_counts_for_its_submitter_unless_that_is_gone() {
    let mut world = mesh(2);
    for (batch, node) in [(1, 2), (2, 2), (3, 9)] {
        let work = RecordFreeWork {
            batch,
            submitter: Some(NodeId(node)),
            ..free_batch()
        };
        world.must(&key(1), Operation::RecordFreeWork(work));
    }
    let usage = [1, 2].map(|n| query::usage(&world.state, &id_of(&key(n))).unwrap());
    assert_eq!(
        usage.map(|it| (it.requested.parts, it.last_batch)),
        [(2, 3), (4, 0)]
    );
}
