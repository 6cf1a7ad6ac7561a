//! Tests of hedging: standbys are on time and within budget, and side effects never happen twice or
//! late.

use std::collections::BTreeMap;

use mesh30k_arrival_core::clock::{ClockReport, HostClock};
use mesh30k_arrival_core::event::{
    AgentAnswer, AgentLink, AgentSlot, AggregatedAck, AnswerBody, ArrivalParams, ClassSet, Event,
    EventId, HostMessage, HostPrepare, HostReply, LeadAction, LeadMachine, Prepare, Probe, Reach,
    SignedEvent, SlotRight, SlotState, Strategy as Way, UpMessage, Verb,
};
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::types::{
    AgentClass, AgentId, ChainId, ClusterId, Hash, NodeId, Scope, SectorId,
};
use mesh30k_types::time::{LocalTimeUs, MeshTimeUs};
use proptest::prelude::*;

pub(crate) const START: i64 = 1_780_000_000_000_000;
pub(crate) const CLUSTER: ClusterId = ClusterId {
    sector: SectorId(0),
    index: 0,
};
const ONE_WAY_US: i64 = 10_000;
const WORK_US: i64 = 30_000;

pub(crate) fn event(target: i64, effects: bool, nonce: u8) -> SignedEvent {
    let key = SecretKey::from_seed([3; 32]);
    let target = MeshTimeUs(target);
    Event {
        id: EventId::new(target, &[nonce; 32]),
        origin: key.public(),
        target,
        strategy: Way::Hold,
        effects,
        kind: Verb::Act,
        weight_milli: 0,
        payload: Vec::new(),
        classes: ClassSet::MACHINES,
        capabilities: 0,
        priority: 0,
        deadline: target.plus_us(1_000_000),
        ttl_ms: 4_000,
        scope: Scope::Global,
        agents: Vec::new(),
        reach: Reach::Agents,
        names: Vec::new(),
        prepare_ms: 0,
        orchestrator: None,
        minimum: 0,
        context: None,
    }
    .sign(
        &ChainContext {
            chain: ChainId::new("test").unwrap(),
            genesis: Hash::ZERO,
        },
        &key,
    )
}

/// The way in which an agent responds to prepare messages.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Behaviour {
    /// Works at normal speed.
    Prompt,
    /// Never answers anything.
    Dead,
    /// Answers everything, but its work takes this much longer.
    Slow(i64),
    /// Works at normal speed, but reports that its work started this much earlier.
    Inflating(i64),
}

/// A cluster lead and agents split over two hosts. The agents have exact clocks and a one-way delay
/// of [`ONE_WAY_US`].
pub(crate) struct TestCluster {
    pub(crate) now: i64,
    pub(crate) lead: LeadMachine,
    pub(crate) behaviours: BTreeMap<AgentId, Behaviour>,
    slots: BTreeMap<(AgentId, AgentId), AgentSlot>,
    effects: bool,
    agenda: BTreeMap<(i64, u64), Step>,
    turn: u64,
    /// All releases, as (releasing agent, primary, time).
    releases: Vec<(AgentId, AgentId, i64)>,
    granted: Vec<(AgentId, AgentId, i64)>,
    folds: Vec<AggregatedAck>,
    /// The cluster lead's own clock error.
    lead_off: i64,
    /// Whether the agents have an accurate time service.
    service: bool,
}

#[derive(Clone, Debug)]
#[allow(clippy::large_enum_variant, reason = "a test queues few steps")]
enum Step {
    Host(HostMessage),
    Reply(AgentId, AgentId, AnswerBody),
    Done(AgentId, AgentId, EventId, LocalTimeUs),
    Due(AgentId, AgentId, EventId),
}

impl TestCluster {
    pub(crate) fn new(agents: u64, params: ArrivalParams) -> Self {
        Self::with_lead_off(agents, params, 0)
    }

    fn with_lead_off(agents: u64, params: ArrivalParams, lead_off: i64) -> Self {
        let mut lead = LeadMachine::new(CLUSTER, NodeId(1), params);
        let link = |n: u64| AgentLink {
            agent: AgentId(n),
            host: NodeId(1 + n % 2),
            class: AgentClass::B,
            capabilities: 0,
        };
        lead.set_agents(
            MeshTimeUs(START),
            &(1..=agents).map(link).collect::<Vec<_>>(),
        );
        let behaviours = (1..=agents)
            .map(|n| (AgentId(n), Behaviour::Prompt))
            .collect();
        let mut field = Self {
            now: START,
            lead,
            behaviours,
            slots: BTreeMap::new(),
            effects: false,
            agenda: BTreeMap::new(),
            turn: 0,
            releases: Vec::new(),
            granted: Vec::new(),
            folds: Vec::new(),
            lead_off,
            service: lead_off != 0,
        };
        field.run(START + 8_000_000);
        field
    }

