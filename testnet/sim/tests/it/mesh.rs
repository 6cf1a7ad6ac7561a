//! Tests of small simulated meshes: strategy ranking, determinism, accounting of dead agents, and
//! input validation.

use mesh30k_sim::StrategyKind;
use mesh30k_sim::{Cause, Scenario, SimConfig, SimError, StrategyReport, run, run_cascades};

fn small(seed: u64) -> SimConfig {
    SimConfig {
        seed,
        agents: 600,
        waves: 4,
        warm_up_us: 20_000_000,
        interval_us: 10_000_000,
        ..SimConfig::default()
    }
}

#[test]
fn strategies_reach_expected_accuracy() {
    let report = run(&small(1)).unwrap();
    assert_eq!(report.violations(), Vec::<String>::new());
    let within = |kind: StrategyKind| report.strategies[&kind].counts.within_10ms * 1_000 / 2_400;
    assert_eq!(report.strategies.len(), 4);
    for strategy in report.strategies.values() {
        assert_eq!(strategy.counts.enrolled, 2_400);
        assert_eq!(
            strategy.misses.values().sum::<u64>() + strategy.counts.within_10ms,
            2_400
        );
        assert_eq!(strategy.per_wave.len(), 4);
    }
    assert!(within(StrategyKind::FirstDraft) < 500, "{report:?}");
    assert!(
        (400..700).contains(&within(StrategyKind::LearnedThrow)),
        "{report:?}"
    );
    assert!(within(StrategyKind::Hold) >= 980, "{report:?}");
    assert!(within(StrategyKind::HoldHedge) >= 980, "{report:?}");
}

#[test]
fn dead_agents_count_as_misses() {
    let strategies = vec![StrategyKind::Hold];
    let report = run(&SimConfig {
        fault_factor: 50.0,
        strategies,
        ..small(3)
    })
    .unwrap();
    let hold = &report.strategies[&StrategyKind::Hold];
    let dead = hold.counts.enrolled - hold.alive;
    // At this fault factor, 10 % of agents are dead at any time.
    assert!((100..400).contains(&dead), "{dead}");
    assert!(
        hold.misses[&Cause::Dead] * 10 >= dead * 9,
        "{:?} of {dead}",
        hold.misses
    );
}

#[test]
fn coordinator_crash_loses_no_releases_or_acks() {
    let run_of = |scenario| {
        let report = run(&SimConfig {
            scenario,
            strategies: vec![StrategyKind::HoldHedge],
            ..small(5)
        })
        .unwrap();
        assert_eq!(report.violations(), Vec::<String>::new());
        let hedged = &report.strategies[&StrategyKind::HoldHedge];
        (
            hedged.counts.within_10ms,
            hedged.counts.released,
            hedged.acked,
        )
    };
    let (usual, _, _) = run_of(Scenario::Mixed);
    let (hits, released, acked) = run_of(Scenario::CoordinatorKilled);
    assert!(hits + 2 >= usual, "{hits} of {usual}");
    assert!(
        acked + 4 >= released,
        "{acked} of {released} releases were acked"
    );
}

fn hedged(config: SimConfig) -> StrategyReport {
    let mut report = run(&SimConfig {
        strategies: vec![StrategyKind::HoldHedge],
        ..config
    })
    .unwrap();
    assert_eq!(report.violations(), Vec::<String>::new());
    report.strategies.remove(&StrategyKind::HoldHedge).unwrap()
}

