//! Canaries: widening, rollback, and voters or sectors that lie or fall silent.

use mesh30k_ledger::features::governance::canary::{
    CanaryRecord, MAX_CANARY_MS, MIN_CANARY_MS, Measurement, SectorReports, SectorVerdict,
};
use mesh30k_ledger::features::governance::{
    Canary, FailureReason, Metric, ParameterChange, ProposalKind, ProposalStatus, Topic, Track,
};
use mesh30k_ledger::features::topology::SectorDigests;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operation::{AttestSector, Operation, ReportCanary};
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::rejection::Rejection;
use mesh30k_ledger::types::{Hash, NodeId, PERIOD_MS, ProposalId, SectorId};
use proptest::prelude::*;

use super::{propose, set};
use crate::common::{World, agents, alice, genesis, key, register};

const MARGIN: Parameter = Parameter::HoldMarginMs;
const BOUND: u64 = 950_000;
const GOOD: Option<Measurement> = Some(Measurement {
    value: BOUND,
    samples: 100,
});
const BAD: Option<Measurement> = Some(Measurement {
    value: BOUND - 1,
    samples: 100,
});
const FEW: Option<Measurement> = Some(Measurement {
    value: 1_000_000,
    samples: 99,
});
const SILENT: Option<Measurement> = None;

/// What each of a sector's three voters reports.
type Reports = [Option<Measurement>; 3];

/// Returns a ledger with four sectors of three voters each.
fn world() -> World {
    let mut genesis = genesis();
    genesis.parameters.set(Parameter::SectorCapacity, 10);
    let mut world = World::of(genesis);
    for n in 1..=4_u16 {
        world.must(&key(n as u8), register(None, agents(n * 10..n * 10 + 10)));
    }
    world
}

/// Returns a canary that tries a hold margin of 40 ms for a minute.
fn canary(sectors: &[u32]) -> Canary {
    let changes = vec![ParameterChange {
        parameter: MARGIN,
        value: 40,
    }];
    let sectors = sectors.iter().copied().map(SectorId).collect();
    Canary {
        changes,
        sectors,
        metric: Metric::ArrivalRate,
        bound: BOUND,
        duration_ms: 60_000,
    }
}

fn start(world: &mut World, canary: Canary) -> CanaryRecord {
    let proposal = world.pass(ProposalKind::Canary(canary));
    assert_eq!(
        proposal.status,
        ProposalStatus::Canary,
        "{:?}",
        proposal.reason
    );
    query::canary(&world.state, proposal.id).unwrap().unwrap()
}

fn voters(world: &World, sector: u32) -> Vec<NodeId> {
    query::sector(&world.state, SectorId(sector))
        .unwrap()
        .unwrap()
        .voters
}

fn key_of(node: NodeId) -> SecretKey {
    key(node.0 as u8)
}

fn report(proposal: ProposalId, sector: u32, measurement: Option<Measurement>) -> Operation {
    Operation::ReportCanary(ReportCanary {
        proposal,
        sector: SectorId(sector),
        measurement: measurement.unwrap(),
    })
}

/// Submits the reports of a sector's voters, until the canary is decided.
fn submit(world: &mut World, id: ProposalId, sector: u32, reports: Reports) {
    for (voter, measurement) in voters(world, sector).into_iter().zip(reports) {
        if measurement.is_some() && world.status(id) == ProposalStatus::Canary {
            world.must(&key_of(voter), report(id, sector, measurement));
            world.run(1, vec![]);
        }
    }
}

/// Returns the hold margin in force in each sector.
fn margins(world: &World) -> [u64; 4] {
    let canaries = query::sector_canaries(&world.state).unwrap();
    let mesh = query::parameters(&world.state).unwrap();
    [0, 1, 2, 3].map(|sector| {
        canaries
            .get(&SectorId(sector))
            .map_or(&mesh, |it| &it.parameters)
            .get(MARGIN)
    })
}

/// Runs a canary in three sectors. Returns the reason of a rollback, and whether the ledger waited
/// for the deadline.
fn outcome(sectors: [Reports; 3]) -> (Option<FailureReason>, bool) {
    let mut world = world();
    let record = start(&mut world, canary(&[0, 1, 2]));
    let id = record.proposal;
    assert_eq!(margins(&world), [40, 40, 40, 0]);
    world.run_at(record.ends_at());
    for (sector, reports) in (0..).zip(sectors) {
        submit(&mut world, id, sector, reports);
    }
    let has_waited = world.status(id) == ProposalStatus::Canary;
    world.run_at(record.deadline());
    let proposal = world.proposal(id);
    let expected = match proposal.reason {
        None => (ProposalStatus::Executed, [40; 4], Some(set(&[(MARGIN, 0)]))),
        Some(_) => (ProposalStatus::RolledBack, [0; 4], None),
    };
    assert_eq!((proposal.status, margins(&world), proposal.undo), expected);
    assert!(query::running_canaries(&world.state).unwrap().is_empty());
    assert!(
        query::canary(&world.state, id).unwrap().is_some(),
        "the reports are kept"
    );
    (proposal.reason, has_waited)
}

