//! The orchestrator role: starts events, sends them to the sector coordinators, and aggregates the
//! results.
//!
//! Any node can be an orchestrator. An event passes through it in four steps:
//!
//! 1. `enqueue` holds the request until the sectors have sent their lead-time reports.
//! 2. `plan` chooses the agents and T. The client signs the result and submits it.
//! 3. `start` checks the signed event, opens its report and sends it to the coordinators.
//! 4. `on_up` passes their summaries to the [`ParentMachine`], and `publish` updates the report.

mod plan;
mod request;
mod selection;
mod subscriptions;

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_arrival_core::event::{
    AgentLink, AggregatedAck, ArrivalParams, ClassSet, DownMessage, Event, EventId, HostReply,
    InvalidEvent, MAX_AHEAD_US, MAX_DIRECT_HOSTS, MAX_RUNS, ParentAction, ParentMachine, Prepare,
    Reach, SignedEvent, Stage, Strategy, UpMessage, is_decided,
};
use mesh30k_ledger::types::{NodeId, Scope, SectorId};
use mesh30k_membership_core::health::{Demand, Restricted};
use mesh30k_types::time::TimeUs;
use tracing::debug;

pub use self::request::Admission;
pub(super) use self::request::{OrchestratorRequest, PlanParams};
use self::subscriptions::Subscriptions;
use super::answers::AnswerStore;
use super::context::Context;
use super::fifo_cache::{EVENTS_MAX, FifoCache};
use super::question::Question;
use super::refusal::{EventError, Refusal};
use super::report::{REPORTS_MAX, ReportEntry};
use super::topology::{Level, link_of, total};
use super::view::Now;
use super::warm_up::WarmUp;
use super::wire::{AnswerCount, Message};

/// Timeout for the first reports from newly subscribed sectors. Both sides may have to open a
/// stream first, which makes five round trips. A near sector's report does not shorten it, because
/// the most distant sector needs the most lead time.
const WAIT_US: i64 = 4_000_000;
/// Maximum number of waiting plan and start requests.
const WAITING_MAX: usize = 64;
/// Maximum age of the target time for `Strategy::AtOnce`, which uses the planning time as its
/// target time. Session expiry is checked against the target time. Without this limit, an expired
/// session could therefore sign backdated events.
const AT_ONCE_AGE_MAX_US: i64 = 5_000_000;

pub(super) struct Orchestrator {
    /// Root of the event tree; its children are the sectors.
    mesh: ParentMachine,
    /// Maps each subscribed sector to a state machine for planning single-sector events.
    planners: BTreeMap<SectorId, ParentMachine>,
    subscriptions: Subscriptions,
    /// Requests waiting for lead-time reports, each with its enqueue time (wall clock).
    waiting: Vec<(i64, OrchestratorRequest)>,
    /// Maps each (event, sector) to the coordinator that was sent the event.
    routes: FifoCache<(EventId, SectorId), NodeId>,
    answers: AnswerStore,
}

impl Orchestrator {
    pub(super) fn new(params: ArrivalParams) -> Self {
        Self {
            mesh: ParentMachine::new(Scope::Global, params),
            planners: BTreeMap::new(),
            subscriptions: Subscriptions::default(),
            waiting: Vec::new(),
            routes: FifoCache::new(EVENTS_MAX),
            answers: AnswerStore::default(),
        }
    }

    pub(super) fn on_rules(&mut self, context: &Context) {
        self.mesh.set_params(context.rules.planning_params(None));
        for (sector, planner) in &mut self.planners {
            planner.set_params(context.rules.params_in(*sector));
        }
    }

    /// Handles a roster change.
    pub(super) fn on_roster_changed(&mut self) {
        self.subscriptions.on_roster_changed();
    }

    /// Renews the report subscriptions and drops the state of unsubscribed sectors.
    pub(super) fn watch(&mut self, context: &mut Context, now: &Now) {
        let sectors = self.subscriptions.refresh(context, now);
        self.planners.retain(|sector, _| sectors.contains(sector));
        self.mesh.retain_children(
            |child| matches!(child, Scope::Sector(sector) if sectors.contains(&sector)),
        );

        for sector in sectors {
            self.planners.entry(sector).or_insert_with(|| {
                ParentMachine::new(Scope::Global, context.rules.params_in(sector))
            });
        }
    }

