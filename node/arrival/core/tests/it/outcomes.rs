//! Outcomes of attached agents in virtual time, compared with what their hosts did.
//!
//! The tree has an orchestrator, a coordinator and two cluster leads. Each agent has its own
//! scripted host, which never answers a probe.

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_arrival_core::event::{
    AgentAnswer, AgentLink, AggregatedAck, AnswerBody, ArrivalParams, DownMessage, Enrolment,
    Event, EventKind, HostMessage, HostReply, LeadAction, LeadMachine, MINIMUM_LEAD_US, Milestone,
    Miss, MissReason, ParentAction, ParentMachine, Prepare, Shortfall, Stage, Strategy, UpMessage,
};
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::types::{
    AgentClass, AgentId, Capabilities, ChainId, ClusterId, Hash, NodeId, Scope, SectorId,
};
use mesh30k_types::time::{LocalTimeUs, MeshTimeUs};
use proptest::collection::vec;
use proptest::sample::select;
use proptest::{option, proptest};

const SECTOR: Scope = Scope::Sector(SectorId(0));
const AGENTS: u64 = 6;
const T_MS: i64 = 10_000;
const END_MS: i64 = T_MS + 7_000;
const TICK_MS: i64 = 10;

#[derive(Clone, Copy, Debug)]
enum Program {
    Succeeds { after_ms: i64 },
    Fails { after_ms: i64 },
    Declines(MissReason),
}

const QUICK: Program = Program::Succeeds { after_ms: 20 };
const MIXED: [Program; 6] = [
    QUICK,
    Program::Succeeds { after_ms: 500 },
    Program::Succeeds { after_ms: 2_000 },
    Program::Fails { after_ms: 3_000 },
    Program::Declines(MissReason::Refused),
    Program::Declines(MissReason::Conflict),
];

struct Host {
    program: Program,
    stage: Stage,
    miss: Option<MissReason>,
}

enum Packet {
    Down(Scope, Box<DownMessage>),
    Up(UpMessage),
    ToHost(u64, Box<HostMessage>),
    Reply(HostReply),
}

impl Packet {
    fn receiver(&self) -> Scope {
        match self {
            Self::Down(child, _) => *child,
            Self::Up(message) if message.child() == SECTOR => Scope::Global,
            Self::Up(_) => SECTOR,
            Self::ToHost(agent, _) => Scope::Agent(AgentId(*agent)),
            Self::Reply(reply) => Scope::Cluster(reply.cluster),
        }
    }
}

struct Tree {
    now_ms: i64,
    event: Event,
    parents: BTreeMap<Scope, ParentMachine>,
    leads: BTreeMap<Scope, LeadMachine>,
    hosts: Vec<Host>,
    stopped: BTreeSet<Scope>,
    /// The delays of successive packets, repeated cyclically. `None` loses the packet.
    delays_ms: Vec<Option<i64>>,
    packets: BTreeMap<i64, Vec<Packet>>,
    summaries: Vec<AggregatedAck>,
    shortfall: Option<Shortfall>,
    /// What the orchestrator has learned, and when.
    milestones: Vec<(Milestone, i64)>,
}

fn at(ms: i64) -> MeshTimeUs {
    MeshTimeUs(ms * 1_000)
}

fn cluster_of(agent: u64) -> ClusterId {
    ClusterId {
        sector: SectorId(0),
        index: (agent % 2) as u32,
    }
}

fn lead_of(agent: u64) -> Scope {
    Scope::Cluster(cluster_of(agent))
}

fn enrolment(child: Scope, agents: u32) -> Enrolment {
    Enrolment {
        child,
        agents: [0, agents, 0, 0, 0, 0],
        has_attached: true,
    }
}

