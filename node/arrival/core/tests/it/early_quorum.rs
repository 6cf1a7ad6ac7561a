//! Early quorum decisions in virtual time: an orchestrator, one coordinator and two cluster leads
//! with 30 agents each.

use std::collections::BTreeMap;

use mesh30k_arrival_core::event::{
    AgentAnswer, AgentLink, AggregatedAck, AnswerBody, ArrivalParams, ClassSet, DownMessage,
    Enrolment, EventKind, HIT_GRID_MS, HostMessage, HostReply, LeadAction, LeadMachine,
    LeadTimeReport, ParentAction, ParentMachine, PlanInputs, Prepare, Strategy, UpMessage,
    is_decided, plan,
};
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::types::{
    AgentClass, AgentId, Capabilities, ChainId, ClusterId, Hash, NodeId, Scope, SectorId,
};
use mesh30k_types::time::{LocalTimeUs, MeshTimeUs};

const SECTOR: SectorId = SectorId(0);
const START_MS: i64 = 1_000_000;
const SENT_MS: i64 = START_MS + 8_000;
const T_MS: i64 = SENT_MS + 700;
/// One-way latency between a cluster lead and its agents. The next constant is their usual
/// processing time.
const WAY_MS: i64 = 10;
const WORK_MS: i64 = 30;

/// Returns an agent's processing time in milliseconds, or `None` if the agent stopped just before
/// the event.
type Work = fn(u64) -> Option<i64>;

struct Tree {
    now_ms: i64,
    work: Work,
    leads: Vec<LeadMachine>,
    coordinator: ParentMachine,
    orchestrator: ParentMachine,
    answers: BTreeMap<i64, Vec<HostReply>>,
    /// Time at which the second cluster lead stops, in milliseconds after the target time.
    second_lead_stops: i64,
    /// The orchestrator's progress reports, each with its time in milliseconds after the target
    /// time.
    progress: Vec<(i64, AggregatedAck)>,
    summaries: Vec<(i64, AggregatedAck)>,
}

fn at(ms: i64) -> MeshTimeUs {
    MeshTimeUs(ms * 1_000)
}

fn cluster(index: u32) -> ClusterId {
    ClusterId {
        sector: SECTOR,
        index,
    }
}

impl Tree {
    fn run(work: Work, second_lead_stops: i64) -> Self {
        let params = ArrivalParams::default().unhedged();
        let lead = |index: u32| {
            let mut lead = LeadMachine::new(cluster(index), NodeId(1), params);
            let link = |n| AgentLink {
                agent: AgentId(n),
                host: NodeId(1),
                class: AgentClass::B,
                capabilities: Capabilities::ACTUATE.0,
            };
            let first = u64::from(index) * 30;
            lead.set_agents(
                at(START_MS),
                &(first..first + 30).map(link).collect::<Vec<_>>(),
            );
            lead
        };
        let mut tree = Self {
            now_ms: START_MS,
            work,
            leads: vec![lead(0), lead(1)],
            coordinator: ParentMachine::new(Scope::Sector(SECTOR), params),
            orchestrator: ParentMachine::new(Scope::Global, params),
            answers: BTreeMap::new(),
            second_lead_stops,
            progress: Vec::new(),
            summaries: Vec::new(),
        };
        tree.run_until(SENT_MS);
        let context = ChainContext {
            chain: ChainId::new("test").unwrap(),
            genesis: Hash::ZERO,
        };
        let event = EventKind::Cascade.event(Strategy::Hold, at(T_MS), Vec::new(), &[1; 32]);
        let event = event.sign(&context, &SecretKey::from_seed([3; 32]));
        let prepare = Prepare {
            deadline: event.event.deadline,
            event,
            sent_at: at(SENT_MS),
        };
        let sector = [Enrolment {
            child: Scope::Sector(SECTOR),
            agents: [0, 60, 0, 0, 0, 0],
            has_attached: false,
        }];
        let actions = tree.orchestrator.on_prepare(at(SENT_MS), &prepare, &sector);
        tree.route(actions);
        tree.run_until(T_MS + 7_000);
        tree
    }

    /// Polls each state machine only at its requested wake-up time, so that a missing wake-up fails
    /// the tests.
    fn run_until(&mut self, end_ms: i64) {
        while self.now_ms < end_ms {
            self.now_ms += 1;
            let now = at(self.now_ms);
            let is_due = |wakeup: Option<MeshTimeUs>| wakeup.is_some_and(|wakeup| wakeup <= now);
            let replies = self.answers.remove(&self.now_ms).unwrap_or_default();
            for index in 0..if self.now_ms - T_MS < self.second_lead_stops {
                2
            } else {
                1
            } {
                let lead = &mut self.leads[index];
                let own = lead.cluster();
                let replies = replies.iter().filter(|reply| reply.cluster == own);
                let mut actions: Vec<_> = replies
                    .flat_map(|reply| lead.on_reply(now, reply))
                    .collect();
                if is_due(lead.next_wakeup()) {
                    actions.extend(lead.poll(now));
                }
                self.route_from_lead(actions);
            }
            if is_due(self.coordinator.next_wakeup()) {
                let actions = self.coordinator.poll(now);
                self.route(actions);
            }
            if is_due(self.orchestrator.next_wakeup()) {
                let actions = self.orchestrator.poll(now);
                self.route(actions);
            }
        }
    }

