//! The cluster lead role: measures the agents of its clusters, sends each agent its prepare message
//! early enough, and aggregates the hosts' replies.
//!
//! [`LeadMachine`] (in `node/arrival/core/src/event/lead`) computes each agent's lead time.

mod cluster;
mod digests;

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_arrival_core::event::{
    AgentAnswer, AnswerBody, DownMessage, EventId, HostMessage, HostReply, LeadAction, LeadMachine,
    UpMessage,
};
use mesh30k_ledger::types::{AgentId, ClusterId, NodeId, Scope};
use mesh30k_membership_core::lead::Tenure;
use mesh30k_types::time::TimeUs;

use self::cluster::LedCluster;
use self::digests::Digests;
use super::answers::AnswerStore;
use super::authorisation::Origins;
use super::bundle::{Bundles, chunks};
use super::context::Context;
use super::refusal::Refusal;
use super::view::Now;
use super::wire::{Bundled, ClusterLeadTimes, EventAnswers, Message};

/// A cluster's measurements are kept this long after its lease ends, because the node may regain
/// the lease.
const PARKED_US: i64 = 30_000_000;
/// Maximum reports per message (about 16 KiB).
pub(super) const REPORTS_MAX: usize = 32;
/// Intervals for sending latency estimates to hosts. The first applies if any cluster is active,
/// and the second if all are idle.
const ESTIMATES_EVERY_US: i64 = 5_000_000;
const ESTIMATES_IDLE_US: i64 = 15_000_000;

#[derive(Default)]
pub(super) struct Lead {
    clusters: BTreeMap<ClusterId, LedCluster>,
    /// Cumulative correction of this node's mesh time, as of the last check.
    corrected_us: i64,
    /// Maps each coordinator to its pending lead-time reports. Flushed at the end of the current
    /// loop iteration.
    reports: BTreeMap<NodeId, Vec<ClusterLeadTimes>>,
    /// Pending non-urgent messages to hosts. Flushed at the end of the current loop iteration.
    bundles: Bundles,
    /// Next time to send latency estimates to hosts (wall clock).
    next_estimates_us: i64,
    /// The coordinator that sent each event, to which its reports return.
    origins: Origins,
    /// The agents' answers to questions.
    answers: AnswerStore,
    digests: Digests,
}

impl Lead {
    /// Shifts all stored measurements if this node's mesh time was adjusted since the last call.
    pub(super) fn follow_clock(&mut self, context: &Context) {
        let corrected_us = context.clock.now().corrected_us;
        let by_us =
            corrected_us.saturating_sub(std::mem::replace(&mut self.corrected_us, corrected_us));
        if by_us != 0 {
            for led in self.clusters.values_mut() {
                led.machine_mut().correct_time(by_us);
            }
        }
    }

    /// Updates the tracked clusters to match this node's leases. Returns `true` if a cluster was
    /// added or regained.
    pub(super) fn refresh(&mut self, context: &Context, now: &Now, roster_changed: bool) -> bool {
        let mut added = false;
        let topology = &context.topology;
        let held = context.view.led_by(context.me, now.mesh);

        // Park a cluster whose lease has ended, which keeps its measurements.
        for (cluster, led) in &mut self.clusters {
            if !held.contains_key(cluster) {
                led.parked_us.get_or_insert(now.wall_us);
            }
        }

        for (cluster, tenure) in held {
            if topology.has_agents(cluster) {
                added |= self.hold(context, now, cluster, tenure, roster_changed);
            }
        }

        self.clusters.retain(|cluster, led| {
            let lapsed = led
                .parked_us
                .is_some_and(|since| now.wall_us.saturating_sub(since) > PARKED_US);
            !lapsed && topology.has_agents(*cluster)
        });

        added
    }

