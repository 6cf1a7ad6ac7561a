//! Admission control for other nodes' reservations. Only a node that may send the free order may
//! reserve for it.

use mesh30k_ledger::features::topology::NodeRecord;
use mesh30k_ledger::types::AgentId;
use mesh30k_tasks_wire::{OfferFor, Reservation, ReservationState};
use mesh30k_types::failure::Failure;

use super::Host;

impl Host {
    /// Creates or renews a reservation, and waits for its turn.
    pub(crate) async fn reserve(
        &self,
        from: &NodeRecord,
        reservation: &Reservation,
    ) -> Result<ReservationState, Failure> {
        let admitted = self.admit_reservation(from, &reservation.program);
        admitted.inspect_err(|_| self.executor.release(from.id, reservation.id))?;
        let is_granted = self.executor.reserve(from.id, reservation).await?;
        Ok(if is_granted {
            ReservationState::Granted
        } else {
            ReservationState::Queued
        })
    }

    fn admit_reservation(&self, from: &NodeRecord, program: &OfferFor) -> Result<(), Failure> {
        self.check_enabled()?;
        match program {
            OfferFor::Native(_) => {
                self.executor.check_consent(from.id)?;
                self.check_offering().map(drop)
            }
            _ if self.services.kind().is_work_paid() => {
                Err(Failure::declined("only free work can be reserved"))
            }
            OfferFor::Wasm(_) => {
                self.check_accepting()?;
                self.check_offering()?;
                self.check_free_rate()
            }
            OfferFor::Agent(agent) => {
                self.check_accepting()?;
                self.check_free_agent(*agent, from)
            }
        }
    }

    fn check_free_agent(&self, agent: AgentId, from: &NodeRecord) -> Result<(), Failure> {
        let attached = &self.services.attached;
        let row = attached.row(agent).filter(|row| row.price_uftns.is_zero());
        let row = row.ok_or_else(|| {
            Failure::absent(format!("agent {agent} is not attached, or is not free"))
        })?;
        self.check_caller(agent, row.name, from)
    }
}
