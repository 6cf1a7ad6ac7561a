//! The cluster lead's model of its agents: their clocks, their latencies and whether they are
//! available.
//!
//! Probes and answers train the model. Event scheduling and lead-time reports read it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use mesh30k_ledger::types::{AgentClass, AgentId, ClusterId, NodeId, Scope};
use mesh30k_types::time::{LocalTimeUs, MeshTimeUs, round_us};

use super::super::hedge::{HedgeInputs, HedgePlan, hedge_plan};
use super::super::lead_time_report::{HIT_GRID_MS, LeadTimeReport};
use super::super::message::ARMED_ROUND_US;
use super::super::outcome::MissReason;
use super::super::params::ArrivalParams;
use super::super::spec::{CLASSES, ClassSet, class_index};
use super::calibration_lock::CalibrationLock;
use super::dispatch::SlotDispatch;
use super::lead_time::{AgentTimings, TICK_US};
use super::path::{Path, PathId};
use super::{AgentLink, AgentView, LeadCounters};
use crate::clock::{ClockEstimate, Exchange};
use crate::delay::{ClassPrior, ClassTail, LeadTimeLimiter, TailReading, within_probability};
use crate::event::PREDICTED_WITHIN_US;

/// Latency quantiles used for hedging. The first sets the timeout for the primary's ARMED message.
/// The second sets the time allowed for the standby.
const PRIMARY_QUANTILE: f64 = 0.985;
const STANDBY_QUANTILE: f64 = 0.99;
/// Distance from the median to the 90th percentile of the standard normal distribution.
const NORMAL_Q90: f64 = 1.281_551_6;
/// Probability that a standby is on time. Its deadline allows for its 99th-percentile latency.
const STANDBY_SAVES: f64 = 0.99;

/// One agent of the cluster. Its measurements are in its [`Path`].
#[derive(Debug)]
pub(super) struct Member {
    pub(super) link: AgentLink,
    pub(super) faults: u32,
    pub(super) growth: LeadTimeLimiter,
}

#[derive(Clone, Copy, Debug)]
struct Standby {
    agent: AgentId,
    host: NodeId,
    standby_us: f64,
    way_us: f64,
}

/// Tail distributions per class. `delays` covers the total latency, and `works` covers only the
/// processing time.
#[derive(Debug)]
pub(super) struct TailReadings {
    delays: [TailReading; 6],
    works: [TailReading; 6],
}

/// Timing estimates of all agents at one instant.
#[derive(Debug)]
pub(super) struct ClusterSnapshot {
    tails: TailReadings,
    pub(super) readings: BTreeMap<AgentId, AgentTimings>,
    /// Available standbys by class, fastest first.
    standbys: [Vec<Standby>; 6],
}

impl ClusterSnapshot {
    /// Returns the hedge schedule for `agent`, or `None` if no standby is available. For an event
    /// with side effects (`effects`), the schedule includes time to hand release permission over to
    /// the standby.
    pub(super) fn hedge(
        &self,
        agent: AgentId,
        host: NodeId,
        class: AgentClass,
        effects: bool,
    ) -> Option<HedgePlan> {
        let reading = self.readings.get(&agent)?;

        let others = || {
            self.standbys
                .get(class_index(class))
                .into_iter()
                .flatten()
                .filter(|s| s.agent != agent)
        };

        // Prefer a different failure domain.
        let standby = others()
            .find(|s| s.host != host)
            .or_else(|| others().next())?;

        // The handover takes two round trips: the standby reports ARMED and the primary is told to
        // give up, then the primary confirms and the standby gets the grant.
        let way_us = reading.summary.way_us;
        let round_us = ARMED_ROUND_US as f64;
        let handover_us = if effects {
            2.0 * (standby.way_us + way_us) + round_us
        } else {
            0.0
        };

        Some(hedge_plan(&HedgeInputs {
            start_us: reading.start_us,
            work_us: reading.work_us,
            up_us: way_us + round_us,
            standby_us: standby.standby_us,
            standby_delay_us: standby.way_us,
            handover_us,
        }))
    }
}

