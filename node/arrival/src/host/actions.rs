//! Attached agents in actions. Connects the [`Subscribers`] state machine to the programs' polls,
//! to the agents' slots, and to the records of reliability and participation.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mesh30k_api::events::ON_TIME_US;
use mesh30k_arrival_core::event::{
    EventId, HostMessage, HostPrepare, Miss, MissReason, SignedEvent,
};
use mesh30k_arrival_core::hosted::{
    AttachedAgents, Handler, HostTime, Progress, Report, SessionId, SessionNotice, Subscribers,
    TooManySessions,
};
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::types::{AccountId, AgentId};
use mesh30k_membership_core::conflict::{Observation, Suspicion};
use mesh30k_runtime::clock::monotonic_us;
use mesh30k_types::time::TimeUs;
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;
use tracing::debug;

use super::super::context::Context;
use super::super::programs::{DeliveredNotice, StagedContext};
use super::super::shared::Shared;
use super::super::view::Now;
use super::{Host, stop_reason};

type PollAnswer = oneshot::Sender<Result<Vec<DeliveredNotice>, TooManySessions>>;

/// A request from a subscriber's program.
pub(crate) enum SubscriberInput {
    Poll {
        session: SessionId,
        after: u64,
        wait_us: i64,
        answer: PollAnswer,
    },
    /// The connection of a poll broke.
    Disconnected(SessionId),
    Reports {
        session: SessionId,
        reports: Vec<Report>,
        applied: oneshot::Sender<()>,
    },
}

pub(super) struct Actions {
    pub(super) subscribers: Subscribers,
    events: BTreeMap<EventId, Action>,
    /// The latest poll of each session, until it is answered.
    polls: BTreeMap<SessionId, PollAnswer>,
}

struct Action {
    signed: Arc<SignedEvent>,
    /// The account that authorised the event.
    caller: AccountId,
    files: Files,
    /// The steps that the cluster leads have not been told yet, in order.
    unreported: Vec<(AgentId, Progress)>,
}

/// The state of an action's context on this machine.
enum Files {
    /// The host fetches a context only once one of its agents accepts the event.
    NotRequested,
    Fetching(oneshot::Receiver<Result<Box<dyn StagedContext>, Miss>>),
    Ready(Box<dyn StagedContext>),
    /// The action has no context, the fetch failed, or the action was cancelled.
    Absent,
}

impl Action {
    fn new(signed: &SignedEvent) -> Self {
        let caller = KeyPolicy::single(signed.authority()).account();
        let files = if signed.event.context.is_some() {
            Files::NotRequested
        } else {
            Files::Absent
        };
        Self {
            signed: Arc::new(signed.clone()),
            caller,
            files,
            unreported: Vec::new(),
        }
    }

    fn context(&self) -> Option<&dyn StagedContext> {
        if let Files::Ready(staged) = &self.files {
            Some(staged.as_ref())
        } else {
            None
        }
    }

    /// Returns the unreported steps, but only once the context switch is saved on disk. Otherwise a
    /// crash could undo a switch that was already reported.
    fn take_reportable(&mut self) -> Vec<(AgentId, Progress)> {
        if self.unreported.is_empty() || self.context().is_some_and(|staged| !staged.is_saved()) {
            return Vec::new();
        }
        std::mem::take(&mut self.unreported)
    }

    /// Returns the result of fetching the context, once.
    fn take_fetched(&mut self) -> Option<Result<(), Miss>> {
        let Files::Fetching(fetch) = &mut self.files else {
            return None;
        };
        let fetched = match fetch.try_recv() {
            Ok(fetched) => fetched,
            Err(TryRecvError::Empty) => return None,
            Err(TryRecvError::Closed) => Err(Miss::new(
                MissReason::ContextUnavailable,
                "the transfer was interrupted",
            )),
        };
        self.files = Files::Absent;
        Some(match fetched {
            Ok(staged) => {
                self.files = Files::Ready(staged);
                Ok(())
            }
            Err(miss) => Err(miss),
        })
    }
}

impl Actions {
    pub(super) fn new() -> Self {
        Self {
            subscribers: Subscribers::new(monotonic_us()),
            events: BTreeMap::new(),
            polls: BTreeMap::new(),
        }
    }

