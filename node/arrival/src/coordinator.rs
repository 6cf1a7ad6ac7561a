//! The sector coordinator role.
//!
//! Forwards events to the cluster leads of its sectors, aggregates their summaries, and sends
//! lead-time reports to subscribed nodes.

use std::collections::BTreeMap;

use mesh30k_arrival_core::event::{
    DownMessage, EventId, LeadTimeReport, ParentAction, ParentMachine, UpMessage,
};
use mesh30k_ledger::types::{ClusterId, NodeId, Scope, SectorId};
use mesh30k_membership_core::lead::Tenure;
use mesh30k_membership_core::sli::DispatchedEvent;
use mesh30k_types::time::TimeUs;
use tracing::debug;

use super::answers::AnswerStore;
use super::authorisation::Origins;
use super::context::Context;
use super::refusal::Refusal;
use super::topology::Level;
use super::view::Now;
use super::wire::{AnswerCount, Message};

/// Lifetime of a subscription to a sector's lead-time reports.
const WATCH_US: i64 = 30_000_000;
/// Maximum number of subscribers per sector at one coordinator.
const SUBSCRIBERS_MAX: usize = 512;

/// A sector this node coordinates.
struct Coordinated {
    machine: ParentMachine,
    /// Maps each subscriber to the expiry time of its subscription (wall clock).
    subscribers: BTreeMap<NodeId, i64>,
    /// Events that have no summary yet, and so are not in the sector's SLO counters. The state
    /// machine limits their number.
    uncounted: BTreeMap<EventId, DispatchedEvent>,
}

#[derive(Default)]
pub(super) struct Coordinator {
    sectors: BTreeMap<SectorId, Coordinated>,
    /// The orchestrator of each event, to which its reports return.
    origins: Origins,
    /// The agents' answers to questions, per cluster.
    answers: AnswerStore,
}

impl Coordinator {
    /// Updates the set of coordinated sectors from the mesh view.
    pub(super) fn refresh(&mut self, context: &Context, now: &Now) {
        let view = &context.view;
        let topology = &context.topology;
        let me = Some(context.me);
        self.sectors
            .retain(|sector, _| view.coordinator(*sector) == me);

        // A coordinator is always a voter of its sector. It is therefore enough to check the
        // sectors where this node votes or hosts agents.
        for sector in topology
            .kept()
            .iter()
            .copied()
            .filter(|sector| view.coordinator(*sector) == me)
        {
            let coordinated = self.sectors.entry(sector).or_insert_with(|| Coordinated {
                machine: ParentMachine::new(Scope::Sector(sector), context.rules.params_in(sector)),
                subscribers: BTreeMap::new(),
                uncounted: BTreeMap::new(),
            });
            coordinated
                .subscribers
                .retain(|_, until| *until > now.wall_us);
            coordinated.machine.retain_children(|child| match child {
                Scope::Cluster(cluster) => topology.has_agents(cluster),
                Scope::Global | Scope::Sector(_) | Scope::Agent(_) => false,
            });
        }
    }

    pub(super) fn on_rules(&mut self, context: &Context) {
        for (sector, coordinated) in &mut self.sectors {
            coordinated
                .machine
                .set_params(context.rules.params_in(*sector));
        }
    }

    /// Returns whether this node coordinated the sector at the last refresh.
    pub(super) fn coordinates(&self, sector: SectorId) -> bool {
        self.sectors.contains_key(&sector)
    }

    /// Returns the sectors this node coordinates.
    pub(super) fn sectors(&self) -> Vec<SectorId> {
        self.sectors.keys().copied().collect()
    }

    /// Subscribes `from` to the sector's lead-time reports. Sends a report immediately if the
    /// subscriber is new or sets `wants_report`.
    pub(super) fn on_watch(
        &mut self,
        context: &mut Context,
        now: &Now,
        from: NodeId,
        sector: SectorId,
        wants_report: bool,
    ) -> Result<(), Refusal> {
        let coordinated = self.sectors.get_mut(&sector).ok_or(Refusal::NotHere {
            scope: Scope::Sector(sector),
        })?;
        if coordinated.subscribers.len() >= SUBSCRIBERS_MAX
            && !coordinated.subscribers.contains_key(&from)
        {
            return Err(Refusal::Full {
                what: "subscriber list",
                limit: SUBSCRIBERS_MAX,
            });
        }

        let is_new = coordinated
            .subscribers
            .insert(from, now.wall_us.saturating_add(WATCH_US))
            .is_none();

        if is_new || wants_report {
            let message =
                UpMessage::LeadTimes(Box::new(coordinated.machine.lead_time_report(now.mesh)));
            context.transport.send(
                from,
                Message::Up {
                    tenure: None,
                    message,
                    answers: Vec::new(),
                },
            );
        }
        Ok(())
    }