/// What a cluster lead has measured about its agents, and the predictions that follow from it.
#[derive(Debug)]
pub struct ClusterModel {
    pub(super) cluster: ClusterId,
    pub(super) params: ArrivalParams,
    pub(super) members: BTreeMap<AgentId, Member>,
    /// The paths of all members.
    pub(super) paths: BTreeMap<PathId, Path>,
    pub(super) frozen: BTreeSet<AgentId>,
    /// The agents in `frozen` that are there because of a quarantine.
    pub(super) quarantined: BTreeSet<AgentId>,
    /// Per-class distributions of the total latency (network delay plus processing time).
    tails: [ClassTail; 6],
    /// Per-class tail distributions of the processing time alone.
    work_tails: [ClassTail; 6],
    pub(super) lock: CalibrationLock,
}

impl ClusterModel {
    pub(super) fn new(cluster: ClusterId, params: ArrivalParams) -> Self {
        Self {
            cluster,
            params,
            members: BTreeMap::new(),
            paths: BTreeMap::new(),
            frozen: BTreeSet::new(),
            quarantined: BTreeSet::new(),
            tails: CLASSES.map(ClassPrior::tail),
            work_tails: CLASSES.map(|_| ClassPrior::work_tail()),
            lock: CalibrationLock::default(),
        }
    }

    /// Replaces the agents, and keeps the measurements that still apply.
    pub(super) fn replace_agents(&mut self, now: MeshTimeUs, wanted: BTreeMap<AgentId, AgentLink>) {
        self.members.retain(|id, member| {
            let Some(link) = wanted.get(id) else {
                return false;
            };
            // An attached agent's class follows its response times. Its clock and its path stay the
            // same.
            let is_same_kind = link.is_attached() == member.link.is_attached();
            link.host == member.link.host
                && is_same_kind
                && (link.is_attached() || link.class == member.link.class)
        });

        let kept: BTreeSet<PathId> = self.members.values().map(|m| PathId::of(&m.link)).collect();
        self.paths.retain(|id, _| kept.contains(id));

        for (id, link) in wanted {
            self.members
                .entry(id)
                .and_modify(|m| m.link = link)
                .or_insert_with(|| Member {
                    link,
                    faults: 0,
                    growth: LeadTimeLimiter::default(),
                });
            self.paths
                .entry(PathId::of(&link))
                .or_insert_with(|| Path::new(link, now));
        }
        self.choose_probed();
    }

    pub(super) fn set_frozen(&mut self, frozen: BTreeSet<AgentId>) {
        self.frozen = frozen;
        self.choose_probed();
    }

    /// Chooses the agent that gets each path's probes. If possible, it is one whose answers complete
    /// the measurement, which those of a human or a frozen agent do not.
    fn choose_probed(&mut self) {
        let mut links: Vec<AgentLink> = self.members.values().map(|m| m.link).collect();
        links.sort_by_key(|link| {
            let is_machine = ClassSet::MACHINES.contains(link.class);
            let is_active = !self.frozen.contains(&link.agent);
            (is_machine, is_active, Reverse(link.agent))
        });
        // The best link of each path comes last.
        for link in links {
            if let Some(path) = self.paths.get_mut(&PathId::of(&link)) {
                path.probed = link;
            }
        }
    }

    pub(super) fn path(&self, agent: AgentId) -> Option<&Path> {
        self.paths.get(&PathId::of(&self.members.get(&agent)?.link))
    }

    pub(super) fn path_mut(&mut self, agent: AgentId) -> Option<&mut Path> {
        self.paths
            .get_mut(&PathId::of(&self.members.get(&agent)?.link))
    }

    /// Returns each member with its path, in the order of their ids.
    pub(super) fn measured(&self) -> impl Iterator<Item = (&Member, &Path)> {
        self.members
            .values()
            .filter_map(|member| Some((member, self.paths.get(&PathId::of(&member.link))?)))
    }

    /// Returns whether a member's path is down.
    pub(super) fn is_down(&self, agent: AgentId) -> bool {
        self.path(agent).is_some_and(Path::is_down)
    }

    /// Returns the reason why an agent gets no prepare message, if there is one.
    pub(super) fn exclusion(&self, agent: AgentId) -> Option<MissReason> {
        let reason = if self.quarantined.contains(&agent) {
            MissReason::Quarantined
        } else {
            MissReason::Frozen
        };
        self.frozen.contains(&agent).then_some(reason)
    }

