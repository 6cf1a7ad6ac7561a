use mesh30k_ledger::features::pricing::Price;
use mesh30k_ledger::types::{Hash, Uftns};
use mesh30k_types::blob::BlobRef;
use mesh30k_types::native::{Environment, EnvironmentKind};
use mesh30k_types::output::Exit;
use proptest::prelude::*;

use super::*;
use crate::record::tests::{receipt, submission};
use crate::record::{Charge, Event, FreeOrder};
use crate::schedule::recent_failures::RecentFailures;
use crate::schedule::retries::Penalty;
use crate::spec::NativeProgram;
use crate::status::PartResult;

const STEP_MS: u64 = 50;
const HOUR_MS: u64 = 3_600_000;

fn task(parts: usize) -> Submission {
    let mut task = submission();
    task.requester = NodeId(99);
    task.spec.program = Program::Native(NativeProgram::default());
    task.spec.parts = vec![task.spec.parts[0].clone(); parts];
    task
}

fn host(node: u64, slots: u32) -> Candidate {
    Candidate {
        slots,
        rate: Uftns::ZERO,
        ..crate::schedule::tests::host(node)
    }
}

/// Hosts with FIFO queues, in virtual time.
struct Pool<'a> {
    dispatcher: Dispatcher<'a>,
    record: TaskRecord,
    hosts: Vec<Candidate>,
    /// Each host's parts, with the start times of those that run.
    queues: Vec<Vec<(u32, Option<u64>)>>,
    runs: Vec<u32>,
    now_ms: u64,
}

impl<'a> Pool<'a> {
    fn new(task: &'a Submission, slots: &[u32]) -> Self {
        let record = TaskRecord::new(task);
        let hosts: Vec<_> = (0..)
            .zip(slots)
            .map(|(node, slots)| host(node, *slots))
            .collect();
        let mut dispatcher = Dispatcher::new(task, &record, NetworkKind::Private, TimeMs(0));
        dispatcher.on_survey(hosts.clone(), Coverage::default(), TimeMs(0));
        Self {
            dispatcher,
            record,
            hosts,
            queues: vec![Vec::new(); slots.len()],
            runs: vec![0; slots.len()],
            now_ms: 0,
        }
    }

    /// Runs the task to its end. `program` gives the duration and the exit code for a host and a
    /// part.
    fn run(mut self, program: impl Fn(usize, u32) -> (u64, u8)) -> Self {
        while !self.record.waiting().is_empty() {
            assert!(self.now_ms < HOUR_MS, "the task hangs");
            self.dispatch();
            self.now_ms += STEP_MS;
            for host in 0..self.hosts.len() {
                for (part, started_ms) in self.queues[host].clone() {
                    let (run_ms, code) = program(host, part);
                    if started_ms.is_some_and(|started_ms| started_ms + run_ms <= self.now_ms) {
                        self.deliver(host, part, run_ms, code);
                    }
                }
            }
        }
        self
    }

    fn action(&mut self) -> Option<(u32, Action)> {
        self.dispatcher.next_action(
            &self.record,
            &RecentFailures::default(),
            TimeMs(self.now_ms),
        )
    }

    fn dispatch(&mut self) {
        self.start_parts();
        while let Some((part, action)) = self.action() {
            match action {
                Action::Start(placement) => {
                    self.queues[placement.candidate.id.host.0 as usize].push((part, None))
                }
                Action::Withdraw(on, _) => _ = self.remove(on.host.0 as usize, part),
                Action::Accept => self.finish(part, 1),
                action => panic!("unexpected {action:?}"),
            }
        }
        self.start_parts();
    }

    fn start_parts(&mut self) {
        for ((host, queue), runs) in self.hosts.iter().zip(&mut self.queues).zip(&mut self.runs) {
            for (position, (part, started_ms)) in (0..).zip(queue) {
                if position < host.slots && started_ms.is_none() {
                    *started_ms = Some(self.now_ms);
                    *runs += 1;
                }
                let phase = if started_ms.is_some() {
                    Phase::Running
                } else {
                    Phase::Queued
                };
                self.dispatcher
                    .on_phase(*part, host.id, phase, TimeMs(self.now_ms));
            }
        }
    }

