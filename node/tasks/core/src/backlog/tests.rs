mod broken_host;

use mesh30k_ledger::types::{Hash, NetworkKind, NodeId, Uftns};
use mesh30k_types::caller::Payer;
use proptest::prelude::*;

use super::actions::{HEAD_START_MS, PAID_DRIVERS_MAX, PROBES_MAX, STARTING_MAX};
use super::window::DEMANDS_MAX;
use super::*;
use crate::dispatch::Coverage;
use crate::record::tests::submission;
use crate::schedule::recent_failures::RecentFailures;
use crate::schedule::{Candidate, DISPLACE_AFTER_MS};
use crate::spec::{AgentQuery, NativeProgram, Program};

fn class(needs: u8, program: u8) -> Class {
    Class {
        demand: Demand {
            person: NodeId(1).into(),
            is_call: false,
            needs: Hash([needs; 32]),
        },
        program: Hash([program; 32]),
        has_probation: false,
    }
}

fn entry(sequence: u64, class: Class) -> Entry {
    Entry {
        sequence,
        class,
        has_several_parts: false,
        deadline: None,
    }
}

fn host(node: u64) -> CandidateId {
    CandidateId {
        host: NodeId(node),
        agent: None,
    }
}

fn busy(nodes: &[u64]) -> Hosts {
    Hosts::Free {
        ranked: nodes.iter().copied().map(host).collect(),
        load: HostLoad::Full,
        lags_ms: BTreeMap::new(),
        displaceable: Displaceable::default(),
    }
}

fn idle(nodes: &[u64]) -> Hosts {
    Hosts::Free {
        ranked: nodes.iter().copied().map(host).collect(),
        load: HostLoad::Idle,
        lags_ms: BTreeMap::new(),
        displaceable: Displaceable::default(),
    }
}

/// A backlog whose surveys are answered at once.
struct Requester {
    backlog: Backlog,
    hosts: fn(Class) -> Hosts,
    reserved: BTreeMap<u64, CandidateId>,
    started: Vec<(u64, Turn)>,
    expired: Vec<u64>,
    surveys: usize,
    now: TimeMs,
}

impl Requester {
    fn new(entries: impl IntoIterator<Item = Entry>, hosts: fn(Class) -> Hosts) -> Self {
        let now = TimeMs(0);
        let mut backlog = Backlog::default();
        entries
            .into_iter()
            .for_each(|entry| backlog.push(entry, now));
        let mut requester = Self {
            backlog,
            hosts,
            reserved: BTreeMap::new(),
            started: vec![],
            expired: vec![],
            surveys: 0,
            now,
        };
        requester.advance(0);
        requester
    }

    fn advance(&mut self, elapsed_ms: u64) {
        self.now = self.now.plus_ms(elapsed_ms);
        loop {
            let actions = self.backlog.poll(self.now);
            if actions.is_empty() {
                return;
            }
            for action in actions {
                match action {
                    Action::Survey { class, .. } => {
                        self.surveys += 1;
                        self.backlog.on_survey(class, (self.hosts)(class), self.now);
                    }
                    Action::Reserve {
                        reservation, on, ..
                    }
                    | Action::ReserveAhead {
                        reservation, on, ..
                    } => assert_eq!(self.reserved.insert(reservation, on), None),
                    Action::Release { reservation, on } => {
                        assert_eq!(self.reserved.remove(&reservation), Some(on))
                    }
                    Action::Start { sequence, turn } => {
                        if let Turn::Granted { on, reservation } = turn {
                            assert_eq!(self.reserved.remove(&reservation), Some(on));
                        }
                        self.started.push((sequence, turn));
                    }
                    Action::Expire { sequence } => self.expired.push(sequence),
                }
            }
        }
    }

    fn reservation_on(&self, node: u64) -> Option<u64> {
        self.reserved
            .iter()
            .find(|(_, on)| **on == host(node))
            .map(|(id, _)| *id)
    }

