//! Scenarios with chosen faults, in the simulation. Its oracle checks the invariants as well.

use mesh30k_ledger::types::{NodeId, TimeMs, Uftns};
use mesh30k_types::output::Exit;

use super::{Ending, Fault, Kind, ME, MINUTE_MS, Schedule, Setup, simulate};
use crate::status::{Stage, TaskState};

const A: NodeId = NodeId(1);
const B: NodeId = NodeId(2);
const SECOND_MS: u64 = 1_000;

/// Runs one part of `length_ms` that starts on host A. `slots` are those of the requester, of A,
/// and of any others.
fn one_part(kind: Kind, length_ms: u64, slots: &[u32], faults: &[(Fault, u64, u64)]) -> Ending {
    run(&Setup::new(kind, vec![length_ms], slots), faults)
}

fn run(setup: &Setup, faults: &[(Fault, u64, u64)]) -> Ending {
    let drains = [ME, B].map(|node| (Fault::Drain(node), 0, 3 * SECOND_MS));
    simulate(setup, &Schedule([&drains, faults].concat()), 0)
}

/// Returns the host and the start time in seconds of each execution.
fn starts(ending: &Ending) -> Vec<(NodeId, u64)> {
    ending
        .oracle
        .executions
        .iter()
        .map(|it| (it.host, it.started_ms / SECOND_MS))
        .collect()
}

/// Returns the details of the timeline's entries of one stage.
fn timeline(ending: &Ending, stage: Stage) -> Vec<&str> {
    ending
        .record
        .timeline()
        .iter()
        .filter(|entry| entry.stage == stage)
        .map(|entry| &*entry.detail)
        .collect()
}

fn result(ending: &Ending) -> (NodeId, Exit) {
    let (_, result) = ending.record.results().next().unwrap();
    (result.run.unwrap().host, result.exit.clone())
}

#[test]
fn requester_that_reaches_no_one_starts_no_second_run_for_five_minutes() {
    for (outage_ms, runs) in [(73 * SECOND_MS, 1), (4 * MINUTE_MS, 1), (6 * MINUTE_MS, 2)] {
        let outage = (
            Fault::Partition(ME),
            10 * SECOND_MS,
            10 * SECOND_MS + outage_ms,
        );
        let ending = one_part(Kind::Native, 10 * MINUTE_MS, &[1, 1, 1], &[outage]);
        assert_eq!((starts(&ending).len(), result(&ending).0), (runs, A));
    }
}

#[test]
fn older_run_survives_when_its_host_answers_again() {
    let ending = one_part(
        Kind::Native,
        10 * MINUTE_MS,
        &[0, 1, 1],
        &[(Fault::Partition(A), 30_000, 150_000)],
    );
    assert_eq!((starts(&ending).len(), result(&ending).0), (2, A));
    assert!(
        ending.oracle.executions[1].ran_ms < 80 * SECOND_MS,
        "the second run was not stopped"
    );
}

#[test]
fn second_run_survives_if_the_first_has_slept() {
    let ending = one_part(
        Kind::Native,
        10 * MINUTE_MS,
        &[0, 1, 1],
        &[(Fault::Suspension(A), 10_000, 300_000)],
    );
    assert_eq!(result(&ending).0, B);
}

#[test]
fn patience_grows_with_the_age_of_the_run() {
    for (age_ms, patience_ms) in [
        (10 * SECOND_MS, MINUTE_MS),
        (20 * MINUTE_MS, 10 * MINUTE_MS),
    ] {
        let crash = (Fault::Crash(A), age_ms, age_ms + 12 * MINUTE_MS);
        let ending = one_part(Kind::Native, 21 * MINUTE_MS, &[0, 1, 1], &[crash]);
        let waited_ms = ending.oracle.executions[1].started_ms - age_ms;
        assert!(
            waited_ms.abs_diff(patience_ms) < 10 * SECOND_MS,
            "{waited_ms}"
        );
    }
}

#[test]
fn both_runs_are_found_again_after_a_restart_of_the_requester() {
    let faults = [
        (Fault::Partition(A), 60_000, 240_000),
        (Fault::Crash(ME), 180_000, 190_000),
    ];
    let ending = one_part(Kind::Native, 10 * MINUTE_MS, &[0, 1, 1], &faults);
    assert_eq!((starts(&ending).len(), result(&ending).0), (2, A));
}

