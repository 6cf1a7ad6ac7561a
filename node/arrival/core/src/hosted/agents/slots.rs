//! The lifecycle of a slot at the host. A slot is one agent's work in one event. Its steps are the
//! prepare message, the start and end of the work, and the release or cancellation.
//!
//! Every agent passes through `on_ready` and `on_started`. Timers call them for an emulated agent,
//! and a program's reports call them for an attached one.

use mesh30k_ledger::types::{AgentId, ClusterId, Hash};
use mesh30k_types::time::{LocalTimeUs, next_multiple};
use tracing::debug;

use super::super::ack_spread::leaves_us;
use super::super::due::{HarnessRecord, HostedAction, Item, SlotKey, Step, slots_of};
use super::super::environment::{AgentEnvironment, Environment};
use super::super::rounds::round_us;
use super::{HostedAgents, bump};
use crate::clock::guarded_target;
use crate::delay::kappa;
use crate::event::{
    AgentAnswer, AgentSlot, AnswerBody, ConflictKind, EventId, MissReason, SlotRight, SlotState,
    Strategy,
};

/// Maximum number of slots per host. Each primary and each standby uses one slot per event.
pub(super) const MAX_SLOTS: usize = 1 << 18;
/// Batching interval for the answers of programs before the target time.
const ANSWER_BATCH_US: i64 = 10_000;

/// The work of one of this host's agents in one event.
#[derive(Debug)]
pub(super) struct Slot {
    pub(super) machine: AgentSlot,
    pub(super) cluster: ClusterId,
    pub(super) received_us: i64,
    /// Scheduled start of the work. If the timer fires late, the delay counts as processing time.
    pub(super) start: LocalTimeUs,
    /// Release time in true time, or `i64::MIN` to release as soon as possible.
    pub(super) hold_us: i64,
    pub(super) armed_us: Option<i64>,
    /// Send time of the latest answer.
    pub(super) last_answer_us: i64,
    /// The answers sent so far, if a program does the work.
    pub(super) program_answers: Option<Vec<AnswerBody>>,
}

impl Slot {
    pub(super) fn new(machine: AgentSlot, cluster: ClusterId, received_us: i64) -> Self {
        let start = machine.received();
        Self {
            machine,
            cluster,
            received_us,
            start,
            hold_us: i64::MIN,
            armed_us: None,
            last_answer_us: i64::MIN,
            program_answers: None,
        }
    }

    pub(super) const fn is_program(&self) -> bool {
        self.program_answers.is_some()
    }
}

impl<H: Environment> HostedAgents<H> {
    pub(super) fn on_prepare(
        &mut self,
        now_us: i64,
        key: SlotKey,
        cluster: ClusterId,
        (target, start): (LocalTimeUs, LocalTimeUs),
    ) -> Option<HostedAction> {
        if self.is_for_program(key) {
            // The prepare message overtook its event. The cluster lead repeats both.
            return None;
        }
        let hosted = self.agents.get_mut(&key.agent)?;
        let Some(staged) = self.staged.get(&key.event).copied() else {
            let _span = key.event.span().entered();
            debug!(agent = %key.agent, "prepare message dropped: the host does not have the event");
            bump(&mut self.counters.unstaged);
            return None;
        };
        if self.slots.contains_key(&key) {
            bump(&mut self.counters.repeated);
            return None;
        }
        if self.slots.len() >= MAX_SLOTS {
            let _span = key.event.span().entered();
            debug!(agent = %key.agent, limit = MAX_SLOTS, "prepare message dropped: too many slots");
            bump(&mut self.counters.overflow);
            return None;
        }

        let is_frozen = hosted.frozen;
        let now = hosted.read(now_us, self.clock);
        let from_lead = target;
        let target = guarded_target(
            staged.target,
            from_lead,
            hosted.agent_env.host_clock(now_us),
        );
        if target != from_lead {
            let _span = key.event.span().entered();
            debug!(
                agent = %key.agent,
                by_us = target.since_us(from_lead),
                "time service overrode the cluster lead's T"
            );
            bump(&mut self.counters.target_refused);
        }

        let machine = if key.stands_by() {
            AgentSlot::stand_by(staged.effects, target, now)
        } else {
            AgentSlot::receive(staged.strategy, staged.effects, target, now)
        };

        let spec = hosted.spec;
        let is_capable = !staged.is_unsupported
            && (!staged.is_action || self.environment.is_emulated())
            && spec.capabilities & staged.capabilities == staged.capabilities
            && staged.classes.contains(spec.class);

        // If the agent's time service overrode the target time, shift the start time by the same
        // amount.
        let start = start.plus_us(target.since_us(from_lead));
        let start_us = if start > now {
            let due_us = hosted.true_time_of(start, self.clock);
            Some(due_us.saturating_add(hosted.agent_env.timer_late_us(due_us)))
        } else {
            None
        };

        let hold_us = self.hold_us(key.event, key.agent, target);
        self.slots.insert(
            key,
            Slot {
                start: start.max(now),
                hold_us,
                ..Slot::new(machine, cluster, now_us)
            },
        );

        if is_frozen {
            self.on_frozen(now_us, key);
            return None;
        }

        if is_capable {
            match start_us {
                Some(start_us) => self.plan_step(start_us, hold_us, Step::Start { key }),
                None => self.start(now_us, key),
            }
            return None;
        }

        // The agent cannot do this work, which is a conflict.
        self.slots.get_mut(&key)?.machine.conflict();
        let detail = Hash::of(&spec.capabilities.to_le_bytes());
        let body = AnswerBody::Conflict {
            event: key.event,
            kind: ConflictKind::CapabilityMismatch,
            detail,
        };
        self.answer(now_us, cluster, (key.agent, key.slot), body);
        self.record(key, None, None)
    }