#[test]
fn lying_sector_decides_nothing() {
    let outside = FailureReason::CanaryOutsideBound {
        outside: 2,
        sectors: 3,
    };
    assert_eq!(outcome([[BAD; 3], [GOOD; 3], [GOOD; 3]]), (None, false));
    assert_eq!(
        outcome([[GOOD; 3], [BAD; 3], [BAD; 3]]),
        (Some(outside), false)
    );
}

#[test]
fn lying_voter_in_every_sector_decides_nothing() {
    let outside = FailureReason::CanaryOutsideBound {
        outside: 2,
        sectors: 3,
    };
    assert_eq!(outcome([[BAD, GOOD, GOOD]; 3]), (None, false));
    assert_eq!(outcome([[GOOD, BAD, BAD]; 3]), (Some(outside), false));
}

#[test]
fn silence_and_too_few_samples_count_against_the_change() {
    let unconfirmed = |within| Some(FailureReason::CanaryUnconfirmed { within, needed: 2 });
    assert_eq!(outcome([[SILENT; 3]; 3]), (unconfirmed(0), true));
    assert_eq!(
        outcome([[GOOD; 3], [SILENT; 3], [SILENT; 3]]),
        (unconfirmed(1), true)
    );
    assert_eq!(outcome([[GOOD, SILENT, SILENT]; 3]), (unconfirmed(0), true));
    assert_eq!(outcome([[FEW; 3]; 3]), (unconfirmed(0), false));
    assert_eq!(
        outcome([[SILENT; 3], [GOOD, SILENT, GOOD], [GOOD; 3]]),
        (None, false),
        "a silent minority is tolerated"
    );
}

#[test]
fn only_voters_report_once_and_after_the_measurement() {
    let mut world = world();
    let record = start(&mut world, canary(&[0]));
    let id = record.proposal;
    let sector_voters = voters(&world, 0);
    let voter = key_of(sector_voters[0]);
    let outsider = key_of(
        (1..=4)
            .map(NodeId)
            .find(|node| !sector_voters.contains(node))
            .unwrap(),
    );
    assert_eq!(
        world.refusal(&voter, report(id, 0, GOOD)),
        "canary_measuring"
    );
    world.run_at(record.ends_at());
    assert_eq!(world.refusal(&outsider, report(id, 0, GOOD)), "not_voter");
    assert_eq!(world.refusal(&voter, report(id, 1, GOOD)), "unknown");
    let impossible = Some(Measurement {
        value: 1_000_001,
        samples: 100,
    });
    assert_eq!(
        world.refusal(&voter, report(id, 0, impossible)),
        "out_of_bounds"
    );
    world.must(&voter, report(id, 0, GOOD));
    assert_eq!(world.refusal(&voter, report(id, 0, BAD)), "already_done");
    world.run_at(record.deadline());
    assert_eq!(
        world.refusal(&key_of(sector_voters[1]), report(id, 0, GOOD)),
        "unknown"
    );
    assert_eq!(world.status(id), ProposalStatus::RolledBack);
}

#[test]
fn replaced_voter_no_longer_counts_and_its_successor_does() {
    let mut world = world();
    let record = start(
        &mut world,
        Canary {
            duration_ms: 3 * PERIOD_MS,
            ..canary(&[0])
        },
    );
    let id = record.proposal;
    let before = voters(&world, 0);
    world.run_at(record.ends_at());
    // The first voter hosts the sector's agents, so the other two can attest that it is offline.
    world.must(&key_of(before[0]), report(id, 0, GOOD));
    let heads = SectorDigests {
        registry_root: Hash::ZERO,
        conflicts_head: Hash::ZERO,
    };
    let period = world.now().0 / PERIOD_MS - 1;
    let away = [before[0]].into();
    let attestation = Operation::AttestSector(AttestSector {
        sector: SectorId(0),
        period,
        heads,
        away,
    });
    for voter in &before[1..] {
        world.must(&key_of(*voter), attestation.clone());
    }
    assert!(!voters(&world, 0).contains(&before[0]));
    submit(&mut world, id, 0, [GOOD, SILENT, SILENT]);
    assert_eq!(world.status(id), ProposalStatus::Canary);
    submit(&mut world, id, 0, [SILENT, SILENT, GOOD]);
    assert_eq!(world.status(id), ProposalStatus::Executed);
}