    /// Temporarily subscribes to all sectors, ahead of a plan or start request.
    pub(super) fn watch_all(&mut self, context: &mut Context) {
        let now = context.clock.now();
        self.subscriptions.watch_all(&now);
        self.watch(context, &now);
    }

    /// Queues a plan or start request. The request runs once all affected sectors have reported.
    /// After a timeout, it runs with the reports that are available.
    pub(super) fn enqueue(&mut self, context: &mut Context, request: OrchestratorRequest) {
        if self.waiting.len() >= WAITING_MAX {
            debug!(
                limit = WAITING_MAX,
                "event refused: too many requests are waiting"
            );
            return request.refuse(EventError::Busy);
        }
        self.waiting.push((context.clock.now().wall_us, request));
        self.answer_waiting(context);
    }

    /// Runs each queued request once its reports have arrived or its deadline has passed.
    pub(super) fn answer_waiting(&mut self, context: &mut Context) {
        if self.waiting.is_empty() {
            return;
        }

        let now = context.clock.now();
        for (since_us, request) in std::mem::take(&mut self.waiting) {
            if since_us.saturating_add(WAIT_US) <= now.wall_us {
                debug!(
                    waited_us = now.wall_us.saturating_sub(since_us),
                    "stopped waiting for lead-time reports"
                );
                self.subscriptions.give_up(now.wall_us);
            } else if !self.has_reports_for(context, &request, &now) {
                self.waiting.push((since_us, request));
                continue;
            }

            match request {
                OrchestratorRequest::Plan(request, answer) => {
                    let planned = self.plan(context, &request);
                    if let Err(refusal) = &planned {
                        debug!(reason = refusal.to_string(), "event plan refused");
                    }
                    drop(answer.send(planned));
                }
                OrchestratorRequest::Start(event, admission, answer) => {
                    let _span = event.event.id.span().entered();
                    let started = self.start(context, *event, admission);
                    if let Err(refusal) = &started {
                        debug!(reason = refusal.to_string(), "event refused");
                        context.shared.count(refusal.name());
                    }
                    drop(answer.send(started));
                }
            }
        }
    }

    /// Returns the earliest deadline of the waiting requests (wall clock).
    pub(super) fn next_answer_us(&self) -> Option<i64> {
        self.waiting
            .iter()
            .map(|(since_us, _)| since_us.saturating_add(WAIT_US))
            .min()
    }

    /// Returns whether every needed sector has reported or is known to be lost.
    fn has_reports_for(&self, context: &Context, request: &OrchestratorRequest, now: &Now) -> bool {
        let health = context.view.health();
        needed_sectors(context, request).iter().all(|sector| {
            health.silent.contains(sector) || !self.subscriptions.awaits(*sector, now.wall_us)
        })
    }

    /// Validates an event, counts its enrolled agents, and sends it to the coordinators.
    fn start(
        &mut self,
        context: &mut Context,
        event: SignedEvent,
        admission: Admission,
    ) -> Result<EventId, EventError> {
        let now = context.clock.now();
        let id = event.event.id;

        // Check the event itself.
        event.verify(&context.chain, &context.rules.operators)?;
        Question::parse(&event.event)?;
        check_times(&event, &now)?;
        if let Some(other) = event.event.orchestrator.filter(|node| *node != context.me) {
            return Err(InvalidEvent::OtherOrchestrator(other).into());
        }
        if context.shared.has_report(id) {
            return Err(EventError::Duplicate(id));
        }
        self.check_capacity(context, &now)?;

        // Check that it selects agents that can act now, and that they can be ready by T.
        context.topology.check_named(&event.event.agents)?;
        let enrolments = context.topology.enrol(&event.event, Level::Sectors);
        let enrolled = total(&enrolments);
        let agents = enrolled.iter().map(|n| u64::from(*n)).sum();
        if agents == 0 {
            return Err(EventError::EmptySet);
        }

        let freezes = &context.freezes;
        if context
            .topology
            .selected(&event.event)
            .all(|a| freezes.is_stopped(a.id, a.capabilities, a.cluster, now.mesh))
        {
            return Err(EventError::Frozen { agents });
        }

        check_health(context, &event, agents)?;
        if admission == Admission::InTime && needs_lead_time(&event.event) {
            self.check_lead_time(context, &event.event, &now)?;
        }
        let programs = direct_programs(context, &event.event)?;

        // Nothing below fails, so a refused event leaves no report and sends no message.
        let target = event.event.target;
        let entry = ReportEntry::new(
            &event.event,
            now.mesh,
            &enrolled,
            context.topology.selected(&event.event),
        );
        debug!(agents, at = %target, lead_us = target.since_us(now.mesh), "event started");
        context.shared.open_report(id, entry, now.mesh);
        context.shared.metrics.cascades.inc();

        let prepare = Prepare {
            deadline: event.event.deadline,
            event,
            sent_at: now.mesh,
        };
        let mut actions = self.mesh.on_prepare(now.mesh, &prepare, &enrolments);
        actions.extend(self.mesh.open_direct(now.mesh, id, &programs));
        self.act(context, actions);
        Ok(id)
    }

