//! Two-phase delivery of actions to the programs of a host's subscribers.
//!
//! A program is told to prepare and reports that it is ready. Shortly before T it is told to go,
//! acts by its own timer, and reports. [`Subscribers`] turns those reports into [`Progress`] for
//! the agents' slots.
//!
//! # Invariants
//!
//! - At most once: one process (a *session*) prepares for an agent, and only that process is told
//!   to go. An agent's phase never moves back, and is kept until the event has expired.
//! - A notice is created only for an open poll. So an agent without a go notice has certainly not
//!   acted.
//! - After a go notice, only the program can say whether it acted. Silence is
//!   [`MissReason::NoAnswer`].

mod delivery;
mod participant;
mod sessions;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use mesh30k_ledger::types::{AgentId, Hash};
use mesh30k_types::time::MeshTimeUs;

use self::delivery::{Delivery, Outbox};
use self::sessions::Sessions;
pub use self::sessions::{Instruction, SessionId, SessionNotice, TooManySessions};
use super::rate_limit::HourlyLimit;
use super::report::Report;
use crate::event::{Event, EventId, Miss, MissReason};

/// Programs are told to go this long before T. This is longer than the quiet period around another
/// event's T, during which the host answers no poll.
const GO_AHEAD_US: i64 = 300_000;
/// Programs start after T by the error bound of their host's clock, so that the error cannot make
/// them early, but by at most this long. Over a long link, the bound is half the round trip, while
/// the error is about a millisecond.
const GUARD_MAX_US: u32 = 2_000;
/// An agent that wakes more than this long after T does not act.
pub const LATE_MAX_US: i64 = 1_000_000;
/// Agents that are enrolled within this interval share a notice, although each cluster lead sends
/// its own message.
const BATCH_US: i64 = 10_000;

/// A simultaneous reading of mesh time and of the wall clock, which programs use.
#[derive(Clone, Copy, Debug)]
pub struct HostTime {
    pub mesh: MeshTimeUs,
    pub wall_us: i64,
    /// Unlike the other two clocks, this one does not step when the node learns mesh time.
    pub monotonic_us: u64,
}

impl HostTime {
    const fn wall_at(self, mesh: MeshTimeUs) -> i64 {
        self.wall_us.saturating_add(mesh.since_us(self.mesh))
    }
}

/// An observed step of an attached agent in an action.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Progress {
    /// The program was told to prepare.
    Received,
    /// The agent is ready. `took_us` is the time since its program, if any, was told to prepare.
    Ready {
        took_us: Option<u64>,
    },
    Started(MeshTimeUs),
    Finished,
    Missed(Miss),
}

/// How an admitted agent takes part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Handler {
    /// A program handles the event. `token` is the hash of the token with which it polls.
    Program { token: Hash, events_per_hour: u32 },
    /// The agent has no subscription, so the context switch is the whole action.
    SwitchOnly,
}

/// What [`Subscribers`] needs from its host when a timer fires.
pub trait AttachedAgents {
    /// Decides whether an agent may prepare now.
    fn admit(&self, event: EventId, agent: AgentId) -> Result<Handler, Miss>;

    /// Switches an agent to the event's context, and returns the time of the switch.
    fn switch(&self, event: EventId, agent: AgentId) -> Result<MeshTimeUs, Miss>;
}

/// Sans-IO state machine for the attached agents of one host in all actions.
#[derive(Debug)]
pub struct Subscribers {
    started_monotonic_us: u64,
    deliveries: BTreeMap<EventId, Delivery>,
    limits: BTreeMap<AgentId, HourlyLimit>,
    outbox: Outbox,
}

impl Subscribers {
    /// Creates the state of a host that started at `started_monotonic_us`.
    pub fn new(started_monotonic_us: u64) -> Self {
        let outbox = Outbox {
            sessions: Sessions::default(),
            progress: Vec::new(),
        };
        Self {
            started_monotonic_us,
            deliveries: BTreeMap::new(),
            limits: BTreeMap::new(),
            outbox,
        }
    }

    /// Adds an agent to an action. Has no effect if the agent was added before, or if the event has
    /// expired.
    pub fn enrol(&mut self, now: HostTime, event: &Event, agent: AgentId) {
        if now.mesh >= event.expires() {
            return;
        }

        let delivery = self
            .deliveries
            .entry(event.id)
            .or_insert_with(|| Delivery::new(event));
        let is_new = delivery.enrol(now.mesh, agent);

        let until_go_us = event.target.minus_us(GO_AHEAD_US).since_us(now.mesh);
        // If the go time was before this node started, its previous process may have told the
        // program to go.
        if is_new
            && now.monotonic_us.saturating_add_signed(until_go_us) <= self.started_monotonic_us
        {
            let miss = Miss::new(
                MissReason::NoAnswer,
                "its node restarted around the target time",
            );
            delivery.update(agent, &mut self.outbox, |participant| {
                participant.stop(miss)
            });
        }
    }

