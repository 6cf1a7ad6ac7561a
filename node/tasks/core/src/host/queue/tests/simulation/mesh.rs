//! Real backlogs and real host queues, connected by messages that take time.
//!
//! Hosts never change here, so surveys are answered at once, and the timers that only repeat them
//! are left out.

use std::collections::{BTreeMap, VecDeque};

use mesh30k_ledger::types::{Hash, NodeId, TimeMs};
use mesh30k_types::native::{Capacity, ResourceRequest};

use super::workload::{Job, PEOPLE, submissions};
use crate::backlog::{Action, Backlog, Class, Demand, Displaceable, Entry, HostLoad, Hosts, Turn};
use crate::host::queue::{Claim, GivingWay, Queue, Ticket, tests};
use crate::schedule::CandidateId;
use crate::users::person::Person;

const LATENCY_MS: u64 = 5;
/// The time from a grant's arrival until the job is ready on the host.
const DISPATCH_MS: u64 = 500;

/// A requester, and the id of one of its reservations.
type Key = (NodeId, u64);

#[derive(Clone, Copy)]
enum Event {
    Reserve { key: Key, job: usize },
    Granted(Key),
    Release(Key),
    Run { key: Key, job: usize },
    End { ticket: Ticket, job: usize },
    ReadHoldings,
}

struct Host {
    queue: Queue,
    reservations: BTreeMap<Ticket, Key>,
    jobs: BTreeMap<Ticket, usize>,
    has_timer: bool,
}

struct Mesh<'a> {
    jobs: &'a [Job],
    unsubmitted: [VecDeque<usize>; PEOPLE],
    people: [Person; PEOPLE],
    hosts: Vec<Host>,
    backlogs: BTreeMap<NodeId, Backlog>,
    /// Each event with its host, by time and then by the order of sending.
    events: BTreeMap<(u64, u64), (usize, Event)>,
    sent: u64,
    now_ms: u64,
    starts_ms: Vec<Option<u64>>,
}

/// Returns the start time of each job. The first two people share a node.
pub(super) fn run(cpus: &[u32], jobs: &[Job], depth: usize) -> Vec<u64> {
    let (initial, unsubmitted) = submissions(jobs, depth);
    let guest = Person {
        node: NodeId(0),
        token: Some("guest".parse().unwrap()),
    };
    let mut mesh = Mesh {
        jobs,
        unsubmitted,
        people: [NodeId(0).into(), guest, NodeId(1).into()],
        hosts: cpus.iter().copied().map(Host::new).collect(),
        backlogs: BTreeMap::new(),
        events: BTreeMap::new(),
        sent: 0,
        now_ms: 0,
        starts_ms: vec![None; jobs.len()],
    };
    for job in initial {
        mesh.submit(job);
    }
    for person in mesh.people {
        mesh.poll(person.node);
    }
    while let Some(((now_ms, _), (host, event))) = mesh.events.pop_first() {
        mesh.now_ms = now_ms;
        mesh.handle(host, event);
    }
    mesh.starts_ms
        .into_iter()
        .map(|start_ms| start_ms.expect("a job never started"))
        .collect()
}

impl Host {
    fn new(cpus: u32) -> Self {
        let machine = Capacity {
            cpus,
            memory_bytes: u64::from(cpus) << 32,
            gpus: 0,
        };
        Self {
            queue: Queue::new(machine, machine, 0),
            reservations: BTreeMap::new(),
            jobs: BTreeMap::new(),
            has_timer: false,
        }
    }

    fn take_reservation(&mut self, key: Key) -> Ticket {
        let (&ticket, _) = self
            .reservations
            .iter()
            .find(|(_, other)| **other == key)
            .unwrap();
        self.reservations.remove(&ticket);
        ticket
    }
}