    fn grant(&mut self, node: u64) {
        self.reservation_on(node)
            .into_iter()
            .for_each(|id| self.backlog.on_granted(id));
        self.advance(0);
    }

    fn end_all(&mut self) {
        self.started
            .iter()
            .for_each(|(sequence, _)| self.backlog.on_ended(*sequence));
        self.advance(0);
    }

    fn order(&self) -> Vec<u64> {
        self.started.iter().map(|(sequence, _)| *sequence).collect()
    }
}

fn equal(count: u64) -> impl Iterator<Item = Entry> {
    (0..count).map(|sequence| entry(sequence, class(0, 0)))
}

#[test]
fn waiting_costs_nothing_per_task() {
    let mut requester = Requester::new(equal(10_000), |_| busy(&[1, 2]));
    while requester.now < TimeMs(3_600_000) {
        requester.advance(
            requester
                .backlog
                .next_wake(requester.now)
                .unwrap()
                .since_ms(requester.now),
        );
    }
    assert_eq!(requester.reserved.keys().collect::<Vec<_>>(), [&0, &1]);
    assert!(requester.surveys < 150 && requester.started.is_empty());
}

/// Returns hosts 1 to 3, of which the first two would each make room for one task.
fn with_luxury_jobs(is_pool_full: bool) -> Hosts {
    Hosts::Free {
        ranked: vec![host(1), host(2), host(3)],
        load: HostLoad::Full,
        lags_ms: BTreeMap::new(),
        displaceable: Displaceable {
            slots: vec![host(1), host(2)],
            is_pool_full,
        },
    }
}

#[test]
fn full_pool_gets_one_task_for_each_displaceable_slot() {
    for (tasks, hosts) in [(1, vec![1]), (5, vec![1, 2])] {
        let mut requester = Requester::new(equal(tasks), |_| with_luxury_jobs(true));
        assert_eq!(
            requester.backlog.next_wake(TimeMs(0)),
            Some(TimeMs(HEAD_START_MS))
        );
        requester.advance(HEAD_START_MS);
        requester.advance(HEAD_START_MS);

        let used = requester.started.iter().map(|(_, turn)| match turn {
            Turn::Granted { on, .. } => on.host.0,
            other => panic!("unexpected {other:?}"),
        });
        assert_eq!(used.collect::<Vec<_>>(), hosts);
    }
}

#[test]
fn distant_free_host_prevents_a_displacement_unless_it_never_grants() {
    let waiting = || {
        let mut requester = Requester::new(equal(1), |_| with_luxury_jobs(false));
        requester.advance(DISPLACE_AFTER_MS - 1);
        assert!(requester.started.is_empty());
        requester
    };

    let mut requester = waiting();
    requester.grant(3);
    assert!(matches!(requester.started[..], [(0, Turn::Granted { on, .. })] if on == host(3)));

    let mut requester = waiting();
    requester.advance(1);
    assert!(matches!(requester.started[..], [(0, Turn::Granted { on, .. })] if on == host(1)));
}

#[test]
fn best_host_with_room_is_asked_first() {
    let mut requester = Requester::new(equal(1), |_| Hosts::Free {
        ranked: vec![host(2), host(1)],
        load: HostLoad::HasRoom,
        lags_ms: BTreeMap::new(),
        displaceable: Displaceable::default(),
    });
    assert_eq!(requester.reserved.values().collect::<Vec<_>>(), [&host(2)]);
    requester.advance(HEAD_START_MS);
    requester.grant(1);
    assert!(requester.order() == [0] && requester.reserved.is_empty());
}

#[test]
fn lone_task_starts_on_an_idle_host_after_one_round_trip() {
    let mut backlog = Backlog::default();
    let now = TimeMs(0);
    backlog.push(entry(7, class(0, 0)), now);
    assert!(matches!(backlog.poll(now)[..], [Action::Survey { .. }]));

    backlog.on_survey(class(0, 0), idle(&[2, 3]), now);
    let on = host(2);
    assert_eq!(
        backlog.poll(now),
        [
            Action::ReserveAhead {
                reservation: 0,
                on,
                sequence: 7
            },
            Action::Start {
                sequence: 7,
                turn: Turn::Granted { on, reservation: 0 }
            }
        ]
    );
}