    /// Checks the limits on concurrent events. To detect duplicates, the node remembers every event
    /// until it expires. New events are refused while that store is full.
    fn check_capacity(&self, context: &Context, now: &Now) -> Result<(), EventError> {
        let under_way = self.mesh.active();
        if under_way >= MAX_RUNS {
            return Err(EventError::TooMany {
                under_way,
                limit: MAX_RUNS,
            });
        }
        if context.shared.has_capacity(now.mesh) {
            Ok(())
        } else {
            Err(EventError::TooMany {
                under_way: REPORTS_MAX,
                limit: REPORTS_MAX,
            })
        }
    }

    /// Cancels an event started on this node. Returns `false` if the event is unknown or can no
    /// longer be cancelled.
    pub(super) fn cancel(&mut self, context: &mut Context, event: EventId) -> bool {
        let now = context.clock.now().mesh;
        let mut stopped = false;
        context.shared.update_report(event, |entry| {
            stopped = now < entry.target && (entry.cancelled || !entry.has_summary());
            entry.cancelled |= stopped;
        });

        if stopped {
            let _span = event.span().entered();
            debug!("event cancelled on request");
            context.shared.forget(event);
            let actions = self.mesh.on_cancel(event);
            self.act(context, actions);
        }
        stopped
    }

    /// Handles a message from a sector's coordinator. A former coordinator may still report on the
    /// events that it was sent.
    pub(super) fn on_up(
        &mut self,
        context: &mut Context,
        now: &Now,
        from: NodeId,
        sector: SectorId,
        message: UpMessage,
        answers: &[AnswerCount],
    ) -> Result<(), Refusal> {
        match message {
            UpMessage::LeadTimes(report) => {
                context.check_coordinator(from, sector)?;
                if let Some(planner) = self.planners.get_mut(&sector)
                    && self.subscriptions.on_report(
                        sector,
                        report.agents(ClassSet::ALL),
                        now.wall_us,
                    )
                {
                    planner.on_lead_times(now.mesh, (*report).clone());
                    self.mesh.on_lead_times(now.mesh, *report);
                }
            }
            UpMessage::Aggregate(mut aggregate) => {
                self.admit_counts(context, from, sector, &mut aggregate, answers)?;
                let actions = self.mesh.on_aggregate(now.mesh, *aggregate);
                self.act(context, actions);
            }
            UpMessage::Progress(mut progress) => {
                self.admit_counts(context, from, sector, &mut progress, answers)?;
                let actions = self.mesh.on_progress(now.mesh, *progress);
                self.act(context, actions);
            }
        }
        Ok(())
    }

    /// Handles the answers that a host sent directly.
    pub(super) fn on_direct_reply(
        &mut self,
        context: &mut Context,
        now: &Now,
        from: NodeId,
        reply: &HostReply,
    ) -> Result<(), Refusal> {
        if reply.host != from {
            return Err(Refusal::NotHost {
                node: from,
                host: reply.host,
            });
        }

        let actions = self.mesh.on_direct_reply(now.mesh, reply);
        self.act(context, actions);
        Ok(())
    }

    /// Checks the sender of a summary or progress report, and stores the answers that came with it.
    fn admit_counts(
        &mut self,
        context: &Context,
        from: NodeId,
        sector: SectorId,
        counts: &mut AggregatedAck,
        answers: &[AnswerCount],
    ) -> Result<(), Refusal> {
        // Accept the coordinator that was sent the event, even if it has since lost its role.
        if self.routes.get(&(counts.event, sector)) != Some(&from) {
            context.check_coordinator(from, sector)?;
        }

        if counts.drop_foreign_outcomes(|agent| context.topology.cluster_of(agent)) {
            context.shared.count("foreign_agent");
        }

        if self.mesh.is_in_progress(counts.event)
            && !self.answers.note(Scope::Global, counts, answers)
        {
            context.shared.count("answers");
        }
        Ok(())
    }

