//! The cluster lead's state machine. It measures the cluster's agents, sends each agent its prepare
//! message early enough (`lead_time.rs`), and aggregates the answers.
//!
//! [`LeadMachine`] routes each input to the part that owns the state:
//!
//! - [`ClusterModel`] has the agents' clocks and latencies, and predicts their lead times.
//! - [`Prober`] sends the probes that train the model.
//! - `OwnClock` estimates the error of the cluster lead's own clock.
//! - `LeadRun` sends the prepare messages of one event, dispatches its standbys and checks its
//!   answers.
//! - `Reporter` sends lead-time reports to the sector coordinator.

mod aggregating;
mod calibration_lock;
mod dispatch;
mod lead_time;
mod model;
mod own_time;
mod path;
mod probing;
mod reporting;
mod run;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use mesh30k_ledger::types::{AgentClass, AgentId, Capabilities, ClusterId, NodeId};
use mesh30k_types::time::MeshTimeUs;
use tracing::debug;

pub use self::model::ClusterModel;
use self::own_time::OwnClock;
use self::path::Path;
pub use self::probing::Prober;
use self::reporting::{IDLE_AFTER_US, Reporter};
pub use self::run::AnswerFault;
use self::run::LeadRun;
use super::hedge::HedgeBudget;
use super::id::EventId;
use super::message::{AgentAnswer, AnswerBody, HostMessage, HostReply, Prepare, UpMessage};
use super::params::{ArrivalParams, MAX_RUNS};
use super::schedule::DueReport;
use super::spec::Reach;
use crate::clock::{ClockEstimate, Exchange};

/// Number of finished event ids kept for duplicate detection.
const MAX_ENDED: usize = 256;
/// Maximum number of agents per cluster lead. A typical cluster has about 30.
pub const MAX_AGENTS: usize = 256;

/// A cluster member as registered on the ledger.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AgentLink {
    pub agent: AgentId,
    pub host: NodeId,
    pub class: AgentClass,
    pub capabilities: u64,
}

impl AgentLink {
    /// Returns whether the agent is a program, model or person outside its node.
    pub const fn is_attached(&self) -> bool {
        self.capabilities & Capabilities::ATTACHED.0 != 0
    }
}

/// An action that the caller must perform for the cluster lead.
#[derive(Clone, Debug, PartialEq)]
#[expect(
    clippy::large_enum_variant,
    reason = "the large variant is the most common, and each value is moved only once"
)]
pub enum LeadAction {
    /// Send a message to an agent's host.
    ToHost { host: NodeId, message: HostMessage },
    /// Send a message to the sector coordinator.
    ToParent(UpMessage),
}

/// Counters of dropped messages and faults at a cluster lead, by reason.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeadCounters {
    /// Number of answers from an agent outside this cluster, or sent by the wrong host.
    pub foreign: u64,
    /// Number of answers to an unknown probe or event.
    pub unknown: u64,
    /// Number of unsolicited answers.
    pub not_asked: u64,
    /// Number of duplicate answers.
    pub twice: u64,
    /// Number of answers with impossible timestamps.
    pub impossible: u64,
    /// Number of answers with timestamps outside the plausible range, possibly because of a clock
    /// step. These answers are accepted, and their timestamps are clamped.
    pub unbracketed: u64,
    pub repeated: u64,
    /// Number of events rejected because they had expired or too many events were in progress.
    pub refused: u64,
    /// Number of agents skipped in events because their clock offset was unknown.
    pub unmeasured: u64,
    pub absurd: u64,
    /// Number of alarms about this cluster lead's own clock. An alarm is raised when many agents'
    /// time services disagree with that clock in the same direction.
    pub anchor_alarms: u64,
    /// Number of agents ignored because the cluster exceeds [`MAX_AGENTS`].
    pub overflow: u64,
    /// Number of reported processing times that exceed the time that had passed.
    pub false_reports: u64,
    /// Number of times that the calibration was locked because many agents sent false reports.
    pub calibration_locks: u64,
}

