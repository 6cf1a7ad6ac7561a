//! Calls to two copies of an agent, through the production backlog and dispatcher, in virtual time.

use std::collections::{BTreeMap, VecDeque};

use mesh30k_ledger::types::Uftns;
use mesh30k_types::failure::Failure;
use mesh30k_types::output::Exit;

use super::*;
use crate::backlog::{self, Backlog, Class, Entry, Hosts, Turn};
use crate::dispatch::{Action, Coverage, Dispatcher};
use crate::record::TaskRecord;
use crate::record::tests::submission;
use crate::schedule::recent_failures::RecentFailures;

/// The interval at which a driver without a running call is polled.
const TICK_MS: u64 = 50;
/// The copy on cleaner power, which wins a tie.
const CLEAN: usize = 0;

#[derive(Clone, Copy, Debug)]
struct Scenario {
    network: NetworkKind,
    /// The mean work time of a healthy copy. Each call varies by a fifth.
    work_ms: u64,
    slots: u32,
    arrivals: Arrivals,
    seed: u64,
}

#[derive(Clone, Copy, Debug)]
enum Arrivals {
    /// This many callers each send a call when their last one has its answer.
    Callers(usize),
    /// Calls arrive at random, whether or not earlier ones have their answers.
    Every { mean_ms: u64 },
}

#[derive(Default)]
struct AgentCopy {
    is_slow: bool,
    /// The calls with a slot, each with its start and its end.
    running: Vec<(u64, TimeMs, TimeMs)>,
    waiting: VecDeque<(u64, TimeMs)>,
    /// The reservations, and whether each holds a slot.
    reservations: BTreeMap<u64, bool>,
}

struct World<'a> {
    scenario: Scenario,
    task: &'a Submission,
    record: &'a TaskRecord,
    kind: CallKind,
    backlog: Backlog,
    survey: Vec<Candidate>,
    drivers: BTreeMap<u64, (Dispatcher<'a>, Option<StartedCall>)>,
    observed: ObservedCalls,
    recent: RecentFailures,
    copies: [AgentCopy; 2],
    /// The copy that has run each call, in the order of submission.
    served_by: Vec<Option<usize>>,
    unanswered: usize,
    next_arrival: TimeMs,
    random: u64,
    now: TimeMs,
}

impl AgentCopy {
    fn used_slots(&self) -> usize {
        self.running.len() + self.reservations.values().filter(|held| **held).count()
    }
}

impl<'a> World<'a> {
    fn new(scenario: Scenario, task: &'a Submission, record: &'a TaskRecord) -> Self {
        Self {
            scenario,
            task,
            record,
            kind: CallKind::of(task, 0).unwrap(),
            backlog: Backlog::default(),
            survey: Vec::new(),
            drivers: BTreeMap::new(),
            observed: ObservedCalls::default(),
            recent: RecentFailures::default(),
            copies: Default::default(),
            served_by: Vec::new(),
            unanswered: 0,
            next_arrival: TimeMs(0),
            random: scenario.seed,
            now: TimeMs(0),
        }
    }

    /// Runs until `count` more calls were submitted, and returns their numbers.
    fn submit(&mut self, count: usize) -> std::ops::Range<usize> {
        let first = self.served_by.len();
        while self.served_by.len() < first + count {
            self.step();
        }
        first..first + count
    }

    fn run_for(&mut self, duration_ms: u64) {
        let end = self.now.plus_ms(duration_ms);
        while self.now < end {
            self.step();
        }
    }

    /// Returns how many of the calls the clean copy has run.
    fn count_on_clean(&mut self, calls: std::ops::Range<usize>) -> usize {
        while self.served_by[calls.clone()].contains(&None) {
            self.step();
        }
        let served = self.served_by[calls].iter();
        served.filter(|copy| **copy == Some(CLEAN)).count()
    }

    /// Returns a uniform random number below `bound`.
    fn random(&mut self, bound: u64) -> u64 {
        let bits = Hash::derive("test", &[&self.random.to_le_bytes()]).0;
        self.random = u64::from_le_bytes(bits[..8].try_into().unwrap());
        self.random % bound
    }

    fn step(&mut self) {
        assert!(self.now.0 < 100_000_000, "{:?} hangs", self.scenario);
        for index in 0..2 {
            self.end_calls(index);
        }
        self.arrive();
        loop {
            let actions = self.backlog.poll(self.now);
            let mut has_changed = !actions.is_empty();
            for action in actions {
                self.carry_out(action);
            }
            self.dispatch();
            for index in 0..2 {
                has_changed |= self.fill_slots(index);
            }
            if !has_changed {
                break;
            }
        }

        let running = self.copies.iter().flat_map(|copy| &copy.running);
        let is_waiting = self.drivers.len() > running.clone().count();
        let arrival = match self.scenario.arrivals {
            Arrivals::Every { .. } => Some(self.next_arrival),
            Arrivals::Callers(callers) => (self.unanswered < callers).then_some(self.now),
        };
        let events = running
            .map(|(.., end)| *end)
            .chain(arrival)
            .chain(self.backlog.next_wake(self.now))
            .chain(is_waiting.then(|| self.now.plus_ms(TICK_MS)));
        self.now = events.min().unwrap();
    }

