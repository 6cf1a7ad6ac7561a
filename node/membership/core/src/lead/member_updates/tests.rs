use std::sync::Arc;

use mesh30k_ledger::codec::encode;
use mesh30k_ledger::keys::Signature;
use mesh30k_ledger::types::{AgentClass, SectorId};
use mesh30k_types::wire::Hlc;
use proptest::prelude::*;

use super::*;
use crate::agent_state::AgentState;
use crate::heartbeat::{CommittedBatch, HeartbeatSender, SignedHostBatch, VerifiedBatch};
use crate::lead::{SectorEffect, SectorEntry};
use crate::registry::{Registry, RegistryError};
use crate::test_support::{registration, report};

const SECTOR: SectorId = SectorId(0);
const STEP_US: i64 = 250_000;
const STEPS_PER_SECOND: u64 = 4;
const AGENTS_EACH: u64 = 2;

struct Host {
    sender: HeartbeatSender,
    reports: BTreeMap<AgentId, AgentReport>,
    is_up: bool,
}

/// A sector with real heartbeat senders, its coordinator's updates, and one member.
struct World {
    now: MeshTimeUs,
    term: u64,
    hosts: Vec<Host>,
    state: SectorState,
    updates: MemberUpdates,
    /// The oracle: a registry that gets every heartbeat.
    complete: Registry,
    member: Registry,
    fetches: u32,
}

fn registry(hosts: u64) -> Registry {
    let mut registry = Registry::new(SECTOR);
    let agents = 0..hosts * AGENTS_EACH;
    registry.set_registrations(
        agents.map(|agent| registration(agent, agent / AGENTS_EACH, AgentClass::A)),
    );
    registry
}

fn verified(batches: Vec<CommittedBatch>) -> impl Iterator<Item = (FencingToken, VerifiedBatch)> {
    batches.into_iter().map(|batch| {
        (
            batch.position,
            VerifiedBatch::trusted(batch.signed).unwrap(),
        )
    })
}

impl World {
    fn new(hosts: u64) -> Self {
        let host = |id: u64| Host {
            sender: HeartbeatSender::new(NodeId(id), 0),
            reports: (id * AGENTS_EACH..(id + 1) * AGENTS_EACH)
                .map(|agent| (AgentId(agent), report(agent, 30_000)))
                .collect(),
            is_up: true,
        };
        Self {
            now: MeshTimeUs(1_000_000_000),
            term: 1,
            hosts: (0..hosts).map(host).collect(),
            state: SectorState::new(SECTOR),
            updates: MemberUpdates::new(),
            complete: registry(hosts),
            member: registry(hosts),
            fetches: 0,
        }
    }

    /// Returns a world whose hosts have started at different times, and whose member is current.
    fn settled(hosts: u64) -> Self {
        let mut world = Self::new(hosts);
        for turn in 0..20 {
            for (id, host) in world.hosts.iter_mut().enumerate() {
                host.is_up = id % 20 <= turn;
            }
            world.run(1);
        }
        world.run(20 * STEPS_PER_SECOND);
        world
    }

    fn agent(&mut self, agent: u64) -> &mut AgentReport {
        let host = &mut self.hosts[(agent / AGENTS_EACH) as usize];
        let reports = host.reports.entry(AgentId(agent));
        reports.or_insert_with(|| report(agent, 30_000))
    }

    fn commit(&mut self, batches: Vec<HostBatch>) {
        let position = FencingToken::new(self.term, self.state.applied().index + 1);
        let signed = batches.into_iter().map(|batch| SignedHostBatch {
            batch,
            signature: Signature([0; 64]),
        });
        let entry = SectorEntry::HostBatches(signed.collect());

        let mut committed = Vec::new();
        for effect in self.state.apply(position, &entry.encode()) {
            let SectorEffect::Batch(batch) = effect else {
                panic!("{effect:?}")
            };
            let CommittedBatch { signed, .. } = Arc::unwrap_or_clone(batch);
            self.updates.on_batch(&signed.batch);
            let host = &mut self.hosts[signed.batch.host.0 as usize];
            host.sender.on_committed(signed.batch.sequence);
            committed.push(VerifiedBatch::trusted(signed).unwrap());
        }
        assert_eq!(self.complete.apply(position, committed), []);
    }

    /// Advances time by one step, commits the due heartbeats, and returns the due update.
    fn step(&mut self) -> Option<MemberUpdate> {
        self.now = self.now.plus_us(STEP_US);
        let stamp = self.stamp();
        let mut batches = Vec::new();
        for host in self.hosts.iter_mut().filter(|host| host.is_up) {
            for report in host.reports.values() {
                host.sender.observe(*report).unwrap();
            }
            batches.extend(host.sender.poll(self.now, stamp));
        }
        self.commit(batches);
        self.updates.poll(&self.state, self.now)
    }

    fn stamp(&self) -> Hlc {
        Hlc {
            wall: self.now,
            logical: 0,
        }
    }