impl LeadCounters {
    /// Returns every counter with its name.
    pub const fn rows(&self) -> [(&'static str, u64); 14] {
        [
            ("lead_foreign", self.foreign),
            ("lead_unknown", self.unknown),
            ("lead_not_asked", self.not_asked),
            ("lead_twice", self.twice),
            ("lead_impossible", self.impossible),
            ("lead_unbracketed", self.unbracketed),
            ("lead_repeated", self.repeated),
            ("lead_refused", self.refused),
            ("lead_unmeasured", self.unmeasured),
            ("lead_absurd", self.absurd),
            ("lead_anchor_alarms", self.anchor_alarms),
            ("lead_overflow", self.overflow),
            ("lead_false_reports", self.false_reports),
            ("lead_calibration_locks", self.calibration_locks),
        ]
    }

    fn bump(field: &mut u64) {
        *field = field.saturating_add(1);
    }
}

/// A cluster lead's measurements of one agent, for status pages and the registry.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct AgentView {
    pub agent: AgentId,
    /// The agent's clock estimate, once measured.
    pub clock: Option<ClockEstimate>,
    /// Median latency (network delay plus processing time) for an event with a work weight of zero.
    pub median_us: f64,
    /// 90th percentile of the latency minus its median.
    pub spread_us: f64,
    /// Whether the agent has enough latency samples to replace the prior of its class.
    pub warm: bool,
    /// Whether the agent is considered down because it failed to answer too many events or probes.
    pub down: bool,
    /// Number of answers rejected because they were duplicates, were unsolicited or had impossible
    /// timestamps.
    pub faults: u32,
}

/// Sans-IO state machine of a cluster lead. The caller supplies the time and sends the returned
/// messages.
#[derive(Debug)]
pub struct LeadMachine {
    /// The node that is this cluster lead's time source.
    anchor: NodeId,
    model: ClusterModel,
    prober: Prober,
    own_clock: OwnClock,
    reporter: Reporter,
    runs: BTreeMap<EventId, LeadRun>,
    /// Recently ended events, so that a repeated message does not start one again.
    ended: VecDeque<EventId>,
    budget: HedgeBudget,
    /// Last time an event or an initial measurement was in progress.
    busy_at: MeshTimeUs,
    counters: LeadCounters,
}

impl LeadMachine {
    /// Creates the state machine for `cluster`, with `anchor` as its time source and no agents.
    pub fn new(cluster: ClusterId, anchor: NodeId, params: ArrivalParams) -> Self {
        Self {
            anchor,
            model: ClusterModel::new(cluster, params),
            prober: Prober::default(),
            own_clock: OwnClock::new(),
            reporter: Reporter::new(),
            runs: BTreeMap::new(),
            ended: VecDeque::new(),
            budget: HedgeBudget::default(),
            busy_at: MeshTimeUs(i64::MIN),
            counters: LeadCounters::default(),
        }
    }

    /// Replaces the cluster's agents.
    ///
    /// New agents are probed immediately, and agents that moved to another host are measured from
    /// scratch. Removed agents are forgotten, but events in progress still count them.
    pub fn set_agents(&mut self, now: MeshTimeUs, agents: &[AgentLink]) {
        self.reporter.invalidate();
        let wanted: BTreeMap<AgentId, AgentLink> = agents
            .iter()
            .take(MAX_AGENTS)
            .map(|a| (a.agent, *a))
            .collect();

        let over = agents.len().saturating_sub(MAX_AGENTS) as u64;
        self.counters.overflow = self.counters.overflow.saturating_add(over);
        self.model.replace_agents(now, wanted);
    }

    /// Sets the frozen agents. They get no prepare messages, except for programs in an action,
    /// which their hosts stop.
    pub fn set_frozen(&mut self, frozen: BTreeSet<AgentId>) {
        self.reporter.invalidate();
        self.model.set_frozen(frozen);
    }

    /// Sets which of the agents given to [`Self::set_frozen`] are in quarantine. Their outcomes
    /// then show the quarantine as the reason.
    pub fn set_quarantined(&mut self, quarantined: BTreeSet<AgentId>) {
        self.model.quarantined = quarantined;
    }

    /// Applies new parameters after a governance vote.
    pub fn set_params(&mut self, params: ArrivalParams) {
        self.reporter.invalidate();
        self.model.params = params;
    }

    /// Sets the node that is this cluster lead's time source.
    pub fn set_anchor(&mut self, anchor: NodeId) {
        self.anchor = anchor;
    }

