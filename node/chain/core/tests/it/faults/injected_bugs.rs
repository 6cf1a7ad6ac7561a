//! Mutation tests for the invariant checks: each injected bug must be detected.

use super::sim::plant::InjectedBug;
use super::sim::{Plan, run};

/// Number of seeds to try before a bug counts as undetected.
const SEEDS: u64 = 40;

/// Maps each bug to the invariant that detects it. Some bugs only cause harm on disks that lie
/// about fsync.
const CAUGHT_BY: [(InjectedBug, &str); 5] = [
    (
        InjectedBug::AcknowledgeBeforeSync,
        "no acknowledged write lost",
    ),
    (InjectedBug::VoteWithoutSignLog, "one vote per height"),
    (InjectedBug::SmallQuorum, "certificates"),
    (InjectedBug::EarlyLeader, "leaders build on their whole log"),
    (InjectedBug::TornCommit, "equal roots"),
];

fn is_caught(plant: InjectedBug) -> bool {
    let (_, by) = CAUGHT_BY.iter().find(|(one, _)| *one == plant).unwrap();
    (1..=SEEDS).any(|seed| {
        // Voting without a sign log is harmless while Raft's guarantees hold. Use disks that lie
        // about fsync to break those guarantees.
        let lying_disks = Plan::of(seed).lying_disks || plant == InjectedBug::VoteWithoutSignLog;
        let outcome = run(
            seed,
            Plan {
                plant: Some(plant),
                lying_disks,
                ..Plan::of(seed)
            },
        );
        let caught = outcome
            .violations
            .iter()
            .any(|breach| breach.starts_with(by));
        if !outcome.violations.is_empty() {
            eprintln!(
                "{plant:?}, seed {seed}: {:?}",
                &outcome.violations[..outcome.violations.len().min(3)]
            );
        }
        caught
    })
}

#[test]
fn every_injected_bug_has_detecting_invariant() {
    assert_eq!(CAUGHT_BY.map(|(plant, _)| plant), InjectedBug::ALL);
}

/// Production code never mentions `Mistake`, so it cannot inject a bug.
#[test]
fn production_code_injects_no_bugs() {
    let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..");
    let mut open: Vec<_> = ["node", "cli/src", "testnet/src", "p2p/src"]
        .map(|folder| root.join(folder))
        .into();
    let mut read = 0;
    while let Some(path) = open.pop() {
        // The chain core defines the injection hook itself.
        if path.ends_with("tests")
            || path.ends_with("examples")
            || path.ends_with("chain/core/src/validator/core.rs")
        {
            continue;
        }
        if path.is_dir() {
            open.extend(
                std::fs::read_dir(&path)
                    .unwrap()
                    .map(|entry| entry.unwrap().path()),
            );
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = std::fs::read_to_string(&path).unwrap();
            assert!(
                !text.contains("Mistake") && !text.contains(".plant("),
                "{} injects a bug",
                path.display()
            );
            read += 1;
        }
    }
    assert!(read > 50, "the walk found almost nothing");
}

mod extended {
    use super::*;

    #[test]
    #[ignore = "is slow: make test-all"]
    fn acknowledgement_before_fsync_is_detected() {
        assert!(is_caught(InjectedBug::AcknowledgeBeforeSync));
    }

    #[test]
    #[ignore = "is slow: make test-all"]
    fn voting_without_sign_log_is_detected() {
        assert!(is_caught(InjectedBug::VoteWithoutSignLog));
    }

    #[test]
    #[ignore = "is slow: make test-all"]
    fn undersized_quorum_is_detected() {
        assert!(is_caught(InjectedBug::SmallQuorum));
    }

    #[test]
    #[ignore = "is slow: make test-all"]
    fn premature_proposal_is_detected() {
        assert!(is_caught(InjectedBug::EarlyLeader));
    }

    #[test]
    #[ignore = "is slow: make test-all"]
    fn torn_commit_is_detected() {
        assert!(is_caught(InjectedBug::TornCommit));
    }
}