    /// Runs without loss, and returns the bytes that the member has received.
    fn run(&mut self, steps: u64) -> usize {
        let mut bytes = 0;
        for _ in 0..steps {
            if let Some(update) = self.step() {
                bytes += encode(&update).len();
                self.deliver(update);
            }
        }
        bytes
    }

    fn deliver(&mut self, update: MemberUpdate) {
        let (delta, live) = update.into_parts();
        let range = (delta.from, delta.to);
        let batches = verified(delta.batches);
        match self
            .member
            .follow_changes(SECTOR, range, batches, live.as_ref())
        {
            Ok(()) => {}
            Err(RegistryError::Gap { .. }) => self.fetch(&self.state.clone()),
            Err(error) => panic!("{error}"),
        }
    }

    /// Brings the member up to date from a voter with the state `voter`.
    fn fetch(&mut self, voter: &SectorState) {
        self.fetches += 1;
        let delta = SectorDelta::of(voter, self.member.complete());
        let range = (delta.from, delta.to.max(delta.from));
        self.member
            .follow(SECTOR, range, verified(delta.batches))
            .unwrap();
    }

    /// Returns what `mesh agents` shows about each agent, apart from the network delay.
    fn facts(&self, registry: &Registry) -> Vec<(AgentId, AgentState, u64, u64)> {
        let view = registry.view();
        view.iter()
            .map(|record| {
                let state = view.state(record, self.now);
                let work_us = record.impedance.processing_p50_us;
                (record.agent, state, record.price_uftns, work_us)
            })
            .collect()
    }

    fn agrees(&self) -> bool {
        self.facts(&self.member) == self.facts(&self.complete)
    }
}

fn delays(registry: &Registry) -> Vec<u64> {
    registry.view().iter().map(|record| record.z_us).collect()
}

fn set_delay(report: &mut AgentReport, delay_us: u64) {
    report.impedance.one_way_p50_us = delay_us;
    report.impedance.one_way_p95_us = delay_us;
}

fn set_work(report: &mut AgentReport, work_us: u64) {
    report.impedance.processing_p50_us = work_us;
    report.impedance.processing_p95_us = work_us;
}

/// Something that happens before a step. Hosts and agents are chosen by their ids.
#[derive(Clone, Copy, Debug)]
enum Event {
    Wait(u64),
    ToggleFreeze(u64),
    SetWork(u64, u64),
    SetDelay(u64, u64),
    SetPrice(u64, u64),
    RemoveAgent(u64),
    ToggleHost(usize),
    Leave(usize),
    Failover,
    RestartMember,
    /// The member fetches from a voter that is this many events behind.
    Fetch(usize),
}

/// What the network does with the updates that follow an event.
#[derive(Clone, Copy, Debug)]
enum Fate {
    Deliver,
    Lose,
    /// They arrive after the next update that is delivered, in reverse order.
    Reorder,
    /// They arrive in time, and again like reordered ones.
    Duplicate,
}

const HOSTS: u64 = 4;

fn event() -> impl Strategy<Value = Event> {
    let agent = || 0..HOSTS * AGENTS_EACH;
    let host = || 0..HOSTS as usize;
    prop_oneof![
        4 => (1..60_u64).prop_map(Event::Wait),
        3 => agent().prop_map(Event::ToggleFreeze),
        // These work times differ by more than 20 %.
        2 => (agent(), 0..4_u32).prop_map(|(id, n)| Event::SetWork(id, 10_000 << n)),
        3 => (agent(), 100..200_000_u64).prop_map(|(id, us)| Event::SetDelay(id, us)),
        1 => (agent(), 0..3_u64).prop_map(|(id, price)| Event::SetPrice(id, price)),
        1 => agent().prop_map(Event::RemoveAgent),
        1 => host().prop_map(Event::ToggleHost),
        1 => host().prop_map(Event::Leave),
        1 => Just(Event::Failover),
        1 => Just(Event::RestartMember),
        2 => (0..5_usize).prop_map(Event::Fetch),
    ]
}

fn fate() -> impl Strategy<Value = Fate> {
    prop_oneof![
        4 => Just(Fate::Deliver),
        1 => Just(Fate::Lose),
        1 => Just(Fate::Reorder),
        1 => Just(Fate::Duplicate),
    ]
}