    fn remove(&mut self, host: usize, part: u32) -> u64 {
        self.queues[host].retain(|(queued, _)| *queued != part);
        self.dispatcher
            .on_attempt_ended(part, self.hosts[host].id, TimeMs(self.now_ms))
    }

    fn deliver(&mut self, host: usize, part: u32, run_ms: u64, code: u8) {
        let times_ms = (run_ms, self.remove(host, part));
        let attempt = (part, self.hosts[host].id);
        let mut recent = RecentFailures::default();
        let exit = Exit::Code(code);
        if self
            .dispatcher
            .on_result(attempt, &exit, times_ms, &mut recent, TimeMs(self.now_ms))
            == Verdict::Final
        {
            self.finish(part, code);
        }
    }

    fn finish(&mut self, part: u32, code: u8) {
        let result = PartResult {
            output: BlobRef::of(b""),
            exit: Exit::Code(code),
            run: None,
        };
        self.record
            .apply(TimeMs(self.now_ms), Event::Finished { part, result });
    }
}

#[test]
fn equal_parts_finish_within_five_percent_of_the_ideal() {
    let task = task(200);
    for slots in [[2, 2, 2], [1, 3, 4], [1, 1, 2]] {
        let pool = Pool::new(&task, &slots).run(|_, _| (1_000, 0));
        assert!(
            pool.now_ms <= 210_000 / u64::from(slots.iter().sum::<u32>()),
            "{slots:?}: {}",
            pool.now_ms
        );
        assert_eq!(pool.runs.iter().sum::<u32>(), 200);
    }
}

#[test]
fn long_part_does_not_wait_behind_another_while_a_host_idles() {
    let task = task(4);
    for other in 1..4 {
        let pool = Pool::new(&task, &[1, 1]).run(|_, part| {
            (
                if part == 0 || part == other {
                    60_000
                } else {
                    100
                },
                0,
            )
        });
        assert!(pool.now_ms < 61_000, "{other}: {}", pool.now_ms);
    }
}

#[test]
fn large_host_is_filled_before_its_first_result_despite_a_bad_input() {
    let task = task(128);
    let pool =
        Pool::new(&task, &[64, 64]).run(|_, part| if part == 0 { (100, 1) } else { (20_000, 0) });
    assert!(pool.now_ms < 24_000, "{}", pool.now_ms);
}

#[test]
fn most_bad_inputs_run_only_once() {
    let task = task(300);
    for one_in in [1, 10] {
        let pool = Pool::new(&task, &[2, 2, 2]).run(|_, part| (100, u8::from(part % one_in == 0)));
        assert_eq!(pool.record.parts_failed(), 300 / one_in);
        assert!(pool.runs.iter().sum::<u32>() <= 320, "{:?}", pool.runs);
    }
}

#[test]
fn at_most_once_part_gets_no_second_opinion() {
    let mut task = task(20);
    task.spec.options.at_most_once = true;
    let pool = Pool::new(&task, &[2, 2]).run(|host, _| (100, u8::from(host == 0)));
    assert_eq!(pool.runs.iter().sum::<u32>(), 20);
}

#[test]
fn only_a_default_memory_limit_gets_a_second_opinion() {
    for (memory_bytes, expected) in [(None, Verdict::Doubted), (Some(1), Verdict::Final)] {
        let mut task = task(2);
        let Program::Native(program) = &mut task.spec.program else {
            panic!("the task is native")
        };
        program.resources.memory_bytes = memory_bytes;
        let mut pool = Pool::new(&task, &[1, 1]);
        let mut recent = RecentFailures::default();
        let exit = Exit::OutOfMemory { limit_bytes: 1 };
        let verdict =
            pool.dispatcher
                .on_result((0, host(0, 1).id), &exit, (1, 1), &mut recent, TimeMs(1));
        assert_eq!(verdict, expected);
    }
}