    /// Returns the first copy of an action that arrived.
    pub(super) fn signed(&self, event: EventId) -> Option<&SignedEvent> {
        self.events.get(&event).map(|action| &*action.signed)
    }

    /// Returns the time of the next timer (wall clock).
    pub(super) fn next_wakeup_us(&self, context: &Context) -> Option<i64> {
        self.subscribers
            .next_wakeup()
            .map(|at| context.clock.now().wall_at(at))
    }

    fn answer_polls(&mut self, now: &Now) {
        for session in self.subscribers.take_notified() {
            let Some(poll) = self.polls.remove(&session).filter(|poll| !poll.is_closed()) else {
                continue;
            };
            let notices = self.subscribers.deliver(host_time(now), session);
            if notices.is_empty() {
                self.polls.insert(session, poll);
                continue;
            }
            // If the poll has just ended, the session's next poll gets the same notices.
            drop(
                poll.send(Ok(notices
                    .into_iter()
                    .filter_map(|notice| self.with_event(notice))
                    .collect())),
            );
        }
    }

    fn with_event(&self, notice: SessionNotice) -> Option<DeliveredNotice> {
        let action = self.events.get(&notice.event)?;
        let context = action.context().map(|staged| staged.path().to_owned());
        Some(DeliveredNotice {
            notice,
            signed: action.signed.clone(),
            context,
        })
    }
}

/// The host's current view of its attached agents.
struct Agents<'a> {
    context: &'a Context,
    frozen: &'a BTreeSet<AgentId>,
    events: &'a BTreeMap<EventId, Action>,
}

impl AttachedAgents for Agents<'_> {
    fn admit(&self, event: EventId, agent: AgentId) -> Result<Handler, Miss> {
        if let Some(reason) = stop_reason(self.context, self.frozen, agent) {
            return Err(reason.into());
        }
        if self.context.clock.now().bound_us.is_none() {
            return Err(Miss::new(
                MissReason::NotReady,
                "its node's clock is not synchronised yet",
            ));
        }

        let action = self.events.get(&event).ok_or(MissReason::NotReady)?;
        // Check the selection against the signed event, so that a cluster lead cannot add agents.
        // Skip the class, which may have changed since the selection.
        let event = &action.signed.event;
        let record = self
            .context
            .topology
            .roster()
            .agents
            .get(&agent)
            .ok_or(MissReason::NoProgram)?;
        let is_listed = event.agents.is_empty() || event.agents.binary_search(&agent).is_ok();
        let is_capable = record.capabilities.0 & event.capabilities == event.capabilities;
        if !(is_listed && is_capable && event.scope.covers(agent, record.cluster)) {
            return Err(Miss::new(
                MissReason::NotSubscribed,
                "the event does not select it",
            ));
        }

        self.context
            .shared
            .programs
            .get()
            .ok_or(MissReason::NoProgram)?
            .handler(agent, event, &action.caller)
    }

    fn switch(&self, event: EventId, agent: AgentId) -> Result<TimeUs, Miss> {
        // Another agent may have taken the id since the admission.
        self.admit(event, agent)?;
        self.events
            .get(&event)
            .and_then(Action::context)
            .ok_or(MissReason::ContextUnavailable)?
            .switch(agent)?;
        Ok(self.context.clock.now().mesh)
    }
}

impl Host {
    /// Applies a message to the attached agents. The slots must have handled it already.
    pub(super) fn notify_programs(&mut self, context: &Context, now: &Now, message: &HostMessage) {
        let Actions {
            subscribers,
            events,
            ..
        } = &mut self.actions;
        match message {
            HostMessage::Stage(signed)
                if signed.event.is_action() && self.agents.is_staged(signed.event.id) =>
            {
                events
                    .entry(signed.event.id)
                    .or_insert_with(|| Action::new(signed));
            }
            HostMessage::Prepare(prepare) => self.enrol(context, now, prepare),
            HostMessage::Cancel { cluster, event } => {
                subscribers.cancel(
                    *event,
                    context.topology.records_of(*cluster).map(|agent| agent.id),
                );
                if let Some(action) = events.get_mut(event)
                    && action.unreported.is_empty()
                    && !subscribers.is_active(*event)
                {
                    action.files = Files::Absent;
                    subscribers.on_context(*event, Err(MissReason::Cancelled.into()));
                }
            }
            HostMessage::Stage(_) | HostMessage::Probe(_) | HostMessage::Rights(_) => {}
        }
    }