#[test]
fn safety_and_money_parameters_are_never_tuned() {
    let mut world = world();
    for &parameter in Parameter::ALL {
        if parameter.is_tunable() {
            assert_eq!(
                (parameter.track(), parameter.topic()),
                (Track::Ordinary, Topic::Technical),
                "{parameter}"
            );
        } else {
            let mut mixed = canary(&[0]);
            mixed.changes.push(ParameterChange {
                parameter,
                value: parameter.default_value(),
            });
            assert_eq!(
                world.refusal(&alice(), propose(ProposalKind::Canary(mixed))),
                "not_tunable",
                "{parameter}"
            );
        }
    }
}

#[test]
fn invalid_canary_is_refused_when_proposed() {
    let mut world = world();
    for (code, canary) in [
        ("canary_covers_mesh", canary(&[0, 1, 2, 3])),
        ("unknown_scope", canary(&[4])),
        ("out_of_bounds", canary(&[])),
        (
            "out_of_bounds",
            Canary {
                changes: Vec::new(),
                ..canary(&[0])
            },
        ),
        (
            "out_of_bounds",
            Canary {
                bound: 1_000_001,
                ..canary(&[0])
            },
        ),
        (
            "out_of_bounds",
            Canary {
                duration_ms: MIN_CANARY_MS - 1,
                ..canary(&[0])
            },
        ),
        (
            "out_of_bounds",
            Canary {
                duration_ms: MAX_CANARY_MS + 1,
                ..canary(&[0])
            },
        ),
    ] {
        assert_eq!(
            world.refusal(&alice(), propose(ProposalKind::Canary(canary.clone()))),
            code,
            "{canary:?}"
        );
    }
}

#[test]
fn sector_runs_one_canary_at_a_time() {
    let mut world = world();
    let [first, second] =
        [[0, 1], [1, 2]].map(|sectors| world.approve(ProposalKind::Canary(canary(&sectors))));
    assert_eq!(
        [first, second].map(|id| world.execute(id)),
        [ProposalStatus::Canary, ProposalStatus::Failed]
    );
    let overlap = Rejection::CanaryOverlaps {
        sector: SectorId(1),
        proposal: first,
    };
    assert_eq!(
        world.proposal(second).reason,
        Some(FailureReason::Rejected(overlap))
    );
    assert_eq!(
        world.refusal(&alice(), propose(ProposalKind::Canary(canary(&[0])))),
        "canary_overlaps"
    );
    assert_eq!(margins(&world), [40, 40, 0, 0]);
}

#[test]
fn mesh_wide_change_of_the_same_parameter_ends_a_canary() {
    let mut world = world();
    let id = start(&mut world, canary(&[0])).proposal;
    world.pass(set(&[(Parameter::ArrivalPpm, 980_000)]));
    let in_force = &query::sector_canaries(&world.state).unwrap()[&SectorId(0)].parameters;
    assert_eq!(
        (in_force.get(MARGIN), in_force.get(Parameter::ArrivalPpm)),
        (40, 980_000)
    );
    world.pass(set(&[(MARGIN, 7)]));
    assert_eq!(margins(&world), [7; 4]);
    world.run(1, vec![]);
    assert_eq!(
        world.proposal(id).reason,
        Some(FailureReason::CanarySuperseded)
    );
}

#[test]
fn widened_canary_ends_its_rival() {
    let mut world = world();
    let winner = start(&mut world, canary(&[0]));
    let changes = vec![ParameterChange {
        parameter: MARGIN,
        value: 90,
    }];
    let rival = start(
        &mut world,
        Canary {
            changes,
            ..canary(&[1])
        },
    );
    assert_eq!(margins(&world), [40, 90, 0, 0]);
    world.run_at(winner.ends_at());
    submit(&mut world, winner.proposal, 0, [GOOD; 3]);
    world.run(1, vec![]);
    assert_eq!(
        (margins(&world), world.status(rival.proposal)),
        ([40; 4], ProposalStatus::RolledBack)
    );
}

proptest! {
    #[test]
    fn sector_is_within_the_bound_only_if_a_majority_of_its_voters_say_so(
        reports in prop::collection::vec(prop::option::of((1..6_u64, prop_oneof![Just(19_u64), Just(100)])), 1..8),
        metric in prop::sample::select(Metric::ALL.to_vec()),
        bound in 1..6_u64,
    ) {
        let is_good = |value| if metric == Metric::CascadeLatency { value <= bound } else { value >= bound };
        let confirming = reports.iter().flatten().filter(|(value, samples)| *samples == 100 && is_good(*value)).count();
        let is_confirmed = 2 * confirming > reports.len();
        let measurements = reports.iter().map(|report| report.map(|(value, samples)| Measurement { value, samples }));
        let sector = SectorReports((0..).map(NodeId).zip(measurements).collect());
        let verdict = sector.verdict(&Canary { metric, bound, ..canary(&[0]) });
        prop_assert_eq!(verdict == SectorVerdict::Within, is_confirmed);
        prop_assert_eq!(sector.value(metric).is_some_and(is_good), is_confirmed);
    }
}
