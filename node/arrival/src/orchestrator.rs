//! The orchestrator's role: starts events, sends them to the coordinators of sectors, and sums up what came of them.

mod ask;
mod plan;
mod watching;

use std::collections::BTreeMap;

use mesh30k_core::event::{
    ArrivalParams, ClassSet, DownMessage, Event, EventId, MAX_AHEAD_US, MAX_RUNS, ParentAction, ParentMachine, Prepare,
    Reach, SignedEvent, Strategy, UpMessage,
};
use mesh30k_core::health::{Demand, Restricted};
use mesh30k_core::time::TimeUs;
use mesh30k_ledger::types::{NodeId, Scope, SectorId};

pub(super) use self::ask::Ask;
pub use self::ask::{Admission, PlanAsk};
use self::watching::Watching;
use super::answers::AnswerBook;
use super::book::{Book, EVENTS_MAX};
use super::context::Context;
use super::refusal::{EventError, Refusal};
use super::report::{REPORTS_MAX, ReportEntry};
use super::topology::{Level, total};
use super::view::Now;
use super::warm_up::WarmUp;
use super::wire::{AnswerCount, Message};

/// A plan or an event waits at most this long for reports of sectors that were not watched.
const WAIT_US: i64 = 2_000_000;
/// Plans and events that wait, at most.
const WAITING_MAX: usize = 64;
/// T of what is sent at once is when it was planned, and no older than this: a session is judged by T, and must not outlive its end.
const AT_ONCE_AGE_MAX_US: i64 = 5_000_000;

pub(super) struct Orchestrator {
    /// The parent of all sectors.
    mesh: ParentMachine,
    /// One parent per watched sector that only plans: for events that mean a sector or less.
    planners: BTreeMap<SectorId, ParentMachine>,
    watching: Watching,
    /// What waits for reports, and until when at most (machine's clock).
    waiting: Vec<(i64, Ask)>,
    /// To which node an event went, by sector.
    routes: Book<(EventId, SectorId), NodeId>,
    answers: AnswerBook,
}

impl Orchestrator {
    pub(super) fn new(params: ArrivalParams) -> Self {
        Self {
            mesh: ParentMachine::new(Scope::Global, params),
            planners: BTreeMap::new(),
            watching: Watching::default(),
            waiting: Vec::new(),
            routes: Book::new(EVENTS_MAX),
            answers: AnswerBook::default(),
        }
    }

    pub(super) fn on_rules(&mut self, context: &Context) {
        let params = context.rules.params;
        self.mesh.set_params(params);
        self.planners.values_mut().for_each(|planner| planner.set_params(params));
    }

    /// The roster changed.
    pub(super) fn on_moved(&mut self) {
        self.watching.on_moved();
    }

    /// Keeps the reports coming of the sectors this node watches.
    pub(super) fn watch(&mut self, context: &mut Context, now: &Now) {
        let sectors = self.watching.refresh(context, now);
        self.planners.retain(|sector, _| sectors.contains(sector));
        self.mesh.retain_children(|child| matches!(child, Scope::Sector(sector) if sectors.contains(&sector)));
        for sector in sectors {
            let planner = || ParentMachine::new(Scope::Global, context.rules.params);
            self.planners.entry(sector).or_insert_with(planner);
        }
    }

    /// Somebody is about to plan or start something: for a while every sector is watched.
    pub(super) fn watch_all(&mut self, context: &mut Context) {
        let now = context.clock.now();
        self.watching.watch_all(&now);
        self.watch(context, &now);
    }

    /// Somebody wants to plan or start something: at once if all it concerns reported, else when they have, or after a while
    /// with what came.
    pub(super) fn ask(&mut self, context: &mut Context, ask: Ask) {
        if self.waiting.len() >= WAITING_MAX {
            return ask.refuse(EventError::Busy);
        }
        self.waiting.push((context.clock.now().wall_us.saturating_add(WAIT_US), ask));
        self.answer_waiting(context);
    }

    /// Answers what need not wait any longer.
    pub(super) fn answer_waiting(&mut self, context: &mut Context) {
        if self.waiting.is_empty() {
            return;
        }
        let now = context.clock.now();
        for (until_us, ask) in std::mem::take(&mut self.waiting) {
            if until_us <= now.wall_us {
                self.watching.give_up(now.wall_us);
            } else if !self.has_reports_for(context, &ask, &now) {
                self.waiting.push((until_us, ask));
                continue;
            }
            match ask {
                Ask::Plan(ask, answer) => drop(answer.send(self.plan(context, &ask))),
                Ask::Start(event, admission, answer) => {
                    let started = self.start(context, *event, admission);
                    if let Err(refusal) = &started {
                        context.shared.count(refusal.name());
                    }
                    drop(answer.send(started));
                }
            }
        }
    }