/// Asserts that the counts are consistent, for example that `kept <= promised`.
fn are_ordered(report: &StrategyReport) {
    let counts = report.counts;
    assert!(
        counts.kept <= counts.promised && counts.promised <= report.alive,
        "{report:?}"
    );
    assert!(
        report.alive <= counts.enrolled && report.errors.total() == counts.released,
        "{report:?}"
    );
    assert!(
        report.proved <= report.estimated && report.estimated <= report.possible,
        "{report:?}"
    );
    assert!(
        report.possible <= report.acked && report.acked <= counts.enrolled,
        "{report:?}"
    );
    for (omega_us, within) in [
        (2_000, counts.within_2ms),
        (10_000, counts.within_10ms),
        (250_000, counts.within_250ms),
    ] {
        assert_eq!(report.errors.within(omega_us), within);
    }
    let of_classes = report
        .classes
        .values()
        .map(|class| (class.promised, class.kept));
    let sums = of_classes.fold((0, 0), |(promised, kept), (p, k)| (promised + p, kept + k));
    assert_eq!(sums, (counts.promised, counts.kept));
}

#[test]
fn invalid_config_is_named_in_error() {
    let refused = run(&SimConfig {
        agents: 0,
        ..SimConfig::default()
    });
    assert!(matches!(
        refused,
        Err(SimError::Field {
            field: "agents",
            value: 0,
            ..
        })
    ));
    let refused = run(&SimConfig {
        target_p: Some(1.0),
        ..SimConfig::default()
    });
    assert!(matches!(refused, Err(SimError::TargetP(_))));
    assert!(
        "mixd"
            .parse::<Scenario>()
            .unwrap_err()
            .to_string()
            .contains("mixed, replayed")
    );
}

mod extended {
    use super::*;

    #[test]
    #[ignore = "is slow: make test-all"]
    fn default_lead_time_is_sufficient_and_short_on_recorded_delays() {
        for (agents, waves) in [(600, 20), (3_000, 5)] {
            let strategies = vec![StrategyKind::HoldHedge];
            let config = SimConfig {
                waves,
                scenario: Scenario::Replayed,
                strategies,
                ..SimConfig::of_size(agents)
            };
            let run_with = |lead_us| {
                let mut report = run(&SimConfig {
                    lead_us: Some(lead_us),
                    ..config.clone()
                })
                .unwrap();
                report.strategies.remove(&StrategyKind::HoldHedge).unwrap()
            };
            let on_time = |lead_us| {
                let counts = run_with(lead_us).counts;
                counts.within_10ms as f64 / counts.enrolled as f64
            };
            let planned_us = run_with(10_000_000).planned_lead_us;
            assert!(
                on_time(planned_us) >= 0.99,
                "{planned_us} us is too short for {agents} agents"
            );
            assert!(
                on_time(planned_us * 5 / 6) < 0.99,
                "{planned_us} us is a fifth longer than {agents} agents need"
            );
        }
    }

    #[test]
    #[ignore = "is slow: make test-all"]
    fn only_timing_attack_locks_calibration_and_it_delays_nothing() {
        let [usual, attacked, slowdown, liars] = [
            Scenario::Mixed,
            Scenario::TimingAttack,
            Scenario::Slowdown,
            Scenario::Liars,
        ]
        .map(|scenario| {
            hedged(SimConfig {
                scenario,
                agents: 300,
                waves: 10,
                ..small(5)
            })
        });
        assert_eq!(
            [&usual, &attacked, &slowdown, &liars].map(|report| report.calibration_locks),
            [0, 10, 0, 0]
        );
        assert!(
            attacked.planned_lead_us * 10 < usual.planned_lead_us * 12,
            "{attacked:?} {usual:?}"
        );
        assert!(
            attacked.counts.within_10ms + 15 >= usual.counts.within_10ms,
            "{attacked:?} {usual:?}"
        );
    }

    #[test]
    #[ignore = "is slow: make test-all"]
    fn own_hosts_and_time_through_hubs_keep_precision() {
        let report = hedged(SimConfig {
            scenario: Scenario::Hubs,
            agents: 3_000,
            waves: 2,
            ..small(1)
        });
        assert!(
            report.counts.within_10ms * 100 >= report.counts.enrolled * 99,
            "{report:?}"
        );
        assert_eq!(report.calibration_locks, 0);
    }