    /// Records the result of fetching an event's context. No agent prepares before it is known.
    pub fn on_context(&mut self, event: EventId, result: Result<(), Miss>) {
        if let Some(delivery) = self.deliveries.get_mut(&event) {
            delivery.context = Some(result);
        }
    }

    /// Sets the error bound of the host's mesh time. No agent prepares while there is none, for
    /// example just after a restart. Call this before each [`Self::poll`].
    pub fn set_clock_bound_us(&mut self, bound_us: Option<u32>) {
        for delivery in self.deliveries.values_mut() {
            delivery.clock_bound_us = bound_us;
        }
    }

    /// Lets the agents of an event with a minimum act.
    pub fn on_minimum_met(&mut self, event: EventId) {
        if let Some(delivery) = self.deliveries.get_mut(&event) {
            delivery.on_minimum_met(&mut self.outbox);
        }
    }

    /// Cancels an event for those of `agents` that take part. It visits no other agent, because
    /// each of a host's clusters sends its own cancellation.
    pub fn cancel(&mut self, event: EventId, agents: impl IntoIterator<Item = AgentId>) {
        let Some(delivery) = self.deliveries.get_mut(&event) else {
            return;
        };
        for agent in agents {
            delivery.update(agent, &mut self.outbox, |participant| {
                participant.stop(MissReason::Cancelled.into())
            });
        }
    }

    /// Stops the agents for which `why` returns a miss. Events that are not being prepared yet are
    /// unaffected, because a freeze may end before then.
    pub fn stop(&mut self, now: MeshTimeUs, why: impl Fn(AgentId) -> Option<Miss>) {
        for delivery in self
            .deliveries
            .values_mut()
            .filter(|delivery| delivery.prepare_at <= now)
        {
            delivery.stop(&mut self.outbox, &why);
        }
    }

    /// Registers a poll that stays open for up to `wait_us`, and acknowledges the session's notices
    /// up to `after`.
    ///
    /// # Errors
    /// Fails if the session is new and its token has too many.
    pub fn on_poll(
        &mut self,
        now: MeshTimeUs,
        session: SessionId,
        after: u64,
        wait_us: i64,
    ) -> Result<(), TooManySessions> {
        self.outbox
            .sessions
            .on_poll(session, after, now.plus_us(wait_us))
    }

    /// Records that a poll's connection broke. The session ends unless it polls again soon.
    pub fn on_disconnect(&mut self, now: MeshTimeUs, session: SessionId) {
        self.outbox.sessions.on_disconnect(now, session);
    }

    /// Returns the sessions that may have got notices since the last call.
    pub fn take_notified(&mut self) -> Vec<SessionId> {
        self.outbox.sessions.take_notified()
    }

    /// Returns a session's unacknowledged notices. Call it only to answer an open poll: they count
    /// as delivered.
    pub fn deliver(&mut self, now: HostTime, session: SessionId) -> Vec<SessionNotice> {
        if self.outbox.sessions.contains(session) {
            for delivery in self.deliveries.values_mut() {
                delivery.deliver(now, session, &mut self.outbox);
            }
        }
        self.outbox.sessions.unacknowledged(session)
    }

    /// Applies a program's report. Ignores a repeated report, and one from a session that does not
    /// act for the agent.
    pub fn on_report(&mut self, now: HostTime, session: SessionId, report: &Report) {
        if let Some(delivery) = self.deliveries.get_mut(&report.event) {
            delivery.on_report(now, session, report, &mut self.outbox);
        }
    }

    /// Runs the due timers. Returns the sessions that have ended.
    pub fn poll(&mut self, now: MeshTimeUs, agents: &impl AttachedAgents) -> Vec<SessionId> {
        let ended = self.outbox.sessions.take_ended(now);
        for delivery in self.deliveries.values_mut() {
            for session in &ended {
                delivery.on_session_end(*session, &mut self.outbox);
            }
            delivery.poll(now, agents, &mut self.limits, &mut self.outbox);
        }
        for (event, _) in self
            .deliveries
            .extract_if(.., |_, delivery| delivery.expires <= now)
        {
            self.outbox.sessions.forget(event);
        }
        ended
    }

    /// Returns the steps observed since the last call, in order.
    pub fn take_progress(&mut self) -> Vec<(EventId, AgentId, Progress)> {
        std::mem::take(&mut self.outbox.progress)
    }

    /// Returns whether any agent may still act in the event, or is acting.
    pub fn is_active(&self, event: EventId) -> bool {
        self.deliveries.get(&event).is_some_and(Delivery::is_active)
    }

    /// Returns the time at which to call [`Self::poll`] next.
    pub fn next_wakeup(&self) -> Option<MeshTimeUs> {
        self.deliveries
            .values()
            .map(Delivery::next_wakeup)
            .chain(self.outbox.sessions.next_wakeup())
            .min()
    }
}