    /// Returns the measurements of each agent.
    pub fn agents(&self, now: MeshTimeUs) -> Vec<AgentView> {
        let readings = self.readings(now, 1.0, self.params.hedge, &self.tail_readings());
        let view = |((member, path), reading): ((&Member, &Path), &AgentTimings)| AgentView {
            agent: member.link.agent,
            clock: reading.clock,
            median_us: reading.summary.median_us,
            spread_us: reading.summary.spread_us,
            warm: reading.summary.warm,
            down: path.is_down(),
            faults: member.faults,
        };
        self.measured().zip(readings.values()).map(view).collect()
    }

    /// Returns an agent's clock estimate.
    pub fn clock_of(&self, agent: AgentId, now: MeshTimeUs) -> Option<ClockEstimate> {
        self.path(agent)?.clock.estimate(now)
    }

    /// Returns the agents whose calibration is locked because of a suspected timing attack.
    pub fn locked_agents(&self) -> impl Iterator<Item = AgentId> {
        self.lock
            .reporters()
            .filter(|agent| self.lock.holds(*agent))
    }

    /// Computes the timing estimates of all members, once for each path and class.
    fn readings(
        &self,
        now: MeshTimeUs,
        kappa: f64,
        hedged: bool,
        tails: &TailReadings,
    ) -> BTreeMap<AgentId, AgentTimings> {
        let mut known = BTreeMap::new();
        let mut readings = BTreeMap::new();
        for (Member { link, .. }, path) in self.measured() {
            let reading = known
                .entry((PathId::of(link), class_index(link.class)))
                .or_insert_with(|| self.reading((path, link.class), now, kappa, hedged, tails));
            readings.insert(link.agent, *reading);
        }
        readings
    }

    /// Computes the timing estimates of an agent with this path and class. The measured processing
    /// time is multiplied by `kappa`.
    pub(super) fn reading(
        &self,
        (path, class): (&Path, AgentClass),
        now: MeshTimeUs,
        kappa: f64,
        hedged: bool,
        tails: &TailReadings,
    ) -> AgentTimings {
        let clock = path.clock.estimate(now);
        let summary = path
            .delay
            .summary(clock.as_ref(), &ClassPrior::of(class), kappa);

        let index = class_index(class);
        let work = |p| match tails.works.get(index) {
            Some(tail) => path.delay.start_us(&summary, tail, p),
            None => summary.work_us,
        };
        let standby_us = match tails.delays.get(index) {
            Some(tail) => path.delay.lead_us(&summary, tail, STANDBY_QUANTILE),
            None => summary.median_us,
        };
        let start_us = work(self.params.lead_probability(hedged));

        AgentTimings {
            clock,
            summary,
            start_us,
            work_us: work(PRIMARY_QUANTILE),
            standby_us,
        }
    }

    /// Takes a snapshot of all agents. Standby candidates must satisfy `may_stand_by` and be
    /// measured, not frozen, not down and not attached.
    pub(super) fn survey(
        &self,
        now: MeshTimeUs,
        kappa: f64,
        hedged: bool,
        may_stand_by: impl Fn(&Member) -> bool,
    ) -> ClusterSnapshot {
        let tails = self.tail_readings();
        let mut survey = ClusterSnapshot {
            readings: self.readings(now, kappa, hedged, &tails),
            tails,
            standbys: Default::default(),
        };

        for ((member, path), (id, reading)) in self.measured().zip(&survey.readings) {
            let is_available = reading.clock.is_some()
                && reading.summary.warm
                && !path.is_down()
                && !member.link.is_attached();
            if hedged && is_available && !self.frozen.contains(id) && may_stand_by(member) {
                let standby_us = reading.standby_us;
                let way_us = reading.summary.way_us;
                let standby = Standby {
                    agent: *id,
                    host: member.link.host,
                    standby_us,
                    way_us,
                };
                if let Some(list) = survey.standbys.get_mut(class_index(member.link.class)) {
                    list.push(standby);
                }
            }
        }

        // Put the fastest standby of each class first.
        for list in &mut survey.standbys {
            list.sort_by(|a, b| {
                a.standby_us
                    .total_cmp(&b.standby_us)
                    .then(a.agent.cmp(&b.agent))
            });
        }
        survey
    }

