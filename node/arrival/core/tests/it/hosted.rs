//! Tests of hosted agents. They cover the embedded delay traces, the simulated ground truth and the
//! cluster lead's estimates of it.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use mesh30k_arrival_core::event::{
    AgentLink, AggregatedAck, AnswerBody, ArrivalParams, ClassSet, ConflictKind, Event, EventId,
    HostMessage, HostPrepare, LeadAction, LeadMachine, Prepare, PrepareEntry, Probe, Reach,
    SignedEvent, Strategy, UpMessage, Verb,
};
use mesh30k_arrival_core::hosted::{
    AgentEnvironment, Emulation, HarnessRecord, HostedAction, HostedAgent, HostedAgents, Progress,
};
use mesh30k_emulator::{Replay, ReplayEmulator, ReplayedEnvironment, ReplayedLink, VirtualClock};
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::types::{
    AgentClass, AgentId, Capabilities, ChainId, ClusterId, Hash, NodeId, Scope, SectorId,
};
use mesh30k_types::time::{LocalTimeUs, MeshTimeUs};
use proptest::prelude::*;

const START: i64 = 1_780_000_000_000_000;
const CLUSTER: ClusterId = ClusterId {
    sector: SectorId(0),
    index: 0,
};

fn replay() -> Arc<Replay> {
    static REPLAY: OnceLock<Arc<Replay>> = OnceLock::new();
    REPLAY
        .get_or_init(|| Arc::new(Replay::embedded().unwrap()))
        .clone()
}

