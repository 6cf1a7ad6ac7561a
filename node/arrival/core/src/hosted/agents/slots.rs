//! The lifecycle of a slot at the host. A slot is one agent's work in one event. Its steps are the prepare message, the
//! start and end of the work, and the release or cancellation.

use mesh30k_ledger::types::{AgentId, ClusterId, Hash};
use mesh30k_types::time::LocalTimeUs;

use super::super::ack_spread::leaves_us;
use super::super::due::{HarnessRecord, HostedAction, Item, SlotKey, Step, slots_of};
use super::super::environment::{AgentEnvironment, Environment};
use super::super::rounds::round_us;
use super::{HostedAgents, ProgramState, bump};
use crate::clock::guarded_target;
use crate::delay::kappa;
use crate::event::{AgentAnswer, AgentSlot, AnswerBody, ConflictKind, EventId, SlotRight, SlotState, Strategy};

/// Maximum number of slots per host. Each primary and each standby uses one slot per event.
const MAX_SLOTS: usize = 1 << 16;

/// The work of one of this host's agents in one event.
#[derive(Debug)]
pub(super) struct Slot {
    machine: AgentSlot,
    cluster: ClusterId,
    received_us: i64,
    /// Scheduled start of the work. If the timer fires late, the delay counts as processing time.
    start: LocalTimeUs,
    /// Release time in true time, or `i64::MIN` to release as soon as possible.
    hold_us: i64,
    armed_us: Option<i64>,
}

impl Slot {
    pub(super) fn is_lost(&self) -> bool {
        matches!(self.machine.state(), SlotState::Cancelled | SlotState::Conflict)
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
        let hosted = self.agents.get_mut(&key.agent)?;
        let Some(staged) = self.staged.get(&key.event).copied() else {
            bump(&mut self.counters.unstaged);
            return None;
        };
        if self.slots.contains_key(&key) {
            bump(&mut self.counters.repeated);
            return None;
        }
        if self.slots.len() >= MAX_SLOTS {
            bump(&mut self.counters.overflow);
            return None;
        }
        if hosted.frozen {
            bump(&mut self.counters.frozen);
            return None;
        }
        let now = hosted.agent_env.read(now_us);
        let from_lead = target;
        let target = guarded_target(staged.target, from_lead, hosted.agent_env.host_clock(now_us));
        if target != from_lead {
            bump(&mut self.counters.target_refused);
        }
        let mut machine = if key.stands_by() {
            AgentSlot::stand_by(staged.effects, target, now)
        } else {
            AgentSlot::receive(staged.strategy, staged.effects, target, now)
        };
        let spec = hosted.spec;
        let able = !staged.is_unsupported
            && spec.capabilities & staged.capabilities == staged.capabilities
            && staged.classes.contains(spec.class);
        if !able {
            machine.conflict();
        }
        // If the agent's time service overrode the target time, shift the start time by the same amount.
        let start = start.plus_us(target.since_us(from_lead));
        // An attached program needs no start timer. It started when the host received the event, and may already be
        // done.
        let start_us = (start > now && !self.programs.contains_key(&key)).then(|| {
            let due_us = hosted.agent_env.true_time_of(start);
            due_us.saturating_add(hosted.agent_env.timer_late_us(due_us))
        });
        let hold_us = self.hold_us(key.event, key.agent, target);
        let slot = Slot { machine, cluster, received_us: now_us, start: start.max(now), hold_us, armed_us: None };
        self.slots.insert(key, slot);
        if able {
            match start_us {
                Some(start_us) => self.plan_step(start_us, hold_us, Step::Start { key }),
                None => self.start(now_us, key),
            }
            return None;
        }
        let detail = Hash::of(&spec.capabilities.to_le_bytes());
        let body = AnswerBody::Conflict { event: key.event, kind: ConflictKind::CapabilityMismatch, detail };
        self.answer(now_us, cluster, (key.agent, key.slot), body);
        self.record(key, None, None)
    }

    /// Starts an agent's work, unless the work has already ended.
    pub(super) fn start(&mut self, now_us: i64, key: SlotKey) {
        let weight_milli = self.staged.get(&key.event).map_or(0, |s| s.weight_milli);
        let (Some(hosted), Some(slot)) = (self.agents.get_mut(&key.agent), self.slots.get(&key)) else { return };
        if slot.machine.state() != SlotState::Received {
            return;
        }
        if hosted.frozen {
            return bump(&mut self.counters.frozen);
        }
        if self.programs.contains_key(&key) {
            let now = hosted.agent_env.read(now_us);
            return self.follow_program(now_us, now, key);
        }
        if let Some(work_us) = hosted.agent_env.work_us(now_us, kappa(weight_milli, 0)) {
            let hold_us = slot.hold_us;
            self.plan_step(now_us.saturating_add(work_us), hold_us, Step::WorkDone { key });
        }
    }

    /// Applies the latest state reported by an agent's program. The state is then reset so that it is applied only
    /// once.
    fn follow_program(&mut self, now_us: i64, now: LocalTimeUs, key: SlotKey) {
        let Some(slot) = self.slots.get_mut(&key) else { return };
        match self.programs.insert(key, ProgramState::Working) {
            Some(ProgramState::Done) => {
                // Exclude the program's running time from the reported processing time. Otherwise the cluster lead
                // would plan that much lead time for every later event.
                slot.start = now;
                self.plan(now_us, Item::Step { step: Step::WorkDone { key }, as_of_us: None });
            }
            Some(ProgramState::Failed) => {
                slot.machine.conflict();
                let cluster = slot.cluster;
                let kind = ConflictKind::CapabilityMismatch;
                let body = AnswerBody::Conflict { event: key.event, kind, detail: Hash::ZERO };
                self.answer(now_us, cluster, (key.agent, key.slot), body);
            }
            Some(ProgramState::Working) | None => {}
        }
    }