    /// Starts an agent's work, unless the work has already ended.
    pub(super) fn start(&mut self, now_us: i64, key: SlotKey) {
        let weight_milli = self.staged.get(&key.event).map_or(0, |s| s.weight_milli);
        let (Some(hosted), Some(slot)) = (self.agents.get_mut(&key.agent), self.slots.get(&key))
        else {
            return;
        };
        if slot.machine.state() != SlotState::Received {
            return;
        }
        if hosted.frozen {
            return self.on_frozen(now_us, key);
        }
        if let Some(work_us) = hosted.agent_env.work_us(now_us, kappa(weight_milli, 0)) {
            let hold_us = slot.hold_us;
            self.plan_step(
                now_us.saturating_add(work_us),
                hold_us,
                Step::WorkDone { key },
            );
        }
    }

    fn on_frozen(&mut self, now_us: i64, key: SlotKey) {
        bump(&mut self.counters.frozen);
        if self
            .slots
            .get_mut(&key)
            .is_some_and(|slot| slot.machine.conflict())
        {
            let _span = key.event.span().entered();
            debug!(agent = %key.agent, "a freeze stopped the agent");
            self.send_miss(now_us, key, MissReason::Frozen);
        }
    }

    /// Tells the cluster lead why an emulated primary drops out of an action.
    fn send_miss(&mut self, now_us: i64, key: SlotKey, reason: MissReason) {
        if !key.stands_by()
            && self
                .staged
                .get(&key.event)
                .is_some_and(|staged| staged.is_action)
        {
            self.send(
                now_us,
                key,
                AnswerBody::Missed {
                    event: key.event,
                    miss: reason.into(),
                },
            );
        }
    }

    /// Applies a command that grants the right to release or makes the agent give up. An agent
    /// confirms giving up even if its prepare message has not arrived yet.
    pub(super) fn on_right(
        &mut self,
        now_us: i64,
        key: SlotKey,
        cluster: ClusterId,
        right: SlotRight,
    ) {
        if !self.staged.contains_key(&key.event) || self.is_for_program(key) {
            return;
        }
        let Some(hosted) = self.agents.get_mut(&key.agent) else {
            return;
        };
        let now = hosted.read(now_us, self.clock);

        // Leave a cancelled slot behind, so that a late prepare message cannot start the work.
        if right == SlotRight::GiveUp
            && !self.slots.contains_key(&key)
            && self.slots.len() < MAX_SLOTS
        {
            let machine = AgentSlot::stand_by(true, now, now);
            self.slots.insert(key, Slot::new(machine, cluster, now_us));
        }

        let Some(slot) = self.slots.get_mut(&key) else {
            return;
        };
        match right {
            SlotRight::Grant => {
                slot.machine.grant(now);
                if let Some(at) = slot.machine.next_wakeup() {
                    let at_us = hosted.true_time_of(at, self.clock);
                    let late_us = hosted.agent_env.timer_late_us(at_us);
                    self.hold(at_us.saturating_add(late_us), key);
                }
            }
            SlotRight::GiveUp if slot.machine.give_up(now) => {
                let body = AnswerBody::GaveUp { event: key.event };
                self.answer(now_us, cluster, (key.agent, key.slot), body);
            }
            SlotRight::GiveUp => {}
        }
    }