#[test]
fn task_is_lone_only_if_no_other_waits_or_starts() {
    let mut requester = Requester::new(equal(2), |_| idle(&[2]));
    assert!(requester.started.is_empty());
    requester.grant(2);
    assert_eq!(requester.order(), [0]);
    requester.grant(2);

    let now = requester.now;
    requester.backlog.push(entry(2, class(1, 0)), now);
    requester.advance(0);
    assert_eq!(requester.order(), [0, 1]);
    requester.grant(2);

    (0..3).for_each(|sequence| requester.backlog.on_running(sequence));
    requester.backlog.push(entry(3, class(0, 0)), now);
    requester.advance(0);
    assert_eq!(requester.order(), [0, 1, 2, 3]);
}

#[test]
fn lone_task_waits_for_the_grant_of_its_own_node_or_an_agent() {
    let mut call = class(0, 0);
    call.demand.is_call = true;
    let own = Requester::new(equal(1), |_| idle(&[1, 2]));
    let agent = Requester::new([entry(0, call)], |_| idle(&[2]));
    assert!(own.started.is_empty() && agent.started.is_empty());
}

#[test]
fn own_agent_is_asked_first_while_it_has_room() {
    let mut task = submission();
    task.spec.parts.truncate(1);
    task.agents = Some(AgentQuery {
        name: Some("gate".parse().unwrap()),
        ..AgentQuery::default()
    });
    let other = Candidate {
        rate: Uftns::ZERO,
        slots: 1,
        mg_per_kwh: 0,
        ..crate::schedule::tests::host(2)
    };
    for (queued, ranked) in [(0, vec![host(1), other.id]), (1, vec![other.id, host(1)])] {
        let own = Candidate {
            id: host(1),
            is_local: true,
            mg_per_kwh: 1,
            queued,
            ..other
        };
        let found = (vec![own, other], &Coverage::default());
        let hosts = Hosts::rank(
            &task,
            found,
            NetworkKind::Private,
            &RecentFailures::default(),
            TimeMs(0),
        );
        assert_eq!(
            hosts,
            Hosts::Free {
                ranked,
                load: HostLoad::Idle,
                lags_ms: BTreeMap::new(),
                displaceable: Displaceable::default(),
            }
        );
    }
}

#[test]
fn younger_task_uses_a_host_that_the_older_cannot() {
    let hosts = |of| {
        if of == class(0, 0) {
            busy(&[1])
        } else {
            busy(&[1, 2])
        }
    };
    let mut requester = Requester::new(
        [
            entry(0, class(0, 0)),
            entry(1, class(0, 1)),
            entry(2, class(0, 1)),
        ],
        hosts,
    );
    for node in [2, 1, 1] {
        requester.grant(node);
    }
    assert_eq!(requester.order(), [1, 0, 2]);
}

#[test]
fn task_with_several_parts_holds_its_class_until_placed() {
    let mut requester = Requester::new(
        equal(2).map(|it| Entry {
            has_several_parts: true,
            ..it
        }),
        |_| busy(&[1, 2]),
    );
    requester.grant(1);
    assert!(requester.reserved.is_empty());
    requester.backlog.on_placed(0, requester.now);
    requester.advance(0);
    requester.grant(2);
    assert_eq!(requester.order(), [0, 1]);
}

#[test]
fn resumed_tasks_hold_their_class_until_all_are_placed() {
    let mut requester = Requester::new([], |_| busy(&[1]));
    let now = requester.now;
    (0..2).for_each(|sequence| requester.backlog.resume(sequence, class(0, 0), now));
    requester.backlog.push(entry(2, class(0, 0)), now);
    for sequence in [1, 0] {
        assert!(requester.reserved.is_empty());
        requester.backlog.on_placed(sequence, now);
        requester.advance(0);
    }
    requester.grant(1);
    assert_eq!(requester.order(), [2]);
}