#[test]
fn part_that_was_moved_to_a_host_in_setup_moves_back() {
    let task = task(3);
    let mut pool = Pool::new(&task, &[1]);
    let ready = host(0, 1);
    let building = host(1, 1);
    pool.dispatch();
    pool.deliver(0, 0, 0, 0);
    pool.dispatch();
    pool.now_ms = 2_000;
    pool.dispatcher.on_survey(
        vec![ready, building],
        Coverage::default(),
        TimeMs(pool.now_ms),
    );
    assert_eq!(
        pool.action(),
        Some((2, Action::Withdraw(ready.id, Withdrawal::Full)))
    );
    pool.remove(0, 2);
    assert!(
        matches!(pool.action(), Some((2, Action::Start(placement))) if placement.candidate.id == building.id)
    );
    pool.deliver(0, 1, 2_000, 0);
    pool.now_ms = 8_000;
    assert_eq!(
        pool.action(),
        Some((2, Action::Withdraw(building.id, Withdrawal::SlowStart)))
    );
}

#[test]
fn declined_part_fails_alone() {
    let task = task(2);
    let mut pool = Pool::new(&task, &[1]);
    pool.dispatch();
    pool.remove(0, 0);
    let failure = Failure::declined("too large");
    pool.dispatcher
        .on_failure(
            (0, host(0, 1).id),
            (Penalty::PartDeclined, failure.clone()),
            0,
            TimeMs(0),
        )
        .unwrap();
    assert_eq!(pool.action(), Some((0, Action::Fail(failure))));
    assert!(pool.dispatcher.usable(1).next().is_some());
}

#[test]
fn part_leaves_a_silent_host_only_for_another_host() {
    let task = task(1);
    let mut pool = Pool::new(&task, &[1]);
    let on = host(0, 1).id;
    pool.dispatch();
    pool.now_ms = HOUR_MS;
    pool.dispatcher
        .on_phase(0, on, Phase::Silent, TimeMs(HOUR_MS));
    assert_eq!(pool.action(), None);
    assert_eq!(
        pool.dispatcher.progress(&pool.record, TimeMs(HOUR_MS)),
        Progress::Silent([on.host].into())
    );
    pool.dispatcher
        .on_survey(vec![host(1, 1)], Coverage::default(), TimeMs(pool.now_ms));
    assert!(
        matches!(pool.action(), Some((0, Action::Replace(placement))) if placement.candidate == host(1, 1))
    );
    assert_eq!(pool.action(), None, "the silent run continues");
}

#[test]
fn resumed_part_waits_for_a_host_that_the_first_survey_misses() {
    let task = task(1);
    let mut pool = Pool::new(&task, &[]);
    let earlier = Candidate {
        queued: 50,
        ..host(1, 1)
    };
    pool.record.apply(
        TimeMs(0),
        Event::Placed {
            part: 0,
            on: earlier.id,
            work: Hash::ZERO,
            attempt: 0,
            free: None,
            detail: String::new(),
            choice: None,
        },
    );
    pool.dispatcher = Dispatcher::new(&task, &pool.record, NetworkKind::Private, TimeMs(0));
    pool.dispatcher
        .on_survey(vec![host(0, 1)], Coverage::default(), TimeMs(pool.now_ms));
    assert_eq!(pool.action(), None);
    pool.dispatcher.on_survey(
        vec![host(0, 1), earlier],
        Coverage::default(),
        TimeMs(pool.now_ms),
    );
    assert!(
        matches!(pool.action(), Some((0, Action::Start(placement))) if placement.candidate == earlier)
    );
}

#[test]
fn free_run_is_resumed_on_a_host_that_makes_no_offer() {
    let task = task(1);
    let mut pool = Pool::new(&task, &[]);
    let on = host(1, 1).id;
    let free = Some(FreeOrder::default());
    let placed = Event::Placed {
        part: 0,
        on,
        work: Hash::ZERO,
        attempt: 77,
        free,
        detail: String::new(),
        choice: None,
    };
    pool.record.apply(TimeMs(0), placed);
    assert_eq!(pool.record.run_id(0, on, Hash::ZERO).attempt, 77);
    pool.dispatcher = Dispatcher::new(&task, &pool.record, NetworkKind::Private, TimeMs(0));
    pool.dispatcher
        .on_survey(vec![host(0, 1)], Coverage::default(), TimeMs(pool.now_ms));
    assert!(matches!(pool.action(), Some((0, Action::Resume(resumed, _))) if resumed == on));
    for (phase, expected) in [
        (Phase::Running, None),
        (
            Phase::Queued,
            Some((0, Action::Withdraw(on, Withdrawal::NoOffer))),
        ),
    ] {
        pool.dispatcher.on_phase(0, on, phase, TimeMs(pool.now_ms));
        pool.now_ms += HOUR_MS;
        assert_eq!(pool.action(), expected);
    }
}