impl Tree {
    fn start(programs: &[Program], minimum: u32, delays_ms: Vec<Option<i64>>) -> Self {
        let event = Event {
            minimum,
            ..EventKind::Broadcast.event(Strategy::Hold, at(T_MS), Vec::new(), &[1; 32])
        };
        let parent = |scope| (scope, ParentMachine::new(scope, ArrivalParams::default()));
        let mut tree = Self {
            now_ms: 0,
            event: event.clone(),
            parents: [Scope::Global, SECTOR].map(parent).into(),
            leads: BTreeMap::new(),
            hosts: programs
                .iter()
                .map(|&program| Host {
                    program,
                    stage: Stage::Selected,
                    miss: None,
                })
                .collect(),
            stopped: BTreeSet::new(),
            delays_ms,
            packets: BTreeMap::new(),
            summaries: Vec::new(),
            shortfall: None,
            milestones: Vec::new(),
        };
        tree.set_roster(AGENTS, AgentClass::B);
        let context = ChainContext {
            chain: ChainId::new("test").unwrap(),
            genesis: Hash::ZERO,
        };
        let signed = event.sign(&context, &SecretKey::from_seed([3; 32]));
        let prepare = Prepare {
            deadline: signed.event.deadline,
            event: signed,
            sent_at: at(0),
        };
        tree.at_parent(Scope::Global, |root| {
            root.on_prepare(at(0), &prepare, &[enrolment(SECTOR, 6)])
        });
        tree
    }

    fn healthy(programs: &[Program]) -> Self {
        Self::start(programs, 0, vec![Some(TICK_MS)])
    }

    /// Tells the cluster leads about the first `agents` agents. Replaces any cluster lead that was
    /// removed.
    fn set_roster(&mut self, agents: u64, class: AgentClass) {
        let capabilities = Capabilities::ATTACHED.union(Capabilities::ACTUATE).0;
        for first in [0, 1] {
            let link = |n| AgentLink {
                agent: AgentId(n),
                host: NodeId(n),
                class,
                capabilities,
            };
            let links: Vec<AgentLink> = (first..agents).step_by(2).map(link).collect();
            let new = || LeadMachine::new(cluster_of(first), NodeId(0), ArrivalParams::default());
            self.leads
                .entry(lead_of(first))
                .or_insert_with(new)
                .set_agents(at(self.now_ms), &links);
        }
    }

    fn cancel(&mut self) {
        let event = self.event.id;
        self.at_parent(Scope::Global, |root| root.on_cancel(event));
    }

    /// Polls each state machine only when it asks, and checks that it does not ask again at once.
    fn run_until(&mut self, end_ms: i64) {
        while self.now_ms < end_ms {
            self.now_ms += TICK_MS;
            let now = at(self.now_ms);
            let later = self.packets.split_off(&(self.now_ms + 1));
            for packet in std::mem::replace(&mut self.packets, later)
                .into_values()
                .flatten()
            {
                self.deliver(packet);
            }
            for agent in 0..AGENTS {
                self.run_program(agent);
            }
            let is_due = |wakeup: Option<MeshTimeUs>| wakeup.is_some_and(|wakeup| wakeup <= now);
            for scope in [lead_of(0), lead_of(1)] {
                if !self.stopped.contains(&scope) && is_due(self.leads[&scope].next_wakeup()) {
                    self.at_lead(scope, |lead| lead.poll(now));
                    assert!(!is_due(self.leads[&scope].next_wakeup()), "{scope:?} spins");
                }
            }
            for scope in [SECTOR, Scope::Global] {
                if !self.stopped.contains(&scope) && is_due(self.parents[&scope].next_wakeup()) {
                    self.at_parent(scope, |parent| parent.poll(now));
                    assert!(
                        !is_due(self.parents[&scope].next_wakeup()),
                        "{scope:?} spins"
                    );
                }
            }
        }
    }

    fn send(&mut self, packet: Packet) {
        self.delays_ms.rotate_left(1);
        if let Some(delay_ms) = self.delays_ms[0] {
            self.packets
                .entry(self.now_ms + delay_ms)
                .or_default()
                .push(packet);
        }
    }

    fn deliver(&mut self, packet: Packet) {
        let now = at(self.now_ms);
        let to = packet.receiver();
        if let Packet::Down(Scope::Sector(_), message) = &packet {
            let is_unexplained =
                matches!(**message, DownMessage::Cancel(_)) && self.shortfall.is_some();
            assert!(
                !is_unexplained,
                "the SLIs need the reason for a cancellation"
            );
        }
        match packet {
            _ if self.stopped.contains(&to) => {}
            Packet::Down(Scope::Sector(_), message) => {
                self.at_parent(to, |parent| match *message {
                    DownMessage::Prepare(prepare) => parent.on_prepare(
                        now,
                        &prepare,
                        &[0, 1].map(|agent| enrolment(lead_of(agent), 3)),
                    ),
                    DownMessage::Cancel(event) | DownMessage::BelowMinimum(event) => {
                        parent.on_cancel(event)
                    }
                })
            }
            Packet::Down(_, message) => self.at_lead(to, |lead| match *message {
                DownMessage::Prepare(prepare) => lead.on_prepare(now, &prepare),
                DownMessage::Cancel(event) | DownMessage::BelowMinimum(event) => {
                    lead.on_cancel(event)
                }
            }),
            Packet::Up(UpMessage::Aggregate(counts)) => {
                self.at_parent(to, |parent| parent.on_aggregate(now, *counts))
            }
            Packet::Up(UpMessage::Progress(counts)) => {
                self.at_parent(to, |parent| parent.on_progress(now, *counts))
            }
            Packet::Up(UpMessage::LeadTimes(_)) => {}
            Packet::Reply(reply) => self.at_lead(to, |lead| lead.on_reply(now, &reply)),
            Packet::ToHost(agent, message) => self.at_host(agent, &message),
        }
    }