impl Mesh<'_> {
    fn submit(&mut self, job: usize) {
        let demand = Demand {
            person: self.person(job),
            needs: Hash::of(&self.jobs[job].cpus.to_le_bytes()),
            is_call: false,
        };
        let class = Class {
            demand,
            program: Hash::ZERO,
            has_probation: false,
        };
        let entry = Entry {
            sequence: job as u64,
            class,
            has_several_parts: false,
            deadline: None,
        };
        let now = TimeMs(self.now_ms);
        self.backlog(demand.person.node).push(entry, now);
    }

    fn handle(&mut self, host: usize, event: Event) {
        let now_ms = self.now_ms;
        match event {
            Event::Reserve { key, job } => {
                let claim = self.claim(host, job);
                let ticket = self.hosts[host].queue.reserve(claim, now_ms);
                self.hosts[host].reservations.insert(ticket, key);
            }
            Event::Granted((node, reservation)) => {
                self.backlog(node).on_granted(reservation);
                return self.poll(node);
            }
            Event::Release(key) => {
                let ticket = self.hosts[host].take_reservation(key);
                self.hosts[host].queue.leave(ticket, now_ms);
            }
            Event::Run { key, job } => {
                let claim = self.claim(host, job);
                let reserved = self.hosts[host].take_reservation(key);
                let ticket = self.hosts[host].queue.take_over(reserved, claim, now_ms);
                self.hosts[host].jobs.insert(ticket, job);
            }
            Event::ReadHoldings => self.read_holdings(host),
            Event::End { ticket, job } => {
                self.hosts[host].queue.leave(ticket, now_ms);
                self.backlog(self.person(job).node).on_ended(job as u64);
            }
        }
        while let Some(ticket) = self.hosts[host].queue.admit(now_ms) {
            match self.hosts[host].jobs.remove(&ticket) {
                Some(job) => self.start(host, ticket, job),
                None => self.send(
                    LATENCY_MS,
                    host,
                    Event::Granted(self.hosts[host].reservations[&ticket]),
                ),
            }
        }
        if !self.hosts[host].has_timer
            && let Some(interval_ms) = self.hosts[host].queue.holdings_interval_ms()
        {
            self.hosts[host].has_timer = true;
            self.send(interval_ms, host, Event::ReadHoldings);
        }
    }

    fn read_holdings(&mut self, host: usize) {
        let is_wanted = self.hosts[host].queue.holdings_interval_ms().is_some();
        let others = (0..self.hosts.len()).filter(|other| is_wanted && *other != host);
        let holdings: Vec<_> = others
            .flat_map(|other| self.hosts[other].queue.holdings(self.now_ms))
            .collect();
        self.hosts[host].queue.set_elsewhere(&holdings, self.now_ms);
        self.hosts[host].has_timer = false;
    }

    fn start(&mut self, host: usize, ticket: Ticket, job: usize) {
        let now = TimeMs(self.now_ms);
        let node = self.person(job).node;
        assert_eq!(
            self.starts_ms[job].replace(now.0),
            None,
            "job {job} started twice"
        );
        self.send(self.jobs[job].length_ms, host, Event::End { ticket, job });
        self.backlog(node).on_running(job as u64);
        self.backlog(node).on_placed(job as u64, now);
        if let Some(next) = self.unsubmitted[self.jobs[job].person].pop_front() {
            self.submit(next);
        }
        self.poll(node);
    }

    fn poll(&mut self, node: NodeId) {
        let now = TimeMs(self.now_ms);
        let mut has_surveyed = false;
        for action in self.backlog(node).poll(now) {
            let (delay_ms, on, event) = match action {
                Action::Survey {
                    class, sequence, ..
                } => {
                    let hosts = self.survey(sequence as usize);
                    self.backlog(node).on_survey(class, hosts, now);
                    has_surveyed = true;
                    continue;
                }
                Action::Reserve {
                    reservation,
                    on,
                    sequence,
                } => (
                    LATENCY_MS,
                    on,
                    Event::Reserve {
                        key: (node, reservation),
                        job: sequence as usize,
                    },
                ),
                Action::Release { reservation, on } => {
                    (LATENCY_MS, on, Event::Release((node, reservation)))
                }
                Action::Start {
                    sequence,
                    turn: Turn::Granted { on, reservation },
                } => (
                    DISPATCH_MS,
                    on,
                    Event::Run {
                        key: (node, reservation),
                        job: sequence as usize,
                    },
                ),
                other => panic!("unexpected {other:?}"),
            };
            self.send(delay_ms, on.host.0 as usize, event);
        }
        if has_surveyed {
            self.poll(node);
        }
    }

    fn survey(&self, job: usize) -> Hosts {
        let suitable = (0..)
            .zip(&self.hosts)
            .filter(|(_, host)| host.queue.capacity(true).cpus >= self.jobs[job].cpus);
        let ranked = suitable
            .map(|(id, _)| CandidateId {
                host: NodeId(id),
                agent: None,
            })
            .collect();
        Hosts::Free {
            lags_ms: Default::default(),
            ranked,
            load: HostLoad::Full,
            displaceable: Displaceable::default(),
        }
    }

    fn claim(&self, host: usize, job: usize) -> Claim {
        let person = self.person(job);
        let request = ResourceRequest {
            cpus: self.jobs[job].cpus,
            ..ResourceRequest::default()
        };
        let needs = request.on(self.hosts[host].queue.capacity(true));
        Claim {
            person,
            priority: tests::PRIORITY,
            needs,
            gpu_share_bytes: None,
            is_foreign: person.node != NodeId(host as u64),
            giving_way: GivingWay::Never,
        }
    }

    fn person(&self, job: usize) -> Person {
        self.people[self.jobs[job].person]
    }

    fn backlog(&mut self, node: NodeId) -> &mut Backlog {
        self.backlogs.entry(node).or_default()
    }

    fn send(&mut self, delay_ms: u64, host: usize, event: Event) {
        self.sent += 1;
        self.events
            .insert((self.now_ms + delay_ms, self.sent), (host, event));
    }
}