    /// When the first of what waits is answered whatever came, by the machine's clock.
    pub(super) fn next_answer_us(&self) -> Option<i64> {
        self.waiting.iter().map(|(until_us, _)| *until_us).min()
    }

    fn has_reports_for(&self, context: &Context, ask: &Ask, now: &Now) -> bool {
        let topology = &context.topology;
        let only = match ask {
            Ask::Plan(plan, _) => topology.sector_of_selection(&plan.selection, &plan.selection.agents),
            Ask::Start(_, Admission::Anyway, _) => return true,
            Ask::Start(event, _, _) if !needs_lead(&event.event) => return true,
            Ask::Start(event, Admission::InTime, _) => topology.sector_of(&event.event),
        };
        let mut meant = topology.roster().sectors.keys().filter(|sector| only.is_none_or(|one| one == **sector));
        meant.all(|sector| !self.watching.awaits(*sector, now.wall_us))
    }

    /// Starts an event: checks it, fixes its denominators, sends it down.
    fn start(
        &mut self,
        context: &mut Context,
        event: SignedEvent,
        admission: Admission,
    ) -> Result<EventId, EventError> {
        let now = context.clock.now();
        let id = event.event.id;
        event.verify(&context.chain, &context.rules.operators)?;
        check_times(&event, &now)?;
        if context.shared.has_report(id) {
            return Err(EventError::Duplicate(id));
        }
        self.check_room(context, &now)?;
        context.topology.check_named(&event.event.agents)?;
        let enrolments = context.topology.enrol(&event.event, Level::Sectors);
        let enrolled = total(&enrolments);
        let agents = enrolled.iter().map(|n| u64::from(*n)).sum();
        if agents == 0 {
            return Err(EventError::EmptySet);
        }
        let freezes = &context.freezes;
        if context.topology.selected(&event.event).all(|a| freezes.is_frozen(a.id, a.cluster, now.mesh)) {
            return Err(EventError::Frozen { agents });
        }
        check_health(context, &event, agents)?;
        if admission == Admission::InTime && needs_lead(&event.event) {
            self.check_lead_time(context, &event.event, &now)?;
        }
        let (target, expires) = (event.event.target, event.event.expires());
        let (answers, at_once) = (Vec::new(), event.event.strategy == Strategy::AtOnce);
        let thrown = event.event.strategy == Strategy::Throw;
        let entry =
            ReportEntry { target, at_once, thrown, expires, enrolled, aggregate: None, answers, cancelled: false };
        context.shared.open_report(id, entry, now.mesh);
        context.shared.metrics.cascades.inc();
        let prepare = Prepare { deadline: event.event.deadline, event, sent_at: now.mesh };
        let actions = self.mesh.on_prepare(now.mesh, &prepare, &enrolments);
        self.act(context, actions);
        Ok(id)
    }

    /// Events whose time is not over are remembered, so that none can be started twice; more than that are refused.
    fn check_room(&self, context: &Context, now: &Now) -> Result<(), EventError> {
        let under_way = self.mesh.active();
        if under_way >= MAX_RUNS {
            return Err(EventError::TooMany { under_way, limit: MAX_RUNS });
        }
        if context.shared.has_room(now.mesh) {
            Ok(())
        } else {
            Err(EventError::TooMany { under_way: REPORTS_MAX, limit: REPORTS_MAX })
        }
    }

    /// Calls an event off that was started here; false when there is none.
    pub(super) fn cancel(&mut self, context: &mut Context, event: EventId) -> bool {
        let now = context.clock.now().mesh;
        let mut stopped = false;
        context.shared.update_report(event, |entry| {
            stopped = now < entry.target && entry.aggregate.is_none();
            entry.cancelled |= stopped;
        });
        if stopped {
            context.shared.forget(event);
            let actions = self.mesh.on_cancel(event);
            self.act(context, actions);
        }
        stopped
    }

