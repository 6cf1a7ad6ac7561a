//! Tests that a cluster lead measures its agents even if their first probes are lost, and reports
//! less often when idle.

use mesh30k_arrival_core::event::{
    AgentAnswer, AgentLink, AnswerBody, ArrivalParams, ClassSet, Event, EventId, HostMessage,
    HostReply, LeadAction, LeadMachine, Prepare, Probe, Reach, Strategy, UpMessage, Verb,
};
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::types::{
    AgentClass, AgentId, Capabilities, ChainId, ClusterId, Hash, NodeId, Scope, SectorId,
};
use mesh30k_types::time::{LocalTimeUs, MeshTimeUs};

const CLUSTER: ClusterId = ClusterId {
    sector: SectorId(0),
    index: 0,
};
const HOST: NodeId = NodeId(7);
const STEP_US: i64 = 50_000;
const WORK_US: i64 = 2_000;
/// Longer than the whole probe burst for a new agent.
const LOST_US: i64 = 10_000_000;

/// One cluster lead and one host. The host answers each probe after 20 ms.
struct Bench {
    machine: LeadMachine,
    now: MeshTimeUs,
    /// The cluster lead's clock error. The agents' clocks are exact.
    off_us: i64,
    waiting: Vec<HostReply>,
    /// Number of probes sent, and how many of them requested calibration work.
    sent: (usize, usize),
    reports: usize,
}

impl Bench {
    fn new(classes: &[AgentClass]) -> Self {
        let mut machine = LeadMachine::new(CLUSTER, NodeId(1), ArrivalParams::default());
        let link = |(id, class): (u64, &AgentClass)| AgentLink {
            agent: AgentId(id),
            host: HOST,
            class: *class,
            capabilities: 1,
        };
        let links: Vec<AgentLink> = (1..).zip(classes).map(link).collect();
        let now = MeshTimeUs(1_000_000_000);
        machine.set_agents(now, &links);
        Self {
            machine,
            now,
            off_us: 0,
            waiting: Vec::new(),
            sent: (0, 0),
            reports: 0,
        }
    }

    /// Replaces the agents with attached ones.
    fn attach(&mut self, agents: impl IntoIterator<Item = (u64, AgentClass)>) {
        let link = |(id, class)| AgentLink {
            agent: AgentId(id),
            host: HOST,
            class,
            capabilities: Capabilities::ATTACHED.0,
        };
        let links: Vec<AgentLink> = agents.into_iter().map(link).collect();
        self.machine.set_agents(self.now, &links);
    }

    /// Returns how many agents are measured, and how many are down.
    fn warm_and_down(&self) -> (usize, usize) {
        let views = self.machine.model().agents(self.now);
        (self.warm(), views.iter().filter(|view| view.down).count())
    }

    /// Runs for `span_us`. Probes reach the host only if `answers` is `true`.
    fn run(&mut self, span_us: i64, answers: bool) {
        self.sent = (0, 0);
        self.reports = 0;
        let end = self.now.plus_us(span_us);
        while self.now < end {
            self.now = self.now.plus_us(STEP_US);
            for reply in std::mem::take(&mut self.waiting) {
                self.machine.on_reply(self.now, &reply);
            }
            for action in self.machine.poll(self.now) {
                match action {
                    LeadAction::ToHost {
                        message: HostMessage::Probe(probe),
                        ..
                    } => self.on_probe(&probe, answers),
                    LeadAction::ToParent(UpMessage::LeadTimes(_)) => self.reports += 1,
                    LeadAction::ToHost { .. } | LeadAction::ToParent(_) => {}
                }
            }
        }
    }

    fn on_probe(&mut self, probe: &Probe, answers: bool) {
        self.sent.0 += probe.agents.len();
        self.sent.1 += if probe.work { probe.agents.len() } else { 0 };
        if !answers {
            return;
        }
        let received = LocalTimeUs(self.now.0 - self.off_us + STEP_US / 4);
        let answered = LocalTimeUs(received.0 + WORK_US);
        let answer = |agent: &AgentId| AgentAnswer {
            agent: *agent,
            slot: *agent,
            body: AnswerBody::Probe {
                seq: probe.seq,
                received,
                answered,
                work_us: probe.work.then_some(u32::try_from(WORK_US).unwrap()),
                host_clock: None,
                waited_us: 0,
            },
        };
        let answers = probe.agents.iter().map(answer).collect();
        self.waiting.push(HostReply {
            cluster: CLUSTER,
            host: HOST,
            answers,
        });
    }

    /// Builds a prepare message for all agents, with a target time ten seconds ahead.
    fn prepare(&self) -> Prepare {
        let target = self.now.plus_us(10_000_000);
        let key = SecretKey::from_seed([5; 32]);
        let event = Event {
            id: EventId::new(target, &[1; 32]),
            origin: key.public(),
            target,
            strategy: Strategy::Hold,
            effects: false,
            kind: Verb::Sync,
            weight_milli: 0,
            payload: Vec::new(),
            classes: ClassSet::ALL,
            capabilities: 0,
            priority: 1,
            deadline: target.plus_us(1_000_000),
            ttl_ms: 30_000,
            scope: Scope::Global,
            agents: Vec::new(),
            reach: Reach::Agents,
            names: Vec::new(),
            prepare_ms: 0,
            orchestrator: None,
            minimum: 0,
            context: None,
        };
        let context = ChainContext {
            chain: ChainId::new("test").unwrap(),
            genesis: Hash([7; 32]),
        };
        Prepare {
            event: event.sign(&context, &key),
            deadline: target.plus_us(500_000),
            sent_at: self.now,
        }
    }

    /// Corrects the cluster lead's clock error.
    fn correct(&mut self) {
        let by_us = -std::mem::take(&mut self.off_us);
        self.now = self.now.plus_us(by_us);
        self.machine.correct_time(by_us);
    }