    /// Applies a command that grants the right to release or makes the agent give up. An agent confirms giving up
    /// even if its prepare message has not arrived yet.
    pub(super) fn on_right(&mut self, now_us: i64, key: SlotKey, cluster: ClusterId, right: SlotRight) {
        let staged = self.staged.contains_key(&key.event);
        let Some(hosted) = self.agents.get_mut(&key.agent).filter(|_| staged) else { return };
        let now = hosted.agent_env.read(now_us);
        if right == SlotRight::GiveUp && !self.slots.contains_key(&key) && self.slots.len() < MAX_SLOTS {
            let machine = AgentSlot::stand_by(true, now, now);
            let slot = Slot { machine, cluster, received_us: now_us, start: now, hold_us: i64::MIN, armed_us: None };
            self.slots.insert(key, slot);
        }
        let Some(slot) = self.slots.get_mut(&key) else { return };
        match right {
            SlotRight::Grant => {
                slot.machine.grant(now);
                if let Some(at) = slot.machine.next_wakeup() {
                    let at_us = hosted.agent_env.true_time_of(at);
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
        let Some(hosted) = self.agents.get(&agent) else { return };
        let now = hosted.agent_env.read(now_us);
        for (_, slot) in self.slots.range_mut(slots_of(event)).filter(|(key, _)| key.agent == agent) {
            slot.machine.cancel(now);
        }
    }

    pub(super) fn on_work_done(&mut self, now_us: i64, key: SlotKey) -> Option<HostedAction> {
        let (Some(hosted), Some(slot)) = (self.agents.get_mut(&key.agent), self.slots.get_mut(&key)) else {
            return None;
        };
        if hosted.frozen {
            bump(&mut self.counters.frozen);
            return None;
        }
        let now = hosted.agent_env.read(now_us);
        let release = slot.machine.on_work_done(now);
        let armed = slot.machine.armed()?;
        slot.armed_us = Some(now_us);
        let received = slot.machine.received();
        let started = slot.start;
        let wakeup_us = slot.machine.next_wakeup().map(|at| hosted.agent_env.true_time_of(at));
        let wakeup_us = wakeup_us.map(|at_us| at_us.saturating_add(hosted.agent_env.timer_late_us(at_us)));
        let body = AnswerBody::Armed { event: key.event, received, started, armed };
        self.answer_armed(now_us, key, body);
        if let Some(release) = release {
            return self.released(now_us, key, now, release.late);
        }
        if let Some(at_us) = wakeup_us {
            self.hold(at_us, key);
        }
        None
    }

    /// Schedules the ARMED answer for the next batch before the target time. If there is no such batch, the answer is
    /// sent with the release acknowledgements.
    fn answer_armed(&mut self, now_us: i64, key: SlotKey, body: AnswerBody) {
        let (Some(slot), Some(hosted)) = (self.slots.get(&key), self.agents.get_mut(&key.agent)) else { return };
        let cluster = slot.cluster;
        let hold_us = slot.hold_us;
        let Some(delay_us) = hosted.agent_env.return_us(now_us) else { return };
        let ready_us = now_us.saturating_add(delay_us);
        let leaves_us = if H::PREDICTABLE && hold_us > now_us {
            round_us(self.host, ready_us, hold_us).unwrap_or_else(|| leaves_us(hold_us, self.host, ready_us))
        } else {
            ready_us
        };
        let answer = AgentAnswer { agent: key.agent, slot: key.slot, body };
        self.plan(leaves_us, Item::Leave { cluster, ready_us, answer });
    }

    pub(super) fn on_release_due(&mut self, now_us: i64, key: SlotKey) -> Option<HostedAction> {
        let (Some(hosted), Some(slot)) = (self.agents.get(&key.agent), self.slots.get_mut(&key)) else {
            return None;
        };
        if hosted.frozen {
            bump(&mut self.counters.frozen);
            return None;
        }
        let now = hosted.agent_env.read(now_us);
        match slot.machine.poll(now) {
            Some(release) => self.released(now_us, key, now, release.late),
            None => {
                // Rounding in the conversion between clocks may fire the timer a microsecond early.
                if slot.machine.next_wakeup().is_some() {
                    self.hold(now_us.saturating_add(1), key);
                }
                None
            }
        }
    }

    fn released(&mut self, now_us: i64, key: SlotKey, now: LocalTimeUs, late: bool) -> Option<HostedAction> {
        let cluster = self.slots.get(&key)?.cluster;
        let staged = *self.staged.get(&key.event)?;
        let back_us = self.agents.get_mut(&key.agent)?.agent_env.return_us(now_us).map(|us| now_us.saturating_add(us));
        if let Some(ready_us) = back_us {
            let leaves_us = match staged.strategy {
                Strategy::Hold | Strategy::Throw => leaves_us(staged.target.0, self.host, ready_us),
                Strategy::AtOnce => ready_us,
            };
            let body = AnswerBody::Released { event: key.event, released: now, late };
            let answer = AgentAnswer { agent: key.agent, slot: key.slot, body };
            self.plan(leaves_us, Item::Leave { cluster, ready_us: leaves_us, answer });
        }
        self.record(key, Some(now_us), back_us)
    }

    fn record(&self, key: SlotKey, released_us: Option<i64>, back_us: Option<i64>) -> Option<HostedAction> {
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

    pub(super) fn expire(&mut self, event: EventId) {
        self.staged.remove(&event);
        self.programs.retain(|key, _| key.event != event);
        let ended: Vec<SlotKey> = self.slots.range(slots_of(event)).map(|(key, _)| *key).collect();
        for key in ended {
            self.slots.remove(&key);
        }
    }
}
