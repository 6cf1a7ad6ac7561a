//! The state machine of one agent in one event: RECEIVED, ARMED, then RELEASED or CONFLICT. It runs
//! on the agent's own clock.

use mesh30k_types::time::LocalTimeUs;

use super::spec::Strategy;

/// An agent's state in an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SlotState {
    /// The prepare message was received and the work is not finished.
    Received,
    /// The work is done and the result is being held.
    Armed,
    /// The result was released.
    Released,
    /// The agent reported a conflict.
    Conflict,
    /// The work was cancelled before the result was released.
    Cancelled,
}

/// An instruction to release the result now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Release {
    /// Whether the agent was armed after the target time.
    pub late: bool,
}

/// The state of one agent's work in one event (a *slot*). The result is released at most once. With
/// the hold strategy, it is never released before the target time on the agent's clock.
#[derive(Clone, Debug)]
pub struct AgentSlot {
    strategy: Strategy,
    effects: bool,
    /// `false` while a standby waits for permission to release. Only events with side effects
    /// require that permission.
    may_release: bool,
    target: LocalTimeUs,
    received: LocalTimeUs,
    armed: Option<LocalTimeUs>,
    state: SlotState,
}

impl AgentSlot {
    /// Creates the state for an agent that received its prepare message at `now`.
    pub fn receive(
        strategy: Strategy,
        effects: bool,
        target: LocalTimeUs,
        now: LocalTimeUs,
    ) -> Self {
        Self {
            strategy,
            effects,
            may_release: true,
            target,
            received: now,
            armed: None,
            state: SlotState::Received,
        }
    }

    /// Creates the state for a standby. `now` is the receive time of its prepare message.
    ///
    /// A standby always holds its result until the target time, regardless of the event's strategy.
    /// If the event has side effects, the standby needs a [grant](Self::grant) to release
    /// (ADR 0008).
    pub fn stand_by(effects: bool, target: LocalTimeUs, now: LocalTimeUs) -> Self {
        Self {
            may_release: !effects,
            ..Self::receive(Strategy::Hold, effects, target, now)
        }
    }

    /// Grants permission to release. The grant is ignored after the target time, because side
    /// effects must never happen late (ADR 0008).
    pub fn grant(&mut self, now: LocalTimeUs) {
        self.may_release |= now <= self.target && self.is_open();
    }

    /// Marks the work as done. The throw strategy releases the result immediately, and the hold
    /// strategy releases it at the target time.
    ///
    /// If the target time has passed, the result is released immediately and marked as late. A late
    /// result with side effects is never released (ADR 0008).
    pub fn on_work_done(&mut self, now: LocalTimeUs) -> Option<Release> {
        if self.state != SlotState::Received {
            return None;
        }

        self.state = SlotState::Armed;
        self.armed = Some(now);

        match self.strategy {
            Strategy::Throw if self.effects && now > self.target => None,
            Strategy::Throw => self.release(now > self.target),
            Strategy::AtOnce => self.release(false),
            Strategy::Hold => self.poll(now),
        }
    }

    /// Releases a held result once the target time is reached.
    pub fn poll(&mut self, now: LocalTimeUs) -> Option<Release> {
        let armed = self.armed?;
        if self.state != SlotState::Armed || self.strategy != Strategy::Hold || now < self.target {
            return None;
        }

        // Side effects must never happen late.
        let late = armed > self.target;
        if !self.may_release || (late && self.effects) {
            return None;
        }
        self.release(late)
    }

    /// Cancels the work. Returns `false` if the target time has been reached or the work has
    /// already ended.
    pub fn cancel(&mut self, now: LocalTimeUs) -> bool {
        if self.is_open() && now < self.target {
            self.state = SlotState::Cancelled;
            return true;
        }
        false
    }

    /// Gives up the work so that another agent can take over. Returns `true` if this agent has not
    /// released its result and never will.
    ///
    /// Returns `false` if it is too late: the agent has already released, or it was armed in time
    /// and the target time has been reached.
    pub fn give_up(&mut self, now: LocalTimeUs) -> bool {
        let unarmed = self.armed.is_none_or(|armed| armed > self.target);
        if self.is_open() && (now < self.target || unarmed || !self.may_release) {
            self.state = SlotState::Cancelled;
        }
        matches!(self.state, SlotState::Cancelled | SlotState::Conflict)
    }

    /// Records a conflict. Returns `false` if the work has already ended.
    pub fn conflict(&mut self) -> bool {
        let open = self.is_open();
        if open {
            self.state = SlotState::Conflict;
        }
        open
    }

    /// Returns the time at which to call [`Self::poll`] next, on the agent's clock.
    pub fn next_wakeup(&self) -> Option<LocalTimeUs> {
        let waits = self.state == SlotState::Armed
            && self.strategy == Strategy::Hold
            && self.may_release
            && !(self.effects && self.armed.is_some_and(|armed| armed > self.target));
        waits.then_some(self.target)
    }

    /// Returns the current state.
    pub fn state(&self) -> SlotState {
        self.state
    }

    /// Returns the receive time of the prepare message.
    pub fn received(&self) -> LocalTimeUs {
        self.received
    }

    /// Returns the time at which the work finished.
    pub fn armed(&self) -> Option<LocalTimeUs> {
        self.armed
    }

    fn is_open(&self) -> bool {
        matches!(self.state, SlotState::Received | SlotState::Armed)
    }

    fn release(&mut self, late: bool) -> Option<Release> {
        self.state = SlotState::Released;
        Some(Release { late })
    }
}