    /// Handles a message from an orchestrator.
    pub(super) fn on_down(
        &mut self,
        context: &mut Context,
        now: &Now,
        from: NodeId,
        sector: SectorId,
        message: &DownMessage,
    ) -> Result<(), Refusal> {
        let scope = Scope::Sector(sector);
        let coordinated = self
            .sectors
            .get_mut(&sector)
            .ok_or(Refusal::NotHere { scope })?;
        self.origins.check(context, now, from, scope, message)?;

        let actions = match message {
            DownMessage::Prepare(prepare) => {
                let enrolments = context
                    .topology
                    .enrol(&prepare.event.event, Level::ClustersOf(sector));
                let actions = coordinated
                    .machine
                    .on_prepare(now.mesh, prepare, &enrolments);

                // Remember the event for the SLO counters.
                let canary = context.rules.measured_canary(sector, now.mesh);
                // A repeated prepare message causes no second summary.
                if !actions.is_empty()
                    && let Some(dispatched) =
                        DispatchedEvent::new(&prepare.event.event, prepare.sent_at)
                {
                    let dispatched = dispatched.during(canary);
                    let emulated = context.topology.emulated_in(&prepare.event.event, sector);
                    coordinated
                        .uncounted
                        .entry(prepare.event.event.id)
                        .or_insert(dispatched.with_emulated(emulated));
                }
                actions
            }
            // Unlike a user's cancellation, this one counts against the SLOs: the summary counts
            // the agents as misses.
            DownMessage::BelowMinimum(event) => coordinated.machine.on_cancel(*event),
            DownMessage::Cancel(event) => {
                coordinated.uncounted.remove(event);
                coordinated.machine.on_cancel(*event)
            }
        };

        self.act(context, now, sector, actions);
        Ok(())
    }

    /// Handles a message from a cluster lead, after checking that its lease (`tenure`) is valid.
    pub(super) fn on_up(
        &mut self,
        context: &mut Context,
        now: &Now,
        from: NodeId,
        (cluster, tenure): (ClusterId, Option<Tenure>),
        mut message: UpMessage,
        answers: &[AnswerCount],
    ) -> Result<(), Refusal> {
        let sector = cluster.sector;
        let coordinated = self.sectors.get_mut(&sector).ok_or(Refusal::NotHere {
            scope: Scope::Sector(sector),
        })?;
        let tenure = tenure.ok_or(Refusal::NoRight {
            scope: Scope::Cluster(cluster),
        })?;
        context.check_lead(from, cluster, tenure, now)?;

        // A cluster lead may report only on its own agents.
        if let UpMessage::Aggregate(counts) | UpMessage::Progress(counts) = &mut message
            && counts.drop_foreign_outcomes(|agent| context.topology.cluster_of(agent))
        {
            context.shared.count("foreign_agent");
        }
        if let UpMessage::Aggregate(counts) | UpMessage::Progress(counts) = &message
            && coordinated.machine.is_in_progress(counts.event)
            && !self.answers.note(Scope::Sector(sector), counts, answers)
        {
            context.shared.count("answers");
        }

        let actions = match message {
            UpMessage::LeadTimes(report) => {
                coordinated.machine.on_lead_times(now.mesh, *report);
                return Ok(());
            }
            UpMessage::Aggregate(aggregate) => {
                coordinated.machine.on_aggregate(now.mesh, *aggregate)
            }
            UpMessage::Progress(progress) => coordinated.machine.on_progress(now.mesh, *progress),
        };
        self.act(context, now, sector, actions);
        Ok(())
    }

    /// Runs a sector's due timers. Returns `false` if none were due.
    pub(super) fn poll(&mut self, context: &mut Context, sector: SectorId) -> bool {
        let now = context.clock.now();
        let Some(coordinated) = self.sectors.get_mut(&sector) else {
            return false;
        };
        if coordinated
            .machine
            .next_wakeup()
            .is_none_or(|at| at > now.mesh)
        {
            return false;
        }

        let actions = coordinated.machine.poll(now.mesh);
        self.act(context, &now, sector, actions);
        true
    }

