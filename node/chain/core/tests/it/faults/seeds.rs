//! Fixed seeds that CI runs. `make faults` runs more.

use super::sim::{Outcome, Plan, run};

/// Number of seeds per test. The tests run in parallel.
const PART: u64 = 25;

fn hold(first: u64) -> Vec<Outcome> {
    let outcomes: Vec<Outcome> = (first..first + PART)
        .map(|seed| run(seed, Plan::of(seed)))
        .collect();
    for outcome in &outcomes {
        let told = || {
            outcome
                .trace
                .iter()
                .map(|(at, line)| format!("{at:>7} ms  {line}\n"))
                .collect::<String>()
        };
        assert!(
            outcome.violations.is_empty(),
            "seed {}:\n{}{:#?}",
            outcome.seed,
            told(),
            outcome.violations
        );
    }
    // Seeds that inject no faults or complete no payments would prove nothing.
    let sum = |of: fn(&Outcome) -> u64| outcomes.iter().map(of).sum::<u64>();
    let faults = |name: &str| {
        outcomes
            .iter()
            .filter_map(|outcome| outcome.faults.get(name))
            .sum::<u64>()
    };
    for name in [
        "crash",
        "partition",
        "weather",
        "pause",
        "clock",
        "stall",
        "full disk",
        "fsync error",
        "bit flip",
    ] {
        assert!(
            faults(name) > 0,
            "no {name} in seeds {first} to {}",
            first + PART - 1
        );
    }
    assert!(faults("attacker") > 0);

    for (what, count, per_seed) in [
        ("payments", sum(|outcome| outcome.paid), 20),
        ("reads", sum(|outcome| outcome.looks), 1),
        ("terms with a leader", sum(|outcome| outcome.terms), 2),
        ("acknowledgements", sum(|outcome| outcome.acknowledged), 20),
    ] {
        eprintln!("{count} {what} in {PART} seeds");
        assert!(count > per_seed * PART, "only {count} {what}");
    }
    outcomes
}

#[test]
fn same_seed_gives_same_trace() {
    for seed in [2, 7] {
        assert_eq!(run(seed, Plan::of(seed)), run(seed, Plan::of(seed)));
    }
}

mod extended {
    use super::*;

    #[test]
    #[ignore = "is slow: make test-all"]
    fn seeds_1_to_25_hold() {
        hold(1);
    }

    #[test]
    #[ignore = "is slow: make test-all"]
    fn seeds_26_to_50_hold() {
        hold(26);
    }

    #[test]
    #[ignore = "is slow: make test-all"]
    fn seeds_51_to_75_hold() {
        hold(51);
    }

    #[test]
    #[ignore = "is slow: make test-all"]
    fn seeds_76_to_100_hold() {
        hold(76);
    }
}