#[test]
fn paid_run_and_its_hedge_both_survive_a_restart_of_the_requester() {
    let setup = Setup::new(Kind::PaidWasi, vec![8 * MINUTE_MS, 5_000], &[0, 1, 1]);
    let crash = (Fault::Crash(ME), 4 * MINUTE_MS, 4 * MINUTE_MS + 2_000);
    let ending = simulate(&setup, &Schedule(vec![crash]), 0);

    let executions = &ending.oracle.executions;
    let long_runs: Vec<_> = executions.iter().filter(|it| it.id.part == 0).collect();
    assert_eq!(long_runs.len(), 2);
    assert_eq!(result(&ending).0, long_runs[0].host);
}

#[test]
fn gang_keeps_its_slots_while_a_job_gives_way_to_it() {
    let setup = Setup::new(Kind::Gang, vec![5_000; 2], &[0, 1, 1]);
    let faults = vec![
        (Fault::GivingWay(A), 0, 3 * SECOND_MS),
        (Fault::GivingWay(B), 0, 30 * SECOND_MS),
    ];
    let ending = simulate(&setup, &Schedule(faults), 0);

    assert_eq!(ending.record.state(), TaskState::Done);
    assert_eq!(timeline(&ending, Stage::Placed).len(), 2);
}

#[test]
fn failure_of_a_second_run_does_not_end_a_first_one_that_may_come_back() {
    let setup = Setup {
        broken: Some(B),
        ..Setup::new(Kind::Native, vec![20 * MINUTE_MS], &[0, 1, 1])
    };
    let ending = run(
        &setup,
        &[(Fault::Partition(A), 10 * MINUTE_MS, 19 * MINUTE_MS)],
    );
    assert_eq!(
        (starts(&ending).len(), result(&ending)),
        (2, (A, Exit::Code(0)))
    );

    let ending = run(&setup, &[(Fault::Crash(A), 10 * MINUTE_MS, 60 * MINUTE_MS)]);
    assert_eq!(result(&ending), (B, Exit::Code(1)));
    assert!(
        ending.ended_ms < 30 * MINUTE_MS,
        "a dead host holds the failure back for ever"
    );
}

#[test]
fn result_survives_a_restart_of_its_host_while_the_requester_is_off() {
    for kind in [Kind::Native, Kind::FreeWasi, Kind::PaidWasi] {
        let faults = [
            (Fault::Crash(ME), 5_000, 90_000),
            (Fault::Crash(A), 40_000, 50_000),
        ];
        let ending = one_part(kind, 15 * SECOND_MS, &[0, 1], &faults);
        assert_eq!(
            (starts(&ending).len(), ending.record.state()),
            (1, TaskState::Done),
            "{kind:?}"
        );
    }
}

#[test]
fn result_waits_on_its_host_while_the_requester_cannot_store_it() {
    let faults = [
        (Fault::FullDisk(ME), 5_000, 60_000),
        (Fault::Crash(ME), 50_000, 55_000),
    ];
    let ending = one_part(Kind::Native, 15 * SECOND_MS, &[0, 1], &faults);
    assert_eq!(
        (starts(&ending).len(), ending.record.state()),
        (1, TaskState::Done)
    );
}

#[test]
fn run_that_its_host_has_lost_starts_again_at_once() {
    let ending = one_part(
        Kind::Native,
        MINUTE_MS,
        &[0, 1],
        &[(Fault::Crash(A), 10_000, 12_000)],
    );
    assert!(
        matches!(starts(&ending)[..], [(A, _), (A, second)] if second < 25),
        "{:?}",
        starts(&ending)
    );
    assert_eq!(
        timeline(&ending, Stage::Retried),
        ["node 1: the run was lost; the host may have restarted"]
    );
}

#[test]
fn sleeping_requester_blames_no_host() {
    for kind in [Kind::Native, Kind::FreeWasi] {
        let faults = [
            (Fault::Suspension(ME), 10_000, 200_000),
            (Fault::Partition(ME), 200_000, 220_000),
        ];
        let ending = one_part(kind, 5 * MINUTE_MS, &[1, 1, 1], &faults);
        assert_eq!(starts(&ending).len(), 1, "{kind:?}");
    }
}