#[test]
fn only_a_private_mesh_waits_for_an_absent_host_without_limit() {
    let task = task(1);
    let record = TaskRecord::new(&task);
    let is_stuck = |kind, has_absent_host: bool, at_ms| {
        let mut dispatcher = Dispatcher::new(&task, &record, kind, TimeMs(0));
        let coverage = Coverage {
            has_absent_host,
            is_forbidden: !has_absent_host,
            ..Coverage::default()
        };
        dispatcher.on_survey(Vec::new(), coverage, TimeMs(0));
        matches!(
            dispatcher.progress(&record, TimeMs(at_ms)),
            Progress::Stuck(_)
        )
    };
    assert!(!is_stuck(NetworkKind::Private, true, HOUR_MS));
    assert!(is_stuck(NetworkKind::Public, true, HOUR_MS));
    assert!(is_stuck(NetworkKind::Private, false, 0));
}

/// Returns the result of a survey in which `host` runs another minor release.
fn with_incompatible(host: NodeId) -> Coverage {
    let refusal = Failure::incompatible("update that machine");
    Coverage {
        obstacle: Some(refusal.clone()),
        refusals: vec![(host, refusal)],
        has_absent_host: true,
        ..Coverage::default()
    }
}

#[test]
fn task_on_a_public_network_waits_for_the_update_of_its_only_host() {
    let task = task(1);
    let record = TaskRecord::new(&task);
    let mut dispatcher = Dispatcher::new(&task, &record, NetworkKind::Public, TimeMs(0));
    dispatcher.on_survey(Vec::new(), with_incompatible(NodeId(1)), TimeMs(0));
    assert_eq!(
        dispatcher.progress(&record, TimeMs(HOUR_MS)),
        Progress::Waiting(Failure::incompatible("update that machine"))
    );
}

#[test]
fn part_leaves_a_host_of_another_release_unless_it_was_prepaid() {
    let task = task(1);
    let receipt = receipt();
    let earlier = host(receipt.report.host.0, 1).id;
    let mut pool = Pool::new(&task, &[]);
    let action_after_an_hour = |record: &TaskRecord| {
        let mut dispatcher = Dispatcher::new(&task, record, NetworkKind::Public, TimeMs(0));
        dispatcher.on_survey(
            vec![host(77, 1)],
            with_incompatible(earlier.host),
            TimeMs(0),
        );
        dispatcher.next_action(record, &RecentFailures::default(), TimeMs(HOUR_MS))
    };

    let placed = Event::Placed {
        part: 0,
        on: earlier,
        work: Hash::ZERO,
        attempt: 0,
        free: None,
        detail: String::new(),
        choice: None,
    };
    pool.record.apply(TimeMs(0), placed);
    let abandon = Action::Abandon(earlier);
    assert_eq!(action_after_an_hour(&pool.record), Some((0, abandon)));

    let charge = Charge {
        part: 0,
        attempt: 0,
        receipt,
        expected: Price::default(),
        cost_max: receipt.report.price,
        saving_ug: 0,
        is_prepaid: true,
    };
    pool.record
        .apply(TimeMs(0), Event::Charged(Box::new(charge)));
    assert_eq!(action_after_an_hour(&pool.record), None);
}

#[test]
fn single_task_outlasts_a_reboot_unless_its_caller_cannot() {
    for (fail_if_frozen, at_most_once) in [(false, false), (true, false), (false, true)] {
        let mut task = submission();
        task.spec.parts.truncate(1);
        task.spec.options.fail_if_frozen = fail_if_frozen;
        task.spec.options.at_most_once = at_most_once;
        let mut pool = Pool::new(&task, &[]);
        let progress = pool.dispatcher.progress(&pool.record, TimeMs(HOUR_MS));
        assert_eq!(
            matches!(progress, Progress::Stuck(_)),
            fail_if_frozen || at_most_once,
            "{progress:?}"
        );
    }
}

