//! Connects attached programs to the arrival thread. An action becomes notices, which use no job
//! slot and no lease.

use std::cell::Cell;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use mesh30k_agents_core::payload;
use mesh30k_api::subscribers::{Notice, NoticeKind, NoticesRequest};
use mesh30k_arrival::{ArrivalHandle, DeliveredNotice, Programs, StagedContext, SubscriberError};
use mesh30k_arrival_core::event::{Event, EventId, Miss, MissReason, SignedEvent};
use mesh30k_arrival_core::hosted::{Handler, Instruction, LATE_MAX_US, SessionId};
use mesh30k_home::tokens::id_of;
use mesh30k_ledger::types::{AccountId, AgentId, Hash};
use mesh30k_runtime::clock::{monotonic_us, system_ahead_us};
use mesh30k_runtime::supervise::spawn;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::handle::POLL_INTERVAL;
use super::subscriptions::EventPoll;
use super::{Attached, PreparedContext};

/// Returns the id of the session that a process with this token calls `name`.
pub fn session_id(token: &str, name: &str) -> SessionId {
    SessionId {
        token: id_of(token),
        name: Hash::of(name.as_bytes()),
    }
}

struct EventPrograms {
    attached: Attached,
    arrival: ArrivalHandle,
    /// Tokio runtime for spawning tasks. The arrival thread has no runtime of its own.
    runtime: Handle,
}

impl Attached {
    /// Registers the attached programs with the arrival service, so that they take part in events.
    pub fn join_events(&self, arrival: &ArrivalHandle) {
        let programs = EventPrograms {
            attached: self.clone(),
            arrival: arrival.clone(),
            runtime: Handle::current(),
        };
        arrival.set_programs(Arc::new(programs));
    }

    /// Long-polls for the notices to a token's subscribers, and keeps those agents present
    /// meanwhile.
    ///
    /// Returns no notices if none arrives within `wait`, or if the agents are detached in the
    /// meantime.
    ///
    /// # Errors
    /// Fails if the node is overloaded, or the token has too many sessions.
    pub async fn next_notices(
        &self,
        arrival: &ArrivalHandle,
        token: &str,
        request: &NoticesRequest,
        wait: Duration,
    ) -> Result<Vec<Notice>, SubscriberError> {
        let session = session_id(token, &request.session);
        let mut agents = self.subscribers_of(token);
        let mut poll = pin!(arrival.next_notices(session, request.after, wait));
        let connection = EventPoll::begin(self, token);

        while !agents.is_empty() {
            self.note_event_poll(&agents);
            let answer = timeout(POLL_INTERVAL, &mut poll).await;
            agents.retain(|agent| {
                self.with(*agent, |it| it.registration.token) == Some(session.token)
            });
            if let Ok(notices) = answer {
                connection.answer();
                return Ok(notices?
                    .into_iter()
                    .map(|notice| to_api(notice, &agents))
                    .collect());
            }
        }
        Ok(Vec::new())
    }
}

/// Converts a notice to its API form, with its time on the system clock. An agent that is no longer
/// in `attached`, which must be sorted, receives only cancellations.
fn to_api(
    DeliveredNotice {
        mut notice,
        signed,
        context,
    }: DeliveredNotice,
    attached: &[AgentId],
) -> Notice {
    let kind = match notice.instruction {
        Instruction::Prepare { at_us } => {
            let (input, input_base64) = payload::to_fields(signed.event.payload.clone());
            NoticeKind::Prepare {
                at_us: at_us.saturating_add(system_ahead_us()),
                input,
                input_base64,
                context,
            }
        }
        Instruction::Go { at_us } => {
            let at_us = at_us.saturating_add(system_ahead_us());
            NoticeKind::Go {
                at_us,
                not_after_us: at_us.saturating_add(LATE_MAX_US),
            }
        }
        Instruction::Cancel => NoticeKind::Cancel,
    };

    if kind != NoticeKind::Cancel {
        notice
            .agents
            .retain(|agent| attached.binary_search(agent).is_ok());
    }
    Notice {
        seq: notice.seq,
        event: notice.event,
        agents: notice.agents,
        kind,
    }
}

struct EventContext {
    attached: Attached,
    prepared: PreparedContext,
    /// The revision of the latest switch or refusal.
    revision: Cell<u64>,
}

impl StagedContext for EventContext {
    fn path(&self) -> &Path {
        self.prepared.path()
    }

    fn switch(&self, agent: AgentId) -> Result<(), Miss> {
        self.attached
            .contexts()
            .switch(agent, &self.prepared)
            .map(|revision| self.revision.set(revision))
    }

    fn decline(&self, agent: AgentId) {
        if let Some(revision) = self.attached.contexts().decline(agent, &self.prepared) {
            self.revision.set(revision);
        }
    }

    fn is_saved(&self) -> bool {
        self.attached.contexts().is_saved(self.revision.get())
    }
}

impl Programs for EventPrograms {
    fn is_connected(&self, agent: AgentId) -> bool {
        self.attached
            .with(agent, |it| it.worker.is_present(monotonic_us()))
            == Some(true)
    }

    fn handler(&self, agent: AgentId, event: &Event, caller: &AccountId) -> Result<Handler, Miss> {
        let identity = self.attached.with(agent, |it| {
            (it.registration.declared.name, it.registration.token)
        });
        let (name, token) =
            identity.ok_or_else(|| Miss::new(MissReason::NoProgram, "the agent was detached"))?;

        if !event.names.is_empty() && !event.names.contains(&name) {
            return Err(Miss::new(
                MissReason::NoProgram,
                format!("its id now belongs to the agent {name}"),
            ));
        }
        if !self.attached.allows(agent, caller) {
            return Err(Miss::new(
                MissReason::NotAllowed,
                format!("its allow list lacks {caller}"),
            ));
        }

        match self.attached.subscription(agent) {
            Some(subscription) => Ok(Handler::Program {
                token,
                events_per_hour: subscription.events_per_hour,
            }),
            None if event.context.is_some() => Ok(Handler::SwitchOnly),
            None => Err(MissReason::NotSubscribed.into()),
        }
    }

    fn note_prepared(&self, agent: AgentId, took_us: u64) {
        self.attached.note_prepared(agent, took_us);
    }

    fn note_action(&self, agent: AgentId, is_success: bool) {
        self.attached.note_action(agent, is_success);
    }

    fn cancel_context(&self, event: EventId) {
        self.attached.contexts().cancel(event);
    }

    fn fetch_context(
        &self,
        event: Arc<SignedEvent>,
        mut fetched: oneshot::Sender<Result<Box<dyn StagedContext>, Miss>>,
    ) {
        let attached = self.attached.clone();
        let arrival = self.arrival.clone();
        let _entered = self.runtime.enter();
        spawn("event-context", async move {
            let prepared = tokio::select! {
                prepared = Box::pin(attached.contexts().prepare(&event)) => prepared,
                () = fetched.closed() => return,
            };
            let staged = prepared.map(|prepared| {
                Box::new(EventContext {
                    attached,
                    prepared,
                    revision: Cell::new(0),
                }) as Box<dyn StagedContext>
            });
            if fetched.send(staged).is_ok() {
                arrival.nudge();
            }
        });
    }
}
