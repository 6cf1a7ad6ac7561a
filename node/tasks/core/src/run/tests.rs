//! The host's table and a link, driven by hand: limits, retention, overtaken messages and the start
//! of a gang.

use mesh30k_ledger::types::{AccountId, Hash, Height, NodeId, TimeMs, Uftns};
use mesh30k_payments::{Credit, CreditLimits, Income};
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::failure::FailureCode;
use mesh30k_types::time::MeshTimeUs;

use crate::order::{IN_PROGRESS_MAX, RunId};
use crate::run::host::limits::{FREE_RUNS_MAX, PLACE_BYTES, RUNS_PER_FREE_PLACE};
use crate::run::host::{ORPHAN_MS, UNWANTED_MS};
use crate::run::*;

const NODE: NodeId = NodeId(1);
const LIMITS: Limits = Limits {
    result_bytes: 1_000_000,
    sandbox_slots: 1,
};
const FREE: Terms = Terms {
    billing: Billing::Free,
    token: None,
    argument_bytes: 0,
    is_held: false,
};
const ACCOUNT: AccountId = AccountId([1; 20]);
/// An account may owe one result.
const PRICE: Uftns = CreditLimits::PUBLIC.borrowed;
const PAID: Terms = Terms {
    billing: Billing::Paid {
        account: ACCOUNT,
        limit: PRICE,
        is_job: false,
    },
    ..FREE
};
const PATIENT: Patience = Patience {
    base_ms: 60_000,
    on_silence: OnSilence::Wait,
    is_urgent: false,
    is_repeatable: false,
    is_awaited: false,
};
const PLAN: Plan = Plan {
    limit: None,
    order_bytes: 1_000,
    variable_bytes: 0,
    patience: PATIENT,
    pace: None,
    suspended_with: None,
};

fn id(part: usize) -> RunId {
    RunId {
        task: Hash::ZERO,
        part: part.try_into().unwrap(),
        attempt: 0,
        work: Hash::ZERO,
    }
}

/// A table with the requester's side of the conversation.
struct Table {
    runs: HostRuns<()>,
    from: NodeId,
    session: Session,
    sequence: u64,
    now: TimeMs,
}

impl Table {
    fn with_runs(parts: usize) -> Self {
        let mut table = Self {
            runs: HostRuns::new(0, Credit::new(CreditLimits::PUBLIC, Height(0))),
            from: NODE,
            session: Session(1),
            sequence: 0,
            now: TimeMs(0),
        };
        assert!((0..parts).all(|part| table.order(part, FREE)));
        table
    }

    fn send(&mut self, part: usize, command: Command<Terms>) -> bool {
        self.sequence += 1;
        let batch = Commands {
            session: self.session,
            sequence: self.sequence,
            commands: vec![(id(part), command)],
        };
        self.apply(batch).unwrap().refusals.is_empty()
    }

    fn apply(&mut self, batch: Commands<Terms>) -> Result<Applied, Superseded> {
        self.runs.on_commands(
            self.from,
            batch.map(|_, terms| Ok(Admitted { order: (), terms })),
            LIMITS,
            self.now,
        )
    }

    fn order(&mut self, part: usize, terms: Terms) -> bool {
        self.send(part, Command::Order(terms))
    }

    fn event(&mut self, part: usize, event: RunEvent) {
        self.runs.on_event(
            self.runs.find(self.from, id(part)).unwrap(),
            event,
            self.now,
        );
    }

    fn finish(&mut self, part: usize, output_bytes: u64) {
        self.event(
            part,
            RunEvent::Finished {
                output_bytes,
                price: PRICE,
            },
        );
    }

    fn has(&self, part: usize) -> bool {
        self.runs.find(NODE, id(part)).is_some()
    }

    /// Lets time pass while the requester watches.
    fn watch_for(&mut self, span_ms: u64) {
        for _ in 0..span_ms / 10_000 {
            self.now = self.now.plus_ms(10_000);
            self.runs
                .on_watch(self.from, &self.watch(), self.now)
                .unwrap();
            self.runs.sweep(self.now);
        }
    }