    /// Starts or continues to lead a cluster. Returns `true` if it is new or was parked.
    fn hold(
        &mut self,
        context: &Context,
        now: &Now,
        cluster: ClusterId,
        tenure: Tenure,
        roster_changed: bool,
    ) -> bool {
        let is_tracked = self.clusters.contains_key(&cluster);
        let led = self.clusters.entry(cluster).or_insert_with(|| {
            let params = context.rules.params_in(cluster.sector);
            LedCluster::new(
                LeadMachine::new(cluster, context.rules.anchor, params),
                tenure,
            )
        });

        let returned = led.parked_us.take().is_some();
        led.tenure = tenure;
        if !is_tracked || roster_changed {
            led.machine_mut()
                .set_agents(now.mesh, &context.topology.agents_of(cluster));
        }
        !is_tracked || returned
    }

    /// Applies changed rules and sends new lead-time reports immediately, without waiting for the
    /// report timer.
    pub(super) fn on_rules(&mut self, context: &mut Context, now: &Now) {
        for (cluster, led) in &mut self.clusters {
            led.machine_mut()
                .set_params(context.rules.params_in(cluster.sector));
            led.machine_mut().set_anchor(context.rules.anchor);
        }

        let reports: Vec<_> = self
            .held()
            .map(|(cluster, led)| {
                (
                    cluster,
                    Box::new(led.machine().model().lead_time_report(now.mesh)),
                )
            })
            .collect();
        for (cluster, report) in reports {
            self.act(
                context,
                cluster,
                vec![LeadAction::ToParent(UpMessage::LeadTimes(report))],
            );
        }
        self.send_reports(context);
    }

    /// Excludes frozen, denied and quarantined agents from events.
    pub(super) fn apply_freezes(&mut self, context: &Context, now: &Now) {
        for (cluster, led) in &mut self.clusters {
            let excluded = context.topology.records_of(*cluster).filter(|agent| {
                context.quarantined.contains(&agent.id)
                    || context
                        .freezes
                        .is_stopped(agent.id, agent.capabilities, *cluster, now.mesh)
            });
            let excluded: BTreeSet<AgentId> = excluded.map(|agent| agent.id).collect();
            let quarantined = excluded
                .iter()
                .copied()
                .filter(|agent| context.quarantined.contains(agent))
                .collect();

            led.machine_mut().set_quarantined(quarantined);
            led.machine_mut().set_frozen(excluded);
        }
    }

    /// Returns whether this node held the cluster's lease at the last refresh.
    pub(super) fn leads(&self, cluster: ClusterId) -> bool {
        self.clusters.get(&cluster).is_some_and(LedCluster::is_held)
    }

    /// Returns the clusters that this node currently leads.
    pub(super) fn held(&self) -> impl Iterator<Item = (ClusterId, &LedCluster)> {
        self.clusters
            .iter()
            .filter(|(_, led)| led.is_held())
            .map(|(cluster, led)| (*cluster, led))
    }

    /// Returns all tracked clusters, including those whose lease ended recently.
    pub(super) fn clusters(&self) -> Vec<ClusterId> {
        self.clusters.keys().copied().collect()
    }

    /// Runs a cluster's due timers. Returns `false` if none were due.
    pub(super) fn poll(&mut self, context: &mut Context, cluster: ClusterId) -> bool {
        let now = context.clock.now().mesh;
        let Some(led) = self.clusters.get_mut(&cluster).filter(|led| led.is_held()) else {
            return false;
        };
        if led.next_wakeup().is_none_or(|at| at > now) {
            return false;
        }

        let actions = led.machine_mut().poll(now);
        self.act(context, cluster, actions);
        true
    }

    pub(super) fn next_wakeup(&mut self) -> Option<TimeUs> {
        self.clusters
            .values_mut()
            .filter(|led| led.is_held())
            .filter_map(LedCluster::next_wakeup)
            .min()
    }

    /// Flushes the pending messages of all clusters, batched per destination node.
    pub(super) fn send_planned(&mut self, context: &mut Context) {
        self.plan_estimates(context);
        for (to, items) in self.bundles.take_frames() {
            self.note_probes(context.clock.now().mesh, &items);
            context.transport.send(to, Message::Bundle { items });
        }
        self.send_reports(context);
    }