#[test]
fn only_a_private_mesh_believes_a_reported_run_time() {
    let task = task(2);
    let record = TaskRecord::new(&task);
    let boaster = host(2, 1);
    let faster = host(3, 1);
    for (kind, expected) in [
        (NetworkKind::Private, boaster),
        (NetworkKind::Public, faster),
    ] {
        let mut dispatcher = Dispatcher::new(&task, &record, kind, TimeMs(0));
        dispatcher.on_survey(vec![boaster, faster], Coverage::default(), TimeMs(0));
        let mut recent = RecentFailures::default();
        dispatcher.on_result(
            (0, boaster.id),
            &Exit::Code(0),
            (1, 10_000),
            &mut recent,
            TimeMs(0),
        );
        dispatcher.on_result(
            (1, faster.id),
            &Exit::Code(0),
            (1_000, 1_000),
            &mut recent,
            TimeMs(0),
        );
        let chosen = dispatcher
            .scheduler
            .choose(0, 0, |_| true, TimeMs(0))
            .unwrap();
        assert_eq!(chosen.candidate.id, expected.id);
    }
}

#[test]
fn task_waits_for_a_thaw_unless_its_caller_cannot() {
    let freeze = Failure::frozen("drill");
    let mut task = task(1);
    let record = TaskRecord::new(&task);
    let frozen = Coverage {
        freeze: Some(freeze.clone()),
        is_forbidden: true,
        ..Coverage::default()
    };
    let mut dispatcher = Dispatcher::new(&task, &record, NetworkKind::Public, TimeMs(0));
    dispatcher.on_survey(Vec::new(), frozen.clone(), TimeMs(0));
    assert_eq!(
        dispatcher.progress(&record, TimeMs(HOUR_MS)),
        Progress::Frozen(freeze.clone())
    );
    dispatcher.on_survey(Vec::new(), Coverage::default(), TimeMs(0));
    assert_eq!(
        dispatcher.progress(&record, TimeMs(HOUR_MS)),
        Progress::Working
    );

    task.spec.options.fail_if_frozen = true;
    let mut dispatcher = Dispatcher::new(&task, &record, NetworkKind::Public, TimeMs(0));
    dispatcher.on_survey(Vec::new(), frozen, TimeMs(0));
    assert_eq!(
        dispatcher.progress(&record, TimeMs(0)),
        Progress::Stuck(freeze)
    );
}

#[test]
fn only_a_part_that_has_not_started_leaves_a_frozen_host() {
    let task = task(1);
    let mut pool = Pool::new(&task, &[1]);
    let on = pool.hosts[0].id;
    pool.dispatch();
    pool.dispatcher
        .on_survey(vec![host(1, 1)], Coverage::default(), TimeMs(pool.now_ms));
    pool.dispatcher
        .on_freeze(0, on, Some(&Failure::frozen("drill")), TimeMs(10));
    pool.now_ms = HOUR_MS;
    for phase in [Phase::Running, Phase::Silent, Phase::Queued] {
        pool.dispatcher.on_phase(0, on, phase, TimeMs(10));
        assert_eq!(
            pool.action(),
            (phase == Phase::Queued).then_some((0, Action::Withdraw(on, Withdrawal::Frozen)))
        );
    }
    pool.dispatcher.on_freeze(0, on, None, TimeMs(HOUR_MS));
    assert_eq!(pool.remove(0, 0), 10, "frozen time makes no host look slow");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    #[test]
    fn broken_hosts_get_few_parts_and_fail_none(
        slots in prop::collection::vec(1..64_u32, 2..4),
        failure_ms in 1..2_500_u64,
        success_ms in 1..500_u64,
    ) {
        let task = task(300);
        let pool = Pool::new(&task, &slots).run(|host, _| if host == 0 { (failure_ms, 127) } else { (success_ms, 0) });
        prop_assert_eq!(pool.record.parts_failed(), 0);
        prop_assert!(pool.runs[0] <= 5);
    }
}

#[test]
fn stopped_part_moves_or_waits_and_never_fails() {
    let task = task(1);
    let mut pool = Pool::new(&task, &[1, 1]);
    let stopped = Failure::preempted("stopped");
    for _ in 0..10 {
        let mut tried = BTreeSet::new();
        let now = TimeMs(pool.now_ms);
        while let Some((part, Action::Start(placement))) = pool.action() {
            let on = placement.candidate.id;
            assert!(tried.insert(on));
            pool.dispatcher.on_attempt_ended(part, on, now);
            let penalty = pool.dispatcher.penalty(on, stopped.code, now);
            pool.dispatcher
                .on_failure((part, on), (penalty, stopped.clone()), 0, now)
                .unwrap();
        }
        assert_eq!(tried.len(), 2);
        assert!(
            pool.dispatcher.is_placed(&pool.record),
            "later tasks wait behind the stopped one"
        );
        pool.now_ms += HOUR_MS;
        assert_eq!(
            pool.dispatcher.progress(&pool.record, TimeMs(pool.now_ms)),
            Progress::Waiting(stopped.clone())
        );
    }
}