    #[test]
    #[ignore = "is slow: make test-all"]
    fn promises_and_proofs_match_ground_truth() {
        let report = run(&small(7)).unwrap();
        let of = |kind: StrategyKind| &report.strategies[&kind];
        for kind in [
            StrategyKind::LearnedThrow,
            StrategyKind::Hold,
            StrategyKind::HoldHedge,
        ] {
            are_ordered(of(kind));
        }
        // The throw strategies do not predict processing times. The baseline has only the
        // orchestrator's clock, so it cannot prove that any release was on time.
        assert_eq!(
            [StrategyKind::FirstDraft, StrategyKind::LearnedThrow]
                .map(|kind| of(kind).counts.promised),
            [0, 0]
        );
        let draft = of(StrategyKind::FirstDraft);
        assert_eq!(draft.proved, 0);
        assert!(
            draft.estimated <= draft.possible && draft.possible > draft.counts.within_10ms,
            "{draft:?}"
        );
        let hold = of(StrategyKind::Hold);
        assert!(
            hold.counts.kept * 100 >= hold.counts.promised * 98,
            "{hold:?}"
        );
        assert!(
            hold.counts.promised * 100 >= hold.counts.enrolled * 95,
            "{hold:?}"
        );
        // Every release counted as `proved` is really on time. The error bound omits only the cluster
        // lead's own clock error of about 0.3 ms.
        assert!(
            hold.proved > 0 && hold.proved <= hold.counts.within_10ms,
            "{hold:?}"
        );
    }

    #[test]
    #[ignore = "is slow: make test-all"]
    fn higher_target_probability_meets_more_deadlines() {
        let kept = |p| {
            let config = SimConfig {
                strategies: vec![StrategyKind::Hold],
                target_p: Some(p),
                ..small(9)
            };
            let counts = run(&config).unwrap().strategies[&StrategyKind::Hold].counts;
            counts.kept * 1_000 / counts.promised
        };
        let half = kept(0.5);
        let most = kept(0.9);
        let nearly_all = kept(0.99);
        assert!(
            (500..900).contains(&half) && half < most && most < nearly_all,
            "{half} {most} {nearly_all}"
        );
    }

    #[test]
    #[ignore = "is slow: make test-all"]
    fn trace_is_determined_by_seed() {
        for scenario in [Scenario::Mixed, Scenario::Replayed] {
            let config = |seed| SimConfig {
                agents: 120,
                waves: 2,
                scenario,
                ..small(seed)
            };
            let first = run(&config(1)).unwrap();
            assert_eq!(
                first.trace_hash,
                run(&SimConfig {
                    threads: 2,
                    ..config(1)
                })
                .unwrap()
                .trace_hash
            );
            assert_ne!(first.trace_hash, run(&config(2)).unwrap().trace_hash);
        }
    }

    #[test]
    #[ignore = "is slow: make test-all"]
    fn immediate_cascade_latency_is_near_link_latency() {
        let report = run_cascades(&small(11), &|_| {}).unwrap();
        assert_eq!(report, run_cascades(&small(11), &|_| {}).unwrap());
        assert!(
            report.alive <= report.enrolled && report.enrolled == 2_400,
            "{report:?}"
        );
        let delivery = report.delivery;
        let round_trip = report.round_trip;
        // Each of the three links takes about 75 ms. The range is wide because the cities of the
        // orchestrator and the two coordinators are random.
        assert!(
            (150_000..350_000).contains(&delivery.p50_us.unwrap()),
            "{report:?}"
        );
        assert!(
            delivery.p50_us < delivery.p95_us && delivery.p95_us < Some(600_000),
            "{report:?}"
        );
        assert!(
            round_trip.p50_us.unwrap() > delivery.p50_us.unwrap() * 3 / 2,
            "{report:?}"
        );
        // Allow one or two clusters to be missing from the first summary. A cluster lead waits for dead
        // agents until its deadline, so its results may arrive only in the corrected summary.
        assert!(
            report.folded_released * 10 >= report.alive * 7,
            "{report:?}"
        );
    }
}