    /// Answers a link's requests until it waits. Returns their number.
    fn serve(&mut self, link: &mut Link<RunRef>) -> usize {
        let mut requests = 0;
        self.now = self.now.plus_ms(100);
        while let Some((request, _)) = link.next_request(self.now) {
            requests += 1;
            match request {
                Request::Commands(batch) => {
                    let applied = self.apply(batch.map(|_, ()| Terms {
                        is_held: true,
                        ..FREE
                    }));
                    link.on_applied(Ok(applied), self.now);
                }
                Request::Watch(watch) => {
                    link.on_changes(Ok(self.runs.changes(NODE, &watch, self.now)), self.now)
                }
                Request::StartTimes(times) => {
                    self.runs.on_start_times(NODE, times);
                    link.on_start_times_sent(true, self.now);
                }
            }
        }
        requests
    }

    fn watch(&self) -> Watch {
        Watch {
            session: self.session,
            after: None,
            hold_ms: 0,
            bytes_max: u32::MAX,
        }
    }

    /// Returns the parts whose outputs the requester can get.
    fn delivered(&mut self) -> Vec<u32> {
        let changes = self.runs.changes(NODE, &self.watch(), self.now).unwrap();
        let reports = changes.reports.iter();
        let finished = reports.filter(|report| matches!(report.status, Status::Finished(_)));
        finished.map(|report| report.run.part).collect()
    }

    fn actions(&mut self) -> Vec<HostAction<()>> {
        std::iter::from_fn(|| self.runs.next_action())
            .map(|(_, action)| action)
            .collect()
    }
}

#[test]
fn order_that_its_release_has_overtaken_starts_nothing() {
    let mut table = Table::with_runs(0);
    let order = |session| Commands {
        session,
        sequence: 1,
        commands: vec![(id(0), Command::Order(FREE))],
    };
    table.sequence = 1;
    table.send(0, Command::Release);
    table.apply(order(table.session)).unwrap();
    assert_eq!(
        table.apply(order(Session(0))),
        Err(Superseded(table.session))
    );
    assert_eq!(table.actions(), []);
}

#[test]
fn link_overtakes_a_session_from_before_its_clock_was_set_back() {
    let mut table = Table::with_runs(0);
    table.session = Session(900);
    table.order(0, FREE);
    let mut link = Link::new(Session(5), table.now);
    link.resume(id(0), PLAN, 0, table.now);
    table.serve(&mut link);
    table.serve(&mut link);
    assert_eq!(link.view(id(0)).unwrap().phase, Phase::Queued);
}

#[test]
fn many_runs_need_few_requests() {
    let mut table = Table::with_runs(0);
    let mut link = Link::new(table.session, table.now);
    for part in 0..200 {
        link.order(id(part), PLAN, table.now);
    }
    assert_eq!(
        table.serve(&mut link),
        3,
        "one batch, one answered watch, and one that waits"
    );
    assert!((0..200).all(|part| link.view(id(part)).unwrap().phase == Phase::Queued));
}

#[test]
fn request_after_a_timeout_carries_a_single_order() {
    let mut link = Link::<()>::new(Session(1), TimeMs(0));
    for part in 0..3 {
        link.order(id(part), PLAN, TimeMs(0));
    }
    for (now_ms, orders) in [(0, 3), (10_000, 1)] {
        let Some((Request::Commands(batch), _)) = link.next_request(TimeMs(now_ms)) else {
            panic!("no batch")
        };
        assert_eq!(batch.commands.len(), orders);
        link.on_applied(Err(CallError::Unreachable(String::new())), TimeMs(now_ms));
    }
}