    fn plan(&mut self, at: i64, step: Step) {
        self.turn += 1;
        self.agenda.insert((at, self.turn), step);
    }

    pub(crate) fn run(&mut self, end: i64) {
        loop {
            let lead_at = self
                .lead
                .next_wakeup()
                .map_or(i64::MAX, |t| t.0.max(START) - self.lead_off);
            let step_at = self.agenda.keys().next().map_or(i64::MAX, |(at, _)| *at);
            let next = lead_at.min(step_at).max(self.now);
            if next > end {
                self.now = end;
                return;
            }
            self.now = next;
            if step_at <= next {
                let (_, step) = self.agenda.pop_first().unwrap();
                self.step(step);
            } else {
                let actions = self.lead.poll(MeshTimeUs(self.now + self.lead_off));
                self.act(actions);
            }
        }
    }

    fn act(&mut self, actions: Vec<LeadAction>) {
        for action in actions {
            match action {
                LeadAction::ToHost { message, .. } => {
                    self.plan(self.now + ONE_WAY_US, Step::Host(message))
                }
                LeadAction::ToParent(UpMessage::Aggregate(fold)) => self.folds.push(*fold),
                LeadAction::ToParent(UpMessage::LeadTimes(_) | UpMessage::Progress(_)) => {}
            }
        }
    }

    fn say(&mut self, agent: AgentId, slot: AgentId, body: AnswerBody) {
        self.plan(self.now + ONE_WAY_US, Step::Reply(agent, slot, body));
    }

    fn on_probe(&mut self, probe: &Probe) {
        let local = LocalTimeUs(self.now);
        let answering: Vec<AgentId> = probe
            .agents
            .iter()
            .copied()
            .filter(|agent| self.behaviours[agent] != Behaviour::Dead)
            .collect();
        for agent in answering {
            let answered = LocalTimeUs(self.now + if probe.work { WORK_US } else { 0 });
            let host_clock = self.service.then_some(ClockReport::TimeService(HostClock {
                offset_us: 0,
                bound_us: 5_000,
            }));
            let work_us = probe.work.then_some(WORK_US as u32);
            let body = AnswerBody::Probe {
                seq: probe.seq,
                received: local,
                answered,
                work_us,
                host_clock,
                waited_us: 0,
            };
            self.plan(answered.0 + ONE_WAY_US, Step::Reply(agent, agent, body));
        }
    }

    fn on_prepare(&mut self, prepare: HostPrepare) {
        let local = LocalTimeUs(self.now);
        for entry in prepare.entries {
            let (work, inflation) = match self.behaviours[&entry.agent] {
                Behaviour::Prompt => (WORK_US, 0),
                Behaviour::Slow(more) => (WORK_US + more, 0),
                Behaviour::Inflating(more) => (WORK_US, more),
                Behaviour::Dead => continue,
            };
            let slot = if entry.agent == entry.slot {
                AgentSlot::receive(Way::Hold, self.effects, entry.target, local)
            } else {
                AgentSlot::stand_by(self.effects, entry.target, local)
            };
            self.slots.insert((entry.agent, entry.slot), slot);
            let started = entry.start.0.max(self.now);
            let reported = LocalTimeUs(started - inflation).max(local);
            self.plan(
                started + work,
                Step::Done(entry.agent, entry.slot, prepare.event, reported),
            );
        }
    }