    fn arrive(&mut self) {
        match self.scenario.arrivals {
            Arrivals::Callers(callers) if self.unanswered < callers => {}
            Arrivals::Every { mean_ms } if self.next_arrival <= self.now => {
                self.next_arrival = self.now.plus_ms(1 + self.random(2 * mean_ms));
            }
            _ => return,
        }
        let entry = Entry {
            sequence: self.served_by.len() as u64,
            class: Class::of(self.task),
            has_several_parts: false,
            deadline: None,
        };
        self.backlog.push(entry, self.now);
        self.served_by.push(None);
        self.unanswered += 1;
    }

    /// Returns a copy as a survey finds it. A paid call asks for no offer, so it sees no load.
    fn candidate(&self, index: usize) -> Candidate {
        let offer = Candidate {
            mg_per_kwh: 100_000 * (index as u64 + 1),
            ..copy(index as u64)
        };
        if self.scenario.network.is_work_paid() {
            return Candidate { slots: 4, ..offer };
        }
        let AgentCopy {
            running, waiting, ..
        } = &self.copies[index];
        Candidate {
            rate: Uftns::ZERO,
            slots: self.scenario.slots,
            queued: (running.len() + waiting.len()) as u32,
            ..offer
        }
    }

    fn carry_out(&mut self, action: backlog::Action) {
        let network = self.scenario.network;
        match action {
            backlog::Action::Survey { class, .. } => {
                let mut found = [self.candidate(0), self.candidate(1)];
                self.observed
                    .estimate(self.kind, &mut found.each_mut(), network, self.now);
                self.survey = found.to_vec();
                let surveyed = (found.to_vec(), &Coverage::default());
                let hosts = Hosts::rank(self.task, surveyed, network, &self.recent, self.now);
                self.backlog.on_survey(class, hosts, self.now);
            }
            backlog::Action::Reserve {
                reservation, on, ..
            } => _ = self.copy_at(on).reservations.insert(reservation, false),
            backlog::Action::Release { reservation, on } => {
                self.copy_at(on).reservations.remove(&reservation);
            }
            backlog::Action::Start { sequence, turn } => self.start(sequence, turn),
            other => panic!("unexpected {other:?}"),
        }
    }

    fn start(&mut self, sequence: u64, turn: Turn) {
        let network = self.scenario.network;
        let mut dispatcher = Dispatcher::new(self.task, self.record, network, self.now);
        if let Turn::Granted { on, reservation } = turn {
            dispatcher.share_probation(self.backlog.probation_of(sequence).unwrap());
            dispatcher.on_granted(on);
            self.copy_at(on).reservations.remove(&reservation);
        }
        dispatcher.on_survey(self.survey.clone(), Coverage::default(), self.now);

        let uncertain = dispatcher.probe_candidates(self.record, self.now);
        if let Some(on) = self.observed.take_probe(self.kind, &uncertain, self.now) {
            dispatcher.on_probe(on);
        }
        self.drivers.insert(sequence, (dispatcher, None));
    }

    fn dispatch(&mut self) {
        for (sequence, (dispatcher, call)) in &mut self.drivers {
            if call.is_none()
                && let Some((_, Action::Start(placement))) =
                    dispatcher.next_action(self.record, &self.recent, self.now)
            {
                let on = placement.candidate.id;
                *call = Some(
                    self.observed
                        .on_started(self.kind, on.agent.unwrap(), self.now),
                );
                let waiting = &mut self.copies[on.host.0 as usize].waiting;
                waiting.push_back((*sequence, self.now));
            }
        }
    }

    /// Gives a copy's free slots to calls, and then to reservations. Returns whether it had any.
    fn fill_slots(&mut self, index: usize) -> bool {
        let Scenario { work_ms, slots, .. } = self.scenario;
        let used_before = self.copies[index].used_slots();
        while self.copies[index].used_slots() < slots as usize {
            let healthy_ms = work_ms * (80 + self.random(41)) / 100;
            let copy = &mut self.copies[index];
            if let Some((sequence, _)) = copy.waiting.pop_front() {
                let took_ms = healthy_ms * if copy.is_slow { 10 } else { 1 };
                copy.running
                    .push((sequence, self.now, self.now.plus_ms(took_ms)));
                self.served_by[sequence as usize] = Some(index);
                self.backlog.on_running(sequence);
            } else if let Some((id, held)) = copy.reservations.iter_mut().find(|(_, it)| !**it) {
                *held = true;
                self.backlog.on_granted(*id);
            } else {
                break;
            }
        }
        self.copies[index].used_slots() > used_before
    }