    /// The word of a sector's coordinator: the known one, or the one that an event went to.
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
                    && self.watching.on_report(sector, report.agents(ClassSet::ALL), now.wall_us)
                {
                    planner.on_lead_times(now.mesh, (*report).clone());
                    self.mesh.on_lead_times(now.mesh, *report);
                }
            }
            UpMessage::Aggregate(aggregate) => {
                if self.routes.get(&(aggregate.event, sector)) != Some(&from) {
                    context.check_coordinator(from, sector)?;
                }
                if !self.answers.note(Scope::Global, &aggregate, answers) {
                    context.shared.count("answers");
                }
                let actions = self.mesh.on_aggregate(now.mesh, *aggregate);
                self.act(context, actions);
            }
        }
        Ok(())
    }

    /// Does what is due.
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

    fn act(&mut self, context: &mut Context, actions: Vec<ParentAction>) {
        for action in actions {
            match action {
                ParentAction::ToChild { child, message } if context.is_barred(child, &message) => {
                    context.shared.count("breaker")
                }
                ParentAction::ToChild { child: Scope::Sector(sector), message } => {
                    self.dispatch(context, sector, message);
                }
                ParentAction::ToChild { .. } | ParentAction::ToParent(UpMessage::LeadTimes(_)) => {
                    context.shared.count("no_child");
                }
                ParentAction::ToParent(UpMessage::Aggregate(aggregate)) => {
                    let answers = self.answers.sum(aggregate.event, Scope::Global).ranked();
                    if !aggregate.correction {
                        context.shared.metrics.count_conflicts(aggregate.tally.trinary().conflict);
                    }
                    context.shared.update_report(aggregate.event, |entry| {
                        entry.answers = answers;
                        entry.aggregate = Some(*aggregate);
                    });
                }
            }
        }
    }

    fn dispatch(&mut self, context: &mut Context, sector: SectorId, message: DownMessage) {
        let event = match &message {
            DownMessage::Prepare(prepare) => prepare.event.event.id,
            DownMessage::Cancel(event) => *event,
        };
        // A call-off goes where the event went.
        let went = self.routes.get(&(event, sector)).copied();
        let Some(coordinator) = went.or_else(|| context.view.coordinator(sector)) else {
            context.shared.count("no_coordinator");
            return;
        };
        self.routes.insert_first((event, sector), coordinator);
        context.transport.send(coordinator, Message::Down { child: Scope::Sector(sector), message });
    }

    /// How far the measuring of links has come in the sectors watched.
    pub(super) fn warm_up(&self, context: &Context, now: &Now) -> WarmUp {
        let report = self.mesh.lead_time_report(now.mesh);
        let known_sectors = u32::try_from(context.topology.roster().sectors.len()).unwrap_or(u32::MAX);
        WarmUp {
            // Whom no lead has reported on counts as one who is up.
            mesh: self.watching.machines().max(report.agents(ClassSet::MACHINES)).saturating_sub(report.down),
            mesh_warm: report.warm,
            sectors: self.watching.reporting(),
            watched: self.watching.watched(),
            known_sectors,
            ..WarmUp::default()
        }
    }

    /// What its machine refused or noticed, by kind.
    pub(super) fn faults(&self) -> impl Iterator<Item = (&'static str, u64)> + use<> {
        self.mesh.counters().rows().into_iter()
    }
}

/// Above the agents nobody needs time to prepare, and what is sent at once has no T to be ready at.
fn needs_lead(event: &Event) -> bool {
    event.reach == Reach::Agents && event.strategy != Strategy::AtOnce
}

/// The mode must allow an event, and the breakers must let it through to somebody.
fn check_health(context: &Context, signed: &SignedEvent, agents: u64) -> Result<(), Restricted> {
    let (health, event) = (context.view.health(), &signed.event);
    let is_mesh_wide = context.topology.sector_of(event).is_none();
    health.admit(&Demand::of_event(signed, agents, is_mesh_wide, &context.rules.operators))?;
    let mut routes =
        context.topology.selected(event).map(|agent| health.route(Scope::Cluster(agent.cluster), event.id.lot()));
    let first = routes.next().unwrap_or(Ok(()));
    first.or_else(|barred| routes.find(Result::is_ok).unwrap_or(Err(barred)))
}

fn check_times(event: &SignedEvent, now: &Now) -> Result<(), EventError> {
    let event = &event.event;
    let late_us = now.mesh.since_us(event.expires());
    if late_us >= 0 {
        return Err(EventError::Expired { late_ms: late_us / 1_000 });
    }
    let ahead_us = event.target.since_us(now.mesh);
    // Effects never happen after T (ADR 0007).
    let age_max_us = if event.strategy == Strategy::AtOnce && !event.effects { AT_ONCE_AGE_MAX_US } else { 0 };
    if ahead_us.saturating_add(age_max_us) <= 0 {
        return Err(EventError::InPast { past_ms: ahead_us.saturating_neg() / 1_000 });
    }
    if ahead_us > MAX_AHEAD_US {
        return Err(EventError::TooFarAhead { ahead_ms: ahead_us / 1_000, limit_ms: MAX_AHEAD_US / 1_000 });
    }
    Ok(())
}