fn event(target: i64, strategy: Strategy) -> SignedEvent {
    let key = SecretKey::from_seed([3; 32]);
    let target = MeshTimeUs(target);
    Event {
        id: EventId::new(target, &[strategy as u8; 32]),
        origin: key.public(),
        target,
        strategy,
        effects: false,
        kind: Verb::Sync,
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

/// One cluster lead and one host with 30 agents of one class, connected without a network.
struct Pair {
    now: i64,
    lead: LeadMachine,
    host: HostedAgents<ReplayedEnvironment>,
    records: Vec<HarnessRecord>,
    ups: Vec<UpMessage>,
}

impl Pair {
    fn new(class: AgentClass) -> Self {
        let mut host = HostedAgents::new(NodeId(1), ReplayedEnvironment::new(42, replay()));
        let mut lead = LeadMachine::new(CLUSTER, NodeId(1), ArrivalParams::default());
        let ids = (1..=30).map(AgentId);
        let links: Vec<AgentLink> = ids
            .map(|agent| AgentLink {
                agent,
                host: NodeId(1),
                class,
                capabilities: 0,
            })
            .collect();
        for link in &links {
            host.add(
                START,
                HostedAgent {
                    agent: link.agent,
                    class,
                    capabilities: 0,
                    cluster: CLUSTER,
                },
            );
        }
        lead.set_agents(MeshTimeUs(START), &links);
        Self {
            now: START,
            lead,
            host,
            records: Vec::new(),
            ups: Vec::new(),
        }
    }

    fn run_until(&mut self, end: i64) {
        while self.now < end {
            let mut actions = self.lead.poll(MeshTimeUs(self.now));
            for action in self.host.poll(self.now) {
                match action {
                    HostedAction::Reply(reply) => {
                        actions.extend(self.lead.on_reply(MeshTimeUs(self.now), &reply))
                    }
                    HostedAction::Record(record) => self.records.push(record),
                }
            }
            self.act(actions);
            let next = self
                .lead
                .next_wakeup()
                .unwrap()
                .0
                .min(self.host.next_wakeup_us().unwrap_or(i64::MAX));
            self.now = next.clamp(self.now + 1, end);
        }
    }

    fn act(&mut self, actions: Vec<LeadAction>) {
        for action in actions {
            match action {
                LeadAction::ToHost { message, .. } => self.host.on_message(self.now, &message),
                LeadAction::ToParent(message) => self.ups.push(message),
            }
        }
    }

    fn start(&mut self, strategy: Strategy, lead_us: i64) -> SignedEvent {
        let signed = event(self.now + lead_us, strategy);
        let prepare = Prepare {
            event: signed.clone(),
            deadline: signed.event.deadline,
            sent_at: MeshTimeUs(self.now),
        };
        let actions = self.lead.on_prepare(MeshTimeUs(self.now), &prepare);
        self.act(actions);
        signed
    }

    fn within(&self, omega: i64) -> usize {
        self.records
            .iter()
            .filter_map(HarnessRecord::release_error_us)
            .filter(|e| e.abs() <= omega)
            .count()
    }
}

#[test]
fn lead_confirms_agents_without_contacting_them() {
    let mut pair = Pair::new(AgentClass::B);
    let key = SecretKey::from_seed([3; 32]);
    let context = ChainContext {
        chain: ChainId::new("test").unwrap(),
        genesis: Hash::ZERO,
    };
    let ask = |pair: &mut Pair| {
        let event = Event {
            reach: Reach::Clusters,
            ..event(pair.now + 300_000, Strategy::Hold).event
        };
        let event = event.sign(&context, &key);
        let prepare = Prepare {
            deadline: event.event.deadline,
            event,
            sent_at: MeshTimeUs(pair.now),
        };
        match pair
            .lead
            .on_prepare(MeshTimeUs(pair.now), &prepare)
            .as_slice()
        {
            [LeadAction::ToParent(UpMessage::Aggregate(fold))] => fold.clone(),
            other => panic!("one summary and nothing to a host, not {other:?}"),
        }
    };
    let counts = |fold: &AggregatedAck| {
        assert!(fold.tally.is_consistent());
        (
            fold.tally.sum(|c| c.enrolled),
            fold.tally.sum(|c| c.armed_by_target),
            fold.tally.sum(|c| c.transit),
        )
    };
    assert_eq!(
        counts(&ask(&mut pair)),
        (30, 0, 30),
        "no agent measured yet"
    );
    pair.run_until(START + 6_500_000);
    assert_eq!(counts(&ask(&mut pair)), (30, 30, 30));
    pair.lead.set_frozen([AgentId(4), AgentId(9)].into());
    pair.now += 1_000;
    assert_eq!(
        counts(&ask(&mut pair)),
        (30, 28, 30),
        "frozen agents are not confirmed"
    );
    pair.run_until(START + 9_000_000);
    assert!(pair.records.is_empty(), "no agent was asked");
}

#[test]
fn every_class_has_enough_series() {
    let replay = replay();
    for class in AgentClass::ALL {
        assert!(
            replay.choices(class) >= 20,
            "{class}: {}",
            replay.choices(class)
        );
    }
}

#[test]
fn asymmetry_distribution_matches_measurements() {
    let replay = replay();
    let mut beyond = 0;
    let links = 4_000_u64;
    for agent in 0..links {
        let link = ReplayedLink::seeded(&replay, 9, agent, AgentClass::C);
        // On a low-jitter link, the fastest sample shows the minimum delay.
        let floor = (0..64)
            .map(|k| k * 200_000)
            .min_by_key(|t| link.forward_us(*t) + link.return_us(*t))
            .unwrap();
        let forward = link.forward_us(floor) as f64;
        let back = link.return_us(floor) as f64;
        beyond += usize::from(((forward - back) / (forward + back)).abs() > 0.1);
    }
    let share = beyond as f64 / links as f64;
    assert!((share - 0.11).abs() < 0.03, "{share}");
}

#[test]
fn lead_estimates_thirty_clocks_within_six_seconds() {
    let mut pair = Pair::new(AgentClass::B);
    pair.run_until(START + 6_500_000);
    for view in pair.lead.model().agents(MeshTimeUs(pair.now)) {
        let truth = pair.host.true_offset_us(view.agent, pair.now).unwrap() as f64;
        let clock = view.clock.unwrap();
        assert!(view.warm);
        assert!(
            (clock.offset_us - truth).abs() <= clock.bound_us,
            "{view:?} against {truth}"
        );
        assert!(
            (clock.offset_us - truth).abs() <= 10_000.0,
            "{view:?} against {truth}"
        );
    }
}

#[test]
fn hold_is_more_precise_than_throw() {
    let mut pair = Pair::new(AgentClass::C);
    pair.run_until(START + 7_000_000);
    pair.start(Strategy::Hold, 2_500_000);
    pair.run_until(START + 12_000_000);
    let hold = pair.within(10_000);
    let folds = pair
        .ups
        .iter()
        .filter(|u| matches!(u, UpMessage::Aggregate(_)))
        .count();
    assert!(
        hold >= 28 && pair.records.len() == 30,
        "{hold} of {}",
        pair.records.len()
    );
    assert_eq!(folds, 1, "complete at once: no correction");
    pair.records.clear();
    pair.start(Strategy::Throw, 2_500_000);
    pair.run_until(START + 20_000_000);
    assert!(pair.within(10_000) + 8 < hold);
}

/// Thirty agents have 120 timers: one each for the prepare message, the start of work, the end of
/// work and the ARMED answer. The host must coalesce these timers into rounds, while still
/// recording each agent's exact arming time.
#[test]
fn host_coalesces_timers_before_release() {
    let mut pair = Pair::new(AgentClass::B);
    pair.run_until(START + 7_000_000);
    let target = pair.start(Strategy::Hold, 3_000_000).event.target.0;
    let mut wakes = Vec::new();
    while let Some(at) = pair
        .host
        .next_wakeup_us()
        .filter(|at| *at < target - 100_000)
    {
        pair.run_until(at + 1);
        wakes.push(at);
    }
    assert!(wakes.len() < 50, "{} wake-ups", wakes.len());
    pair.run_until(target + 2_000_000);
    let armed: BTreeSet<i64> = pair
        .records
        .iter()
        .filter_map(|record| record.armed_us)
        .collect();
    assert_eq!((pair.records.len(), armed.len()), (30, 30));
    assert!(
        armed
            .iter()
            .any(|at| *at < target - 100_000 && !wakes.contains(at)),
        "as of instants at which it slept"
    );
}

#[test]
fn frozen_agents_stay_enrolled_but_never_release() {
    let mut pair = Pair::new(AgentClass::A);
    pair.run_until(START + 7_000_000);
    assert_eq!(pair.host.set_frozen(|agent, _| agent.0 <= 10).paused, 10);
    assert_eq!(pair.host.set_frozen(|agent, _| agent.0 <= 10).paused, 0);
    pair.lead.set_frozen((1..=10).map(AgentId).collect());
    let signed = pair.start(Strategy::Hold, 1_000_000);
    pair.run_until(signed.event.target.0 + 5_000_000);
    assert_eq!(pair.records.len(), 20);
    let fold = pair
        .ups
        .iter()
        .find_map(|u| {
            if let UpMessage::Aggregate(f) = u {
                Some(f)
            } else {
                None
            }
        })
        .unwrap();
    let counts = fold.tally.class(AgentClass::A);
    assert_eq!(
        (counts.enrolled, counts.released, counts.transit),
        (30, 20, 10)
    );
    assert_eq!(pair.host.set_frozen(|_, _| false).resumed, 10);
}

#[test]
fn cancelled_event_releases_nothing() {
    let mut pair = Pair::new(AgentClass::A);
    pair.run_until(START + 7_000_000);
    let signed = pair.start(Strategy::Hold, 2_000_000);
    pair.run_until(signed.event.target.0 - 50_000);
    let actions = pair.lead.on_cancel(signed.event.id);
    pair.act(actions);
    pair.run_until(signed.event.target.0 + 5_000_000);
    assert!(pair.records.is_empty());
}

#[test]
fn unsupported_event_causes_conflicts() {
    let mut pair = Pair::new(AgentClass::A);
    pair.run_until(START + 7_000_000);
    let signed = pair.start(Strategy::Hold, 2_000_000);
    pair.host.decline(signed.event.id);
    pair.run_until(signed.event.target.0);
    let fold = pair
        .ups
        .iter()
        .find_map(|u| {
            if let UpMessage::Aggregate(f) = u {
                Some(f)
            } else {
                None
            }
        })
        .unwrap();
    let counts = fold.tally.class(AgentClass::A);
    assert_eq!(
        (counts.conflict, counts.released, counts.transit),
        (30, 0, 0)
    );
    assert_eq!(
        fold.tally.conflicts[0].kind,
        ConflictKind::CapabilityMismatch
    );
}

#[test]
fn early_prepare_waits_for_scheduled_start() {
    let mut pair = Pair::new(AgentClass::B);
    pair.run_until(START + 20_000_000);
    let target = pair.start(Strategy::Hold, 6_000_000).event.target.0;
    pair.run_until(target + 3_000_000);
    assert_eq!(pair.records.len(), 30);
    for record in &pair.records {
        let waited_us = target - record.received_us;
        let held_us = target - record.armed_us.unwrap();
        assert!(waited_us > 4_000_000, "received {waited_us} us before T");
        assert!(held_us < 1_000_000, "held for {held_us} us");
    }
}

#[test]
fn cancellation_before_start_skips_work() {
    let mut pair = Pair::new(AgentClass::B);
    pair.run_until(START + 20_000_000);
    let signed = pair.start(Strategy::Hold, 6_000_000);
    pair.run_until(signed.event.target.0 - 2_000_000);
    let actions = pair.lead.on_cancel(signed.event.id);
    pair.act(actions);
    pair.run_until(signed.event.target.0 + 3_000_000);
    assert!(pair.records.is_empty());
    let fold = pair.ups.iter().rev().find_map(|up| match up {
        UpMessage::Aggregate(fold) => Some(fold),
        UpMessage::LeadTimes(_) | UpMessage::Progress(_) => None,
    });
    assert_eq!(fold.unwrap().tally.sum(|c| c.armed_by_target), 0);
}

#[test]
fn prepare_without_staged_event_is_ignored() {
    let mut pair = Pair::new(AgentClass::A);
    let event = event(START + 1_000_000, Strategy::Hold).event.id;
    let entries = vec![PrepareEntry {
        agent: AgentId(1),
        slot: AgentId(1),
        target: mesh30k_types::time::LocalTimeUs(START + 1_000_000),
        start: mesh30k_types::time::LocalTimeUs(START),
    }];
    let prepare = HostPrepare {
        cluster: CLUSTER,
        event,
        sent_at: MeshTimeUs(START),
        entries,
    };
    pair.host.on_message(START, &HostMessage::Prepare(prepare));
    pair.run_until(START + 2_000_000);
    assert!(pair.records.is_empty());
    assert_eq!(pair.host.counters().unstaged, 1);
}

proptest! {
    #[test]
    fn virtual_clock_round_trips(seed in any::<u64>(), agent in 0u64..1000, elapsed in 0i64..10_000_000_000) {
        let clock = VirtualClock::seeded(seed, agent, START);
        let now = START + elapsed;
        prop_assert!(clock.true_offset_us(START).abs() <= 200_000);
        prop_assert!((clock.true_time_of(clock.read(now)) - now).abs() <= 2);
    }

    #[test]
    fn replayed_delays_are_nonnegative_and_deterministic(seed in any::<u64>(), agent in 0u64..500, at in 0i64..1_000_000_000_000) {
        let replay = replay();
        let link = ReplayedLink::seeded(&replay, seed, agent, AgentClass::E);
        prop_assert!(link.forward_us(at) >= 0 && link.return_us(at) >= 0);
        prop_assert_eq!(link.forward_us(at), ReplayedLink::seeded(&replay, seed, agent, AgentClass::E).forward_us(at));
    }
}

#[test]
fn probe_needs_one_wakeup_and_reflects_replayed_path() {
    let mut pair = Pair::new(AgentClass::C);
    for (seq, agent) in (0..).zip((1..=30).map(AgentId)) {
        let probe = Probe {
            cluster: CLUSTER,
            seq,
            work: true,
            agents: vec![agent],
        };
        pair.host.on_message(START, &HostMessage::Probe(probe));
        let leaves_us = pair.host.next_wakeup_us().unwrap();
        assert!(
            pair.host.poll(leaves_us - 1).is_empty(),
            "nothing is due before the answer leaves"
        );
        let actions = pair.host.poll(leaves_us);
        let [HostedAction::Reply(reply)] = actions.as_slice() else {
            panic!("one reply, not {actions:?}")
        };
        let AnswerBody::Probe {
            received,
            answered,
            work_us,
            waited_us,
            ..
        } = reply.answers[0].body
        else {
            panic!("{reply:?}")
        };
        let mut agent_env = pair.host.agent_env(agent).unwrap().clone();
        let came_us = START + agent_env.forward_us(START).unwrap();
        let done_us = agent_env.true_time_of(answered);
        assert_eq!(received, agent_env.read(came_us));
        assert_eq!(i64::from(work_us.unwrap()), answered.since_us(received));
        // `done_us` is accurate only to a microsecond, so an adjacent sample of the delay trace may
        // apply.
        let back =
            [done_us - 1, done_us, done_us + 1].map(|at| at + agent_env.return_us(at).unwrap());
        // The answer is batched with others and reports how long it waited.
        let came_back_us = leaves_us - i64::from(waited_us);
        assert!(
            back.iter().any(|at| at.abs_diff(came_back_us) <= 1),
            "{back:?} {leaves_us} {waited_us}"
        );
        assert_eq!(pair.host.next_wakeup_us(), None);
    }
}

/// If both an agent and its standby release a result, only the first release counts. In a mesh
/// without failures this should be rare.
#[test]
fn healthy_agents_rarely_release_slot_twice() {
    for class in [AgentClass::A, AgentClass::B, AgentClass::C, AgentClass::D] {
        let mut pair = Pair::new(class);
        pair.run_until(START + 20_000_000);
        for _ in 0..60 {
            let target = pair.start(Strategy::Hold, 6_000_000).event.target.0;
            pair.run_until(target + 6_000_000);
        }
        let folds = pair.ups.iter().filter_map(|up| {
            if let UpMessage::Aggregate(fold) = up {
                Some(fold)
            } else {
                None
            }
        });
        let (hedged, twice) = folds.fold((0, 0), |sum, f| {
            (sum.0 + f.tally.hedged, sum.1 + f.tally.duplicates)
        });
        assert!(
            twice <= 2,
            "{class}: {twice} of {hedged} standbys for 1,800 slots released as well"
        );
    }
}

/// The wall clock of the host in the tests below is this far ahead of mesh time.
const AHEAD_US: i64 = 60_000_000;
const TARGET: i64 = START + 5_000_000;

/// Sends an action to agent 1, as its cluster lead would.
fn send_action(
    host: &mut HostedAgents<Emulation>,
    mesh_us: i64,
    class: AgentClass,
    capabilities: Capabilities,
) -> EventId {
    let agent = AgentId(1);
    let now_us = mesh_us + AHEAD_US;
    host.set_mesh_offset_us(-AHEAD_US);
    host.add(
        now_us,
        HostedAgent {
            agent,
            class,
            capabilities: capabilities.0,
            cluster: CLUSTER,
        },
    );
    let mut signed = event(TARGET, Strategy::Hold);
    signed.event.kind = Verb::Act;
    let event = signed.event.id;
    let entries = vec![PrepareEntry {
        agent,
        slot: agent,
        target: LocalTimeUs(TARGET),
        start: LocalTimeUs(START),
    }];
    let prepare = HostPrepare {
        cluster: CLUSTER,
        event,
        sent_at: MeshTimeUs(mesh_us),
        entries,
    };
    host.on_message(now_us, &HostMessage::Stage(signed));
    host.on_message(now_us, &HostMessage::Prepare(prepare));
    event
}

fn answers(host: &mut HostedAgents<Emulation>, mesh_us: i64) -> Vec<AnswerBody> {
    let answers_of = |action| {
        if let HostedAction::Reply(reply) = action {
            reply.answers
        } else {
            Vec::new()
        }
    };
    host.poll(mesh_us + AHEAD_US)
        .into_iter()
        .flat_map(answers_of)
        .map(|answer| answer.body)
        .collect()
}

#[test]
fn only_reports_advance_a_programs_slot() {
    let mut host = HostedAgents::new(NodeId(1), emulation());
    let event = send_action(&mut host, START, AgentClass::C, Capabilities::ATTACHED);
    let ready = LocalTimeUs(TARGET - 1_000_000);
    assert_eq!(answers(&mut host, ready.0), []);

    host.on_progress(
        ready.0 + AHEAD_US,
        event,
        AgentId(1),
        Progress::Ready { took_us: None },
    );
    let armed = || AnswerBody::Armed {
        event,
        received: LocalTimeUs(START),
        started: ready,
        armed: ready,
    };
    assert_eq!(answers(&mut host, TARGET), [armed()]);
    assert_eq!(
        answers(&mut host, TARGET + 500_000),
        [],
        "no timer releases the slot"
    );

    // The class changes on the ledger, and a new cluster lead repeats the event.
    send_action(
        &mut host,
        TARGET + 500_000,
        AgentClass::A,
        Capabilities::ATTACHED,
    );
    for _ in 0..2 {
        host.on_progress(
            TARGET + 600_000 + AHEAD_US,
            event,
            AgentId(1),
            Progress::Started(MeshTimeUs(TARGET + 7)),
        );
    }
    let released = LocalTimeUs(TARGET + 7);
    let started = AnswerBody::Released {
        event,
        released,
        late: false,
        is_running: true,
        clock_bound_us: None,
    };
    assert_eq!(answers(&mut host, TARGET + 700_000), [armed(), started]);
}

#[test]
fn built_in_worker_never_acts() {
    let mut host = HostedAgents::new(NodeId(1), None);
    send_action(&mut host, START, AgentClass::C, Capabilities::ACTUATE);
    let said = [TARGET, TARGET + 1_000_000]
        .map(|mesh_us| answers(&mut host, mesh_us))
        .concat();
    assert!(
        matches!(said[..], [AnswerBody::Conflict { .. }]),
        "{said:?}"
    );
}

fn emulation() -> Emulation {
    Some(Arc::new(ReplayEmulator::new(
        ReplayedEnvironment::new(1, replay()),
        [0; 6],
    )))
}