    /// Runs the due timers.
    pub(super) fn poll(&mut self, context: &mut Context) {
        let now = context.clock.now().mesh;
        if self.mesh.next_wakeup().is_some_and(|at| at <= now) {
            let actions = self.mesh.poll(now);
            self.act(context, actions);
        }
    }

    pub(super) fn next_wakeup(&self) -> Option<TimeUs> {
        self.mesh.next_wakeup()
    }

    /// Performs the actions of the state machine. The root has no parent, so a message to the
    /// parent updates the event's report.
    fn act(&mut self, context: &mut Context, actions: Vec<ParentAction>) {
        for action in actions {
            match action {
                ParentAction::ToChild { child, message }
                    if context.is_blocked_by_breaker(child, &message) =>
                {
                    context.shared.count("breaker")
                }
                ParentAction::ToChild {
                    child: Scope::Sector(sector),
                    message,
                } => {
                    self.dispatch(context, sector, message);
                }
                ParentAction::ToChild { .. } | ParentAction::ToParent(UpMessage::LeadTimes(_)) => {
                    context.shared.count("no_child");
                }
                ParentAction::ToHost { host, order } => {
                    context.transport.send(host, Message::Direct(order))
                }
                ParentAction::BelowMinimum { event, shortfall } => {
                    context.shared.forget(event);
                    context.shared.update_report(event, |entry| {
                        entry.cancelled = true;
                        entry.prepared_at_cancel = Some(shortfall.ready);
                    });
                }
                ParentAction::Reached { event, milestone } => {
                    let _span = event.span().entered();
                    // The message's arrival time would omit its wait for this thread.
                    let now = context.clock.now().mesh;
                    context
                        .shared
                        .update_report(event, |entry| entry.reach(milestone, now));
                }
                ParentAction::ToParent(UpMessage::Aggregate(aggregate)) => {
                    let event = aggregate.event;
                    let is_first = !aggregate.is_correction();
                    self.publish(context, *aggregate, false);
                    if is_first {
                        context.shared.count_summary(event);
                    }
                }
                ParentAction::ToParent(UpMessage::Progress(progress)) => {
                    // Provisional counts appear in the report only once they decide the event.
                    if is_decided(&progress.tally.trinary()) {
                        self.publish(context, *progress, true);
                    }
                }
            }
        }
    }

    /// Updates the event's report and wakes any waiting API requests.
    fn publish(&self, context: &Context, counts: AggregatedAck, is_provisional: bool) {
        let _span = counts.event.span().entered();
        let answers = self.answers.sum(counts.event, Scope::Global).ranked();
        context.shared.update_report(counts.event, |entry| {
            entry.answers = answers;
            let involved = counts
                .tally
                .outcomes
                .iter()
                .filter(|outcome| outcome.stage > Stage::Selected);
            entry.add_latecomers(
                involved.filter_map(|outcome| context.topology.roster().agents.get(&outcome.agent)),
            );
            entry.record(counts, is_provisional);
        });
    }

    /// Sends an event or its cancellation to a sector's coordinator.
    fn dispatch(&mut self, context: &mut Context, sector: SectorId, message: DownMessage) {
        let event = match &message {
            DownMessage::Prepare(prepare) => prepare.event.event.id,
            DownMessage::Cancel(event) | DownMessage::BelowMinimum(event) => *event,
        };

        // A cancellation must go to the coordinator that received the event, even if the sector now
        // has a different one.
        let routed_to = self.routes.get(&(event, sector)).copied();
        let Some(coordinator) = routed_to.or_else(|| context.view.coordinator(sector)) else {
            let _span = event.span().entered();
            debug!(%sector, "event not forwarded: the sector has no coordinator");
            context.shared.count("no_coordinator");
            return;
        };

        self.routes.insert_first((event, sector), coordinator);
        context.transport.send(
            coordinator,
            Message::Down {
                child: Scope::Sector(sector),
                message,
            },
        );
    }