    /// Shifts all measurements after this node's mesh time was corrected by `by_us`.
    ///
    /// Without the shift, earlier clock exchanges would contradict new ones. On a high-latency
    /// path, the estimate would then stay wrong for minutes.
    pub fn correct_time(&mut self, by_us: i64) {
        self.own_clock.correct(by_us, &mut self.model);
        self.prober.correct(by_us);
    }

    /// Handles an event from the sector coordinator. Sends the event to the hosts immediately and
    /// schedules each agent's prepare message.
    pub fn on_prepare(&mut self, now: MeshTimeUs, prepare: &Prepare) -> Vec<LeadAction> {
        let event = &prepare.event.event;

        // The coordinator repeats events, so this one may be known already.
        if self.runs.contains_key(&event.id) || self.ended.contains(&event.id) {
            LeadCounters::bump(&mut self.counters.repeated);
            return match self.runs.get_mut(&event.id) {
                Some(run) if event.is_action() => run.enrol_late(now, &self.model),
                _ => Vec::new(),
            };
        }

        // In a wave cascade, the first events stop above the agents.
        if event.reach != Reach::Agents {
            self.mark_ended(event.id);
            let confirmation = aggregating::confirm(&self.model, now, prepare);
            return vec![LeadAction::ToParent(UpMessage::Aggregate(Box::new(
                confirmation,
            )))];
        }

        self.mark_busy(now);
        let refused = self.runs.len() >= MAX_RUNS || now > event.expires();
        let target = self.own_clock.own_target(event.target);
        let mut run = LeadRun::enrol(now, prepare, target, &mut self.model, &mut self.counters);

        // Report at once, so that the coordinator does not wait for this cluster.
        if refused || run.agents.is_empty() {
            let _span = event.id.span().entered();

            if refused {
                debug!(
                    cluster = %self.model.cluster,
                    in_progress = self.runs.len(),
                    limit = MAX_RUNS,
                    expires_in_us = event.expires().since_us(now),
                    "event refused: it has expired or too many are in progress"
                );
                LeadCounters::bump(&mut self.counters.refused);
            } else {
                debug!(cluster = %self.model.cluster, "event selects no known agent");
            }

            // Do not mark an action as ended. It may be repeated once this node's ledger has its
            // agents.
            if refused || !event.is_action() {
                self.mark_ended(event.id);
            }

            let tally = aggregating::tally(&self.model, now, &run);
            let summary =
                run.schedule
                    .message(now, DueReport::Summary { revision: 0 }, true, tally);
            return vec![LeadAction::ToParent(summary)];
        }

        let mut actions = run.start(now, &self.model, &mut self.budget);
        self.runs.insert(event.id, run);
        actions.extend(self.dispatch_due(now));
        actions
    }

    /// Cancels an event. Drops the unsent prepare messages and tells the hosts to stop their
    /// agents, unless the target time has passed.
    pub fn on_cancel(&mut self, event: EventId) -> Vec<LeadAction> {
        let Some(run) = self.runs.get_mut(&event) else {
            return Vec::new();
        };
        run.cancel(self.model.cluster)
    }

    /// Handles answers from a host's agents, received at `now`.
    pub fn on_reply(&mut self, now: MeshTimeUs, reply: &HostReply) -> Vec<LeadAction> {
        let mut touched = BTreeSet::new();
        let mut actions = Vec::new();
        for answer in &reply.answers {
            if self.host_of(answer) != Some(reply.host) || reply.cluster != self.model.cluster {
                LeadCounters::bump(&mut self.counters.foreign);
                continue;
            }

            if let Some(path) = self.model.path_mut(answer.agent) {
                let is_unmeasured = path.is_unmeasured();
                path.probes.on_answer(now, is_unmeasured);
            }

            let Some(event) = answer.body.event() else {
                self.on_probe_answer(now, answer);
                continue;
            };

            self.reporter.invalidate();
            let outcome = match self.runs.get_mut(&event) {
                Some(run) => run.on_answer(now, answer, &mut self.model, &mut self.counters),
                None => Err(AnswerFault::UnknownEvent { event }),
            };
            match outcome {
                Ok(order) => actions.extend(order),
                Err(fault) => {
                    let _span = event.span().entered();
                    debug!(agent = %answer.agent, host = %reply.host, reason = %fault, "answer rejected");
                    self.refuse_answer(answer.agent, fault);
                }
            }
            touched.insert(event);
        }

        // Check each event once for the whole batch, so that the batch causes at most one report.
        actions.extend(
            touched
                .into_iter()
                .filter_map(|event| self.report_if_due(now, event)),
        );
        actions
    }