#[test]
fn held_run_gets_one_start_time_and_reports_its_start_with_its_result() {
    let mut table = Table::with_runs(0);
    let mut link = Link::new(table.session, table.now);
    link.order(id(0), PLAN, table.now);
    table.serve(&mut link);
    table.event(0, RunEvent::Running);
    table.event(0, RunEvent::Ready);
    table.serve(&mut link);
    assert_eq!(link.view(id(0)).unwrap().phase, Phase::Ready);
    for at_us in [500, 600] {
        link.command(id(0), RunCommand::StartAt(MeshTimeUs(at_us)), table.now);
        table.serve(&mut link);
    }
    assert_eq!(
        table.actions(),
        [
            HostAction::Execute(()),
            HostAction::Schedule(MeshTimeUs(500))
        ]
    );
    let start = Started {
        error_us: 20,
        clock_bound_us: None,
    };
    table.event(0, RunEvent::Started(start));
    table.finish(0, 1);
    table.serve(&mut link);
    let view = link.view(id(0)).unwrap();
    assert_eq!((view.phase, view.start), (Phase::Collecting, Some(start)));
}

#[test]
fn held_run_that_has_failed_is_not_ready_and_takes_no_start_time() {
    let mut table = Table::with_runs(0);
    let mut link = Link::new(table.session, table.now);
    link.order(id(0), PLAN, table.now);
    table.serve(&mut link);
    let frozen = RunEvent::Failed(mesh30k_types::failure::Failure::frozen(""));
    let run = table.runs.find(NODE, id(0)).unwrap();
    for event in [RunEvent::Running, RunEvent::Ready, frozen, RunEvent::Ready] {
        table.runs.on_event(run, event, table.now);
    }
    link.command(id(0), RunCommand::StartAt(MeshTimeUs(500)), table.now);
    table.serve(&mut link);
    assert!(matches!(
        link.view(id(0)).unwrap().outcome,
        Some(Outcome::Failed(_))
    ));
    assert!(
        !table
            .actions()
            .contains(&HostAction::Schedule(MeshTimeUs(500)))
    );
}

#[test]
fn release_that_overtakes_its_order_stops_only_that_attempt() {
    let mut table = Table::with_runs(0);
    table.send(0, Command::Release);
    let commands = vec![(
        RunId {
            attempt: 1,
            ..id(0)
        },
        Command::Order(FREE),
    )];
    table
        .apply(Commands {
            session: table.session,
            sequence: 2,
            commands,
        })
        .unwrap();
    table.sequence = 2;
    table.send(0, Command::Release);
    assert_eq!(table.actions(), [HostAction::Execute(())]);
}

#[test]
fn kept_run_does_not_hold_its_order() {
    let order = std::rc::Rc::new(());
    let mut runs = HostRuns::new(0, Credit::new(CreditLimits::PUBLIC, Height(0)));
    for sequence in 1..=2 {
        let commands = vec![(
            id(0),
            Command::Order(Ok(Admitted {
                order: order.clone(),
                terms: FREE,
            })),
        )];
        runs.on_commands(
            NODE,
            Commands {
                session: Session(1),
                sequence,
                commands,
            },
            LIMITS,
            TimeMs(0),
        )
        .unwrap();
    }
    runs.on_event(
        runs.find(NODE, id(0)).unwrap(),
        RunEvent::Finished {
            output_bytes: 1,
            price: Uftns::ZERO,
        },
        TimeMs(0),
    );
    while runs.next_action().is_some() {}
    assert!(runs.find(NODE, id(0)).is_some());
    assert_eq!(
        std::rc::Rc::strong_count(&order),
        1,
        "an order has arguments and secrets"
    );
}

#[test]
fn held_run_without_a_start_time_does_not_outlast_its_requester() {
    let mut table = Table::with_runs(1);
    table.order(
        1,
        Terms {
            is_held: true,
            ..FREE
        },
    );
    table.watch_for(ORPHAN_MS);
    assert!(table.has(1));
    table.runs.sweep(table.now.plus_ms(60_000));
    assert_eq!([0, 1].map(|part| table.has(part)), [true, false]);
}

