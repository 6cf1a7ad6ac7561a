//! The work of events, on its way from the arrival thread to attached programs and back.

use std::sync::Arc;

use mesh30k_arrival::{ArrivalHandle, EventWork, Program, Programs};
use mesh30k_core::attached::{Offer, WorkError};
use mesh30k_core::council::Absence;
use mesh30k_ledger::types::AgentId;
use mesh30k_runtime::supervise::spawn;
use tokio::runtime::Handle;

use super::Attached;

struct EventPrograms {
    attached: Attached,
    arrival: ArrivalHandle,
    /// The arrival thread has none of its own.
    runtime: Handle,
}

impl Attached {
    /// From now on these agents' programs take part in events.
    pub(crate) fn join_events(&self, arrival: &ArrivalHandle) {
        let programs = EventPrograms { attached: self.clone(), arrival: arrival.clone(), runtime: Handle::current() };
        arrival.set_programs(Arc::new(programs));
    }
}

impl Programs for EventPrograms {
    fn program(&self, agent: AgentId) -> Option<Program> {
        let (_, p95_us) = self.attached.work_us(agent)?;
        let name = self.attached.row(agent)?.name.to_string();
        Some(Program { name, work_us: i64::try_from(p95_us).unwrap_or(i64::MAX) })
    }

    fn offer(&self, EventWork { seat, input, target_us, cue }: EventWork) -> Result<(), Absence> {
        let offered = self.attached.offer(seat.agent, Offer::of_event(seat.event, target_us, input));
        let mut pending =
            offered.map_err(|error| if error == WorkError::Busy { Absence::Busy } else { Absence::NoProgram })?;
        let (arrival, _entered) = (self.arrival.clone(), self.runtime.enter());
        spawn("event-work", async move {
            tokio::select! {
                outcome = pending.outcome() => arrival.answer(seat, outcome.ok().map(|done| done.output)),
                // Before the answer this can only be a stop; dropping the offer calls the work off.
                _ = cue.wait() => {}
            }
        });
        Ok(())
    }
}