#[test]
fn classes_without_hosts_hide_no_others() {
    let entries = (0..=255).map(|needs| entry(needs.into(), class(needs, 0)));
    let hosts = |of: Class| {
        if of >= class(200, 0) {
            busy(&[1])
        } else {
            Hosts::None { is_final: false }
        }
    };
    let mut requester = Requester::new(entries, hosts);
    assert_eq!(
        (requester.started.len(), requester.reserved.len()),
        (PROBES_MAX, DEMANDS_MAX)
    );
    requester.grant(1);
    assert_eq!(requester.order().last(), Some(&200));
}

#[test]
fn many_commands_hide_neither_other_needs_nor_calls() {
    let mut call = class(0, 0);
    call.demand.is_call = true;
    let classes = (0..100)
        .map(|program| class(0, program))
        .chain((1..=100).map(|needs| class(needs, 0)))
        .chain([call]);
    let entries = (0..)
        .zip(classes)
        .map(|(sequence, class)| entry(sequence, class));
    let mut requester = Requester::new(entries, |of| {
        busy(&[(of.demand.is_call || of == class(1, 0)).into()])
    });
    requester.grant(1);
    requester.grant(1);
    assert_eq!(requester.order(), [100, 200]);
}

#[test]
fn time_without_hosts_counts_for_the_whole_class() {
    let mut requester = Requester::new(equal(2), |_| Hosts::None { is_final: false });
    requester.advance(30_000);
    requester.end_all();
    assert_eq!(
        requester.started,
        [0, 1].map(|sequence| (sequence, Turn::Probe { since: TimeMs(0) }))
    );
}

#[test]
fn host_that_starts_nothing_cannot_empty_the_backlog() {
    let mut requester = Requester::new(equal(2_000), |_| busy(&[1]));
    (0..100).for_each(|_| requester.grant(1));
    assert_eq!(requester.started.len(), STARTING_MAX);
    for sequence in 0..1_000 {
        requester.backlog.on_running(sequence);
        requester.grant(1);
    }
    assert!(requester.started.len() > 1_000);
}

#[test]
fn paid_tasks_wait_for_a_driver_until_their_deadline() {
    let limit = PAID_DRIVERS_MAX as u64;
    let entries = equal(limit + 2).map(|it| Entry {
        deadline: Some(TimeMs(5_000)),
        ..it
    });
    let mut requester = Requester::new(entries, |_| Hosts::Paid);
    requester.backlog.on_ended(0);
    requester.advance(0);
    requester.advance(5_000);
    assert_eq!(
        (requester.order(), requester.expired),
        ((0..=limit).collect(), vec![limit + 1])
    );
}

#[test]
fn commands_with_equal_resources_share_a_demand() {
    let [first, second, other] = ["train 1", "train 2", "plot 1"].map(|line| {
        let mut task = submission();
        let args = line.split(' ').map(str::to_owned).collect();
        task.spec.program = Program::Native(NativeProgram {
            args,
            ..NativeProgram::default()
        });
        Class::of(&task)
    });
    assert!(first == second && first != other && first.demand == other.demand);
}

#[test]
fn many_tokens_leave_room_for_the_owner() {
    let own = Weight {
        kind: TaskKind::Queued,
        payer: Payer::NodeAccount,
        bytes: 256 << 20,
        is_sandboxed: false,
    };
    let mut occupancy = Occupancy::default();
    for token in 0..8 {
        let weight = Weight {
            payer: Payer::Token(Hash([token; 32])),
            ..own
        };
        if occupancy.check(weight).is_ok() {
            occupancy.add(weight);
        }
    }
    occupancy.check(own).unwrap();
}

