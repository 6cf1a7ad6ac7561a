//! Sweeps in the simulation: `max_running`, `max_fails`, and second opinions from a silent host.

use std::num::NonZeroU32;

use mesh30k_ledger::types::NodeId;

use super::{Ending, Fault, Kind, ME, MINUTE_MS, Schedule, Setup, random_case, simulate};
use crate::dispatch::ABSENCE_MAX_MS;
use crate::status::{PartStatus, TaskState};

const A: NodeId = NodeId(1);
const B: NodeId = NodeId(2);

/// Returns a sweep of native parts of 3 s each, on two hosts with two slots each.
fn sweep(parts: usize) -> Setup {
    Setup::new(Kind::Native, vec![3_000; parts], &[0, 2, 2])
}

fn run(setup: &Setup, faults: &[(Fault, u64, u64)]) -> Ending {
    simulate(setup, &Schedule(faults.to_vec()), 0)
}

#[test]
fn failures_wait_for_a_host_that_pauses() {
    let setup = Setup {
        broken: Some(A),
        ..sweep(12)
    };
    for fault in [Fault::Suspension(B), Fault::Partition(B), Fault::Crash(B)] {
        let ending = run(&setup, &[(fault, 1_000, 46_000)]);
        assert_eq!(ending.record.parts_failed(), 0, "{fault:?}");
        let on_broken = ending.oracle.executions.iter().filter(|it| it.host == A);
        assert!(on_broken.count() <= 5, "{fault:?}");
    }
}

#[test]
fn host_that_has_left_delays_the_failures_only_once() {
    let setup = Setup {
        bad_parts: (0..40).collect(),
        ..sweep(40)
    };
    let ending = run(&setup, &[(Fault::Crash(B), 1_000, 10 * MINUTE_MS)]);
    assert_eq!(ending.record.parts_failed(), 40);
    assert!(ending.ended_ms < 2 * ABSENCE_MAX_MS, "{}", ending.ended_ms);
}

#[test]
fn max_running_is_used_but_never_exceeded() {
    // The last WASI part is a straggler, which would get a hedge.
    for kind in [Kind::Native, Kind::FreeWasi, Kind::PaidWasi] {
        for limit in [1, 3] {
            let mut setup = Setup {
                kind,
                max_running: NonZeroU32::new(limit),
                ..sweep(12)
            };
            setup.parts_ms[11] = MINUTE_MS;
            let ending = run(&setup, &[]);
            assert_eq!(ending.record.parts_left(), 0);
            assert_eq!(ending.oracle.most_runs, limit as usize, "{kind:?}");
        }
    }
}

#[test]
fn dead_host_does_not_keep_the_only_place() {
    let setup = Setup {
        max_running: NonZeroU32::new(1),
        ..sweep(3)
    };
    let faults = [
        (Fault::Drain(B), 0, 2_000),
        (Fault::Crash(A), 2_000, 10 * MINUTE_MS),
    ];
    assert!(run(&setup, &faults).ended_ms < 2 * MINUTE_MS);
}

#[test]
fn typo_stops_a_sweep_after_a_few_runs() {
    for kind in [Kind::Native, Kind::FreeWasi] {
        for faults in [vec![], vec![(Fault::Crash(B), 1_000, 5 * MINUTE_MS)]] {
            let setup = Setup {
                kind,
                bad_parts: (0..1_000).collect(),
                max_fails: NonZeroU32::new(5),
                ..sweep(1_000)
            };
            let ending = run(&setup, &faults);
            assert_eq!(ending.record.state(), TaskState::Failed);
            assert!(ending.record.parts_failed() >= 5);
            let runs = ending.oracle.executions.len();
            assert!(runs <= 25, "{kind:?} {faults:?}: {runs}");
        }
    }
}

#[test]
fn failures_of_a_broken_host_do_not_stop_a_sweep() {
    let setup = Setup {
        broken: Some(A),
        max_fails: NonZeroU32::new(1),
        ..sweep(20)
    };
    assert_eq!(run(&setup, &[]).record.state(), TaskState::Done);
}

#[test]
fn stopped_sweep_finishes_its_running_parts_and_a_retry_counts_anew() {
    let mut setup = Setup {
        bad_parts: [8].into(),
        max_fails: NonZeroU32::new(1),
        ..sweep(40)
    };
    setup.parts_ms[0] = 2 * MINUTE_MS;

    // The count also survives a restart.
    for faults in [vec![], vec![(Fault::Crash(ME), MINUTE_MS, 70_000)]] {
        let record = run(&setup, &faults).record;
        assert_eq!(record.state(), TaskState::Failed);
        let statuses = [0, 8, 39].map(|part| record.part_status(part, &Default::default()));
        let expected = [PartStatus::Done, PartStatus::Failed, PartStatus::Unfinished];
        assert_eq!(statuses, expected.map(Some));
    }

    let retried = run(&setup, &[(Fault::Retry, 3 * MINUTE_MS, 3 * MINUTE_MS + 1)]).record;
    assert_eq!(retried.state(), TaskState::Done);
    assert_eq!(retried.parts_failed(), 1);
}

#[test]
fn seeded_faults_break_no_limit() {
    for seed in 0..300 {
        let (mut setup, schedule) = random_case(seed);
        if setup.kind != Kind::Native {
            continue;
        }
        let max_running = 1 + seed as u32 % 3;
        let max_fails = 1 + seed as u32 % 2;
        setup.max_running = NonZeroU32::new(max_running);
        setup.max_fails = NonZeroU32::new(max_fails);
        setup.bad_parts = [2, 5].into();

        println!("seed {seed}");
        let Ending { record, oracle, .. } = simulate(&setup, &schedule, seed);
        assert!(oracle.most_parts <= max_running as usize);
        if record.state() == TaskState::Failed && setup.timeout_ms.is_none() {
            assert!(record.parts_failed() >= max_fails);
        }
    }
}