    fn route(&mut self, actions: Vec<ParentAction>) {
        let now = at(self.now_ms);
        for action in actions {
            match action {
                ParentAction::ToChild {
                    child: Scope::Cluster(id),
                    message: DownMessage::Prepare(prepare),
                } => {
                    let lead = self
                        .leads
                        .iter_mut()
                        .find(|lead| lead.cluster() == id)
                        .unwrap();
                    let actions = lead.on_prepare(now, &prepare);
                    self.route_from_lead(actions);
                }
                ParentAction::ToChild {
                    message: DownMessage::Prepare(prepare),
                    ..
                } => {
                    let enrol = |index| Enrolment {
                        child: Scope::Cluster(cluster(index)),
                        agents: [0, 30, 0, 0, 0, 0],
                        has_attached: false,
                    };
                    let actions = self
                        .coordinator
                        .on_prepare(now, &prepare, &[0, 1].map(enrol));
                    self.route(actions);
                }
                ParentAction::ToChild { .. }
                | ParentAction::BelowMinimum { .. }
                | ParentAction::Reached { .. }
                | ParentAction::ToHost { .. } => {}
                ParentAction::ToParent(message) => self.send_up(message),
            }
        }
    }

    fn send_up(&mut self, message: UpMessage) {
        let now = at(self.now_ms);
        let after_ms = self.now_ms - T_MS;
        let child = message.child();
        let parent = if matches!(child, Scope::Cluster(_)) {
            &mut self.coordinator
        } else {
            &mut self.orchestrator
        };
        let actions = match message {
            UpMessage::Progress(counts) if child == Scope::Global => {
                return self.progress.push((after_ms, *counts));
            }
            UpMessage::Aggregate(counts) if child == Scope::Global => {
                return self.summaries.push((after_ms, *counts));
            }
            UpMessage::Progress(counts) => parent.on_progress(now, *counts),
            UpMessage::Aggregate(counts) => parent.on_aggregate(now, *counts),
            UpMessage::LeadTimes(_) => return,
        };
        self.route(actions);
    }

    fn route_from_lead(&mut self, actions: Vec<LeadAction>) {
        let local = |ms: i64| LocalTimeUs(ms * 1_000);
        let received = local(self.now_ms + WAY_MS);
        for action in actions {
            match action {
                LeadAction::ToParent(message) => self.send_up(message),
                LeadAction::ToHost {
                    message: HostMessage::Probe(probe),
                    ..
                } if self.now_ms < SENT_MS => {
                    let done_ms = self.now_ms + WAY_MS + if probe.work { WORK_MS } else { 0 };
                    let seq = probe.seq;
                    let answered = local(done_ms);
                    let work_us = probe.work.then_some(30_000);
                    let body = AnswerBody::Probe {
                        seq,
                        received,
                        answered,
                        work_us,
                        host_clock: None,
                        waited_us: 0,
                    };
                    for agent in &probe.agents {
                        self.answer(done_ms, probe.cluster, *agent, body.clone());
                    }
                }
                LeadAction::ToHost {
                    message: HostMessage::Prepare(prepare),
                    ..
                } => {
                    for entry in &prepare.entries {
                        let Some(work_ms) = (self.work)(entry.agent.0) else {
                            continue;
                        };
                        let started_ms = entry.start.max(received).0 / 1_000;
                        let event = prepare.event;
                        let started = local(started_ms);
                        let armed_ms = started_ms + work_ms;
                        let armed = AnswerBody::Armed {
                            event,
                            received,
                            started,
                            armed: local(armed_ms),
                        };
                        self.answer(armed_ms, prepare.cluster, entry.agent, armed);
                        let released_ms = armed_ms.max(T_MS);
                        let body = AnswerBody::Released {
                            event,
                            released: local(released_ms),
                            late: armed_ms > T_MS,
                            is_running: false,
                            clock_bound_us: None,
                        };
                        self.answer(released_ms, prepare.cluster, entry.agent, body);
                    }
                }
                LeadAction::ToHost { .. } => {}
            }
        }
    }

    fn answer(&mut self, sent_ms: i64, cluster: ClusterId, agent: AgentId, body: AnswerBody) {
        let reply = HostReply {
            cluster,
            host: NodeId(1),
            answers: vec![AgentAnswer {
                agent,
                slot: agent,
                body,
            }],
        };
        self.answers
            .entry(sent_ms + WAY_MS)
            .or_default()
            .push(reply);
    }