    fn at_parent(
        &mut self,
        scope: Scope,
        step: impl FnOnce(&mut ParentMachine) -> Vec<ParentAction>,
    ) {
        for action in step(self.parents.get_mut(&scope).unwrap()) {
            match action {
                ParentAction::ToChild { child, message } => {
                    self.send(Packet::Down(child, Box::new(message)))
                }
                ParentAction::ToParent(message) if scope == SECTOR => {
                    self.send(Packet::Up(message))
                }
                ParentAction::ToParent(UpMessage::Aggregate(summary)) => {
                    self.summaries.push(*summary)
                }
                ParentAction::ToParent(_) | ParentAction::ToHost { .. } => {}
                ParentAction::Reached { milestone, .. } => {
                    let stage = match milestone {
                        Milestone::Ready => Stage::Prepared,
                        Milestone::Acted => Stage::Started,
                    };
                    assert!(
                        self.hosts.iter().all(|host| host.stage >= stage),
                        "{milestone:?} is untrue"
                    );
                    self.milestones.push((milestone, self.now_ms));
                }
                ParentAction::BelowMinimum { shortfall, .. } => self.shortfall = Some(shortfall),
            }
        }
    }

    fn at_lead(&mut self, scope: Scope, step: impl FnOnce(&mut LeadMachine) -> Vec<LeadAction>) {
        for action in step(self.leads.get_mut(&scope).unwrap()) {
            match action {
                LeadAction::ToHost { host, message } => {
                    self.send(Packet::ToHost(host.0, Box::new(message)))
                }
                LeadAction::ToParent(message) => self.send(Packet::Up(message)),
            }
        }
    }

    fn at_host(&mut self, agent: u64, message: &HostMessage) {
        let host = &mut self.hosts[agent as usize];
        match message {
            // The host has said go.
            _ if self.now_ms >= T_MS - 300 => {}
            HostMessage::Prepare(prepare) => {
                assert!(
                    prepare
                        .entries
                        .iter()
                        .all(|entry| entry.slot.0 == agent && entry.target.0 == at(T_MS).0)
                );
                host.stage = host.stage.max(Stage::Received);
                self.answer(
                    agent,
                    AnswerBody::Received {
                        event: self.event.id,
                    },
                );
            }
            HostMessage::Cancel { .. } => self.miss(agent, MissReason::Cancelled),
            _ => {}
        }
    }

    /// A program gets ready at the last moment that counts towards a minimum. Agent `n` starts `n`
    /// microseconds late.
    fn run_program(&mut self, agent: u64) {
        let event = self.event.id;
        let now = LocalTimeUs(at(self.now_ms).0);
        let since_ms = self.now_ms - T_MS;
        let host = &self.hosts[agent as usize];
        let is_stopped = self.stopped.contains(&Scope::Agent(AgentId(agent)));
        if is_stopped || host.miss.is_some() || since_ms * 1_000 < -MINIMUM_LEAD_US {
            return;
        }
        let (stage, body) = match (host.stage, host.program) {
            (Stage::Received, Program::Declines(reason)) => return self.miss(agent, reason),
            (Stage::Received, _) => (
                Stage::Prepared,
                AnswerBody::Armed {
                    event,
                    received: now,
                    started: now,
                    armed: now,
                },
            ),
            (Stage::Prepared, _) if since_ms == 0 => {
                let released = now.plus_us(agent as i64);
                let clock_bound_us = Some(700);
                (
                    Stage::Started,
                    AnswerBody::Released {
                        event,
                        released,
                        late: false,
                        is_running: true,
                        clock_bound_us,
                    },
                )
            }
            (Stage::Started, Program::Succeeds { after_ms }) if since_ms >= after_ms => {
                (Stage::Finished, AnswerBody::Finished { event })
            }
            (Stage::Started, Program::Fails { after_ms }) if since_ms >= after_ms => {
                return self.miss(agent, MissReason::Failed);
            }
            _ => return,
        };
        self.hosts[agent as usize].stage = stage;
        self.answer(agent, body);
    }