    fn step(&mut self, step: Step) {
        let local = LocalTimeUs(self.now);
        match step {
            Step::Host(HostMessage::Probe(probe)) => self.on_probe(&probe),
            Step::Host(HostMessage::Prepare(prepare)) => self.on_prepare(prepare),
            Step::Host(HostMessage::Rights(rights)) => {
                for order in &rights.orders {
                    if self.behaviours[&order.agent] == Behaviour::Dead {
                        continue;
                    }
                    let slot = self.slots.get_mut(&(order.agent, order.slot)).unwrap();
                    match order.right {
                        SlotRight::Grant => {
                            slot.grant(local);
                            self.granted.push((order.agent, order.slot, self.now));
                            if let Some(at) = self.slots[&(order.agent, order.slot)].next_wakeup() {
                                self.plan(
                                    at.0.max(self.now),
                                    Step::Due(order.agent, order.slot, rights.event),
                                );
                            }
                        }
                        SlotRight::GiveUp if slot.give_up(local) => {
                            self.say(
                                order.agent,
                                order.slot,
                                AnswerBody::GaveUp {
                                    event: rights.event,
                                },
                            );
                        }
                        SlotRight::GiveUp => {}
                    }
                }
            }
            Step::Host(HostMessage::Stage(_) | HostMessage::Cancel { .. }) => {}
            Step::Reply(agent, slot, body) => {
                let host = NodeId(1 + agent.0 % 2);
                let reply = HostReply {
                    cluster: CLUSTER,
                    host,
                    answers: vec![AgentAnswer { agent, slot, body }],
                };
                let actions = self
                    .lead
                    .on_reply(MeshTimeUs(self.now + self.lead_off), &reply);
                self.act(actions);
            }
            Step::Done(agent, slot, event, started) => {
                let machine = self.slots.get_mut(&(agent, slot)).unwrap();
                let release = machine.on_work_done(local);
                let armed = machine.armed();
                let received = machine.received();
                let next = machine.next_wakeup();
                if let Some(armed) = armed {
                    self.say(
                        agent,
                        slot,
                        AnswerBody::Armed {
                            event,
                            received,
                            started,
                            armed,
                        },
                    );
                }
                if let Some(release) = release {
                    self.release(agent, slot, event, release.late);
                } else if let Some(at) = next {
                    self.plan(at.0, Step::Due(agent, slot, event));
                }
            }
            Step::Due(agent, slot, event) => {
                if let Some(release) = self.slots.get_mut(&(agent, slot)).unwrap().poll(local) {
                    self.release(agent, slot, event, release.late);
                }
            }
        }
    }

    fn release(&mut self, agent: AgentId, slot: AgentId, event: EventId, late: bool) {
        self.releases.push((agent, slot, self.now));
        self.say(
            agent,
            slot,
            AnswerBody::Released {
                event,
                released: LocalTimeUs(self.now),
                late,
                is_running: false,
                clock_bound_us: None,
            },
        );
    }

    /// Runs one event and returns its target time and final summary.
    pub(crate) fn wave(&mut self, effects: bool, nonce: u8) -> (i64, AggregatedAck) {
        self.effects = effects;
        self.releases.clear();
        self.granted.clear();
        self.folds.clear();
        let signed = event(self.now + 1_500_000, effects, nonce);
        let target = signed.event.target.0;
        let deadline = signed.event.deadline;
        let prepare = Prepare {
            event: signed,
            deadline,
            sent_at: MeshTimeUs(self.now),
        };
        let actions = self
            .lead
            .on_prepare(MeshTimeUs(self.now + self.lead_off), &prepare);
        self.act(actions);
        self.run(target + 5_000_000);
        (target, self.folds.last().unwrap().clone())
    }

    pub(crate) fn released_in_time(&self, target: i64) -> usize {
        self.releases
            .iter()
            .filter(|(.., at)| *at == target)
            .count()
    }
}

#[test]
fn standby_on_other_host_covers_dead_agent() {
    for effects in [false, true] {
        let mut field = TestCluster::new(20, ArrivalParams::default());
        field.behaviours.insert(AgentId(5), Behaviour::Dead);
        let (target, fold) = field.wave(effects, 1);
        assert_eq!(
            (
                fold.tally.hedged,
                fold.tally.duplicates,
                fold.tally.unhedged
            ),
            (1, 0, 0)
        );
        let stood_by: Vec<AgentId> = field
            .releases
            .iter()
            .filter(|r| r.1 == AgentId(5))
            .map(|r| r.0)
            .collect();
        if effects {
            // An unresponsive agent may still be alive. Unless it confirms that it gave up, no
            // other agent may perform the side effect.
            assert_eq!(field.released_in_time(target), 19);
            assert!(stood_by.is_empty() && field.granted.is_empty());
            assert_eq!(fold.tally.sum(|c| c.transit), 1);
        } else {
            assert_eq!(field.released_in_time(target), 20);
            assert!(
                matches!(stood_by.as_slice(), [agent] if agent.0 % 2 == 0),
                "{stood_by:?}"
            );
            assert_eq!(
                (fold.tally.sum(|c| c.released), fold.tally.sum(|c| c.late)),
                (20, 0)
            );
        }
    }
}