    pub(super) fn next_wakeup(&self) -> Option<TimeUs> {
        self.sectors
            .values()
            .filter_map(|sector| sector.machine.next_wakeup())
            .min()
    }

    /// Performs the actions of a sector's state machine.
    fn act(
        &mut self,
        context: &mut Context,
        now: &Now,
        sector: SectorId,
        actions: Vec<ParentAction>,
    ) {
        for action in actions {
            match action {
                ParentAction::ToChild { child, message }
                    if context.is_blocked_by_breaker(child, &message) =>
                {
                    context.shared.count("breaker")
                }
                ParentAction::ToChild {
                    child: Scope::Cluster(cluster),
                    message,
                } => send_to_lead(context, now, cluster, message),
                ParentAction::ToChild { .. } => context.shared.count("no_child"),
                // Only the orchestrator checks a minimum, contacts hosts and has milestones.
                ParentAction::BelowMinimum { .. }
                | ParentAction::ToHost { .. }
                | ParentAction::Reached { .. } => {}
                ParentAction::ToParent(UpMessage::LeadTimes(report)) => {
                    self.publish_lead_times(context, sector, &report)
                }
                ParentAction::ToParent(UpMessage::Aggregate(aggregate)) => {
                    // Only the first summary counts towards the SLOs.
                    let dispatched = self
                        .sectors
                        .get_mut(&sector)
                        .and_then(|coordinated| coordinated.uncounted.remove(&aggregate.event));
                    if let Some(outcome) =
                        dispatched.and_then(|event| event.outcome(now.mesh, &aggregate.tally))
                    {
                        context.view.count_event(sector, outcome, now.mesh);
                    }

                    self.send_counts(
                        context,
                        sector,
                        aggregate.event,
                        UpMessage::Aggregate(aggregate),
                    );
                }
                ParentAction::ToParent(UpMessage::Progress(progress)) => {
                    let coordinated = self.sectors.get_mut(&sector);
                    if let Some(dispatched) = coordinated
                        .and_then(|coordinated| coordinated.uncounted.get_mut(&progress.event))
                    {
                        dispatched.on_progress(now.mesh, &progress.tally);
                    }

                    self.send_counts(
                        context,
                        sector,
                        progress.event,
                        UpMessage::Progress(progress),
                    );
                }
            }
        }
    }

    /// Sends a sector's lead-time report to its subscribers.
    fn publish_lead_times(&self, context: &mut Context, sector: SectorId, report: &LeadTimeReport) {
        let Some(coordinated) = self.sectors.get(&sector) else {
            return;
        };
        for subscriber in coordinated.subscribers.keys() {
            let message = UpMessage::LeadTimes(Box::new(report.clone()));
            context.transport.send(
                *subscriber,
                Message::Up {
                    tenure: None,
                    message,
                    answers: Vec::new(),
                },
            );
        }
    }

    /// Sends a summary or progress report to the event's orchestrator.
    fn send_counts(
        &self,
        context: &mut Context,
        sector: SectorId,
        event: EventId,
        message: UpMessage,
    ) {
        let scope = Scope::Sector(sector);
        let answers = self.answers.sum(event, scope).to_wire();
        context.transport.send_up(
            self.origins.of(event, scope),
            Message::Up {
                tenure: None,
                message,
                answers,
            },
        );
    }

    /// Returns the fault counters of the coordinator's state machines, by kind.
    pub(super) fn faults(&self) -> impl Iterator<Item = (&'static str, u64)> {
        self.sectors
            .values()
            .flat_map(|sector| sector.machine.counters().rows())
    }
}

/// Forwards an event or its cancellation to the node that now holds the cluster's lease.
fn send_to_lead(context: &mut Context, now: &Now, cluster: ClusterId, message: DownMessage) {
    let message = Message::Down {
        child: Scope::Cluster(cluster),
        message,
    };
    if let Some((lead, _)) = context.view.lead(cluster, now.mesh) {
        context.transport.send(lead, message);
    } else {
        let _span = message.span().entered();
        debug!(%cluster, "event not forwarded: the cluster has no lead");
        context.shared.count("no_lead");
    }
}