    pub(super) fn tail_readings(&self) -> TailReadings {
        TailReadings {
            delays: self.tails.each_ref().map(ClassTail::reading),
            works: self.work_tails.each_ref().map(ClassTail::reading),
        }
    }

    /// Computes the cluster's lead-time report.
    pub fn lead_time_report(&self, now: MeshTimeUs) -> LeadTimeReport {
        let mut report = LeadTimeReport::empty(Scope::Cluster(self.cluster), now);
        report.locked = self.lock.locked();
        let survey = self.survey(now, 1.0, self.params.hedge, |_| true);

        for (member, path) in self.measured() {
            let id = &member.link.agent;
            let index = class_index(member.link.class);
            let (Some(needs), Some(tail)) = (
                report.classes.get_mut(index),
                survey.tails.delays.get(index),
            ) else {
                continue;
            };
            let Some(reading) = survey.readings.get(id) else {
                continue;
            };
            let summary = reading.summary;
            let down = path.is_down();

            needs.agents = needs.agents.saturating_add(1);
            let is_machine = ClassSet::MACHINES.contains(member.link.class);
            report.warm = report
                .warm
                .saturating_add(u32::from(is_machine && !down && summary.warm));
            report.down = report.down.saturating_add(u32::from(is_machine && down));

            if down || self.frozen.contains(id) {
                continue;
            }
            let Some(clock) = reading.clock else { continue };

            // The lead time that this agent needs with each strategy.
            let link = &member.link;
            let hedge = if link.is_attached() {
                None
            } else {
                survey.hedge(*id, link.host, link.class, false)
            };
            let lead_us = reading.lead_us(hedge.map_or(reading.start_us, |h| h.start_us));
            needs.hold_us = needs.hold_us.max(round_us(lead_us).saturating_add(TICK_US));
            let throw_us = round_us(summary.median_us).saturating_add(TICK_US);
            needs.throw_us = needs.throw_us.max(throw_us);

            // The probability that it is on time, for each lead time of the grid. It must be armed,
            // itself or through its standby, and its clock must be within the window.
            let omega = self.params.omega_us as f64;
            let in_window = within_probability(clock.sigma_us, omega);
            let mut p_alone = 0.0;
            for (slot, at_ms) in needs.hits_milli.iter_mut().zip(HIT_GRID_MS) {
                let given_us = f64::from(at_ms) * 1_000.0 - TICK_US as f64;
                if p_alone < 1.0 {
                    p_alone = path.delay.armed_probability(&summary, tail, given_us);
                }
                let p_standby = if hedge.is_some() && given_us >= lead_us {
                    STANDBY_SAVES
                } else {
                    0.0
                };
                let hit = in_window * (p_alone + (1.0 - p_alone) * p_standby);
                *slot = slot.saturating_add((hit * 1_000.0).round() as u32);
            }

            // Without hold, the jitter of the latency adds to the clock error.
            let deviation = (summary.spread_us / NORMAL_Q90).hypot(clock.sigma_us);
            let thrown = within_probability(deviation, omega);
            needs.throw_hits_milli = needs
                .throw_hits_milli
                .saturating_add((thrown * 1_000.0) as u32);
        }
        report
    }