impl World {
    /// Applies an event, and returns the number of steps that follow it.
    fn on_event(&mut self, event: Event, history: &[SectorState]) -> u64 {
        match event {
            Event::Wait(steps) => return steps,
            Event::ToggleFreeze(agent) => {
                let report = self.agent(agent);
                report.state = match report.state {
                    AgentState::Frozen => AgentState::Active,
                    _ => AgentState::Frozen,
                };
            }
            Event::SetWork(agent, work_us) => set_work(self.agent(agent), work_us),
            Event::SetDelay(agent, delay_us) => set_delay(self.agent(agent), delay_us),
            Event::SetPrice(agent, price) => self.agent(agent).price_uftns = price,
            Event::RemoveAgent(agent) => {
                let host = &mut self.hosts[(agent / AGENTS_EACH) as usize];
                host.reports.remove(&AgentId(agent));
                host.sender.remove(AgentId(agent));
            }
            Event::ToggleHost(host) => self.hosts[host].is_up ^= true,
            Event::Leave(host) => {
                let stamp = self.stamp();
                self.hosts[host].is_up = false;
                let batch = self.hosts[host].sender.leave_batch(self.now, stamp);
                self.commit(vec![batch]);
            }
            Event::Failover => {
                self.term += 1;
                self.updates = MemberUpdates::new();
            }
            Event::RestartMember => self.member = registry(HOSTS),
            Event::Fetch(lag) => {
                if let Some(voter) = history.iter().rev().nth(lag) {
                    self.fetch(voter);
                }
            }
        }
        1
    }

    /// Checks that the member would time out no host later than the coordinator.
    fn check_no_heartbeat_is_invented(&self) {
        for (host, heard) in self.member.view().hosts() {
            let real = self.complete.view().host(host).unwrap();
            assert!(heard.last_heartbeat.wall <= real.last_heartbeat.wall);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn member_converges_under_loss_reordering_and_failover(
        events in prop::collection::vec((event(), fate()), 1..80),
    ) {
        let mut world = World::new(HOSTS);
        let mut history = Vec::new();
        let mut delayed = Vec::new();
        for (event, fate) in events {
            for _ in 0..world.on_event(event, &history) {
                match (world.step(), fate) {
                    (None, _) | (_, Fate::Lose) => {}
                    (Some(update), Fate::Reorder) => delayed.push(update),
                    (Some(update), Fate::Duplicate) => {
                        delayed.push(update.clone());
                        world.deliver(update);
                    }
                    (Some(update), Fate::Deliver) => {
                        world.deliver(update);
                        while let Some(late) = delayed.pop() {
                            world.deliver(late);
                        }
                    }
                }
                world.check_no_heartbeat_is_invented();
            }
            history.push(world.state.clone());
        }

        // One heartbeat and one update later, the member has all facts, and then keeps them.
        world.run(10 * STEPS_PER_SECOND);
        let fetches = world.fetches;
        for _ in 0..40 * STEPS_PER_SECOND {
            prop_assert_eq!(world.facts(&world.member), world.facts(&world.complete));
            world.run(1);
        }

        // The network delays follow once the bucket has refilled and every host has had its turn.
        world.run(600 * STEPS_PER_SECOND);
        prop_assert_eq!(delays(&world.member), delays(&world.complete));
        prop_assert_eq!(world.fetches, fetches, "updates without loss need no fetch");
    }
}

#[test]
fn idle_traffic_of_a_member_does_not_grow_with_the_mesh() {
    let [small, large] = [8, 64].map(|hosts| {
        let mut world = World::settled(hosts);
        let mut bytes = 0;
        // Every link's delay keeps jumping, by far more than the thresholds.
        for second in 0..600 {
            for agent in 0..hosts * AGENTS_EACH {
                set_delay(world.agent(agent), 1_000 + (agent + second) % 7 * 15_000);
            }
            bytes += world.run(STEPS_PER_SECOND);
            assert!(world.agrees() && !world.member.view().is_stalled(world.now));
        }
        assert_eq!(world.fetches, 0);
        bytes
    });
    assert!(large < small * 11 / 10, "{small} B and {large} B");
}

#[test]
fn freeze_thaw_and_slowdown_arrive_in_the_next_step() {
    let mut world = World::settled(8);
    let changes: [fn(&mut AgentReport); 5] = [
        |report| report.state = AgentState::Frozen,
        |report| report.state = AgentState::Active,
        |report| set_work(report, 5_000),
        |report| set_work(report, 50_000),
        |report| set_delay(report, 300_000),
    ];
    // Repeat at different offsets from the regular heartbeats.
    for change in changes.into_iter().cycle().take(25) {
        let before = delays(&world.member);
        let facts = world.facts(&world.member);
        let old = *world.agent(3);
        change(world.agent(3));
        let is_changed = old != *world.agent(3);
        world.run(1);

        let is_seen = (delays(&world.member), world.facts(&world.member)) != (before, facts);
        assert!(world.agrees() && is_seen == is_changed);
        world.run(STEPS_PER_SECOND + 1);
    }
}

#[test]
fn member_times_out_a_silent_host_together_with_the_coordinator() {
    for host in 0..20 {
        let mut world = World::settled(20);
        world.hosts[host].is_up = false;
        for _ in 0..40 * STEPS_PER_SECOND {
            world.run(1);
            assert!(world.agrees());
        }
        let gone = world.member.view().gone(world.now);
        assert_eq!(gone.len(), 1);
        assert_eq!(gone, world.complete.view().gone(world.now));

        world.hosts[host].is_up = true;
        world.run(1);
        assert_eq!(world.member.view().gone(world.now), []);
    }
}