    fn offsets_us(&self) -> Vec<f64> {
        self.machine
            .model()
            .agents(self.now)
            .iter()
            .map(|agent| agent.clock.unwrap().offset_us)
            .collect()
    }

    fn warm(&self) -> usize {
        self.machine
            .model()
            .agents(self.now)
            .iter()
            .filter(|agent| agent.warm)
            .count()
    }
}

#[test]
fn agents_are_measured_after_lost_burst() {
    let mut bench = Bench::new(&[AgentClass::A, AgentClass::D, AgentClass::E]);
    bench.run(LOST_US, false);
    assert_eq!(bench.warm(), 0);
    bench.run(20_000_000, true);
    assert_eq!(bench.warm(), 3, "agents are measured once reachable");
    bench.run(20_000_000, true);
    assert_eq!(bench.sent.1, 0, "then the calibration work is over");
    assert!(
        bench.sent.0 <= 3 * 5,
        "and probes are few: {:?}",
        bench.sent
    );
}

#[test]
fn silent_agents_are_down_within_twenty_seconds() {
    let mut bench = Bench::new(&[AgentClass::A, AgentClass::D, AgentClass::F]);
    bench.run(5_000_000, false);
    let counts = |bench: &Bench| {
        let report = bench.machine.model().lead_time_report(bench.now);
        (report.machines_up(), report.warm, report.down)
    };
    assert_eq!(counts(&bench), (2, 0, 0), "they may still come");
    bench.run(15_000_000, false);
    assert_eq!(
        counts(&bench),
        (0, 0, 2),
        "agents that never answered are not awaited"
    );
    bench.run(20_000_000, true);
    assert_eq!(counts(&bench), (2, 2, 0), "back, and measured");
    bench.run(30_000_000, false);
    assert_eq!(
        counts(&bench),
        (0, 0, 2),
        "agents that are down do not count as measured"
    );
}

#[test]
fn measurements_follow_clock_correction() {
    let mut bench = Bench::new(&[AgentClass::A, AgentClass::E]);
    bench.off_us = 40_000;
    bench.run(20_000_000, true);
    // The forward delay is 12.5 ms and the return delay 35.5 ms. This asymmetry causes an offset
    // error of half the difference, which no exchange can detect.
    let true_us = -11_500.0;
    let near = |offsets: &[f64], us: f64| offsets.iter().all(|o| (o - us).abs() < 500.0);
    assert!(
        near(&bench.offsets_us(), true_us - 40_000.0),
        "{:?}",
        bench.offsets_us()
    );
    bench.correct();
    assert!(
        near(&bench.offsets_us(), true_us),
        "at once: {:?}",
        bench.offsets_us()
    );
    bench.run(20_000_000, true);
    assert!(
        near(&bench.offsets_us(), true_us),
        "and later: {:?}",
        bench.offsets_us()
    );
}

#[test]
fn human_agents_get_no_catch_up_probes() {
    let mut bench = Bench::new(&[AgentClass::F]);
    bench.run(LOST_US, false);
    bench.run(20_000_000, false);
    assert!(bench.sent.0 <= 5 && bench.sent.1 == 0, "{:?}", bench.sent);
}

#[test]
fn report_rate_drops_after_measurement() {
    let mut bench = Bench::new(&[AgentClass::A, AgentClass::B]);
    bench.run(5_000_000, true);
    assert!((4..=6).contains(&bench.reports), "{}", bench.reports);
    bench.run(30_000_000, true);
    bench.run(30_000_000, true);
    assert!((5..=7).contains(&bench.reports), "{}", bench.reports);
}

#[test]
fn idle_cluster_is_probed_rarely_until_event() {
    let mut bench = Bench::new(&[AgentClass::A, AgentClass::B]);
    bench.run(80_000_000, true);
    bench.run(60_000_000, true);
    assert!(
        (6..=10).contains(&bench.sent.0) && (3..=5).contains(&bench.reports),
        "{:?} {}",
        bench.sent,
        bench.reports
    );
    bench.machine.on_prepare(bench.now, &bench.prepare());
    bench.run(5_000_000, true);
    assert!(
        bench.sent.0 >= 2,
        "each within the usual five seconds: {:?}",
        bench.sent
    );
    bench.run(40_000_000, true);
    assert!((14..=18).contains(&bench.sent.0), "{:?}", bench.sent);
}

#[test]
fn attached_agents_of_a_host_share_their_probes() {
    let [one, mut many] = [1, 200].map(|count| {
        let mut bench = Bench::new(&[]);
        bench.attach((1..=count).map(|id| (id, AgentClass::C)));
        bench.run(30_000_000, true);
        bench
    });
    assert_eq!(many.sent, one.sent);
    assert_eq!(many.warm_and_down(), (200, 0));

    // The measurements outlive the agent that was probed, and apply to a new one at once.
    many.attach((2..=201).map(|id| (id, AgentClass::C)));
    assert_eq!(many.warm_and_down(), (200, 0));

    many.run(120_000_000, false);
    assert_eq!(many.warm_and_down().1, 200);
}

#[test]
fn probes_of_a_host_pass_over_its_human_and_frozen_agents() {
    let mut bench = Bench::new(&[]);
    bench.attach([(1, AgentClass::F), (2, AgentClass::C), (3, AgentClass::C)]);
    bench.machine.set_frozen([AgentId(2)].into());

    let actions = bench.machine.poll(bench.now);
    let probed = actions.iter().find_map(|action| match action {
        LeadAction::ToHost {
            message: HostMessage::Probe(probe),
            ..
        } => Some(probe.agents.as_slice()),
        _ => None,
    });
    assert_eq!(probed, Some([AgentId(3)].as_slice()));
}