    pub(super) fn on_cancel(&mut self, now_us: i64, agent: AgentId, event: EventId) {
        let Some(hosted) = self.agents.get(&agent) else {
            return;
        };
        let now = hosted.read(now_us, self.clock);

        let key_of = |slot| SlotKey { event, agent, slot };
        let mut is_primary_cancelled = false;
        for (key, slot) in self
            .slots
            .range_mut(key_of(AgentId(0))..=key_of(AgentId(u64::MAX)))
        {
            // A program may already have been told to go, so only its report says whether it was
            // cancelled.
            let is_cancelled = !slot.is_program() && slot.machine.cancel(now);
            is_primary_cancelled |= is_cancelled && !key.stands_by();
        }

        if is_primary_cancelled {
            self.send_miss(now_us, key_of(agent), MissReason::Cancelled);
        }
    }

    /// Ends emulated work, and sets the agent's timer for the target time.
    pub(super) fn on_work_done(&mut self, now_us: i64, key: SlotKey) -> Option<HostedAction> {
        if self.agents.get(&key.agent)?.frozen {
            self.on_frozen(now_us, key);
            return None;
        }
        let record = self.on_ready(now_us, key);
        if let Some(target) = self.slots.get(&key)?.machine.next_wakeup() {
            let hosted = self.agents.get_mut(&key.agent)?;
            let target_us = hosted.true_time_of(target, self.clock);
            let late_us = hosted.agent_env.timer_late_us(target_us);
            self.hold(target_us.saturating_add(late_us), key);
        }
        record
    }

    /// Arms a slot. An emulated agent that has nothing to wait for also releases.
    pub(super) fn on_ready(&mut self, now_us: i64, key: SlotKey) -> Option<HostedAction> {
        let mut now = self.agents.get(&key.agent)?.read(now_us, self.clock);
        let slot = self.slots.get_mut(&key)?;
        let is_program = slot.is_program();

        if is_program {
            // Clamp the ready time to before T, because the program was ready by then even if the
            // host handles its report later. Report a processing time of zero, because heartbeats
            // carry the preparation time.
            let target = LocalTimeUs(self.staged.get(&key.event)?.target.0);
            now = now.max(slot.start).min(target.minus_us(1));
            slot.start = now;
        }

        let release = slot.machine.on_work_done(now);
        let armed = slot.machine.armed()?;
        slot.armed_us = Some(now_us);

        let received = slot.machine.received();
        let body = AnswerBody::Armed {
            event: key.event,
            received,
            started: slot.start,
            armed,
        };
        if is_program {
            self.send(now_us, key, body);
        } else {
            self.answer_armed(now_us, key, body);
        }

        self.released(now_us, key, now, release?.late)
    }

    /// Releases an armed slot whose agent started at `started` on its own clock. A program that
    /// starts early is reported with its true time.
    pub(super) fn on_started(
        &mut self,
        now_us: i64,
        key: SlotKey,
        started: LocalTimeUs,
    ) -> Option<HostedAction> {
        let machine = &mut self.slots.get_mut(&key)?.machine;
        let target = machine.next_wakeup()?;
        let release = machine.poll(started.max(target))?;
        self.released(now_us, key, started, release.late)
    }

    /// Schedules the ARMED answer for the next batch before the target time. If there is no such
    /// batch, the answer is sent with the release acknowledgements.
    fn answer_armed(&mut self, now_us: i64, key: SlotKey, body: AnswerBody) {
        let (Some(slot), Some(hosted)) = (self.slots.get(&key), self.agents.get_mut(&key.agent))
        else {
            return;
        };
        let cluster = slot.cluster;
        let hold_us = slot.hold_us;

        let Some(delay_us) = hosted.agent_env.return_us(now_us) else {
            return;
        };
        let ready_us = now_us.saturating_add(delay_us);
        let leaves_us = if H::PREDICTABLE && hold_us > now_us {
            round_us(self.host, ready_us, hold_us)
                .unwrap_or_else(|| leaves_us(hold_us, self.host, ready_us))
        } else {
            ready_us
        };

        let answer = AgentAnswer {
            agent: key.agent,
            slot: key.slot,
            body,
        };
        self.plan(
            leaves_us,
            Item::Leave {
                cluster,
                ready_us,
                answer,
            },
        );
    }