    fn miss(&mut self, agent: u64, reason: MissReason) {
        let reason = *self.hosts[agent as usize].miss.get_or_insert(reason);
        let miss = Miss {
            reason,
            text: "two\nlines".to_owned(),
        };
        self.answer(
            agent,
            AnswerBody::Missed {
                event: self.event.id,
                miss,
            },
        );
    }

    fn answer(&mut self, agent: u64, body: AnswerBody) {
        let answers = vec![AgentAnswer {
            agent: AgentId(agent),
            slot: AgentId(agent),
            body,
        }];
        self.send(Packet::Reply(HostReply {
            cluster: cluster_of(agent),
            host: NodeId(agent),
            answers,
        }));
    }

    /// Runs to the end and checks every summary. Returns the reasons in the last one.
    fn finish(&mut self) -> Vec<Option<MissReason>> {
        self.run_until(END_MS);
        for summary in &self.summaries {
            self.check(summary);
        }
        assert!(
            self.parents
                .values()
                .all(|parent| parent.counters().inconsistent == 0)
        );
        assert_eq!(self.parents[&Scope::Global].active(), 0);
        let rows = &self.summaries.last().unwrap().tally.outcomes;
        rows.iter()
            .map(|row| row.miss.as_ref().map(|miss| miss.reason))
            .collect()
    }

    fn check(&self, summary: &AggregatedAck) {
        let tally = &summary.tally;
        let mut conflicts = 0;
        for row in &tally.outcomes {
            let host = &self.hosts[row.agent.0 as usize];
            let reason = row.miss.as_ref().map(|miss| miss.reason);
            assert!(row.stage <= host.stage, "{row:?}");
            assert!(
                row.start_error_us
                    .is_none_or(|error_us| error_us == row.agent.0 as i64),
                "{row:?}"
            );
            match reason {
                None => assert!(row.has_started()),
                Some(MissReason::NoAnswer) => {}
                Some(_) => assert_eq!(reason, host.miss),
            }
            conflicts += u64::from(reason == Some(MissReason::Conflict));
        }
        let started = tally
            .outcomes
            .iter()
            .filter(|row| row.has_started())
            .count() as u64;
        let timed = tally
            .outcomes
            .iter()
            .filter(|row| row.start_error_us.is_some())
            .count() as u64;
        let counts = tally.trinary();
        assert_eq!(
            (counts.enrolled(), counts.ready, counts.conflict),
            (AGENTS, started, conflicts)
        );
        assert_eq!((tally.errors.total(), tally.hedged), (timed, 0));
        assert!(tally.is_consistent() && tally.conflicts.is_empty());
    }
}

#[test]
fn summary_waits_for_programs_and_corrections_follow() {
    let mut tree = Tree::healthy(&MIXED);
    let misses = [
        MissReason::Failed,
        MissReason::Refused,
        MissReason::Conflict,
    ]
    .map(Some);
    assert_eq!(tree.finish(), [[None; 3], misses].concat());
    let running: Vec<(u32, bool)> = tree
        .summaries
        .iter()
        .map(|s| (s.tally.running, s.is_final))
        .collect();
    assert_eq!(running, [(2, false), (1, false), (0, true)]);
    assert_eq!(
        (
            tree.summaries[0].tally.awaited(),
            tree.summaries[0].tally.clock_bound_us
        ),
        (0, Some(700))
    );
}

#[test]
fn minimum_is_decided_in_time_over_slow_links() {
    let mut enough = Tree::start(&MIXED, 4, vec![Some(150)]);
    assert_eq!(enough.finish()[..3], [None; 3]);
    assert_eq!(enough.shortfall, None);
    let mut short = Tree::start(&MIXED, 5, vec![Some(150)]);
    assert_eq!(short.finish()[..4], [Some(MissReason::Cancelled); 4]);
    assert_eq!(
        short.shortfall,
        Some(Shortfall {
            ready: 4,
            minimum: 5
        })
    );
}

