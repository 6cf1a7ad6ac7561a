//! The coordinator's role: hands events of its sectors to the leads of their clusters, sums up what those say, and reports to
//! whoever watches what its sectors need.

use std::collections::BTreeMap;

use mesh30k_core::event::{DownMessage, EventId, ParentAction, ParentMachine, UpMessage};
use mesh30k_core::figures::DispatchedEvent;
use mesh30k_core::lead::Tenure;
use mesh30k_core::time::TimeUs;
use mesh30k_ledger::types::{ClusterId, NodeId, Scope, SectorId};

use super::answers::AnswerBook;
use super::context::Context;
use super::refusal::Refusal;
use super::rights::Origins;
use super::topology::Level;
use super::view::Now;
use super::wire::{AnswerCount, Message};

/// A node gets a sector's reports this long after it asked.
const WATCH_US: i64 = 30_000_000;
/// Nodes that may watch one sector from one coordinator.
const WATCHERS_MAX: usize = 512;

/// A sector this node coordinates.
struct Coordinated {
    machine: ParentMachine,
    /// Nodes that asked for its reports, and until when (machine's clock).
    watchers: BTreeMap<NodeId, i64>,
    /// Events that the machine has yet to sum up; it bounds them.
    uncounted: BTreeMap<EventId, DispatchedEvent>,
}

#[derive(Default)]
pub(super) struct Coordinator {
    sectors: BTreeMap<SectorId, Coordinated>,
    origins: Origins,
    answers: AnswerBook,
}

impl Coordinator {
    /// Makes the coordinated sectors those this node is known to coordinate.
    pub(super) fn refresh(&mut self, context: &Context, now: &Now) {
        let (view, topology, me) = (&context.view, &context.topology, Some(context.me));
        self.sectors.retain(|sector, _| view.coordinator(*sector) == me);
        // Who coordinates a sector votes in it.
        for sector in topology.kept().iter().copied().filter(|sector| view.coordinator(*sector) == me) {
            let own = self.sectors.entry(sector).or_insert_with(|| Coordinated {
                machine: ParentMachine::new(Scope::Sector(sector), context.rules.params),
                watchers: BTreeMap::new(),
                uncounted: BTreeMap::new(),
            });
            own.watchers.retain(|_, until| *until > now.wall_us);
            own.machine.retain_children(|child| match child {
                Scope::Cluster(cluster) => topology.has_agents(cluster),
                Scope::Global | Scope::Sector(_) | Scope::Agent(_) => false,
            });
        }
    }

    pub(super) fn on_rules(&mut self, context: &Context) {
        self.sectors.values_mut().for_each(|sector| sector.machine.set_params(context.rules.params));
    }

    /// Whether this node coordinates the sector, as far as this thread has looked.
    pub(super) fn coordinates(&self, sector: SectorId) -> bool {
        self.sectors.contains_key(&sector)
    }

    /// The coordinated sectors.
    pub(super) fn sectors(&self) -> Vec<SectorId> {
        self.sectors.keys().copied().collect()
    }

    /// A node wants this sector's reports: it gets one at once when it is new here, or when all this is news to it.
    pub(super) fn on_watch(
        &mut self,
        context: &mut Context,
        now: &Now,
        from: NodeId,
        sector: SectorId,
        is_news: bool,
    ) -> Result<(), Refusal> {
        let own = self.sectors.get_mut(&sector).ok_or(Refusal::NotHere { scope: Scope::Sector(sector) })?;
        if own.watchers.len() >= WATCHERS_MAX && !own.watchers.contains_key(&from) {
            return Err(Refusal::Full { what: "list of watchers", limit: WATCHERS_MAX });
        }
        let is_new = own.watchers.insert(from, now.wall_us.saturating_add(WATCH_US)).is_none();
        if is_new || is_news {
            let message = UpMessage::LeadTimes(Box::new(own.machine.lead_time_report(now.mesh)));
            context.transport.send(from, Message::Up { tenure: None, message, answers: Vec::new() });
        }
        Ok(())
    }