    fn enrol(&mut self, context: &Context, now: &Now, prepare: &HostPrepare) {
        let Some(action) = self.actions.events.get_mut(&prepare.event) else {
            return;
        };

        let event = &action.signed.event;
        for entry in prepare
            .entries
            .iter()
            .filter(|entry| self.agents.has_program_slot(event.id, entry.agent))
        {
            self.actions
                .subscribers
                .enrol(host_time(now), event, entry.agent);

            // Fetch the context only once an agent of this host would accept the event.
            if matches!(action.files, Files::NotRequested)
                && let Some(programs) = context.shared.programs.get()
                && programs.handler(entry.agent, event, &action.caller).is_ok()
            {
                let (fetched, fetch) = oneshot::channel();
                programs.fetch_context(action.signed.clone(), fetched);
                action.files = Files::Fetching(fetch);
            }
        }
    }

    /// Stops the programs of frozen and quarantined agents.
    pub(super) fn stop_actions(&mut self, context: &Context, now: &Now) {
        self.actions.subscribers.stop(now.mesh, |agent| {
            stop_reason(context, &self.frozen, agent).map(Miss::from)
        });
    }

    /// Handles a program's request. Call [`Self::poll`] afterwards.
    pub(in super::super) fn on_subscriber(&mut self, context: &Context, input: SubscriberInput) {
        // A context switch that is due must precede the reports of the action.
        if matches!(input, SubscriberInput::Reports { .. }) {
            self.poll_actions(context);
        }
        let now = context.clock.now();
        let Actions {
            subscribers, polls, ..
        } = &mut self.actions;
        match input {
            SubscriberInput::Poll {
                session,
                after,
                wait_us,
                answer,
            } => {
                if let Err(error) = subscribers.on_poll(now.mesh, session, after, wait_us) {
                    drop(answer.send(Err(error)));
                } else if let Some(replaced) = polls.insert(session, answer) {
                    drop(replaced.send(Ok(Vec::new())));
                }
            }
            SubscriberInput::Disconnected(session) => {
                if polls.get(&session).is_none_or(PollAnswer::is_closed) {
                    subscribers.on_disconnect(now.mesh, session);
                }
            }
            SubscriberInput::Reports {
                session,
                reports,
                applied,
            } => {
                for report in &reports {
                    subscribers.on_report(host_time(&now), session, report);
                }
                let _ = applied.send(());
            }
        }
    }

    /// Runs the due timers, answers the polls that have notices, and passes the observed steps to
    /// the slots.
    pub(super) fn poll_actions(&mut self, context: &Context) {
        let now = context.clock.now();
        self.agents
            .set_mesh_offset_us(now.mesh.since_us(TimeUs(now.wall_us)));
        self.agents.set_clock_bound_us(now.bound_us);

        let Actions {
            subscribers,
            events,
            polls,
        } = &mut self.actions;
        events.retain(|event, _| self.agents.is_staged(*event));
        for (event, action) in events.iter_mut() {
            if let Some(result) = action.take_fetched() {
                subscribers.on_context(*event, result);
            }
        }

        subscribers.set_clock_bound_us(now.bound_us);
        for ended in subscribers.poll(
            now.mesh,
            &Agents {
                context,
                frozen: &self.frozen,
                events,
            },
        ) {
            // A step of mesh time can end a session whose poll is open. The program then polls
            // again.
            if let Some(poll) = polls.remove(&ended) {
                drop(poll.send(Ok(Vec::new())));
            }
        }

        self.actions.answer_polls(&now);

        for (event, agent, progress) in self.actions.subscribers.take_progress() {
            if let Some(action) = self.actions.events.get_mut(&event) {
                record(&context.shared, &now, action, agent, &progress);
                action.unreported.push((agent, progress));
            }
        }

        for (event, action) in &mut self.actions.events {
            for (agent, progress) in action.take_reportable() {
                self.agents
                    .on_progress(now.wall_us, *event, agent, progress);
            }
        }
    }
}