    /// Records the actual send time of probes, which clock estimation needs. It is later than the
    /// poll time because probes are batched.
    fn note_probes(&mut self, now: TimeUs, items: &[Bundled]) {
        for item in items {
            if let Bundled::Probe { probe, .. } = item
                && let Some(led) = self.clusters.get_mut(&probe.cluster)
            {
                led.machine_mut().prober_mut().set_sent(probe.seq, now);
            }
        }
    }

    /// Periodically queues latency estimates for the hosts of each cluster.
    fn plan_estimates(&mut self, context: &Context) {
        let now = context.clock.now();
        if now.wall_us < self.next_estimates_us {
            return;
        }

        let is_idle = self
            .clusters
            .values()
            .all(|led| led.machine().is_idle(now.mesh));
        let period_us = if is_idle {
            ESTIMATES_IDLE_US
        } else {
            ESTIMATES_EVERY_US
        };
        self.next_estimates_us = now.wall_us.saturating_add(period_us);

        for (cluster, led) in self.clusters.iter().filter(|(_, led)| led.is_held()) {
            let cluster = *cluster;
            let tenure = led.tenure;
            for (host, estimates) in led.estimates(now.mesh, &context.topology.agents_of(cluster)) {
                self.bundles.push(
                    host,
                    Bundled::Estimates {
                        cluster,
                        tenure,
                        estimates,
                    },
                );
            }
        }
    }

    /// Sends the pending lead-time reports, batched per coordinator.
    fn send_reports(&mut self, context: &mut Context) {
        for (coordinator, reports) in std::mem::take(&mut self.reports) {
            for mut reports in chunks(reports, REPORTS_MAX) {
                // The coordinator derives the hop delay from this timestamp. Set it just before
                // sending, so that the delay excludes the time spent computing reports.
                let sent_at = context.clock.now().mesh;
                for led in &mut reports {
                    led.report.sent_at = sent_at;
                }
                context
                    .transport
                    .send(coordinator, Message::LeadTimes { reports });
            }
        }
    }

    /// Handles a message from a coordinator.
    pub(super) fn on_down(
        &mut self,
        context: &mut Context,
        now: &Now,
        from: NodeId,
        cluster: ClusterId,
        message: &DownMessage,
    ) -> Result<(), Refusal> {
        let scope = Scope::Cluster(cluster);
        let led = self
            .clusters
            .get_mut(&cluster)
            .filter(|led| led.is_held())
            .ok_or(Refusal::NotHere { scope })?;
        context.check_coordinator(from, cluster.sector)?;
        self.origins.check(context, now, from, scope, message)?;

        let actions = match message {
            DownMessage::Prepare(prepare) => {
                self.digests.note(&prepare.event.event);
                led.machine_mut().on_prepare(now.mesh, prepare)
            }
            DownMessage::Cancel(event) | DownMessage::BelowMinimum(event) => {
                led.machine_mut().on_cancel(*event)
            }
        };
        self.act(context, cluster, actions);
        Ok(())
    }