#[test]
fn refusal_of_an_accepted_run_never_says_that_it_has_not_started() {
    let mut link = Link::<()>::new(Session(1), TimeMs(0));
    link.resume(id(0), PLAN, 0, TimeMs(0));
    link.order(id(1), PLAN, TimeMs(0));
    link.next_request(TimeMs(0)).unwrap();
    let refusals = [0, 1]
        .map(|part| (id(part), mesh30k_types::failure::Failure::busy("")))
        .into();
    link.on_applied(
        Ok(Ok(Applied {
            epoch: Epoch(1),
            refusals,
        })),
        TimeMs(0),
    );
    let code = |part| match link.view(id(part)).unwrap().outcome {
        Some(Outcome::Failed(CallError::Refused(failure))) => failure.code,
        outcome => panic!("{outcome:?}"),
    };
    assert_eq!(
        [0, 1].map(code),
        [FailureCode::Unavailable, FailureCode::Busy]
    );
}

#[test]
fn limits_apply_per_requester() {
    let mut table = Table::with_runs(IN_PROGRESS_MAX);
    assert!(!table.order(IN_PROGRESS_MAX, FREE));
    table.from = NodeId(2);
    assert!(table.order(0, FREE));
}

#[test]
fn small_host_takes_all_paid_runs_that_one_task_may_order() {
    let mut table = Table::with_runs(0);
    let job = Terms {
        billing: Billing::Paid {
            account: ACCOUNT,
            limit: PRICE,
            is_job: true,
        },
        ..FREE
    };
    assert!((0..IN_PROGRESS_MAX).all(|part| table.order(part, job)));
    assert!(!table.order(IN_PROGRESS_MAX, job));
}

#[test]
fn runs_with_many_arguments_take_several_places() {
    let mut table = Table::with_runs(0);
    let large = Terms {
        argument_bytes: 4 * PLACE_BYTES,
        ..FREE
    };
    assert_eq!(
        (0..IN_PROGRESS_MAX)
            .filter(|part| table.order(*part, large))
            .count(),
        IN_PROGRESS_MAX / 4
    );
    table.finish(0, 0);
    assert!(table.order(IN_PROGRESS_MAX, large));
}

#[test]
fn people_of_one_node_converge_to_equal_numbers_of_runs() {
    let people: [Option<AgentName>; 2] = [None, Some("ben".parse().unwrap())];
    let mut table = Table::with_runs(IN_PROGRESS_MAX);
    let mut owners = vec![None; IN_PROGRESS_MAX];
    for oldest in 0..4 * IN_PROGRESS_MAX {
        table.send(oldest, Command::Release);
        for token in people {
            owners.extend(
                table
                    .order(owners.len(), Terms { token, ..FREE })
                    .then_some(token),
            );
        }
    }
    let counts = people.map(|token| {
        owners[4 * IN_PROGRESS_MAX..]
            .iter()
            .filter(|owner| **owner == token)
            .count()
    });
    assert!(
        counts[0].abs_diff(counts[1]) <= RUNS_PER_FREE_PLACE,
        "{counts:?}"
    );
}

#[test]
fn uncollected_results_block_their_requester_but_are_not_deleted() {
    for (parts, output_bytes) in [(1, 5 * LIMITS.result_bytes), (FREE_RUNS_MAX, 1)] {
        let mut table = Table::with_runs(0);
        for part in 0..parts {
            assert!(table.order(part, FREE));
            table.finish(part, output_bytes);
        }
        table.watch_for(2 * ORPHAN_MS);
        assert!(!table.order(parts, FREE) && table.has(0));
        table.from = NodeId(2);
        assert!(table.order(0, FREE));
    }
}

#[test]
fn results_whose_releases_were_lost_neither_block_nor_displace_a_wanted_one() {
    let mut table = Table::with_runs(2);
    table.finish(0, 1);
    table.finish(1, LIMITS.result_bytes);
    table.session = Session(2);
    table.send(0, Command::Follow);
    table.watch_for(ORPHAN_MS);
    assert!(table.order(2, FREE));
    assert_eq!([0, 1].map(|part| table.has(part)), [true, false]);
}