    /// Learns an agent's clock offset and latency from its answer to a probe.
    fn on_probe_answer(&mut self, now: MeshTimeUs, answer: &AgentAnswer) {
        let AnswerBody::Probe {
            seq,
            received,
            answered,
            work_us,
            host_clock,
            waited_us,
        } = answer.body
        else {
            return;
        };
        if waited_us > probing::MAX_WAITED_US {
            LeadCounters::bump(&mut self.counters.absurd);
            return;
        }

        if let Some(t1) = self.prober.sent_at(seq) {
            // The time that the answer waited on its host is not network delay.
            let t4 = now.minus_us(i64::from(waited_us));
            let exchange = Exchange {
                t1,
                t2: received,
                t3: answered,
                t4,
            };
            if self.model.learn_from_probe(
                answer.agent,
                self.anchor,
                exchange,
                work_us,
                &mut self.counters,
            ) {
                self.reporter.invalidate();
            }
        } else {
            LeadCounters::bump(&mut self.counters.unknown);
        }

        if let Some(path) = self.model.path_mut(answer.agent) {
            path.on_host_clock(now, host_clock);
        }
    }

    /// Returns the messages that are due: prepare messages, probes, summaries and the lead-time
    /// report.
    pub fn poll(&mut self, now: MeshTimeUs) -> Vec<LeadAction> {
        self.own_clock
            .check(now, &mut self.model, &mut self.counters);
        if self
            .model
            .lock
            .update(now, &self.model.members, &mut self.counters)
        {
            self.reporter.invalidate();
        }

        let mut actions = self.dispatch_due(now);
        for run in self.runs.values_mut() {
            actions.extend(run.resend_due(now, self.model.cluster));
        }

        let is_idle = self.is_idle(now);
        actions.extend(self.prober.probe_due(now, &mut self.model, is_idle));

        let ids: Vec<EventId> = self.runs.keys().copied().collect();
        actions.extend(ids.into_iter().filter_map(|id| self.report_if_due(now, id)));

        if now >= self.reporter.due() {
            // A change in an agent's network path triggers a probe burst but does not count as
            // activity. With 30 agents, some path is always changing, so the cluster would never
            // become idle.
            let is_being_measured = |path: &Path| path.is_unmeasured() && !path.is_down();
            if !self.runs.is_empty() || self.model.paths.values().any(is_being_measured) {
                self.busy_at = now;
            }

            let report = self.reporter.report(now, self.busy_at, &self.model);
            actions.push(LeadAction::ToParent(UpMessage::LeadTimes(Box::new(report))));
        }
        actions
    }

    /// Returns the time at which to call [`Self::poll`] next.
    pub fn next_wakeup(&self) -> Option<MeshTimeUs> {
        let probes = self.model.paths.values().map(|path| path.probes.due());
        let runs = self.runs.values().filter_map(LeadRun::next_wakeup);
        probes.chain(runs).chain([self.reporter.due()]).min()
    }

    /// Returns the measurements of the cluster's agents.
    pub const fn model(&self) -> &ClusterModel {
        &self.model
    }

    /// Returns the prober, so that the caller can record when it actually sent a probe.
    pub const fn prober_mut(&mut self) -> &mut Prober {
        &mut self.prober
    }

    /// Returns whether `event` is in progress at this cluster lead.
    pub fn is_in_progress(&self, event: EventId) -> bool {
        self.runs.contains_key(&event)
    }

    /// Returns whether the cluster has had no events or initial measurements for a minute.
    pub fn is_idle(&self, now: MeshTimeUs) -> bool {
        now.since_us(self.busy_at) >= IDLE_AFTER_US
    }

    /// Returns the predicted upper bound on an agent's processing time in a running event. The
    /// bound holds with the target probability.
    ///
    /// Returns `None` if the agent is down, because the prediction does not apply then.
    pub fn promised_work_us(&self, event: EventId, agent: AgentId) -> Option<f64> {
        let dispatch = self.runs.get(&event)?.agents.get(&agent)?;
        let down = self.model.path(agent).is_none_or(Path::is_down);
        (!down).then_some(dispatch.start_us)
    }