    /// Handles answers from a host's agents. `arrived` is their receive time, which clock
    /// estimation uses.
    pub(super) fn on_reply(
        &mut self,
        context: &mut Context,
        arrived: &Now,
        from: NodeId,
        reply: &HostReply,
        said: &[EventAnswers],
    ) -> Result<(), Refusal> {
        if reply.host != from {
            return Err(Refusal::NotHost {
                node: from,
                host: reply.host,
            });
        }

        let cluster = reply.cluster;
        let scope = Scope::Cluster(cluster);
        let led = self
            .clusters
            .get_mut(&cluster)
            .filter(|led| led.is_held())
            .ok_or(Refusal::NotHere { scope })?;

        let mut unclaimed = releases_by_event(reply);
        for said in said {
            // Each release is used once, so repeating an event cannot multiply the work.
            let releases = unclaimed.remove(&said.event).unwrap_or_default();
            let released = releases.len() as u64;
            let total: u64 = said
                .groups
                .iter()
                .map(|group| group.slots.len() as u64)
                .sum();
            if total > released {
                return Err(Refusal::Answers {
                    event: said.event,
                    said: total,
                    released,
                });
            }

            // Record the answers before passing the reply to the state machine, which may emit its
            // summary immediately.
            let is_member = |slot: AgentId| {
                context.topology.cluster_of(slot) == Some(cluster)
                    && !context.quarantined.contains(&slot)
            };
            let valid = self.digests.filter_valid(context, from, &releases, said);
            if led.machine().is_in_progress(said.event) {
                self.answers.add(said.event, scope, &valid, is_member);
            } else {
                context.shared.count("unknown_event");
            }
        }

        let actions = led.machine_mut().on_reply(arrived.mesh, reply);
        self.act(context, cluster, actions);
        Ok(())
    }

    /// Performs the actions of a cluster's state machine. Probes and lead-time reports wait for a
    /// batch. Messages of events are sent at once.
    fn act(&mut self, context: &mut Context, cluster: ClusterId, actions: Vec<LeadAction>) {
        let scope = Scope::Cluster(cluster);
        let Some(led) = self.clusters.get_mut(&cluster) else {
            return;
        };
        let tenure = led.tenure;

        for action in actions {
            match action {
                LeadAction::ToHost {
                    host,
                    message: HostMessage::Probe(probe),
                } => {
                    self.bundles.push(host, Bundled::Probe { tenure, probe });
                }
                LeadAction::ToHost { host, message } => {
                    context.transport.send(
                        host,
                        Message::Host {
                            cluster,
                            tenure,
                            message,
                        },
                    );
                }
                LeadAction::ToParent(UpMessage::LeadTimes(report)) => {
                    led.agents = report.machines_up();
                    led.warm = report.warm;
                    match context.view.coordinator(cluster.sector) {
                        Some(coordinator) => {
                            self.reports
                                .entry(coordinator)
                                .or_default()
                                .push(ClusterLeadTimes { tenure, report });
                        }
                        None => context.shared.count("no_parent"),
                    }
                }
                LeadAction::ToParent(message) => {
                    let Some(event) = message.event() else {
                        continue;
                    };
                    let origin = self.origins.of(event, scope);
                    let answers = self.answers.sum(event, scope).to_wire();
                    let up = Message::Up {
                        tenure: Some(tenure),
                        message,
                        answers,
                    };
                    context.transport.send_up(
                        origin.or_else(|| context.view.coordinator(cluster.sector)),
                        up,
                    );
                }
            }
        }
    }

    /// Returns the number of live non-human agents in this node's clusters, and how many of them
    /// have a measured latency.
    pub(super) fn measured_agents(&self) -> (u32, u32) {
        self.held().fold((0, 0), |(all, warm), (_, led)| {
            (all + led.agents, warm + led.warm)
        })
    }

    /// Returns the agents in this node's clusters whose calibration is locked.
    pub(super) fn locked_agents(&self) -> Vec<AgentId> {
        self.held()
            .flat_map(|(_, led)| led.machine().model().locked_agents())
            .collect()
    }

    /// Returns the fault counters of the clusters' state machines, by kind.
    pub(super) fn faults(&self) -> impl Iterator<Item = (&'static str, u64)> {
        self.clusters
            .values()
            .flat_map(|led| led.machine().counters().rows())
    }
}

/// Groups the answers that report a release by their event.
fn releases_by_event(reply: &HostReply) -> BTreeMap<EventId, Vec<&AgentAnswer>> {
    let mut releases: BTreeMap<EventId, Vec<&AgentAnswer>> = BTreeMap::new();
    for answer in &reply.answers {
        if let AnswerBody::Released { event, .. } = answer.body {
            releases.entry(event).or_default().push(answer);
        }
    }
    releases
}
