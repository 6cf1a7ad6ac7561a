//! Tests that the invariants hold under faults and that each one detects an injected bug.

use mesh30k_sim::StrategyKind;
use mesh30k_sim::{InjectedBug, SCENARIOS, SimConfig, run};

/// Returns a small mesh with ten times the default fault rate.
fn faulty(seed: u64) -> SimConfig {
    let (scenario, _) = SCENARIOS[seed as usize % SCENARIOS.len()];
    SimConfig {
        seed,
        agents: 120,
        waves: 3,
        scenario,
        strategies: vec![StrategyKind::HoldHedge],
        warm_up_us: 12_000_000,
        interval_us: 8_000_000,
        fault_factor: 10.0,
        effects_every: 2,
        ..SimConfig::default()
    }
}

/// Checks the invariants for a range of seeds. The 200 seeds are split into several tests to run in
/// parallel.
fn hold_in(seeds: std::ops::Range<u64>) {
    for seed in seeds {
        let report = run(&faulty(seed)).unwrap();
        assert_eq!(
            report.violations(),
            Vec::<String>::new(),
            "replay: mesh30k-bench sim with {:?}",
            faulty(seed)
        );
        let hedged = &report.strategies[&StrategyKind::HoldHedge];
        assert!(hedged.counts.within_10ms > 0, "seed {seed}: {hedged:?}");
    }
}

#[test]
fn invariants_hold_for_the_first_seeds() {
    hold_in(0..4);
}

#[test]
fn invariants_detect_injected_bugs() {
    let planted = [
        (InjectedBug::EarlyRelease, "no release before T - bound"),
        (InjectedBug::SecondRelease, "no duplicate release"),
        (InjectedBug::LostAck, "no ack lost at a live parent"),
        (
            InjectedBug::ForgottenCluster,
            "summaries count all enrolled agents",
        ),
        (InjectedBug::Overspending, "hedge budget not exceeded"),
    ];
    for (injected_bug, rule) in planted {
        // Seed 0 selects the mixed scenario.
        let report = run(&SimConfig {
            injected_bug: Some(injected_bug),
            ..faulty(0)
        })
        .unwrap();
        let violations = report.violations();
        assert!(
            violations.iter().any(|breach| breach.contains(rule)),
            "{injected_bug:?} broke {violations:?}"
        );
    }
}

mod extended {
    use super::*;

    #[test]
    #[ignore = "is slow: make test-all"]
    fn invariants_hold_under_faults_1() {
        hold_in(4..50);
    }

    #[test]
    #[ignore = "is slow: make test-all"]
    fn invariants_hold_under_faults_2() {
        hold_in(50..100);
    }

    #[test]
    #[ignore = "is slow: make test-all"]
    fn invariants_hold_under_faults_3() {
        hold_in(100..150);
    }

    #[test]
    #[ignore = "is slow: make test-all"]
    fn invariants_hold_under_faults_4() {
        hold_in(150..200);
    }
}
