//! The cluster lead's state machine. It measures the cluster's agents, sends each agent its prepare message early
//! enough (`lead_time.rs`), and aggregates the answers.

mod aggregating;
mod answering;
mod attached;
mod calibration_lock;
mod confirming;
mod dispatch;
mod hedging;
mod lead_time;
mod own_time;
mod probing;
mod reporting;
mod run;
mod survey;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use mesh30k_ledger::types::{AgentClass, AgentId, Capabilities, ClusterId, NodeId, Scope};

pub use self::answering::AnswerFault;
use mesh30k_types::time::MeshTimeUs;

use self::calibration_lock::CalibrationLock;
use self::probing::Outstanding;
use self::run::EventRun;
use super::hedge::HedgeBudget;
use super::id::EventId;
use super::lead_time_report::LeadTimeReport;
use super::message::{AnswerBody, HostMessage, HostReply, UpMessage};
use super::outcome::MissReason;
use super::params::ArrivalParams;
use super::spec::{CLASSES, ClassSet};
use crate::clock::{ClockEstimate, ClockSet, ParentClockCheck};
use crate::delay::{ClassPrior, ClassTail, DelayModel, LeadTimeLimiter};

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
    #[must_use]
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
    /// Number of answers with timestamps outside the plausible range, possibly because of a clock step. These answers
    /// are accepted, and their timestamps are clamped.
    pub unbracketed: u64,
    pub repeated: u64,
    /// Number of events rejected because they had expired or too many events were in progress.
    pub refused: u64,
    /// Number of agents skipped in events because their clock offset was unknown.
    pub unmeasured: u64,
    pub absurd: u64,
    /// Number of alarms about this cluster lead's own clock. An alarm is raised when many agents' time services
    /// disagree with that clock in the same direction.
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
    #[must_use]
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
    /// Number of answers rejected because they were duplicates, were unsolicited or had impossible timestamps.
    pub faults: u32,
}

#[derive(Debug)]
struct Member {
    link: AgentLink,
    clock: ClockSet,
    delay: DelayModel,
    burst_left: u16,
    next_probe: MeshTimeUs,
    /// Number of consecutive unanswered probes, excluding burst probes.
    unanswered_probes: u8,
    answers: usize,
    faults: u32,
    growth: LeadTimeLimiter,
}

/// Sans-IO state machine of a cluster lead. The caller supplies the time and sends the returned messages.
#[derive(Debug)]
pub struct LeadMachine {
    cluster: ClusterId,
    anchor: NodeId,
    params: ArrivalParams,
    members: BTreeMap<AgentId, Member>,
    frozen: BTreeSet<AgentId>,
    /// The agents in `frozen` that are there because of a quarantine.
    quarantined: BTreeSet<AgentId>,
    /// Per-class distributions of the total latency (network delay plus processing time).
    tails: [ClassTail; 6],
    /// Per-class tail distributions of the processing time alone.
    work_tails: [ClassTail; 6],
    lock: CalibrationLock,
    runs: BTreeMap<EventId, EventRun>,
    ended: VecDeque<EventId>,
    budget: HedgeBudget,
    /// This cluster lead's own clock error, according to its hosts' reports.
    own_clock_check: ParentClockCheck,
    next_anchor_check: MeshTimeUs,
    outstanding: Outstanding,
    next_report: MeshTimeUs,
    /// Last time an event or an initial measurement was in progress.
    busy_at: MeshTimeUs,
    /// Cached lead-time report, cleared by any significant new measurement.
    last_report: Option<(MeshTimeUs, LeadTimeReport)>,
    counters: LeadCounters,
}