#[test]
fn results_beyond_the_credit_wait_for_a_payment_which_counts_once() {
    let mut table = Table::with_runs(0);
    for part in 0..4 {
        table.order(part, PAID);
        table.finish(part, 1);
    }
    assert_eq!(table.delivered(), [0]);

    let income = |height| Income {
        account: ACCOUNT,
        amount: PRICE,
        release: Hash::ZERO,
        height: Height(height),
    };
    let prepaid = table.runs.find(NODE, id(3));
    for _ in 0..2 {
        table.runs.on_paid(income(1), prepaid, table.now);
        assert_eq!(table.delivered(), [0, 3]);
    }

    // The second payment ends the debt, and both together have earned the credit for one result.
    table.runs.on_paid(income(2), None, table.now);
    assert_eq!(table.delivered(), [0, 3, 1, 2]);
}

#[test]
fn watch_waits_a_round_trip_for_the_result_of_a_run_that_was_just_accepted() {
    let mut table = Table::with_runs(1);
    table.event(0, RunEvent::Running);
    assert_eq!(
        table.runs.batch_delay_ms(NODE, &table.watch(), 80),
        Some(80)
    );
    table.finish(0, 1);
    assert_eq!(table.runs.batch_delay_ms(NODE, &table.watch(), 80), Some(0));
}

#[test]
fn unpaid_result_gives_way_after_an_hour() {
    let mut table = Table::with_runs(0);
    table.order(0, PAID);
    table.finish(0, 2 * LIMITS.result_bytes);
    table.from = NodeId(2);
    assert!(!table.order(0, PAID));
    table.now = TimeMs(3_600_000);
    assert!(table.order(0, PAID) && !table.has(0));
}

#[test]
fn run_survives_absence_but_not_neglect() {
    let mut table = Table::with_runs(2);
    table.now = TimeMs(KEEP_MS / 2);
    table.session = Session(2);
    table.send(0, Command::Follow);
    table.watch_for(ORPHAN_MS - 10_000);
    assert!(table.has(1));
    table.watch_for(10_000);
    assert_eq!([0, 1].map(|part| table.has(part)), [true, false]);
    table.runs.sweep(TimeMs(2 * KEEP_MS));
    assert_eq!(table.runs.requesters().count(), 0);
}

#[test]
fn result_expires_after_seven_days_even_across_a_restart() {
    let mut table = Table::with_runs(0);
    table.runs.restore(
        RunRef {
            requester: NODE,
            id: id(0),
            serial: 1,
        },
        FREE,
        (1, Uftns::ZERO),
        KEEP_MS - 1_000,
        TimeMs(0),
    );
    for (now_ms, is_kept) in [(999, true), (1_000, false)] {
        table.runs.sweep(TimeMs(now_ms));
        assert_eq!(table.has(0), is_kept);
    }
}

#[test]
fn drain_waits_for_a_result_until_a_requester_that_is_online_ignores_it() {
    let mut table = Table::with_runs(1);
    table.finish(0, 1);
    for present_ms in (0..=UNWANTED_MS).step_by(10_000) {
        table
            .runs
            .on_present(NODE, TimeMs(KEEP_MS / 2 + present_ms));
        assert_eq!(table.runs.at_risk().is_empty(), present_ms == UNWANTED_MS);
    }
}

#[test]
fn batch_counts_the_variables_of_a_task_once() {
    let first_batch = |variable_bytes, tasks: u8| {
        let mut link = Link::<()>::new(Session(1), TimeMs(0));
        for (part, task) in (0..IN_PROGRESS_MAX).zip((0..tasks).cycle()) {
            let run = RunId {
                task: Hash([task; 32]),
                ..id(part)
            };
            link.order(
                run,
                Plan {
                    variable_bytes,
                    ..PLAN
                },
                TimeMs(0),
            );
        }
        match link.next_request(TimeMs(0)) {
            Some((Request::Commands(batch), _)) => batch.commands.len(),
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(first_batch(3_000, 1), IN_PROGRESS_MAX);
    assert_eq!(first_batch(3_000, 224), (256 << 10) / 4_000);
    assert_eq!(first_batch(64 << 10, 1), VARIABLE_BYTES_MAX / (64 << 10));
    assert_eq!(first_batch(800 << 10, 1), 1);
}
