//! Grid zones, the oracles that report their intensity, and footprints.

use crate::common::economy::{HOUR_MS, attested, declare, task, world};
use crate::common::tasks::{self, PART};
use crate::common::{World, alice, bob, id_of, key, region};
use mesh30k_ledger::features::carbon::IntensitySource::{self, AnnualAverage, Fallback, Oracles};
use mesh30k_ledger::features::carbon::{FRESH_MS, carbon_ug, estimated_energy_mj};
use mesh30k_ledger::features::governance::{ElectedRole, ProposalKind, ProposalStatus, RoleChange};
use mesh30k_ledger::operation::{Operation, Propose, ReportIntensity};
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::types::Declaration;
use proptest::prelude::*;

fn report(zone: &str, mg_per_kwh: u64) -> Operation {
    Operation::ReportIntensity(ReportIntensity {
        zone: zone.parse().unwrap(),
        mg_per_kwh,
    })
}

/// Has oracles 1, 2 and so on report these values in turn. Returns the zone's intensity.
fn report_all(world: &mut World, zone: &str, values: &[u64]) -> (u64, IntensitySource) {
    for (n, mg_per_kwh) in (1..).zip(values) {
        world.must(&key(n), report(zone, *mg_per_kwh));
    }
    intensity(world, zone)
}

fn intensity(world: &World, zone: &str) -> (u64, IntensitySource) {
    let found = query::intensity(&world.state, zone.parse().unwrap()).unwrap();
    (found.mg_per_kwh, found.source)
}

#[test]
fn median_ignores_one_lying_oracle() {
    let mut world = World::new();
    for _ in 0..2 {
        assert_eq!(
            report_all(&mut world, "DE", &[400_000, 420_000]),
            (380_000, AnnualAverage),
            "too few oracles"
        );
    }
    for (lie, median) in [(0, 400_000), (410, 400_000), (2_000_000, 420_000)] {
        assert_eq!(
            report_all(&mut world, "DE", &[400_000, 420_000, lie]),
            (median, Oracles)
        );
    }
    assert_eq!(world.refusal(&bob(), report("DE", 1)), "missing_role");
}

#[test]
fn minority_of_oracles_cannot_move_intensity_while_others_are_silent() {
    let mut world = World::new();
    for who in [key(4), alice(), bob()] {
        world.pass(ProposalKind::Role(RoleChange {
            role: ElectedRole::Oracle,
            account: id_of(&who),
            appointed: true,
        }));
    }
    assert_eq!(
        report_all(&mut world, "DE", &[700_000; 3]),
        (380_000, AnnualAverage),
        "three of six"
    );
    for (lie, honest, applied) in [
        (700_000, 400_000, 400_000),
        (1, 400_000, 380_000),
        (1, 350_000, 350_000),
    ] {
        assert_eq!(
            report_all(&mut world, "DE", &[lie, lie, lie, honest]),
            (applied, Oracles)
        );
    }
}

#[test]
fn feed_that_is_wrong_by_a_factor_of_1000_does_bounded_harm() {
    let mut world = World::new();
    for mg_per_kwh in [2_000_001, 380_000_000, u64::MAX] {
        assert_eq!(
            world.refusal(&key(1), report("DE", mg_per_kwh)),
            "out_of_bounds"
        );
    }
    // However often all oracles report, the intensity at most halves or doubles in an hour.
    for (reported, expected) in [
        (380, 190_000),
        (380, 95_000),
        (2_000_000, 190_000),
        (380_000, 380_000),
    ] {
        for _ in 0..3 {
            assert_eq!(
                report_all(&mut world, "DE", &[reported; 3]),
                (expected, Oracles)
            );
        }
        world.run(HOUR_MS, vec![]);
    }
}

