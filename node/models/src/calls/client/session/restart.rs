//! Lets a call wait for a model whose host or agent is restarting, or which was just added.

use std::time::Duration;

use mesh30k_models_core::calls::{ModelAddress, RESTART_WAIT_MS};
use mesh30k_runtime::clock::monotonic;
use mesh30k_types::failure::{Failure, FailureCode};
use tokio::time::sleep;

use super::{Ending, Session};
use crate::calls::Fallback;
use crate::files::Change;

/// Interval between probes for a model that is expected to return.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);

impl Session {
    /// Like [`Self::answer`]. If the model's servers are gone but may return, waits for one and
    /// tries once more.
    pub(super) async fn answer_despite_restart(
        &self,
        address: ModelAddress,
    ) -> Result<Ending, Failure> {
        let mut end = Box::pin(self.answer(address)).await;
        let change = if end.is_err() {
            self.last_change(address)
        } else {
            None
        };
        if change == Some(Change::Removed)
            && end
                .as_ref()
                .is_err_and(|failure| lacks_server(failure.code))
        {
            return Err(Failure::not_found(format!(
                "{} was removed; see `mesh30k model list`",
                address.name
            )));
        }

        if self.call.fallback == Fallback::Off
            && let Some(code) = end.as_ref().err().map(|failure| failure.code)
        {
            match self
                .unless_cancelled(Box::pin(self.await_server(address, code, change)))
                .await
            {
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
    async fn await_server(
        &self,
        address: ModelAddress,
        code: FailureCode,
        change: Option<Change>,
    ) -> bool {
        let directory = &self.shared.directory;
        let is_new = change == Some(Change::Added);
        let is_expected = |code: FailureCode| {
            directory.is_expected(address, code) || (is_new && lacks_server(code))
        };

        // `Unavailable` can mean an unreachable host, a lost call or a refusal. The probe below
        // distinguishes them.
        if code != FailureCode::Unavailable && !is_expected(code) {
            return false;
        }

        tracing::debug!(
            model = %address.name,
            reason = ?code,
            limit_ms = RESTART_WAIT_MS,
            "a model call checks for a server that may return"
        );
        let deadline = monotonic().plus_ms(RESTART_WAIT_MS);
        while let Err(failure) = directory.probe(address).await {
            if monotonic() >= deadline || !is_expected(failure.code) {
                return false;
            }
            sleep(PROBE_INTERVAL).await;
        }

        directory.on_served(address);
        true
    }

    /// Returns whether the model was added or removed. If the ledger cannot tell, the call keeps
    /// its own error.
    fn last_change(&self, address: ModelAddress) -> Option<Change> {
        self.shared
            .catalog
            .last_change(address.name)
            .unwrap_or_else(|error| {
                tracing::warn!(rate_limited = true, %error, "cannot read the listings of models");
                None
            })
    }
}

/// Returns whether a new model can fail with `code`, before its agent is attached and active in the
/// registry.
const fn lacks_server(code: FailureCode) -> bool {
    matches!(
        code,
        FailureCode::NotFound | FailureCode::Absent | FailureCode::Unavailable
    )
}
