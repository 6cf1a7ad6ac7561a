//! The timers of one action. They belong to the event, so their number does not grow with the
//! number of agents.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use mesh30k_ledger::types::{AgentId, Hash};
use mesh30k_types::time::MeshTimeUs;

use super::super::rate_limit::HourlyLimit;
use super::super::report::{Report, ReportState};
use super::participant::{Effect, Participant};
use super::sessions::{SessionId, Sessions};
use super::{
    AttachedAgents, BATCH_US, GO_AHEAD_US, GUARD_MAX_US, Handler, HostTime, LATE_MAX_US, Progress,
};
use crate::event::{Event, EventId, Miss, MissReason};

/// Programs get at least this long to prepare, if the event arrives early enough.
const PREPARE_MIN_US: i64 = 1_000_000;

/// Collects the effects of all deliveries.
#[derive(Debug)]
pub(super) struct Outbox {
    pub(super) sessions: Sessions,
    pub(super) progress: Vec<(EventId, AgentId, Progress)>,
}

impl Outbox {
    fn apply(&mut self, event: EventId, agent: AgentId, effects: Vec<Effect>) {
        for effect in effects {
            match effect {
                Effect::Observed(progress) => self.progress.push((event, agent, progress)),
                Effect::Tell(session, instruction) => {
                    self.sessions.push(session, event, agent, instruction)
                }
            }
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Timer {
    Go,
    Target,
    Expiry,
}

#[derive(Debug)]
pub(super) struct Delivery {
    event: EventId,
    pub(super) prepare_at: MeshTimeUs,
    target: MeshTimeUs,
    pub(super) expires: MeshTimeUs,
    next_timer: Timer,
    /// False until the orchestrator says that the minimum is met.
    may_go: bool,
    /// `None` while the host does not know mesh time.
    pub(super) clock_bound_us: Option<u32>,
    has_context: bool,
    /// `None` while the context is being fetched.
    pub(super) context: Option<Result<(), Miss>>,
    participants: BTreeMap<AgentId, Participant>,
    /// The enrolment time of the oldest agent in `unadmitted`.
    batch_start: Option<MeshTimeUs>,
    unadmitted: Vec<AgentId>,
    by_token: BTreeMap<Hash, Vec<AgentId>>,
}

impl Delivery {
    pub(super) fn new(event: &Event) -> Self {
        let prepare_us = i64::from(event.prepare_ms)
            .saturating_mul(1_000)
            .max(PREPARE_MIN_US);
        Self {
            event: event.id,
            prepare_at: event.target.minus_us(prepare_us),
            target: event.target,
            expires: event.expires().max(event.target.plus_us(LATE_MAX_US)),
            next_timer: Timer::Go,
            may_go: event.minimum == 0 || event.orchestrator.is_none(),
            clock_bound_us: Some(0),
            has_context: event.context.is_some(),
            context: event.context.is_none().then_some(Ok(())),
            participants: BTreeMap::new(),
            batch_start: None,
            unadmitted: Vec::new(),
            by_token: BTreeMap::new(),
        }
    }

    /// Adds an agent. Returns `false` if it was added before.
    pub(super) fn enrol(&mut self, now: MeshTimeUs, agent: AgentId) -> bool {
        let Entry::Vacant(entry) = self.participants.entry(agent) else {
            return false;
        };
        entry.insert(Participant::default());
        self.batch_start.get_or_insert(now);
        self.unadmitted.push(agent);
        true
    }

    pub(super) fn is_active(&self) -> bool {
        !self.participants.values().all(Participant::is_over)
    }

    pub(super) fn stop(&mut self, outbox: &mut Outbox, why: impl Fn(AgentId) -> Option<Miss>) {
        self.update_all(outbox, |agent, participant| match why(agent) {
            Some(miss) => participant.stop(miss),
            None => Vec::new(),
        });
    }

    pub(super) fn on_minimum_met(&mut self, outbox: &mut Outbox) {
        self.may_go = true;
        for token in self.by_token.keys() {
            outbox.sessions.notify(*token);
        }
    }

    pub(super) fn deliver(&mut self, now: HostTime, session: SessionId, outbox: &mut Outbox) {
        let target = self.target;
        let is_go_due = self.may_go && target.since_us(now.mesh) <= GO_AHEAD_US;
        let guard_us = self.clock_bound_us.unwrap_or(u32::MAX).min(GUARD_MAX_US);
        if now.mesh < target {
            self.update_token(session.token, outbox, |participant| {
                participant.on_poll(now, target, session, is_go_due, guard_us)
            });
        }
    }

    pub(super) fn on_report(
        &mut self,
        now: HostTime,
        session: SessionId,
        report: &Report,
        outbox: &mut Outbox,
    ) {
        let target = self.target;
        self.update(report.agent, outbox, |participant| {
            participant.on_report(now.mesh, target, session, report)
        });
        if report.state == ReportState::Ready && self.next_timer == Timer::Target {
            outbox.sessions.notify(session.token);
        }
    }

    pub(super) fn on_session_end(&mut self, session: SessionId, outbox: &mut Outbox) {
        self.update_token(session.token, outbox, |participant| {
            participant.on_session_end(session)
        });
    }

    pub(super) fn poll(
        &mut self,
        now: MeshTimeUs,
        agents: &impl AttachedAgents,
        limits: &mut BTreeMap<AgentId, HourlyLimit>,
        outbox: &mut Outbox,
    ) {
        if self.admit_at().is_some_and(|at| at <= now) {
            self.admit(now, agents, limits, outbox);
        }

        // Shortly before T, wake the sessions so that they fetch their go notices.
        if self.next_timer == Timer::Go && self.timer_at() <= now {
            self.next_timer = Timer::Target;
            for token in self.by_token.keys() {
                outbox.sessions.notify(*token);
            }
        }

        if self.next_timer == Timer::Target && self.target <= now {
            self.next_timer = Timer::Expiry;
            if !self.may_go {
                let miss = Miss::new(
                    MissReason::Cancelled,
                    "its node did not hear that the minimum was met",
                );
                self.stop(outbox, |_| Some(miss.clone()));
            }

            if self.has_context {
                self.switch(now, agents, outbox);
            }

            let _span = self.event.span().entered();
            let target = self.target;
            self.update_all(outbox, |agent, participant| {
                participant.on_target(agent, target)
            });
        }

        if self.expires <= now {
            self.update_all(outbox, |_, participant| participant.on_expiry());
        }
    }

    pub(super) fn next_wakeup(&self) -> MeshTimeUs {
        self.admit_at()
            .map_or(self.timer_at(), |at| at.min(self.timer_at()))
    }

    fn timer_at(&self) -> MeshTimeUs {
        match self.next_timer {
            Timer::Go => self.target.minus_us(GO_AHEAD_US),
            Timer::Target => self.target,
            Timer::Expiry => self.expires,
        }
    }

    fn admit_at(&self) -> Option<MeshTimeUs> {
        let batch_end = self.batch_start?.plus_us(BATCH_US);
        let earliest = if self.clock_bound_us.is_some() && self.context.is_some() {
            self.prepare_at
        } else {
            self.target
        };
        Some(batch_end.max(earliest).min(self.target))
    }

    fn admit(
        &mut self,
        now: MeshTimeUs,
        agents: &impl AttachedAgents,
        limits: &mut BTreeMap<AgentId, HourlyLimit>,
        outbox: &mut Outbox,
    ) {
        let can_prepare = match &self.context {
            None => Err(Miss::new(
                MissReason::ContextUnavailable,
                "the context did not arrive before the target time",
            )),
            Some(Ok(())) if now >= self.target => Err(Miss::new(
                MissReason::NotReady,
                "its node got the event late",
            )),
            Some(result) => result.clone(),
        };

        self.batch_start = None;
        for agent in std::mem::take(&mut self.unadmitted) {
            let Some(participant) = self.participants.get_mut(&agent) else {
                continue;
            };
            let effects = participant.admit(|| {
                let handler = agents.admit(self.event, agent)?;
                can_prepare.clone()?;

                if let Handler::Program {
                    token,
                    events_per_hour,
                } = handler
                {
                    if !limits
                        .entry(agent)
                        .or_default()
                        .spend(now, events_per_hour as usize)
                    {
                        let text = format!(
                            "its owner's limit is {events_per_hour} per hour (--events-per-hour)"
                        );
                        return Err(Miss::new(MissReason::RateLimited, text));
                    }

                    self.by_token.entry(token).or_default().push(agent);
                    outbox.sessions.notify(token);
                }
                Ok(handler)
            });
            outbox.apply(self.event, agent, effects);
        }
    }

    fn switch(&mut self, now: MeshTimeUs, agents: &impl AttachedAgents, outbox: &mut Outbox) {
        let event = self.event;
        let is_late = now.since_us(self.target) > LATE_MAX_US;
        let switch = |agent| {
            if is_late {
                return Err(Miss::new(
                    MissReason::WokeLate,
                    "its node woke too late to switch the context",
                ));
            }
            agents.switch(event, agent)
        };
        self.update_all(outbox, |agent, participant| {
            participant.switch(|| switch(agent))
        });
    }

    pub(super) fn update(
        &mut self,
        agent: AgentId,
        outbox: &mut Outbox,
        step: impl FnOnce(&mut Participant) -> Vec<Effect>,
    ) {
        if let Some(participant) = self.participants.get_mut(&agent) {
            outbox.apply(self.event, agent, step(participant));
        }
    }

    fn update_all(
        &mut self,
        outbox: &mut Outbox,
        step: impl Fn(AgentId, &mut Participant) -> Vec<Effect>,
    ) {
        for (agent, participant) in &mut self.participants {
            outbox.apply(self.event, *agent, step(*agent, participant));
        }
    }

    fn update_token(
        &mut self,
        token: Hash,
        outbox: &mut Outbox,
        step: impl Fn(&mut Participant) -> Vec<Effect>,
    ) {
        for agent in self.by_token.get(&token).into_iter().flatten() {
            if let Some(participant) = self.participants.get_mut(agent) {
                outbox.apply(self.event, *agent, step(participant));
            }
        }
    }
}