#[test]
fn stale_zone_falls_back_to_country_then_table() {
    let mut world = World::new();
    assert_eq!(
        [intensity(&world, "DE-N"), intensity(&world, "AQ")],
        [(380_000, AnnualAverage), (480_000, Fallback)]
    );
    report_all(&mut world, "DE-N", &[200_000; 3]);
    let fresh_until = world.now().plus_ms(FRESH_MS);
    world.run(HOUR_MS, vec![]);
    report_all(&mut world, "DE", &[500_000; 3]);
    world.run_at(fresh_until);
    assert_eq!(intensity(&world, "DE-N"), (200_000, Oracles));
    world.run(1, vec![]);
    assert_eq!(
        report_all(&mut world, "DE-N", &[200_000]),
        (500_000, Oracles),
        "one oracle cannot keep it fresh"
    );
    world.run(FRESH_MS, vec![]);
    assert_eq!(intensity(&world, "DE-N"), (380_000, AnnualAverage));
    let zones: Vec<_> = query::reported_zones(&world.state)
        .unwrap()
        .iter()
        .map(|(zone, _)| zone.to_string())
        .collect();
    assert_eq!(zones, ["DE", "DE-N"]);
}

#[test]
fn host_changes_its_grid_only_by_attestation() {
    let mut world = world();
    let charged = |world: &mut World| {
        task(world, &bob(), PART, tasks::report(0))
            .footprint
            .intensity
            .mg_per_kwh
    };
    let zone = Declaration::Zone("KE-N".parse().unwrap());
    for what in [Declaration::Region(region("KE")), zone] {
        world.must(&key(1), declare(what));
        assert_eq!(charged(&mut world), 380_000);
    }
    attested(&mut world, &key(1), zone);
    assert_eq!(charged(&mut world), 70_000);
    report_all(&mut world, "KE-N", &[90_000; 3]);
    assert_eq!(charged(&mut world), 90_000);
}

#[test]
fn footprint_rounds_up_and_saturates() {
    assert_eq!(
        [
            carbon_ug(1, 1, 0),
            carbon_ug(0, 400_000, 0),
            carbon_ug(1, 1, u32::MAX)
        ],
        [1, 0, 0]
    );
    assert_eq!(
        [
            carbon_ug(u64::MAX, 4_000_000, 0),
            estimated_energy_mj(u64::MAX, u64::MAX)
        ],
        [u64::MAX; 2]
    );
}

proptest! {
    /// The oracle calculates in joules, kilowatt-hours and grams.
    #[test]
    fn footprint_matches_physical_units(
        fuel in 0..1_u64 << 44, tokens in 0..1_000_000_u64, mg_per_kwh in 0..=2_000_000_u64, ppm in 0..=1_000_000_u32,
    ) {
        let joules = fuel as f64 / 1e9 * 3.0 + tokens as f64 * 0.3;
        let grams = joules / 3.6e6 * (mg_per_kwh as f64 / 1e3) * (1.0 - f64::from(ppm) / 1e6);
        let excess_ug = carbon_ug(estimated_energy_mj(fuel, tokens), mg_per_kwh, ppm) as f64 - grams * 1e6;
        prop_assert!((-0.001..2.0).contains(&excess_ug), "{excess_ug}");
    }
}

#[test]
fn roles_follow_votes_and_expire() {
    let mut world = World::new();
    let change = |appointed| {
        ProposalKind::Role(RoleChange {
            role: ElectedRole::Oracle,
            account: id_of(&bob()),
            appointed,
        })
    };
    assert!(!world.one(&bob(), report("DE", 1)).is_executed());
    assert_eq!(world.pass(change(true)).status, ProposalStatus::Executed);
    assert!(world.one(&bob(), report("DE", 1)).is_executed());
    assert_eq!(world.pass(change(false)).status, ProposalStatus::Executed);
    assert!(!world.one(&bob(), report("DE", 1)).is_executed());
    assert_eq!(
        report_all(&mut world, "DE", &[1, 1]).1,
        IntensitySource::AnnualAverage,
        "Bob's report no longer counts"
    );
    assert_eq!(
        world.refusal(
            &alice(),
            Operation::Propose(Propose::new("again", change(false)))
        ),
        "missing_role"
    );
    assert!(world.one(&key(1), report("DE", 1)).is_executed());
    world.run(
        query::parameter(&world.state, Parameter::TermMs).unwrap(),
        vec![],
    );
    assert!(
        !world.one(&key(1), report("DE", 1)).is_executed(),
        "the term has ended"
    );
}
