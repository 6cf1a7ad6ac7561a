//! Lets a call wait for a model whose host or agent is restarting.

use std::time::Duration;

use mesh30k_runtime::clock::monotonic;
use mesh30k_tasks_core::models::{ModelAddress, RESTART_WAIT_MS};
use mesh30k_types::failure::{Failure, FailureCode};
use tokio::time::sleep;

use super::{Ending, Session};
use crate::models::Fallback;

/// Interval between two looks for a model that is expected back.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);

impl Session {
    /// Like [`Self::answer`]. If the model's servers are gone but may return, waits for one and tries once more.
    pub(super) async fn answer_despite_restart(&self, address: ModelAddress) -> Result<Ending, Failure> {
        let mut end = Box::pin(self.answer(address)).await;
        if self.call.fallback == Fallback::Off
            && let Some(code) = end.as_ref().err().map(|failure| failure.code)
        {
            match self.unless_cancelled(Box::pin(self.await_server(address, code))).await {
                Ok(true) => end = Box::pin(self.answer(address)).await,
                Ok(false) => {}
                Err(_) => end = Ok(Ending::Cancelled),
            }
        }
        if matches!(end, Ok(Ending::Answered(..))) {
            self.shared.directory.on_served(address);
        }
        end
    }

    /// Returns whether the model has a server again, after a call has failed with `code`.
    async fn await_server(&self, address: ModelAddress, code: FailureCode) -> bool {
        let directory = &self.shared.directory;
        // A host that is unreachable, or has lost the call, gives `Unavailable`. The probe tells it from a refusal.
        if code != FailureCode::Unavailable && !directory.is_expected(address, code) {
            return false;
        }
        let deadline = monotonic().plus_ms(RESTART_WAIT_MS);
        while let Err(failure) = directory.probe(address).await {
            if monotonic() >= deadline || !directory.is_expected(address, failure.code) {
                return false;
            }
            sleep(PROBE_INTERVAL).await;
        }
        directory.on_served(address);
        true
    }
}