impl LeadMachine {
    /// Creates the state machine for `cluster`, with `anchor` as its time source and no agents.
    #[must_use]
    pub fn new(cluster: ClusterId, anchor: NodeId, params: ArrivalParams) -> Self {
        Self {
            cluster,
            anchor,
            params,
            members: BTreeMap::new(),
            frozen: BTreeSet::new(),
            quarantined: BTreeSet::new(),
            tails: CLASSES.map(ClassPrior::tail),
            work_tails: CLASSES.map(|_| ClassPrior::work_tail()),
            lock: CalibrationLock::default(),
            runs: BTreeMap::new(),
            ended: VecDeque::new(),
            budget: HedgeBudget::default(),
            own_clock_check: ParentClockCheck::default(),
            next_anchor_check: MeshTimeUs(i64::MIN),
            outstanding: Outstanding::default(),
            next_report: MeshTimeUs(i64::MIN),
            busy_at: MeshTimeUs(i64::MIN),
            last_report: None,
            counters: LeadCounters::default(),
        }
    }

    /// Replaces the cluster's agents.
    ///
    /// New agents are probed immediately, and agents that moved to another host are measured from scratch. Removed
    /// agents are forgotten, but events in progress still count them.
    pub fn set_agents(&mut self, now: MeshTimeUs, agents: &[AgentLink]) {
        self.last_report = None;
        let wanted: BTreeMap<AgentId, AgentLink> = agents.iter().take(MAX_AGENTS).map(|a| (a.agent, *a)).collect();
        let over = agents.len().saturating_sub(MAX_AGENTS) as u64;
        self.counters.overflow = self.counters.overflow.saturating_add(over);
        self.members.retain(|id, member| {
            let Some(link) = wanted.get(id) else { return false };
            // An attached agent's class follows its response times. Its clock and its path stay the same.
            let is_same_kind = link.is_attached() == member.link.is_attached();
            link.host == member.link.host && is_same_kind && (link.is_attached() || link.class == member.link.class)
        });
        for (id, link) in wanted {
            self.members.entry(id).and_modify(|m| m.link = link).or_insert_with(|| Member::new(link, now));
        }
    }

    /// Sets the frozen agents. They get no prepare messages, except for programs in an action, which their hosts stop.
    pub fn set_frozen(&mut self, frozen: BTreeSet<AgentId>) {
        self.last_report = None;
        self.frozen = frozen;
    }

    /// Says which of the agents given to [`Self::set_frozen`] are in quarantine, so that their outcomes say so.
    pub fn set_quarantined(&mut self, quarantined: BTreeSet<AgentId>) {
        self.quarantined = quarantined;
    }

    /// Returns the reason why an agent gets no prepare message, if there is one.
    fn exclusion(&self, agent: AgentId) -> Option<MissReason> {
        let reason = if self.quarantined.contains(&agent) { MissReason::Quarantined } else { MissReason::Frozen };
        self.frozen.contains(&agent).then_some(reason)
    }

    /// Applies new parameters after a governance vote.
    pub fn set_params(&mut self, params: ArrivalParams) {
        self.last_report = None;
        self.params = params;
    }

    /// Sets the node that is this cluster lead's time source.
    pub fn set_anchor(&mut self, anchor: NodeId) {
        self.anchor = anchor;
    }

    /// Handles answers from a host's agents, received at `now`.
    pub fn on_reply(&mut self, now: MeshTimeUs, reply: &HostReply) -> Vec<LeadAction> {
        let mut touched = BTreeSet::new();
        let mut actions = Vec::new();
        for answer in &reply.answers {
            if self.host_of(answer) != Some(reply.host) || reply.cluster != self.cluster {
                LeadCounters::bump(&mut self.counters.foreign);
                continue;
            }
            if let Some(member) = self.members.get_mut(&answer.agent) {
                member.unanswered_probes = 0;
                if member.is_unmeasured() {
                    // The agent is reachable again, so finish measuring it without waiting for the regular probe
                    // interval.
                    member.next_probe = member.next_probe.min(now.plus_us(probing::CATCH_UP_PERIOD_US));
                }
            }
            let event = match answer.body {
                AnswerBody::Probe { seq, received, answered, work_us, host_clock, waited_us } => {
                    if waited_us > probing::MAX_WAITED_US {
                        LeadCounters::bump(&mut self.counters.absurd);
                        continue;
                    }
                    let came = now.minus_us(i64::from(waited_us));
                    self.on_probe_answer(came, answer.agent, seq, (received, answered), work_us);
                    self.on_host_clock(now, answer.agent, host_clock);
                    continue;
                }
                AnswerBody::Armed { event, .. }
                | AnswerBody::Released { event, .. }
                | AnswerBody::Conflict { event, .. }
                | AnswerBody::Received { event }
                | AnswerBody::Finished { event }
                | AnswerBody::Missed { event, .. }
                | AnswerBody::GaveUp { event } => event,
            };
            self.last_report = None;
            match self.on_event_answer(now, (answer.agent, answer.slot), event, &answer.body) {
                Ok(orders) => actions.extend(orders),
                Err(fault) => self.refuse_answer(answer.agent, fault),
            }
            touched.insert(event);
        }
        actions.extend(touched.into_iter().filter_map(|event| self.settle(now, event)));
        actions
    }