#[test]
fn silence_during_a_freeze_moves_nothing() {
    let faults = [
        (Fault::Freeze, 10_000, 400_000),
        (Fault::Partition(A), 20_000, 400_000),
    ];
    assert_eq!(
        starts(&one_part(Kind::Native, MINUTE_MS, &[0, 1, 1], &faults)).len(),
        1
    );
}

#[test]
fn wasi_job_leaves_a_silent_host_within_seconds() {
    for kind in [Kind::FreeWasi, Kind::PaidWasi] {
        let ending = one_part(
            kind,
            15 * SECOND_MS,
            &[0, 1, 1],
            &[(Fault::Suspension(A), 5_000, 90_000)],
        );
        assert!(
            matches!(starts(&ending)[..], [(A, _), (B, second)] if second < 20),
            "{:?}",
            starts(&ending)
        );
    }
}

#[test]
fn results_within_the_credit_wait_for_no_block_and_are_paid_together_a_day_later() {
    let setup = Setup::new(Kind::PaidWasi, vec![SECOND_MS; 10], &[0, 2]);
    let ending = run(&setup, &[(Fault::LedgerOutage, 0, 24 * 60 * MINUTE_MS)]);
    assert_eq!(ending.record.state(), TaskState::Done);
    assert!(ending.record.ended() < Some(TimeMs(20 * SECOND_MS)));
    assert_eq!(
        (ending.oracle.payments, ending.record.bill().owed_uftns),
        (1, Uftns::ZERO)
    );
}

#[test]
fn result_above_the_credit_is_paid_first_and_survives_a_crash_of_either_side() {
    for node in [ME, A] {
        for crash_ms in (60..70).map(|second| second * SECOND_MS) {
            let crash = (Fault::Crash(node), crash_ms, crash_ms + 20 * SECOND_MS);
            let ending = one_part(Kind::PaidWasi, 55 * SECOND_MS, &[0, 1], &[crash]);
            let outcome = (
                starts(&ending).len(),
                ending.oracle.payments,
                ending.record.state(),
            );
            assert_eq!(outcome, (1, 1, TaskState::Done), "{node} at {crash_ms} ms");
        }
    }
}

#[test]
fn cancellation_does_not_wait_for_a_prepayment_and_a_retry_collects_its_result() {
    let mut faults = vec![
        (Fault::LedgerOutage, 0, 5 * MINUTE_MS),
        (Fault::Cancellation, 100_000, 101_000),
    ];
    let ending = one_part(Kind::PaidWasi, 55 * SECOND_MS, &[0, 1], &faults);
    assert!(ending.record.ended() < Some(TimeMs(105_000)));

    faults.push((Fault::Retry, 8 * MINUTE_MS, 8 * MINUTE_MS + SECOND_MS));
    let ending = one_part(Kind::PaidWasi, 55 * SECOND_MS, &[0, 1], &faults);
    let outcome = (
        starts(&ending).len(),
        ending.oracle.payments,
        ending.record.state(),
    );
    assert_eq!(outcome, (1, 1, TaskState::Done));
}

#[test]
fn at_most_once_part_fails_instead_of_moving() {
    let ending = one_part(
        Kind::AtMostOnce,
        MINUTE_MS,
        &[0, 1, 1],
        &[(Fault::Crash(A), 10_000, 12_000)],
    );
    assert_eq!(
        (starts(&ending).len(), ending.record.state()),
        (1, TaskState::Failed)
    );
}

#[test]
fn cancellation_returns_the_files_of_running_parts_and_starts_no_other() {
    let setup = Setup::new(Kind::Native, vec![MINUTE_MS; 4], &[0, 1]);
    let ending = run(&setup, &[(Fault::Cancellation, 10_000, 11_000)]);
    assert_eq!(
        (starts(&ending).len(), result(&ending)),
        (1, (A, Exit::Stopped))
    );
    assert_eq!(
        (ending.record.state(), ending.record.parts_left()),
        (TaskState::Cancelled, 4)
    );
}

#[test]
fn cancellation_does_not_wait_for_a_silent_host_but_reaches_it_later() {
    let faults = [
        (Fault::Partition(A), 10_000, 200_000),
        (Fault::Cancellation, 30_000, 31_000),
    ];
    let ending = one_part(Kind::Native, 60 * MINUTE_MS, &[0, 1], &faults);
    assert!(ending.ended_ms < 45_000, "{}", ending.ended_ms);
    assert!(ending.oracle.executions[0].ran_ms < 250_000);
}