    /// Handles a probe answer. Records a clock exchange, a delay sample and an optional
    /// processing-time sample for the agent, and adds the normalised latency to the distribution of
    /// its class.
    ///
    /// Returns whether the answer makes the last lead-time report outdated.
    pub(super) fn learn_from_probe(
        &mut self,
        agent: AgentId,
        anchor: NodeId,
        exchange: Exchange,
        work_us: Option<u32>,
        counters: &mut LeadCounters,
    ) -> bool {
        let Exchange {
            t1,
            t2: received,
            t3: answered,
            t4: now,
        } = exchange;
        let link = self.members.get(&agent).map(|member| member.link);
        let path = link.and_then(|link| self.paths.get_mut(&PathId::of(&link)));
        let (Some(link), Some(path)) = (link, path) else {
            LeadCounters::bump(&mut counters.unknown);
            return false;
        };

        // Normalise against the estimate from before this sample.
        let prior = ClassPrior::of(link.class);
        let before = path
            .clock
            .estimate(now)
            .map(|c| path.delay.summary(Some(&c), &prior, 1.0));

        if path.clock.record(anchor, exchange).is_err() {
            LeadCounters::bump(&mut counters.absurd);
            return false;
        }
        let Some(clock) = path.clock.estimate(now) else {
            return false;
        };
        path.delay.record_delay(t1, received, Some(&clock));
        path.answers = path.answers.saturating_add(1);

        if self.lock.holds(agent) {
            return false;
        }

        if let Some(work_us) = work_us.filter(|w| i64::from(*w) <= answered.since_us(received)) {
            let work_us = f64::from(work_us);
            if let (Some(before), Some(works)) = (
                before.filter(|b| b.warm),
                self.work_tails.get_mut(class_index(link.class)),
            ) {
                works.record((work_us - before.work_us) / before.work_spread_us);
            }
            path.delay.record_work(work_us, 1.0);
        }

        let sample = path.delay.paired_sample_us(&clock, path.answers);
        if let (Some(before), Some(d)) = (before.filter(|b| b.warm), sample)
            && let Some(tail) = self.tails.get_mut(class_index(link.class))
        {
            tail.record((d - before.median_us) / before.spread_us);
        }

        if !path.probes.is_in_burst() && path.delay.detect_change(&clock) {
            path.probes.on_path_change(now);
        }
        let is_settled = before.is_some_and(|b| b.warm) && !path.probes.is_in_burst();
        !is_settled
    }

    /// Updates the agent's delay model and its class's tail distribution from an ARMED answer.
    pub(super) fn learn_from_armed(
        &mut self,
        now: MeshTimeUs,
        agent: AgentId,
        dispatch: &mut SlotDispatch,
        kappa: f64,
        received: LocalTimeUs,
        work_us: i64,
    ) {
        let p = self.params.lead_probability(self.params.hedge);
        let Some(path) = self.path_mut(agent) else {
            return;
        };
        let Some(sent_at) = dispatch.primary.sent_at else {
            return;
        };

        let clock = path.clock.estimate(now);
        path.delay.record_delay(sent_at, received, clock.as_ref());
        let work_us = work_us as f64;
        path.delay.record_work(work_us, kappa);
        path.delay.learn(work_us > dispatch.start_us, p);

        // The code below compares the sample with the prediction. That is meaningless while the
        // prediction still comes from the prior of the agent's class.
        if !dispatch.summary.warm {
            return;
        }
        let Some(clock) = clock else { return };

        let way_us = clock.to_mesh(received).since_us(sent_at) as f64;
        let predicted_way_us = dispatch.summary.median_us - dispatch.summary.work_us;
        dispatch.matched_prediction =
            Some((way_us - predicted_way_us).abs() <= PREDICTED_WITHIN_US);
        dispatch.was_work_predicted =
            (work_us - dispatch.summary.work_us).abs() <= PREDICTED_WITHIN_US;

        let summary = &dispatch.summary;
        let index = class_index(dispatch.class);
        if let (Some(delays), Some(works)) =
            (self.tails.get_mut(index), self.work_tails.get_mut(index))
        {
            delays.record((way_us + work_us - summary.median_us) / summary.spread_us);
            works.record((work_us - summary.work_us) / summary.work_spread_us);
        }
    }

    /// Updates the delay models when an event ends. An agent counts as unresponsive if it never
    /// answered, and as late if it gave up. Attached agents are ignored.
    pub(super) fn learn_from_silence(&mut self, slots: &BTreeMap<AgentId, SlotDispatch>) {
        let p = self.params.lead_probability(self.params.hedge);
        for (agent, dispatch) in slots.iter().filter(|(_, dispatch)| !dispatch.is_attached) {
            let Some(path) = self.path_mut(*agent) else {
                continue;
            };
            if dispatch.went_unanswered() {
                path.delay.record_silence();
            } else if dispatch.primary.ended
                && dispatch.primary.armed.is_none()
                && dispatch.primary.miss.is_none()
            {
                // The agent was reachable, but had to give up before it was ARMED.
                path.delay.learn(true, p);
            }
        }
    }

    /// Reduces the weight of older samples in the class distributions. Called once per event.
    pub(super) fn decay(&mut self) {
        for tail in self.tails.iter_mut().chain(&mut self.work_tails) {
            tail.decay();
        }
    }
}
