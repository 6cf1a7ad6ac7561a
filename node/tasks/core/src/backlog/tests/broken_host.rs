//! Single tasks with their dispatchers on two hosts, in virtual time.

use mesh30k_types::output::Exit;

use super::*;
use crate::dispatch::{self, Dispatcher, Verdict};
use crate::record::TaskRecord;

const STEP_MS: u64 = 50;
const SLOTS: usize = 8;

#[derive(Debug, Default)]
struct Totals {
    runs: [u64; 2],
    ended: u64,
    failed: u64,
    elapsed_ms: u64,
}

/// Submits a task every `gap_ms`. Each host has a run time and an exit code. Host 1 is full until
/// `full_ms`.
fn simulate(count: u64, gap_ms: u64, programs: [(u64, u8); 2], full_ms: u64) -> Totals {
    let mut task = submission();
    task.spec.program = Program::Native(NativeProgram::default());
    task.spec.parts.truncate(1);
    let record = TaskRecord::new(&task);
    let mut recent = RecentFailures::default();
    let mut requester = Requester::new([], |_| Hosts::Free {
        ranked: vec![host(0), host(1)],
        load: HostLoad::HasRoom,
        lags_ms: BTreeMap::new(),
        displaceable: Displaceable::default(),
    });
    let mut arrivals = (0..count).peekable();
    let mut drivers = BTreeMap::new();
    // Each host's tasks, with the time that they have run.
    let mut queues: [Vec<(u64, u64)>; 2] = [Vec::new(), Vec::new()];
    let mut totals = Totals::default();
    while totals.ended < count {
        let now = requester.now;
        assert!(now.0 < 500_000, "the queue hangs: {totals:?}");
        while let Some(sequence) = arrivals.next_if(|sequence| sequence * gap_ms <= now.0) {
            requester
                .backlog
                .push(entry(sequence, Class::of(&task)), now);
        }
        let slots = [SLOTS, if now.0 < full_ms { 0 } else { SLOTS }];
        for (node, queue) in queues.iter().enumerate() {
            (queue.len()..slots[node]).for_each(|_| requester.grant(node as u64));
        }
        for (sequence, turn) in std::mem::take(&mut requester.started) {
            let Turn::Granted { on, .. } = turn else {
                panic!("unexpected {turn:?}")
            };
            let mut dispatcher = Dispatcher::new(&task, &record, NetworkKind::Private, now);
            dispatcher.share_probation(requester.backlog.probation_of(sequence).unwrap());
            dispatcher.on_granted(on);
            dispatcher.on_survey(
                vec![offer(0, false), offer(1, now.0 < full_ms)],
                Coverage::default(),
                now,
            );
            drivers.insert(sequence, dispatcher);
        }
        let mut ended = Vec::new();
        for (sequence, dispatcher) in &mut drivers {
            match dispatcher.next_action(&record, &recent, now) {
                Some((_, dispatch::Action::Start(to))) => {
                    queues[to.candidate.id.host.0 as usize].push((*sequence, 0))
                }
                Some((_, dispatch::Action::Accept)) => ended.push((*sequence, 1)),
                other => assert_eq!(other, None),
            }
        }
        for (node, (run_ms, code)) in programs.into_iter().enumerate() {
            let on = host(node as u64);
            queues[node]
                .iter_mut()
                .take(slots[node])
                .for_each(|(_, ran_ms)| *ran_ms += STEP_MS);
            for (sequence, _) in queues[node].extract_if(.., |(_, ran_ms)| *ran_ms >= run_ms) {
                totals.runs[node] += 1;
                let dispatcher = drivers.get_mut(&sequence).unwrap();
                let times_ms = (run_ms, dispatcher.on_attempt_ended(0, on, now));
                let verdict =
                    dispatcher.on_result((0, on), &Exit::Code(code), times_ms, &mut recent, now);
                ended.extend((verdict == Verdict::Final).then_some((sequence, code)));
            }
        }
        for (sequence, code) in ended {
            drivers.remove(&sequence);
            requester.backlog.on_ended(sequence);
            totals.ended += 1;
            totals.failed += u64::from(code != 0);
        }
        requester.advance(STEP_MS);
    }
    Totals {
        elapsed_ms: requester.now.0,
        ..totals
    }
}

fn offer(node: u64, is_full: bool) -> Candidate {
    let slots = SLOTS as u32;
    let queued = if is_full { slots } else { 0 };
    Candidate {
        id: host(node),
        slots,
        queued,
        rate: Uftns::ZERO,
        ..crate::schedule::tests::host(node)
    }
}

#[test]
fn broken_host_gets_few_tasks_and_fails_only_a_lone_one() {
    for (gap_ms, full_ms) in [(0, 0), (0, 60_000), (100, 0), (500, 0), (500, 60_000)] {
        let totals = simulate(300, gap_ms, [(50, 127), (1_000, 0)], full_ms);
        assert!(
            totals.runs[0] <= 5 && totals.failed == u64::from(gap_ms > 0),
            "{gap_ms}, {full_ms}: {totals:?}"
        );
    }
}

#[test]
fn lone_failing_tasks_run_once() {
    let totals = simulate(10, 1_000, [(50, 1); 2], 0);
    assert_eq!(totals.runs.iter().sum::<u64>(), 10);
}

#[test]
fn queue_that_fails_everywhere_keeps_its_speed() {
    let good = simulate(300, 0, [(500, 0); 2], 0);
    let bad = simulate(300, 0, [(500, 1); 2], 0);
    assert!(
        bad.runs.iter().sum::<u64>() <= 320 && bad.elapsed_ms <= good.elapsed_ms * 11 / 10,
        "{bad:?}, {good:?}"
    );
}

#[test]
fn few_failures_do_not_wait_for_a_full_host() {
    let totals = simulate(2, 0, [(50, 1); 2], u64::MAX);
    assert!(totals.elapsed_ms < 11_000, "{totals:?}");
}