    /// An orchestrator's message.
    pub(super) fn on_down(
        &mut self,
        context: &mut Context,
        now: &Now,
        from: NodeId,
        sector: SectorId,
        message: &DownMessage,
    ) -> Result<(), Refusal> {
        let scope = Scope::Sector(sector);
        let own = self.sectors.get_mut(&sector).ok_or(Refusal::NotHere { scope })?;
        self.origins.check(context, now, from, scope, message)?;
        let actions = match message {
            DownMessage::Prepare(prepare) => {
                let enrolments = context.topology.enrol(&prepare.event.event, Level::ClustersOf(sector));
                let actions = own.machine.on_prepare(now.mesh, prepare, &enrolments);
                // A repetition brings no actions, and no summary.
                let dispatched =
                    DispatchedEvent::new(&prepare.event.event, prepare.sent_at).filter(|_| !actions.is_empty());
                own.uncounted.extend(dispatched.map(|dispatched| (prepare.event.event.id, dispatched)));
                actions
            }
            DownMessage::Cancel(event) => {
                own.uncounted.remove(event);
                own.machine.on_cancel(*event)
            }
        };
        self.act(context, now, sector, actions);
        Ok(())
    }

    /// The word of a cluster's lead, with the right by which it speaks.
    pub(super) fn on_up(
        &mut self,
        context: &mut Context,
        now: &Now,
        from: NodeId,
        (cluster, tenure): (ClusterId, Option<Tenure>),
        message: UpMessage,
        answers: &[AnswerCount],
    ) -> Result<(), Refusal> {
        let sector = cluster.sector;
        let own = self.sectors.get_mut(&sector).ok_or(Refusal::NotHere { scope: Scope::Sector(sector) })?;
        let tenure = tenure.ok_or(Refusal::NoRight { scope: Scope::Cluster(cluster) })?;
        context.check_lead(from, cluster, tenure, now)?;
        match message {
            UpMessage::LeadTimes(report) => own.machine.on_lead_times(now.mesh, *report),
            UpMessage::Aggregate(aggregate) => {
                if !self.answers.note(Scope::Sector(sector), &aggregate, answers) {
                    context.shared.count("answers");
                }
                let actions = own.machine.on_aggregate(now.mesh, *aggregate);
                self.act(context, now, sector, actions);
            }
        }
        Ok(())
    }

    /// Does what is due in a sector; false when nothing was.
    pub(super) fn poll(&mut self, context: &mut Context, sector: SectorId) -> bool {
        let now = context.clock.now();
        let due = |own: &&mut Coordinated| own.machine.next_wakeup().is_some_and(|at| at <= now.mesh);
        let Some(own) = self.sectors.get_mut(&sector).filter(due) else { return false };
        let actions = own.machine.poll(now.mesh);
        self.act(context, &now, sector, actions);
        true
    }

    pub(super) fn next_wakeup(&self) -> Option<TimeUs> {
        self.sectors.values().filter_map(|sector| sector.machine.next_wakeup()).min()
    }

    fn act(&mut self, context: &mut Context, now: &Now, sector: SectorId, actions: Vec<ParentAction>) {
        let scope = Scope::Sector(sector);
        for action in actions {
            match action {
                ParentAction::ToChild { child, message } if context.is_barred(child, &message) => {
                    context.shared.count("breaker")
                }
                ParentAction::ToChild { child: Scope::Cluster(cluster), message } => {
                    match context.view.lead(cluster, now.mesh) {
                        Some((lead, _)) => {
                            context.transport.send(lead, Message::Down { child: Scope::Cluster(cluster), message });
                        }
                        None => context.shared.count("no_lead"),
                    }
                }
                ParentAction::ToChild { .. } => context.shared.count("no_child"),
                ParentAction::ToParent(UpMessage::LeadTimes(report)) => {
                    for watcher in self.sectors.get(&sector).into_iter().flat_map(|own| own.watchers.keys()) {
                        let message = UpMessage::LeadTimes(report.clone());
                        context.transport.send(*watcher, Message::Up { tenure: None, message, answers: Vec::new() });
                    }
                }
                ParentAction::ToParent(UpMessage::Aggregate(aggregate)) => {
                    let dispatched =
                        self.sectors.get_mut(&sector).and_then(|own| own.uncounted.remove(&aggregate.event));
                    if let Some(outcome) = dispatched.and_then(|event| event.outcome(now.mesh, &aggregate.tally)) {
                        context.view.count_event(sector, outcome, now.mesh);
                    }
                    let origin = self.origins.of(aggregate.event, scope);
                    let answers = self.answers.sum(aggregate.event, scope).to_wire();
                    let up = Message::Up { tenure: None, message: UpMessage::Aggregate(aggregate), answers };
                    context.transport.send_up(origin, up);
                }
            }
        }
    }

    /// What its machines refused or noticed, by kind.
    pub(super) fn faults(&self) -> impl Iterator<Item = (&'static str, u64)> {
        self.sectors.values().flat_map(|sector| sector.machine.counters().rows())
    }
}