    /// Handles an emulated agent's timer for the target time.
    pub(super) fn on_release_due(&mut self, now_us: i64, key: SlotKey) -> Option<HostedAction> {
        let hosted = self.agents.get(&key.agent)?;
        if hosted.frozen {
            self.on_frozen(now_us, key);
            return None;
        }
        let now = hosted.read(now_us, self.clock);
        let early_us = self.slots.get(&key)?.machine.next_wakeup()?.since_us(now);
        if early_us > 0 {
            // Rounding, or a correction of mesh time, may fire the timer early.
            self.hold(now_us.saturating_add(early_us), key);
            return None;
        }
        self.on_started(now_us, key, now)
    }

    fn released(
        &mut self,
        now_us: i64,
        key: SlotKey,
        released: LocalTimeUs,
        late: bool,
    ) -> Option<HostedAction> {
        let is_running = self.slots.get(&key)?.is_program();
        let clock_bound_us = if is_running {
            self.clock.bound_us
        } else {
            None
        };
        let body = AnswerBody::Released {
            event: key.event,
            released,
            late,
            is_running,
            clock_bound_us,
        };
        let back_us = self.send_over_link(now_us, key, body);
        self.record(key, Some(now_us), back_us)
    }

    pub(super) fn send(&mut self, now_us: i64, key: SlotKey, body: AnswerBody) {
        self.send_over_link(now_us, key, body);
    }

    /// Queues an answer for the next batch. Returns when it reaches the host, or `None` if an
    /// emulated link loses it.
    fn send_over_link(&mut self, now_us: i64, key: SlotKey, body: AnswerBody) -> Option<i64> {
        let staged = self.staged.get(&key.event)?;
        let slot = self.slots.get_mut(&key)?;
        let back_us = now_us.saturating_add(
            self.agents
                .get_mut(&key.agent)?
                .agent_env
                .return_us(now_us)?,
        );

        let target_us = self.clock.wall_at(staged.target);
        let batch_us = if staged.strategy == Strategy::AtOnce {
            back_us
        } else if back_us < target_us && slot.machine.state() != SlotState::Released {
            next_multiple(back_us, ANSWER_BATCH_US)
        } else {
            leaves_us(target_us, self.host, back_us)
        };

        // A correction of mesh time must not reorder a slot's answers.
        let ready_us = batch_us.max(slot.last_answer_us);
        slot.last_answer_us = ready_us;
        if let Some(answers) = &mut slot.program_answers {
            // Any later answer supersedes a "no answer" miss. Repeating that miss would make a
            // running program look lost.
            answers.retain(|earlier| !earlier.is_silence());
            answers.push(body.clone());
        }

        let cluster = slot.cluster;
        let answer = AgentAnswer {
            agent: key.agent,
            slot: key.slot,
            body,
        };
        self.plan(
            ready_us,
            Item::Leave {
                cluster,
                ready_us,
                answer,
            },
        );
        Some(back_us)
    }

    fn record(
        &self,
        key: SlotKey,
        released_us: Option<i64>,
        back_us: Option<i64>,
    ) -> Option<HostedAction> {
        let slot = self.slots.get(&key)?;
        let staged = self.staged.get(&key.event)?;
        let class = self.agents.get(&key.agent)?.spec.class;
        Some(HostedAction::Record(HarnessRecord {
            agent: key.agent,
            slot: key.slot,
            class,
            event: key.event,
            strategy: staged.strategy,
            target: staged.target,
            received_us: slot.received_us,
            armed_us: slot.armed_us,
            released_us,
            turnaround_us: back_us.map(|at_us| at_us.saturating_sub(staged.at_us)),
        }))
    }

    pub(super) fn expire(&mut self, now_us: i64, event: EventId) {
        // The wall clock may have been stepped since the timer was set.
        let forget_us = self
            .staged
            .get(&event)
            .map(|staged| self.clock.wall_at(staged.forget_at));
        if let Some(forget_us) = forget_us.filter(|forget_us| *forget_us > now_us) {
            return self.plan(forget_us, Item::Expire { event });
        }
        self.staged.remove(&event);
        let ended: Vec<SlotKey> = self
            .slots
            .range(slots_of(event))
            .map(|(key, _)| *key)
            .collect();
        for key in ended {
            self.slots.remove(&key);
        }
    }
}