    /// Delivers a copy's answers, and refuses the paid calls that have waited for too long.
    fn end_calls(&mut self, index: usize) {
        let now = self.now;
        let on = copy(index as u64).id;
        let is_paid = self.scenario.network.is_work_paid();
        let AgentCopy {
            running, waiting, ..
        } = &mut self.copies[index];

        for (sequence, started, _) in running.extract_if(.., |(.., end)| *end <= now) {
            let (mut dispatcher, call) = self.drivers.remove(&sequence).unwrap();
            let call = call.unwrap();
            let mut work_ms = now.since_ms(started);
            if is_paid {
                work_ms = call.paid_work_ms(now.since_ms(call.at), work_ms);
            }
            self.observed
                .on_ended(call, CallEnd::Answered { work_ms }, now);
            let times_ms = (work_ms, dispatcher.on_attempt_ended(0, on, now));
            dispatcher.on_result((0, on), &Exit::Code(0), times_ms, &mut self.recent, now);
            self.backlog.on_ended(sequence);
            self.unanswered -= 1;
        }

        while let Some((sequence, _)) =
            waiting.pop_front_if(|(_, since)| is_paid && now.since_ms(*since) >= PAID_WAIT_MS)
        {
            let (dispatcher, call) = self.drivers.get_mut(&sequence).unwrap();
            self.observed
                .on_ended(call.take().unwrap(), CallEnd::NotStarted, now);
            let total_ms = dispatcher.on_attempt_ended(0, on, now);
            let busy = Failure::busy("no slot");
            let refusal = (dispatcher.penalty(on, busy.code, now), busy);
            dispatcher
                .on_failure((0, on), refusal, total_ms, now)
                .unwrap();
        }
    }

    fn copy_at(&mut self, on: CandidateId) -> &mut AgentCopy {
        &mut self.copies[on.host.0 as usize]
    }
}

/// The clean copy's number of calls, of 100 in each phase.
#[derive(Debug)]
struct Shares {
    before: usize,
    /// From the eleventh call after it has become ten times slower.
    slow: usize,
    /// From two minutes after it has recovered.
    recovered: usize,
}

fn simulate(scenario: Scenario) -> Shares {
    let mut task = submission();
    task.requester = NodeId(99);
    task.agents = Some(AgentQuery::default());
    task.spec.parts.truncate(1);
    let record = TaskRecord::new(&task);
    let mut world = World::new(scenario, &task, &record);

    let before = world.submit(100);
    world.copies[CLEAN].is_slow = true;
    world.submit(10);
    let slow = world.submit(100);
    let slow = world.count_on_clean(slow);
    world.copies[CLEAN].is_slow = false;
    world.run_for(120_000);
    let recovered = world.submit(100);

    Shares {
        before: world.count_on_clean(before),
        slow,
        recovered: world.count_on_clean(recovered),
    }
}

/// Returns loads that one copy can carry alone, with at least one call in 6 s.
fn scenarios(works_ms: &[u64]) -> Vec<Scenario> {
    let mut scenarios = Vec::new();
    for network in [NetworkKind::Private, NetworkKind::Public] {
        for &work_ms in works_ms {
            for (slots, arrivals) in [
                (1, Arrivals::Callers(1)),
                (4, Arrivals::Callers(3)),
                (1, Arrivals::Every { mean_ms: 6_000 }),
                (
                    1,
                    Arrivals::Every {
                        mean_ms: 2 * work_ms,
                    },
                ),
                (
                    4,
                    Arrivals::Every {
                        mean_ms: work_ms / 2,
                    },
                ),
            ] {
                scenarios.push(Scenario {
                    network,
                    work_ms,
                    slots,
                    arrivals,
                    seed: 0,
                });
            }
        }
    }
    scenarios
}

fn check(works_ms: &[u64], seeds: std::ops::Range<u64>) {
    let mut misses = Vec::new();
    let mut most_while_slow = 0;
    for scenario in scenarios(works_ms) {
        for seed in seeds.clone() {
            let scenario = Scenario { seed, ..scenario };
            let shares = simulate(scenario);
            most_while_slow = most_while_slow.max(shares.slow);
            // The share of a busy copy varies with the arrivals.
            let is_back = shares.recovered * 4 >= shares.before * 3;
            if shares.before < 50 || shares.slow > 10 || !is_back {
                misses.push(format!("{scenario:?}: {shares:?}"));
            }
        }
    }
    eprintln!("the slow copy got at most {most_while_slow} of 100 calls");
    assert!(misses.is_empty(), "{}", misses.join("\n"));
}

#[test]
fn slow_copy_loses_its_calls_and_gets_them_back() {
    check(&[400, 3_000], 0..1);
}

#[test]
#[ignore = "takes a minute: make soak"]
fn slow_copy_loses_its_calls_and_gets_them_back_with_many_seeds() {
    check(&[50, 200, 1_000, 3_000], 0..5);
}

#[test]
fn slow_copy_still_helps_with_a_long_queue() {
    let shares = simulate(Scenario {
        network: NetworkKind::Private,
        work_ms: 1_000,
        slots: 1,
        arrivals: Arrivals::Callers(20),
        seed: 0,
    });
    assert!((5..=12).contains(&shares.slow), "{shares:?}");
}