#[test]
fn late_cancellation_reports_who_acted() {
    let mut tree = Tree::healthy(&[QUICK; 6]);
    tree.run_until(T_MS - 50);
    tree.cancel();
    assert_eq!(tree.finish(), [None; 6]);
}

#[test]
fn roster_may_lag_and_change() {
    let mut tree = Tree::healthy(&[QUICK; 6]);
    tree.set_roster(1, AgentClass::B);
    tree.run_until(500);
    tree.set_roster(AGENTS, AgentClass::D);
    tree.run_until(T_MS);
    tree.set_roster(0, AgentClass::D);
    assert_eq!(tree.finish(), [None; 6]);
}

#[test]
fn returning_host_and_new_cluster_lead_get_the_event() {
    let mut tree = Tree::healthy(&[QUICK; 6]);
    tree.stopped.insert(Scope::Agent(AgentId(0)));
    tree.run_until(5_000);
    tree.stopped.clear();
    tree.leads.remove(&lead_of(1));
    tree.set_roster(AGENTS, AgentClass::B);
    assert_eq!(tree.finish(), [None; 6]);
}

#[test]
fn only_its_host_reports_a_program_as_frozen() {
    let mut tree = Tree::healthy(&[
        Program::Declines(MissReason::Frozen),
        QUICK,
        QUICK,
        QUICK,
        QUICK,
        QUICK,
    ]);
    for lead in tree.leads.values_mut() {
        lead.set_frozen([0, 1, 2].map(AgentId).into());
    }
    tree.stopped.insert(Scope::Agent(AgentId(1)));
    assert_eq!(
        tree.finish()[..3],
        [Some(MissReason::Frozen), Some(MissReason::NoAnswer), None]
    );
}

#[test]
fn outcomes_of_other_subtrees_are_dropped() {
    let mut tree = Tree::healthy(&[QUICK; 6]);
    tree.finish();
    let mut forged = AggregatedAck {
        from: lead_of(0),
        ..tree.summaries.remove(0)
    };
    assert!(forged.drop_foreign_outcomes(|agent| Some(cluster_of(agent.0))));
    assert_eq!(
        forged
            .tally
            .outcomes
            .iter()
            .map(|row| row.agent.0)
            .collect::<Vec<_>>(),
        [0, 2, 4]
    );
}

proptest! {
    #[test]
    fn outcomes_never_exceed_host_reports(
        programs in vec(select(MIXED.to_vec()), 6),
        minimum in 0_u32..5,
        delays_ms in vec(option::weighted(0.85, 1_i64..200), 1..60),
        faults in vec((0_i64..900, 0_u8..6, 0..AGENTS), 0..8),
    ) {
        let mut tree = Tree::start(&programs, minimum, delays_ms);
        tree.run_until(T_MS - 1_500);
        for (wait_ms, fault, agent) in faults {
            tree.run_until(tree.now_ms + wait_ms);
            match fault {
                0 => tree.cancel(),
                1 => tree.stopped.extend([Scope::Agent(AgentId(agent))]),
                2 => tree.stopped.extend([lead_of(agent)]),
                3 => tree.stopped.extend([SECTOR]),
                4 => tree.stopped.clear(),
                _ => {
                    tree.leads.remove(&lead_of(agent));
                    tree.set_roster(AGENTS, AgentClass::C);
                }
            }
        }
        tree.finish();
    }
}

#[test]
fn readiness_reaches_the_sender_in_three_hops_and_before_t() {
    let mut tree = Tree::start(&[QUICK; 6], 0, vec![Some(150)]);
    tree.run_until(END_MS);
    let ready_ms = T_MS - MINIMUM_LEAD_US / 1_000;
    assert_eq!(tree.milestones[0], (Milestone::Ready, ready_ms + 450));
    assert!(
        matches!(tree.milestones[1..], [(Milestone::Acted, ms)] if (450..550).contains(&(ms - T_MS))),
        "{:?}",
        tree.milestones
    );
}

#[test]
fn milestone_needs_95_percent() {
    let mut programs = [QUICK; 6];
    programs[5] = Program::Declines(MissReason::Refused);
    let mut tree = Tree::healthy(&programs);
    tree.run_until(END_MS);
    assert_eq!(tree.milestones, []);
}