#[test]
fn slow_agent_yields_effect_but_answers_late() {
    let mut field = TestCluster::new(20, ArrivalParams::default());
    field
        .behaviours
        .insert(AgentId(5), Behaviour::Slow(900_000));
    let (target, fold) = field.wave(true, 1);
    assert_eq!(field.releases.len(), 20, "never twice");
    assert_eq!(field.released_in_time(target), 20);
    assert!(
        matches!(field.granted.as_slice(), [(agent, AgentId(5), at)] if agent.0 != 5 && *at <= target)
    );
    assert_eq!(
        (fold.tally.sum(|c| c.released), fold.tally.duplicates),
        (20, 0)
    );
    let (target, fold) = field.wave(false, 2);
    assert_eq!(
        (field.released_in_time(target), field.releases.len()),
        (20, 21),
        "both answered; the first counts"
    );
    assert_eq!(
        (
            fold.tally.sum(|c| c.released),
            fold.tally.sum(|c| c.late),
            fold.tally.duplicates
        ),
        (20, 0, 1)
    );
}

#[test]
fn standby_gives_up_when_primary_arms() {
    let mut field = TestCluster::new(20, ArrivalParams::default());
    // The primary becomes ARMED after the standby is dispatched, but before the target time.
    let (start_us, ahead_us) = hedge_times(&field);
    let slow = start_us - ahead_us + 10_000 - WORK_US;
    field.behaviours.insert(AgentId(5), Behaviour::Slow(slow));
    let (target, fold) = field.wave(false, 1);
    assert_eq!(
        (fold.tally.hedged, fold.tally.duplicates),
        (1, 0),
        "slow by {slow}"
    );
    assert_eq!(
        (field.released_in_time(target), field.releases.len()),
        (20, 20)
    );
    assert!(field.releases.iter().all(|(agent, slot, _)| agent == slot));
}

/// Returns the start times of agent 5 and its standby, as intervals before the target time.
/// Measures them in an event where agent 5 never answers.
fn hedge_times(field: &TestCluster) -> (i64, i64) {
    let mut probe = TestCluster::new(
        20,
        ArrivalParams {
            hedge_budget_ppm: 1_000_000,
            ..ArrivalParams::default()
        },
    )
    .lead;
    let signed = event(field.now + 1_500_000, false, 9);
    let target = signed.event.target.0;
    let deadline = signed.event.deadline;
    let prepare = Prepare {
        event: signed,
        deadline,
        sent_at: MeshTimeUs(field.now),
    };
    let mut actions = probe.on_prepare(MeshTimeUs(field.now), &prepare);
    let mut primary = None;
    let mut standby = None;
    let mut at = MeshTimeUs(field.now);
    while standby.is_none() {
        for action in std::mem::take(&mut actions) {
            if let LeadAction::ToHost {
                message: HostMessage::Prepare(p),
                ..
            } = action
            {
                for entry in p.entries.iter().filter(|e| e.slot == AgentId(5)) {
                    let side = if entry.agent == entry.slot {
                        &mut primary
                    } else {
                        &mut standby
                    };
                    side.get_or_insert(target - entry.start.0.max(at.0));
                }
            }
        }
        at = probe.next_wakeup().unwrap();
        assert!(at.0 < target || standby.is_some());
        actions = probe.poll(at);
    }
    (primary.unwrap(), standby.unwrap())
}

#[test]
fn down_agent_is_substituted_without_using_budget() {
    let mut field = TestCluster::new(
        20,
        ArrivalParams {
            hedge_budget_ppm: 1,
            ..ArrivalParams::default()
        },
    );
    for agent in 3..=6 {
        field.behaviours.insert(AgentId(agent), Behaviour::Dead);
    }
    field.run(field.now + 30_000_000);
    let (target, fold) = field.wave(false, 1);
    assert_eq!(field.released_in_time(target), 20);
    assert_eq!(
        (
            fold.tally.hedged,
            fold.tally.unhedged,
            fold.tally.duplicates
        ),
        (4, 0, 0)
    );
    // Once the agent recovers, it gets its own prepare message again.
    field.behaviours.insert(AgentId(5), Behaviour::Prompt);
    field.run(field.now + 6_000_000);
    let (target, fold) = field.wave(false, 2);
    assert_eq!((field.released_in_time(target), fold.tally.hedged), (20, 3));
    assert!(
        field
            .releases
            .iter()
            .any(|(agent, slot, _)| *agent == AgentId(5) && agent == slot)
    );
}