#[test]
fn reason_stays_while_a_busy_host_keeps_refusing() {
    let task = task(1);
    let mut pool = Pool::new(&task, &[1]);
    let busy = Failure::busy("all slots are in use");
    let on = pool.hosts[0].id;
    while pool.now_ms < 60_000 {
        pool.now_ms += STEP_MS;
        let now = TimeMs(pool.now_ms);
        if pool.action().is_some() {
            pool.remove(0, 0);
            let penalty = pool.dispatcher.penalty(on, busy.code, now);
            pool.dispatcher
                .on_failure((0, on), (penalty, busy.clone()), 0, now)
                .unwrap();
        }
        let progress = pool.dispatcher.progress(&pool.record, now);
        assert!(
            pool.now_ms < 2_000 || progress == Progress::Waiting(busy.clone()),
            "{progress:?} at {now:?}"
        );
    }
}

/// Returns a host whose slots are all taken, `displaceable` of them by jobs that would give way.
fn full_host(node: u64, slots: u32, displaceable: u32) -> Candidate {
    Candidate {
        queued: slots,
        displaceable,
        ..host(node, slots)
    }
}

/// Returns the host of each part that starts now.
fn placements(pool: &mut Pool<'_>) -> Vec<u64> {
    let host_of = |(_, action)| match action {
        Action::Start(placement) => placement.candidate.id.host.0,
        other => panic!("unexpected {other:?}"),
    };
    std::iter::from_fn(|| pool.action()).map(host_of).collect()
}

#[test]
fn parts_displace_only_as_many_jobs_as_free_slots_are_missing() {
    for (parts, displacing) in [(1, 0), (2, 0), (3, 1), (4, 2)] {
        let task = task(parts);
        let mut pool = Pool::new(&task, &[]);
        let distant = Candidate {
            latency_ms: 300,
            ..host(2, 2)
        };
        let hosts = vec![full_host(0, 4, 0), full_host(1, 4, 4), distant];
        pool.dispatcher
            .on_survey(hosts, Coverage::default(), TimeMs(pool.now_ms));

        let hosts = placements(&mut pool);
        let count = |node| hosts.iter().filter(|host| **host == node).count();
        assert_eq!(
            [count(0), count(1), count(2)],
            [0, displacing, parts - displacing]
        );
    }
}

#[test]
fn queued_part_moves_once_to_a_host_that_makes_room() {
    let task = task(1);
    let mut pool = Pool::new(&task, &[]);
    let [first, second] = [0, 1].map(|node| host(node, 1).id);
    pool.dispatcher.on_survey(
        vec![full_host(0, 1, 0)],
        Coverage::default(),
        TimeMs(pool.now_ms),
    );
    assert_eq!(placements(&mut pool), [0]);
    pool.dispatcher.on_phase(0, first, Phase::Queued, TimeMs(0));

    let with_part = |node| Candidate {
        queued: 2,
        ..host(node, 1)
    };
    pool.now_ms = 5_000;
    pool.dispatcher.on_survey(
        vec![with_part(0), full_host(1, 1, 1)],
        Coverage::default(),
        TimeMs(pool.now_ms),
    );
    assert_eq!(
        pool.action(),
        Some((0, Action::Withdraw(first, Withdrawal::Displacement)))
    );
    pool.dispatcher.on_attempt_ended(0, first, TimeMs(5_000));
    assert_eq!(placements(&mut pool), [1]);
    pool.dispatcher
        .on_phase(0, second, Phase::Queued, TimeMs(5_000));

    // The job that gives way may take a minute to save its checkpoint.
    pool.now_ms = 65_000;
    let hosts = vec![with_part(1), full_host(2, 1, 1), host(3, 1)];
    pool.dispatcher
        .on_survey(hosts, Coverage::default(), TimeMs(pool.now_ms));
    assert_eq!(pool.action(), None);
}

