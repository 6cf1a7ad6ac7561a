//! Councils and attached programs, as the rest of the node sees them.

use std::sync::Arc;
use std::time::Duration;

use mesh30k_api::councils::{CouncilPlan, CouncilReport, CouncilRequest};
use mesh30k_core::council::{Council, SeatId};
use mesh30k_core::event::{EventId, SignedEvent};
use mesh30k_ledger::types::Hash;

use super::super::convener::CouncilAsk;
use super::super::programs::{Cue, Programs};
use super::super::refusal::EventError;
use super::super::thread::Input;
use super::{ArrivalHandle, random_seed};

impl ArrivalHandle {
    /// Who would sit in a council, and its T. No program works for this.
    ///
    /// # Errors
    /// A request out of bounds, or nobody to ask.
    pub async fn plan_council(&self, request: &CouncilRequest) -> Result<CouncilPlan, EventError> {
        self.roll_call(request, false).await
    }

    /// Convenes a council that an operator signed.
    ///
    /// # Errors
    /// Why it was not convened. Nothing was sent then.
    pub async fn convene(&self, event: SignedEvent) -> Result<CouncilReport, EventError> {
        self.refresh_rules()?;
        let council = self.ask(|answer| Input::Council(CouncilAsk::Convene(Box::new(event), answer))).await??;
        Ok(CouncilReport::from(&council))
    }

    /// Convenes this node's own attached agents; the caller answers for who may.
    ///
    /// # Errors
    /// As [`Self::plan_council`] and [`Self::convene`].
    pub async fn convene_own(&self, request: &CouncilRequest) -> Result<CouncilReport, EventError> {
        let nonce = Hash::of(&random_seed().to_le_bytes());
        let event = self.roll_call(request, true).await?.event(&request.question, nonce.as_bytes());
        let council = self.ask(|answer| Input::Council(CouncilAsk::ConveneOwn(Box::new(event), answer))).await??;
        Ok(CouncilReport::from(&council))
    }

    /// A council that was convened here, once it is complete or after `timeout`; none for others.
    pub async fn wait_council(&self, id: EventId, timeout: Duration) -> Option<CouncilReport> {
        let mut shown = self.ask(|answer| Input::Council(CouncilAsk::Watch(id, answer))).await.ok()??;
        drop(tokio::time::timeout(timeout, shown.wait_for(Council::is_complete)).await);
        let council = shown.borrow().clone();
        Some(CouncilReport::from(&council))
    }

    /// From now on events reach attached programs. The first call counts.
    pub fn set_programs(&self, programs: Arc<dyn Programs>) {
        drop(self.0.shared.programs.set(programs));
    }

    /// What a program prepared; none when it failed. Never waits.
    pub fn answer(&self, seat: SeatId, answer: Option<String>) {
        if self.0.inputs.try_send(Input::Answer { seat, answer }).is_err() {
            self.0.shared.count("inputs_full");
        }
    }

    /// Waits for the [`Cue`] of a program.
    pub async fn cue(&self, seat: SeatId) -> Option<i64> {
        let cue: Cue = self.ask(|answer| Input::Cue { seat, answer }).await.ok()??;
        cue.wait().await
    }

    async fn roll_call(&self, request: &CouncilRequest, only_own: bool) -> Result<CouncilPlan, EventError> {
        let (request, seed) = (request.clone(), random_seed());
        self.ask(|answer| Input::Council(CouncilAsk::Plan { request, only_own, seed, answer })).await?
    }
}