    /// Returns the fault counters.
    pub fn counters(&self) -> LeadCounters {
        self.counters
    }

    /// Returns the cluster's id.
    pub fn cluster(&self) -> ClusterId {
        self.model.cluster
    }

    /// Returns this cluster lead's clock error according to its hosts' reports, in microseconds.
    pub fn own_error_us(&self) -> f64 {
        self.own_clock.verdict.error_us
    }

    /// Marks the cluster as busy when an event arrives.
    fn mark_busy(&mut self, now: MeshTimeUs) {
        let sector = self.model.cluster.sector;
        if self.is_idle(now) {
            for path in self.model.paths.values_mut() {
                path.probes.wake(now, sector);
            }
        }
        self.busy_at = now;
        self.reporter.wake(now, sector);
    }

    /// Returns the prepare messages that are due for agents and standbys, higher-priority events
    /// first.
    fn dispatch_due(&mut self, now: MeshTimeUs) -> Vec<LeadAction> {
        let mut order: Vec<(std::cmp::Reverse<u8>, EventId)> = self
            .runs
            .iter()
            .filter(|(_, run)| run.is_due(now))
            .map(|(id, run)| (std::cmp::Reverse(run.signed.event.priority), *id))
            .collect();
        order.sort_unstable();

        let mut actions = Vec::new();
        for (_, id) in order {
            let Some(run) = self.runs.get_mut(&id) else {
                continue;
            };
            actions.extend(run.dispatch_due(now, &self.model));
            actions.extend(run.hedge_due(now, &self.model, &mut self.budget));
        }
        actions
    }

    /// Returns the only node that may send this answer. For an attached agent, this is its host at
    /// enrolment, because a program may detach before its last report arrives.
    fn host_of(&self, answer: &AgentAnswer) -> Option<NodeId> {
        match answer
            .body
            .event()
            .and_then(|event| self.runs.get(&event)?.agents.get(&answer.agent))
        {
            Some(dispatch) if dispatch.is_attached => Some(dispatch.host),
            _ => self
                .model
                .members
                .get(&answer.agent)
                .map(|member| member.link.host),
        }
    }

    /// Records a rejected answer in the cluster lead's counters and in the agent's fault count.
    fn refuse_answer(&mut self, agent: AgentId, fault: AnswerFault) {
        let counter = match fault {
            AnswerFault::UnknownEvent { .. } => &mut self.counters.unknown,
            AnswerFault::NotAsked { .. } => &mut self.counters.not_asked,
            AnswerFault::Twice { .. } => &mut self.counters.twice,
            AnswerFault::Impossible { .. } => &mut self.counters.impossible,
        };
        LeadCounters::bump(counter);

        // The agent is not at fault if this cluster lead has already forgotten the event.
        if let Some(member) = self.model.members.get_mut(&agent)
            && !matches!(fault, AnswerFault::UnknownEvent { .. })
        {
            member.faults = member.faults.saturating_add(1);
        }
    }

    /// Emits the report that is due, and forgets the event if it is over.
    fn report_if_due(&mut self, now: MeshTimeUs, id: EventId) -> Option<LeadAction> {
        let run = self.runs.get_mut(&id)?;
        let status = run.status(now);
        let is_over = run.schedule.is_over(now, &status);
        let report = run.schedule.take_if_due(now, &status);

        let run = self.runs.get(&id)?;
        let is_final = is_over || status.is_complete && !run.has_open_programs();
        let message = report.map(|report| {
            run.schedule.message(
                now,
                report,
                is_final,
                aggregating::tally(&self.model, now, run),
            )
        });

        if is_over && let Some(run) = self.runs.remove(&id) {
            aggregating::log_misses(&self.model, now, &run);
            self.reporter.invalidate();
            if !run.cancelled {
                self.model.learn_from_silence(&run.agents);
            }
            self.model.decay();
            self.mark_ended(id);
        }

        message.map(LeadAction::ToParent)
    }

    fn mark_ended(&mut self, id: EventId) {
        if self.ended.len() >= MAX_ENDED {
            self.ended.pop_front();
        }
        self.ended.push_back(id);
    }
}