    fn decided_after_ms(&self) -> Option<i64> {
        self.progress
            .iter()
            .find(|(_, counts)| is_decided(&counts.tally.trinary()))
            .map(|(ms, _)| *ms)
    }

    fn ready_in_summaries(&self) -> Vec<u64> {
        self.summaries
            .iter()
            .map(|(_, counts)| counts.tally.trinary().ready)
            .collect()
    }
}

#[test]
fn stragglers_do_not_delay_the_quorum_and_are_still_counted() {
    let work = |agent| match agent {
        3 => Some(550),
        40 => Some(2_350),
        _ => Some(WORK_MS),
    };
    let tree = Tree::run(work, i64::MAX);
    assert!(
        tree.decided_after_ms().is_some_and(|ms| ms <= 100),
        "{:?}",
        tree.decided_after_ms()
    );
    assert_eq!(
        tree.ready_in_summaries(),
        [59, 60],
        "the summary, then the late correction"
    );
    assert!(tree.summaries[0].0 > 1_000 && tree.summaries[1].1.is_correction());
    assert!(
        tree.progress
            .iter()
            .all(|(ms, counts)| *ms >= 0 && counts.tally.trinary().enrolled() == 60)
    );
}

#[test]
fn undecided_quorum_is_reported_at_the_deadline() {
    let tree = Tree::run(|agent| (agent % 8 != 0).then_some(WORK_MS), i64::MAX);
    assert_eq!(
        (tree.decided_after_ms(), tree.ready_in_summaries()),
        (None, vec![52])
    );
    assert!(tree.summaries[0].0 <= 1_200);
}

#[test]
fn stopped_cluster_lead_delays_the_summary_only_until_the_deadline() {
    let tree = Tree::run(|_| Some(WORK_MS), -100);
    assert_eq!(
        (tree.decided_after_ms(), tree.ready_in_summaries()),
        (None, vec![30])
    );
    assert!(tree.summaries[0].0 <= 1_200);
}

#[test]
fn summary_keeps_the_progress_of_a_cluster_lead_that_stops_afterwards() {
    let tree = Tree::run(|agent| (agent != 40).then_some(WORK_MS), 500);
    assert!(tree.decided_after_ms().is_some());
    assert_eq!(tree.ready_in_summaries(), [59]);
}

#[test]
fn answers_of_a_minority_are_counted_although_their_summary_is_late() {
    let tree = Tree::run(|agent| (agent % 3 == 0).then_some(WORK_MS), 900);
    assert_eq!(tree.ready_in_summaries(), [20]);
    let (after_ms, counts) = tree.progress.last().unwrap();
    assert!(
        *after_ms < 900 && counts.tally.trinary().ready == 20,
        "the coordinator reports before its deadline too"
    );
}

#[test]
fn progress_reports_are_rate_limited() {
    // Twelve agents finish 2 ms apart, shortly after the target time.
    let tree = Tree::run(
        |agent| {
            Some(if agent % 5 == 0 {
                150 + agent as i64 * 2 / 5
            } else {
                WORK_MS
            })
        },
        i64::MAX,
    );
    assert!(
        (1..=4).contains(&tree.progress.len()),
        "{} reports",
        tree.progress.len()
    );
    assert_eq!(tree.ready_in_summaries(), [60]);
}

#[test]
fn prediction_accuracy_ignores_work_time() {
    let tree = Tree::run(
        |agent| Some(if agent < 20 { WORK_MS + 200 } else { WORK_MS }),
        i64::MAX,
    );
    let tally = &tree.summaries[0].1.tally;
    assert_eq!(
        (tally.timed, tally.predicted, tally.work_predicted),
        (60, 60, 40)
    );
}

#[test]
fn throw_is_planned_for_the_wanted_share() {
    // 997 agents need up to 400 ms, and three need 1.4 s.
    let mut report = LeadTimeReport::empty(Scope::Global, at(0));
    let class = &mut report.classes[1];
    class.agents = 1_000;
    class.hold_us = 3_000_000;
    class.throw_us = 1_400_000;
    class.hits_milli = HIT_GRID_MS.map(|ms| {
        if ms < 1_400 {
            ms.min(400) * 997_000 / 400
        } else {
            1_000_000
        }
    });
    let needs_ms = |confidence_ppm| {
        let classes = ClassSet::MACHINES;
        let strategy = Strategy::Throw;
        let request = PlanInputs {
            target: None,
            classes,
            strategy,
            confidence_ppm,
            weight_milli: 0,
            slack_us: 0,
        };
        plan(at(0), &report, &ArrivalParams::default(), &request)
            .unwrap()
            .needs_us
            / 1_000
    };
    assert!((395..=400).contains(&needs_ms(990_000)));
    assert_eq!(needs_ms(1_000_000), 1_400);
}
