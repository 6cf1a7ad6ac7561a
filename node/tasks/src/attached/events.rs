//! Forwards event work from the arrival thread to attached programs and returns their answers.

use std::sync::Arc;

use mesh30k_arrival::{ArrivalHandle, EventWork, Program, Programs};
use mesh30k_arrival_core::council::Absence;
use mesh30k_ledger::types::{AccountId, AgentId};
use mesh30k_runtime::supervise::spawn;
use mesh30k_tasks_core::attached::{Offer, WorkError};
use tokio::runtime::Handle;

use super::{Attached, Origin};

struct EventPrograms {
    attached: Attached,
    arrival: ArrivalHandle,
    /// Tokio runtime for spawning tasks. The arrival thread has no runtime of its own.
    runtime: Handle,
}

impl Attached {
    /// Registers the attached programs with the arrival service, so that they take part in events.
    pub fn join_events(&self, arrival: &ArrivalHandle) {
        let programs = EventPrograms { attached: self.clone(), arrival: arrival.clone(), runtime: Handle::current() };
        arrival.set_programs(Arc::new(programs));
    }
}

impl Programs for EventPrograms {
    fn program(&self, agent: AgentId) -> Option<Program> {
        let (_, p95_us) = self.attached.work_us(agent)?;
        let name = self.attached.row(agent).filter(|row| row.tools == 0 && row.slots > 0)?.name.to_string();
        Some(Program { name, work_us: i64::try_from(p95_us).unwrap_or(i64::MAX) })
    }

    fn allows(&self, agent: AgentId, caller: &AccountId) -> bool {
        self.attached.allows(agent, caller)
    }

    fn offer(&self, EventWork { participant, caller, input, target_us, cue }: EventWork) -> Result<(), Absence> {
        let offer = Offer::of_event(participant.event, target_us, input);
        let origin = Origin::of(caller);
        let offered = self.attached.offer(participant.agent, offer, origin);
        let mut pending =
            offered.map_err(|error| if error == WorkError::Busy { Absence::Busy } else { Absence::NoProgram })?;
        let arrival = self.arrival.clone();
        let _entered = self.runtime.enter();
        spawn("event-work", async move {
            tokio::select! {
                outcome = pending.outcome() => {
                    arrival.answer(participant, outcome.ok().and_then(|done| String::from_utf8(done.output).ok()));
                }
                // Before the program has answered, a signal from the event can only mean that it was cancelled.
                // Dropping the offer cancels the work.
                _ = cue.wait() => {}
            }
        });
        Ok(())
    }
}
