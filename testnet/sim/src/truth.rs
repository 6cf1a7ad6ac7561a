//! Ground truth of one event, for each agent.

use mesh30k_arrival_core::event::AggregatedAck;
use mesh30k_arrival_core::hosted::HarnessRecord;
use mesh30k_ledger::types::AgentId;

use crate::layout::{class_of, position};
use crate::schedule::WavePlan;
use crate::strategy::StrategyKind;

/// Ground truth for one slot, that is, one enrolled agent's work in one event.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Slot {
    pub(crate) enrolled: bool,
    /// Time at which the cluster lead sent the prepare message.
    pub(crate) sent_us: Option<i64>,
    /// The processing time that the cluster lead budgeted. `None` if it suspected that the agent
    /// was down.
    pub(crate) promised_us: Option<f64>,
    pub(crate) start_us: Option<i64>,
    pub(crate) received_us: Option<i64>,
    /// Error in the cluster lead's estimate of the agent's clock offset. It equals the true time of
    /// the scheduled release minus the target time.
    pub(crate) aim_us: i64,
    /// The cluster lead's bound on `aim_us`, including the error of its own clock.
    pub(crate) bound_us: i64,
    /// Time at which a standby was dispatched for this agent.
    pub(crate) standby_us: Option<i64>,
    /// The error bound for the standby's clock.
    pub(crate) standby_bound_us: i64,
    /// Time at which the primary agent finished its work.
    pub(crate) armed_us: Option<i64>,
    pub(crate) own_release_us: Option<i64>,
    /// Time of the first release, by the primary or a standby.
    pub(crate) released_us: Option<i64>,
}

impl Slot {
    /// Returns whether the work finished within `promised_us`, or `None` if there is no such
    /// budget. The work begins at the scheduled start or when the prepare message arrives,
    /// whichever is later.
    fn promise_kept(&self) -> Option<bool> {
        let (start_us, promised_us) = self.start_us.zip(self.promised_us)?;
        let done =
            || Some((self.armed_us? - start_us.max(self.received_us?)) as f64 <= promised_us);
        Some(done().unwrap_or(false))
    }
}

/// Ground truth of an event in progress.
#[derive(Debug)]
pub(crate) struct WaveTruth {
    pub(crate) index: u32,
    pub(crate) plan: WavePlan,
    pub(crate) predicted_hit: f64,
    pub(crate) slots: Vec<Slot>,
    pub(crate) enrolled: u32,
    pub(crate) duplicates: u32,
    pub(crate) fold: Option<AggregatedAck>,
}

impl WaveTruth {
    pub(crate) fn slot_mut(&mut self, agent: AgentId) -> Option<&mut Slot> {
        self.slots.get_mut(position(agent) as usize)
    }

    /// Stores a host's ground-truth `record` in the slot of agent `of`.
    pub(crate) fn note(&mut self, of: AgentId, record: &HarnessRecord) {
        let Some(slot) = self.slot_mut(of) else {
            return;
        };
        if record.agent == of {
            slot.received_us = Some(record.received_us);
            slot.armed_us = record.armed_us.or(slot.armed_us);
            slot.own_release_us = record.released_us.or(slot.own_release_us);
        }
        slot.released_us = match (slot.released_us, record.released_us) {
            (Some(a), Some(b)) => Some(a.min(b)),
            (a, b) => a.or(b),
        };
    }

    /// Returns the outcome for every enrolled agent.
    pub(crate) fn results(
        &self,
        kind: StrategyKind,
    ) -> impl Iterator<Item = (u32, SlotResult)> + '_ {
        let target_us = self.plan.target_us;
        self.slots
            .iter()
            .enumerate()
            .filter(|(_, slot)| slot.enrolled)
            .map(move |(agent, slot)| {
                let armed_us = slot.armed_us.map(|at| at - target_us);
                let held = kind.of_event() == mesh30k_arrival_core::event::Strategy::Hold;
                let result = SlotResult {
                    class: class_of(agent as u32),
                    error_us: slot.released_us.map(|at| at - target_us),
                    armed_by_target: armed_us.is_some_and(|e| e <= 0),
                    promise_kept: if held { slot.promise_kept() } else { None },
                    hold_us: armed_us.filter(|e| held && *e < 0).map(|e| -e),
                };
                (agent as u32, result)
            })
    }
}

/// The outcome for one enrolled agent.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SlotResult {
    pub(crate) class: mesh30k_ledger::types::AgentClass,
    /// Actual release time minus the target time; `None` if the result was never released.
    pub(crate) error_us: Option<i64>,
    pub(crate) armed_by_target: bool,
    /// Whether the work finished within the cluster lead's time budget; `None` if there was no
    /// budget.
    pub(crate) promise_kept: Option<bool>,
    /// Time for which the result was held.
    pub(crate) hold_us: Option<i64>,
}