#[test]
fn summary_does_not_await_unattended_slots() {
    // One agent substitutes for at most two others, and for none if hedging is disabled.
    for (params, unattended) in [
        (ArrivalParams::default(), 1),
        (ArrivalParams::default().unhedged(), 3),
    ] {
        let mut field = TestCluster::new(4, params);
        for n in 2..=4 {
            field.behaviours.insert(AgentId(n), Behaviour::Dead);
        }
        field.run(field.now + 30_000_000);
        let (target, fold) = field.wave(false, 1);
        assert_eq!(
            (
                fold.tally.unattended,
                fold.tally.awaited(),
                field.folds.len()
            ),
            (unattended, 0, 1)
        );
        assert!(
            fold.sent_at.0 < target + 100_000,
            "summed up once the last answered who could"
        );
    }
}

#[test]
fn exhausted_budget_stops_hedging_and_is_reported() {
    let mut field = TestCluster::new(40, ArrivalParams::default());
    for n in 1..=20 {
        field.behaviours.insert(AgentId(n), Behaviour::Dead);
    }
    let (_, fold) = field.wave(false, 1);
    assert_eq!(
        (fold.tally.hedged, fold.tally.unhedged),
        (8, 12),
        "4 events x 2 standbys"
    );
    let (_, fold) = field.wave(false, 2);
    assert_eq!((fold.tally.hedged, fold.tally.unhedged), (2, 18));
    assert!(fold.tally.is_consistent());
}

#[test]
fn lead_detects_own_clock_error_from_agents() {
    for lead_off in [-200_000, 200_000] {
        let mut field = TestCluster::with_lead_off(20, ArrivalParams::default(), lead_off);
        let (target, fold) = field.wave(false, 1);
        assert_eq!(field.lead.counters().anchor_alarms, 1);
        assert!((field.lead.own_error_us() - lead_off as f64).abs() < 1_000.0);
        let errors: Vec<i64> = field.releases.iter().map(|(.., at)| at - target).collect();
        assert!(
            errors.len() == 20 && errors.iter().all(|e| e.abs() <= 1_000),
            "{errors:?}"
        );
        assert_eq!(
            (fold.tally.errors.within(2_000), fold.tally.hedged),
            (20, 0),
            "it knows what came of it"
        );
    }
}

#[test]
fn disabled_hedging_dispatches_no_standby() {
    let mut field = TestCluster::new(20, ArrivalParams::default().unhedged());
    field.behaviours.insert(AgentId(5), Behaviour::Dead);
    let (target, fold) = field.wave(false, 1);
    assert_eq!(
        (
            fold.tally.hedged,
            fold.tally.unhedged,
            field.released_in_time(target)
        ),
        (0, 0, 19)
    );
}

#[test]
fn single_agent_works_without_standby() {
    let mut field = TestCluster::new(1, ArrivalParams::default());
    let (target, fold) = field.wave(false, 1);
    assert_eq!(
        (
            field.released_in_time(target),
            fold.tally.sum(|c| c.released),
            fold.tally.hedged
        ),
        (1, 1, 0)
    );
}

proptest! {
    /// In an event with side effects, the primary and its standby never both release, and neither
    /// releases late. This must hold for any message timing.
    #[test]
    fn effect_happens_at_most_once_never_late(
        armed in (0i64..400, 0i64..400), target in 100i64..300, asked in 0i64..400, ways in (0i64..60, 0i64..60),
        skew in -20i64..20,
    ) {
        let mut primary = AgentSlot::receive(Way::Hold, true, LocalTimeUs(target), LocalTimeUs(0));
        // The standby's clock is off by `skew`.
        let mut standby = AgentSlot::stand_by(true, LocalTimeUs(target + skew), LocalTimeUs(skew));
        let mut grant_at = None;
        let mut first = None;
        let mut second = None;
        for now in 0..500 {
            let local = LocalTimeUs(now + skew);
            if now == armed.0 { first = first.or(primary.on_work_done(LocalTimeUs(now)).map(|_| now)); }
            if now == armed.1 { second = second.or(standby.on_work_done(local).map(|_| now)); }
            if now == asked + ways.0 && primary.give_up(LocalTimeUs(now)) { grant_at = Some(now + ways.1); }
            if grant_at == Some(now) { standby.grant(local); }
            first = first.or(primary.poll(LocalTimeUs(now)).map(|_| now));
            second = second.or(standby.poll(local).map(|_| now));
        }
        prop_assert!(!(first.is_some() && second.is_some()), "{first:?} {second:?}");
        prop_assert!(first.is_none_or(|at| at == target) && second.is_none_or(|at| at == target));
        prop_assert!(primary.state() != SlotState::Cancelled || first.is_none());
    }
}