#[test]
fn retry_collects_the_result_that_a_silent_host_had_at_the_cancellation() {
    for retry_ms in [150_000, 400_000] {
        let faults = [
            (Fault::Partition(A), 10_000, 200_000),
            (Fault::Cancellation, 100_000, 101_000),
            (Fault::Retry, retry_ms, retry_ms + 1_000),
        ];
        let ending = one_part(Kind::Native, MINUTE_MS, &[0, 1], &faults);
        assert_eq!(
            (starts(&ending).len(), result(&ending)),
            (1, (A, Exit::Code(0)))
        );
    }
}

#[test]
fn retry_after_a_timeout_collects_a_silent_hosts_result_an_hour_later() {
    let setup = Setup {
        timeout_ms: Some(90_000),
        ..Setup::new(Kind::Native, vec![MINUTE_MS], &[0, 1])
    };
    let retry_ms = 60 * MINUTE_MS;
    let silence = (Fault::Partition(A), 10_000, 400_000);
    assert_eq!(run(&setup, &[silence]).record.state(), TaskState::Failed);
    let ending = run(
        &setup,
        &[silence, (Fault::Retry, retry_ms, retry_ms + 1_000)],
    );
    assert_eq!(
        (starts(&ending).len(), result(&ending)),
        (1, (A, Exit::Code(0)))
    );
}

#[test]
fn retry_runs_a_part_again_that_a_late_cancellation_has_stopped() {
    let faults = [
        (Fault::Partition(A), 10_000, 200_000),
        (Fault::Cancellation, 100_000, 101_000),
        (Fault::Retry, 400_000, 401_000),
    ];
    let ending = one_part(Kind::Native, 10 * MINUTE_MS, &[0, 1], &faults);
    assert_eq!(
        (starts(&ending).len(), result(&ending)),
        (2, (A, Exit::Code(0)))
    );
}

#[test]
fn timeout_that_passes_while_the_requester_is_away_discards_no_work() {
    let away = [Fault::Crash(ME), Fault::Suspension(ME)];
    let cases = [
        (MINUTE_MS, TaskState::Done, Exit::Code(0)),
        (60 * MINUTE_MS, TaskState::Failed, Exit::Stopped),
    ];
    for (length_ms, state, exit) in cases {
        let setup = Setup {
            timeout_ms: Some(2 * MINUTE_MS),
            ..Setup::new(Kind::Native, vec![length_ms], &[0, 1])
        };
        for fault in away {
            // The laptop needs a moment to find its network.
            let ending = run(
                &setup,
                &[
                    (fault, 10_000, 300_000),
                    (Fault::Partition(ME), 300_000, 315_000),
                ],
            );
            assert_eq!(
                (ending.record.state(), result(&ending)),
                (state, (A, exit.clone())),
                "{fault:?}"
            );
        }
    }
}

#[test]
fn cancellation_returns_the_files_although_the_requester_restarts() {
    let faults = [
        (Fault::Cancellation, 10_000, 11_000),
        (Fault::Crash(ME), 11_000, 20_000),
    ];
    assert_eq!(
        result(&one_part(Kind::Native, MINUTE_MS, &[0, 1], &faults)),
        (A, Exit::Stopped)
    );
}

#[test]
fn broken_host_gets_few_parts() {
    let setup = Setup {
        broken: Some(B),
        ..Setup::new(Kind::Native, vec![0; 300], &[0, 2, 2])
    };
    let ending = simulate(&setup, &Schedule::default(), 0);
    assert_eq!(
        (ending.record.parts_left(), ending.record.parts_failed()),
        (0, 0)
    );
    let wasted = starts(&ending)
        .iter()
        .filter(|(host, _)| *host == B)
        .count();
    assert!(
        (1..=5).contains(&wasted),
        "the broken host got {wasted} parts"
    );
}

#[test]
fn failure_that_waits_for_a_busy_host_is_reported_and_survives_the_end_of_the_task() {
    let setup = Setup {
        broken: Some(B),
        ..Setup::new(Kind::Native, vec![10 * MINUTE_MS; 2], &[0, 1, 1])
    };
    let cancelled = simulate(
        &setup,
        &Schedule(vec![(Fault::Cancellation, 30_000, 31_000)]),
        0,
    );
    let timed_out = simulate(
        &Setup {
            timeout_ms: Some(30_000),
            ..setup
        },
        &Schedule::default(),
        0,
    );
    for ending in [cancelled, timed_out] {
        let note = "another host must confirm the failure on node 2";
        assert_eq!(timeline(&ending, Stage::Retried), [note]);
        assert_eq!(
            (
                ending.record.results().count(),
                ending.record.parts_failed()
            ),
            (2, 1)
        );
    }
}