/// Returns the result of a survey in which `node` is connected, but does not answer.
fn with_silent(node: u64) -> Coverage {
    Coverage {
        silent: vec![host(node, 1).id],
        has_absent_host: true,
        ..Coverage::default()
    }
}

#[test]
fn failure_waits_a_minute_for_a_host_that_has_never_answered() {
    let task = task(2);
    let mut pool = Pool::new(&task, &[2]);
    let survey = |pool: &mut Pool<'_>, now_ms| {
        pool.now_ms = now_ms;
        let hosts = pool.hosts.clone();
        pool.dispatcher
            .on_survey(hosts, with_silent(1), TimeMs(now_ms));
    };
    survey(&mut pool, 0);
    pool.dispatch();
    pool.deliver(0, 0, 0, 1);
    pool.deliver(0, 1, 0, 1);

    survey(&mut pool, ABSENCE_MAX_MS - 1);
    assert_eq!(pool.action(), None);
    assert_eq!(
        pool.dispatcher.progress(&pool.record, TimeMs(pool.now_ms)),
        Progress::Unconfirmed([NodeId(1)].into())
    );
    survey(&mut pool, ABSENCE_MAX_MS);
    assert_eq!(pool.action(), Some((0, Action::Accept)));
}

#[test]
fn failure_does_not_wait_for_a_host_that_drains_or_for_endless_surveys() {
    let draining = Coverage {
        refusals: vec![(NodeId(1), Failure::draining("maintenance"))],
        ..Coverage::default()
    };
    let partial = Coverage {
        is_partial: true,
        ..Coverage::default()
    };
    let task = task(2);
    for (coverage, now_ms) in [(draining, 1), (partial, ABSENCE_MAX_MS)] {
        let mut pool = Pool::new(&task, &[2, 1]);
        for at in [TimeMs(0), TimeMs(now_ms)] {
            pool.dispatcher
                .on_survey(vec![host(0, 2)], coverage.clone(), at);
        }
        pool.dispatch();
        pool.deliver(0, 0, 0, 1);
        assert_eq!(pool.record.parts_failed(), 1);
    }
}

#[test]
fn part_that_one_host_declines_waits_for_a_silent_one() {
    let task = task(2);
    let mut pool = Pool::new(&task, &[1]);
    let on = pool.hosts[0];
    pool.dispatcher
        .on_survey(vec![on], with_silent(1), TimeMs(0));
    pool.dispatch();
    pool.remove(0, 0);
    let declined = (Penalty::PartDeclined, Failure::declined("too large"));
    pool.dispatcher
        .on_failure((0, on.id), declined, 0, TimeMs(0))
        .unwrap();
    assert_eq!(pool.action(), None);
}

#[test]
fn part_stays_on_a_building_host_that_misses_a_survey() {
    let mut task = task(1);
    task.spec.program = Program::Native(NativeProgram {
        environment: Some(Environment {
            kind: EnvironmentKind::Conda,
            platform: String::new(),
            lock: BlobRef::of(b""),
            wheels: None,
            glibc_minor: None,
        }),
        ..NativeProgram::default()
    });
    let mut pool = Pool::new(&task, &[1]);
    let on = pool.hosts[0].id;
    assert_eq!(placements(&mut pool), [0]);
    pool.dispatcher.on_phase(0, on, Phase::Queued, TimeMs(0));

    let withdrawal = Some((0, Action::Withdraw(on, Withdrawal::NoOffer)));
    for (now_ms, expected) in [(10_000, None), (10_000 + ABSENCE_MAX_MS, withdrawal)] {
        pool.now_ms = now_ms;
        pool.dispatcher
            .on_survey(vec![host(1, 1)], with_silent(0), TimeMs(now_ms));
        assert_eq!(pool.action(), expected);
    }
}

#[test]
fn task_at_its_running_limit_lets_later_tasks_start() {
    let mut task = task(10);
    task.spec.options.max_running = Some(std::num::NonZeroU32::MIN);
    let mut pool = Pool::new(&task, &[4]);
    pool.dispatch();
    assert_eq!(pool.runs, [1]);
    assert!(pool.dispatcher.is_placed(&pool.record));
}