    /// Returns the messages that are due: prepare messages, probes, summaries and the lead-time report.
    pub fn poll(&mut self, now: MeshTimeUs) -> Vec<LeadAction> {
        self.check_own_time(now);
        self.update_lock(now);
        let mut actions = self.dispatch_due(now);
        actions.extend(self.resend_due(now));
        actions.extend(self.probe_due(now));
        let ids: Vec<EventId> = self.runs.keys().copied().collect();
        actions.extend(ids.into_iter().filter_map(|id| self.settle(now, id)));
        if now >= self.next_report {
            self.next_report = self.next_report_after(now);
            actions.push(LeadAction::ToParent(UpMessage::LeadTimes(Box::new(self.report_again(now)))));
        }
        actions
    }

    /// Returns the time at which to call [`Self::poll`] next.
    #[must_use]
    pub fn next_wakeup(&self) -> Option<MeshTimeUs> {
        let probes = self.members.values().map(|m| m.next_probe);
        let runs = self.runs.values().filter_map(EventRun::next_wakeup);
        probes.chain(runs).chain([self.next_report]).min()
    }

    /// Returns the measurements of each agent.
    #[must_use]
    pub fn agents(&self, now: MeshTimeUs) -> Vec<AgentView> {
        let tails = self.tail_readings();
        self.members.values().map(|m| self.view(m, now, &tails)).collect()
    }

    /// Returns an agent's clock estimate.
    #[must_use]
    pub fn clock_of(&self, agent: AgentId, now: MeshTimeUs) -> Option<ClockEstimate> {
        self.members.get(&agent)?.clock.estimate(now)
    }

    /// Returns whether `event` is in progress at this cluster lead.
    #[must_use]
    pub fn is_in_progress(&self, event: EventId) -> bool {
        self.runs.contains_key(&event)
    }

    /// Returns the fault counters.
    #[must_use]
    pub fn counters(&self) -> LeadCounters {
        self.counters
    }

    /// Returns the cluster's id.
    #[must_use]
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// Returns this cluster lead's clock error according to its hosts' reports, in microseconds.
    #[must_use]
    pub fn own_error_us(&self) -> f64 {
        self.own_clock_check.error_us
    }

    fn scope(&self) -> Scope {
        Scope::Cluster(self.cluster)
    }
}

/// Number of unanswered probes after which an agent is considered down. Burst probes do not count. Regular probes are
/// five seconds apart, and the last one may still be in flight.
const MAX_UNANSWERED_PROBES: u8 = 4;

impl Member {
    /// Returns whether this is a non-human agent with too few latency samples. Human agents are excluded because
    /// measuring them takes hours.
    fn is_unmeasured(&self) -> bool {
        ClassSet::MACHINES.contains(self.link.class) && !self.delay.is_measured()
    }

    /// Returns whether the agent has failed to answer too many events or probes. Event plans then ignore the agent, and
    /// a substitute does its work.
    fn is_down(&self) -> bool {
        self.delay.is_down() || self.unanswered_probes >= MAX_UNANSWERED_PROBES
    }

    fn new(link: AgentLink, now: MeshTimeUs) -> Self {
        Self {
            link,
            clock: ClockSet::new(),
            delay: DelayModel::new(),
            burst_left: probing::JOIN_BURST,
            next_probe: now,
            unanswered_probes: 0,
            answers: 0,
            faults: 0,
            growth: LeadTimeLimiter::default(),
        }
    }
}