#[test]
fn full_token_leaves_room_for_the_owner_and_for_nested_calls() {
    let weight = Weight {
        kind: TaskKind::Queued,
        payer: Payer::Token(Hash::ZERO),
        bytes: 100,
        is_sandboxed: true,
    };
    let mut occupancy = Occupancy::default();
    (0..25_000).for_each(|_| occupancy.add(weight));
    let refusal = occupancy.check(weight).unwrap_err().to_string();
    assert!(
        refusal.contains("token would have 25001 unfinished tasks, but the limit is 25000"),
        "{refusal}"
    );
    occupancy
        .check(Weight {
            payer: Payer::NodeAccount,
            ..weight
        })
        .unwrap();
    occupancy
        .check(Weight {
            kind: TaskKind::Immediate,
            ..weight
        })
        .unwrap();
    occupancy
        .check(Weight {
            payer: Payer::NodeAccount,
            bytes: 1 << 30,
            ..weight
        })
        .unwrap_err();
    occupancy.remove(weight);
    occupancy.add(Weight {
        kind: TaskKind::Immediate,
        is_sandboxed: false,
        ..weight
    });
    assert_eq!(
        [Hash::ZERO, Hash::of(b"other")].map(|token| occupancy.programs_of(token)),
        [24_999, 0]
    );
    occupancy.check(weight).unwrap();
}

proptest! {
    #[test]
    fn equal_needs_start_in_order(tasks in prop::collection::vec((0..3_u8, 0..40_u8, 1..3_u64), 1..60)) {
        let entries = (0..).zip(&tasks).map(|(sequence, (needs, program, _))| entry(sequence, class(*needs, *program)));
        let mut requester = Requester::new(entries, |_| busy(&[1, 2]));
        for (.., node) in &tasks {
            prop_assert!(requester.reserved.len() <= 6);
            requester.grant(*node);
            requester.end_all();
        }
        prop_assert_eq!(requester.started.len(), tasks.len());
        for needs in 0..3 {
            prop_assert!(requester.order().iter().filter(|it| tasks[**it as usize].0 == needs).is_sorted());
        }
    }

    #[test]
    fn every_task_leaves_once_and_nothing_leaks(steps in prop::collection::vec((0..9_u8, 0..40_u8), 0..80)) {
        let mut requester = Requester::new([], |of| match of.program.0[0] {
            0 => Hosts::Paid,
            1 | 2 => Hosts::None { is_final: false },
            3 => idle(&[0, 1]),
            _ => busy(&[0, 1]),
        });
        let mut expected = BTreeMap::new();
        for (sequence, (step, value)) in (0..).zip(steps) {
            let now = requester.now;
            let other = u64::from(value);
            let reservation = requester.reservation_on(other % 2);
            match step {
                0..3 => {
                    let class = class(value % 2, value % 5);
                    expected.insert(sequence, class);
                    requester.backlog.push(Entry { has_several_parts: step == 0, ..entry(sequence, class) }, now);
                }
                3 => requester.grant(other % 2),
                4 => reservation.into_iter().for_each(|id| {
                    requester.reserved.remove(&id);
                    requester.backlog.on_refused(id, value < 20, now);
                }),
                5 => requester.backlog.on_placed(other, now),
                6 if !requester.order().contains(&other) => {
                    expected.remove(&other);
                    requester.backlog.remove(other);
                }
                _ => requester.backlog.on_ended(other),
            }
            requester.advance(other * 20);
        }
        for _ in 0..=expected.len() {
            requester.advance(SURVEY_MS_MAX);
            requester.grant(0);
            requester.end_all();
        }
        let mut order = requester.order();
        order.sort_by_key(|sequence| expected[sequence]);
        let mut wanted: Vec<_> = expected.keys().copied().collect();
        wanted.sort_by_key(|sequence| expected[sequence]);
        prop_assert_eq!(order, wanted);
        let empty = Backlog::new(requester.backlog.next_reservation);
        prop_assert_eq!(format!("{:?}", requester.backlog), format!("{empty:?}"));
    }
}