    /// Returns the progress of latency measurement in the subscribed sectors.
    pub(super) fn warm_up(&self, context: &Context, now: &Now) -> WarmUp {
        let report = self.mesh.lead_time_report(now.mesh);
        let known_sectors =
            u32::try_from(context.topology.roster().sectors.len()).unwrap_or(u32::MAX);

        WarmUp {
            // An agent counts as live until a cluster lead reports it as down.
            mesh: self
                .subscriptions
                .machines()
                .max(report.agents(ClassSet::MACHINES))
                .saturating_sub(report.down),
            mesh_warm: report.warm,
            locked: report.locked,
            sectors: self.subscriptions.reporting(),
            watched: self.subscriptions.watched(),
            known_sectors,
            ..WarmUp::default()
        }
    }

    /// Returns the fault counters of the orchestrator's state machine, by kind.
    pub(super) fn faults(&self) -> impl Iterator<Item = (&'static str, u64)> + use<> {
        self.mesh.counters().rows().into_iter()
    }
}

/// Returns the attached agents whose hosts get the event directly. Circuit breakers apply as in the
/// tree.
fn direct_programs(context: &Context, event: &Event) -> Result<Vec<AgentLink>, InvalidEvent> {
    if event.orchestrator.is_none() || event.reach != Reach::Agents {
        return Ok(Vec::new());
    }

    let health = context.view.health();
    let selected = context.topology.selected(event);
    let routed = selected.filter(|agent| {
        health
            .route(Scope::Cluster(agent.cluster), event.id.random_bits())
            .is_ok()
    });
    let programs: Vec<_> = routed.map(link_of).filter(AgentLink::is_attached).collect();

    let hosts: BTreeSet<_> = programs.iter().map(|program| program.host).collect();
    if hosts.len() > MAX_DIRECT_HOSTS {
        let field = "number of hosts that the orchestrator contacts";
        return Err(InvalidEvent::Limit {
            field,
            value: hosts.len() as u64,
            limit: MAX_DIRECT_HOSTS as u64,
        });
    }
    Ok(programs)
}

/// Returns the sectors that must report before a request can run.
fn needed_sectors(context: &Context, request: &OrchestratorRequest) -> Vec<SectorId> {
    let topology = &context.topology;
    let only = match request {
        OrchestratorRequest::Plan(plan, _) => plan.request.sector,
        OrchestratorRequest::Start(event, Admission::InTime, _)
            if needs_lead_time(&event.event) =>
        {
            topology.sector_of(&event.event)
        }
        OrchestratorRequest::Start(..) => return Vec::new(),
    };

    topology
        .roster()
        .sectors
        .keys()
        .copied()
        .filter(|sector| only.is_none_or(|one| one == *sector))
        .collect()
}

/// Returns whether an event needs lead time. It needs none if it stops above the agent level or
/// uses `Strategy::AtOnce`.
fn needs_lead_time(event: &Event) -> bool {
    event.reach == Reach::Agents && event.strategy != Strategy::AtOnce
}

/// Checks that the operating mode allows the event and that the circuit breakers let it reach at
/// least one agent.
fn check_health(context: &Context, signed: &SignedEvent, agents: u64) -> Result<(), Restricted> {
    let health = context.view.health();
    let event = &signed.event;
    let is_mesh_wide = context.topology.sector_of(event).is_none();
    health.admit(&Demand::of_event(
        signed,
        agents,
        is_mesh_wide,
        &context.rules.operators,
    ))?;

    let mut routes = context
        .topology
        .selected(event)
        .map(|agent| health.route(Scope::Cluster(agent.cluster), event.id.random_bits()));
    let first = routes.next().unwrap_or(Ok(()));
    first.or_else(|barred| routes.find(Result::is_ok).unwrap_or(Err(barred)))
}

fn check_times(event: &SignedEvent, now: &Now) -> Result<(), EventError> {
    let event = &event.event;
    let late_us = now.mesh.since_us(event.expires());
    if late_us >= 0 {
        return Err(EventError::Expired {
            late_ms: late_us / 1_000,
        });
    }

    let ahead_us = event.target.since_us(now.mesh);
    // An event with side effects must not have a past target time (ADR 0008).
    let age_max_us = if event.strategy == Strategy::AtOnce && !event.effects {
        AT_ONCE_AGE_MAX_US
    } else {
        0
    };
    if ahead_us.saturating_add(age_max_us) <= 0 {
        return Err(EventError::InPast {
            past_ms: ahead_us.saturating_neg() / 1_000,
        });
    }

    if ahead_us > MAX_AHEAD_US {
        return Err(EventError::TooFarAhead {
            ahead_ms: ahead_us / 1_000,
            limit_ms: MAX_AHEAD_US / 1_000,
        });
    }
    Ok(())
}