#[test]
fn failure_of_a_second_run_does_not_keep_a_retry_from_collecting_the_first() {
    let setup = Setup {
        broken: Some(B),
        ..Setup::new(Kind::Native, vec![12 * MINUTE_MS], &[0, 1, 1])
    };
    let faults = [
        (Fault::Partition(A), 10 * MINUTE_MS, 19 * MINUTE_MS),
        (
            Fault::Cancellation,
            17 * MINUTE_MS,
            17 * MINUTE_MS + SECOND_MS,
        ),
        (Fault::Retry, 25 * MINUTE_MS, 25 * MINUTE_MS + SECOND_MS),
    ];
    let ending = run(&setup, &faults);
    assert_eq!(
        (starts(&ending).len(), result(&ending)),
        (2, (A, Exit::Code(0)))
    );
}

#[test]
fn task_waits_for_its_only_host_to_wake() {
    let ending = one_part(
        Kind::Native,
        SECOND_MS,
        &[0, 1],
        &[(Fault::Suspension(A), 0, 60 * MINUTE_MS)],
    );
    assert_eq!(
        (starts(&ending).len(), ending.record.state()),
        (1, TaskState::Done)
    );
}

#[test]
fn restart_during_a_freeze_runs_nothing_until_the_thaw() {
    for (node, slots, runs) in [(A, [0, 1], 2), (ME, [0, 1], 1), (ME, [1, 0], 2)] {
        let faults = [
            (Fault::Freeze, 10_000, 200_000),
            (Fault::Crash(node), 20_000, 30_000),
        ];
        let ending = one_part(Kind::Native, MINUTE_MS, &slots, &faults);
        assert_eq!(
            (starts(&ending).len(), ending.record.state()),
            (runs, TaskState::Done)
        );
        let resumed = ending
            .record
            .timeline()
            .iter()
            .filter(|entry| entry.stage == Stage::Resumed);
        assert_eq!(
            resumed.map(|entry| entry.at.0).collect::<Vec<_>>(),
            [200_000]
        );
    }
}

#[test]
fn gang_runs_once_whenever_its_requester_restarts() {
    let setup = Setup::new(Kind::Gang, vec![3 * SECOND_MS; 2], &[0, 1, 1]);
    for crash_ms in (0..8).map(|second| second * SECOND_MS) {
        let ending = simulate(
            &setup,
            &Schedule(vec![(Fault::Crash(ME), crash_ms, crash_ms + 5_000)]),
            0,
        );
        assert_eq!(
            (starts(&ending).len(), ending.record.state()),
            (2, TaskState::Done),
            "{crash_ms}"
        );
    }
}

#[test]
fn timeout_of_a_group_returns_the_files_of_its_running_parts() {
    let setup = Setup {
        timeout_ms: Some(MINUTE_MS),
        ..Setup::new(Kind::Gang, vec![0, 60 * MINUTE_MS], &[0, 1, 1])
    };
    let ending = simulate(&setup, &Schedule::default(), 0);
    let exits: Vec<_> = ending
        .record
        .results()
        .map(|(_, result)| result.exit.clone())
        .collect();
    assert_eq!(
        (ending.record.state(), exits),
        (TaskState::Failed, vec![Exit::Code(0), Exit::Stopped])
    );
}

#[test]
fn part_that_gives_way_twenty_times_finishes_without_backing_off() {
    let displacements: Vec<_> = (1..=20)
        .map(|round| {
            let start_ms = round * 10 * SECOND_MS;
            (Fault::Displacement(A), start_ms, start_ms + 5 * SECOND_MS)
        })
        .collect();
    let ending = one_part(Kind::Native, MINUTE_MS, &[0, 1], &displacements);

    assert_eq!(result(&ending), (A, Exit::Code(0)));
    assert_eq!(starts(&ending).last(), Some(&(A, 205)));
    assert_eq!(timeline(&ending, Stage::Retried), ["node 1: gave way"; 20]);
}