/// Updates the metrics, the participation record and the agent's reliability, and logs a miss.
fn record(shared: &Shared, now: &Now, action: &Action, agent: AgentId, progress: &Progress) {
    let event = &action.signed.event;
    let note_action = |is_success: bool| {
        if let Some(programs) = shared.programs.get() {
            programs.note_action(agent, is_success);
        }
    };

    match progress {
        Progress::Received => {}
        Progress::Ready { took_us } => {
            if let Some((programs, took_us)) = shared.programs.get().zip(*took_us) {
                programs.note_prepared(agent, took_us);
            }
        }
        Progress::Started(at) => {
            let error_us = at.since_us(event.target);
            if error_us.saturating_abs() > ON_TIME_US {
                let _span = event.id.span().entered();
                debug!(
                    %agent,
                    start_error_us = error_us,
                    window_us = ON_TIME_US,
                    clock_bound_us = now.bound_us,
                    "program started outside the window around T"
                );
            }
            shared.metrics.observe_release(error_us);
            shared.participation().on_started(event.id, error_us);
        }
        // A context switch may succeed without any program.
        Progress::Finished if event.context.is_some() => {}
        Progress::Finished => note_action(true),
        Progress::Missed(miss) => {
            let _span = event.id.span().entered();
            debug!(
                %agent,
                reason = miss.to_string(),
                since_t_us = now.mesh.since_us(event.target),
                clock_bound_us = now.bound_us,
                "program dropped out of the event"
            );

            shared.participation().on_missed(event.id, miss.reason);
            if let Some(staged) = action.context()
                && matches!(
                    miss.reason,
                    MissReason::Refused | MissReason::Conflict | MissReason::Failed
                )
            {
                staged.decline(agent);
            }
            if miss.reason == MissReason::Conflict {
                let observation = Observation::Stated {
                    event: event.id,
                    reason: miss.text.clone(),
                };
                shared.suspect(Suspicion::new(agent, observation));
            }
            if is_unreliable(miss.reason) {
                note_action(false);
            }
        }
    }
}

/// Returns whether a miss is a fault, rather than a deliberate refusal.
const fn is_unreliable(reason: MissReason) -> bool {
    use MissReason::{Failed, NoAnswer, NoProgram, NotReady, WokeLate};
    matches!(reason, NoProgram | NotReady | WokeLate | Failed | NoAnswer)
}

fn host_time(now: &Now) -> HostTime {
    HostTime {
        mesh: now.mesh,
        wall_us: now.wall_us,
        monotonic_us: monotonic_us(),
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use mesh30k_arrival_core::event::{EventKind, Strategy};
    use mesh30k_ledger::keys::SecretKey;
    use mesh30k_ledger::signing::ChainContext;
    use mesh30k_ledger::types::{ChainId, Hash};

    use super::*;

    struct Switched {
        is_saved: bool,
    }

    impl StagedContext for Switched {
        fn path(&self) -> &Path {
            Path::new("/")
        }

        fn switch(&self, _: AgentId) -> Result<(), Miss> {
            Ok(())
        }

        fn decline(&self, _: AgentId) {}

        fn is_saved(&self) -> bool {
            self.is_saved
        }
    }

    #[test]
    fn switch_is_reported_only_after_it_is_saved() {
        let chain = ChainContext {
            chain: ChainId::new("test").unwrap(),
            genesis: Hash::ZERO,
        };
        let event = EventKind::Broadcast.event(Strategy::Hold, TimeUs(1), Vec::new(), &[0; 32]);
        let mut action = Action::new(&event.sign(&chain, &SecretKey::from_seed([3; 32])));
        action
            .unreported
            .push((AgentId(1), Progress::Started(TimeUs(1))));
        for (is_saved, reported) in [(false, 0), (true, 1), (true, 0)] {
            action.files = Files::Ready(Box::new(Switched { is_saved }));
            assert_eq!(action.take_reportable().len(), reported);
        }
    }
}
