//! A worker's connection to its run. `task`, `request` and `write` have the work itself.

use std::sync::Arc;
use std::time::Duration;

use mesh30k_backoff::Backoff;
use mesh30k_ledger::types::{Hash, TimeMs, Uftns};
use mesh30k_plans_core::interpreter::Call;
use mesh30k_plans_core::program::Program;
use mesh30k_plans_core::record::{Demand, Intent};
use mesh30k_runtime::clock::monotonic;
use mesh30k_types::failure::{Failure, FailureCode};
use tokio::sync::{mpsc, oneshot};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::context::Context;
use super::message::{Admission, Message, Report, Verdict};
use crate::actions::files;
use crate::prepared::Definition;
use crate::services::blocking;

/// After a restart, calls wait this long for their agents, models and tools to attach again.
const REATTACH_MS: u64 = 60_000;
pub(super) const POLL: Duration = Duration::from_millis(100);
/// The delay before a retry.
const RETRY_BACKOFF: Backoff = Backoff::from_millis(100, 5_000);

/// Makes the calls of one run. Clones are cheap.
#[derive(Clone)]
pub(super) struct Worker {
    pub(super) context: Arc<Context>,
    /// The run's id.
    pub(super) run: Hash,
    pub(super) definition: Arc<Definition>,
    pub(super) program: Arc<Program>,
    pub(super) driver: mpsc::Sender<Message>,
    /// Cancelled when the run ends early.
    pub(super) stop: CancellationToken,
    /// Cancelled when the plan is revoked. The run's jobs then get no grace period.
    pub(super) revocation: CancellationToken,
    /// The monotonic time at which the run was restored after a restart.
    pub(super) restored: Option<TimeMs>,
}

impl Worker {
    /// Runs `file.read`, `file.split`, `file.join` or `file.list`.
    pub(super) async fn compute(&self, call: Call) -> Report {
        let Self {
            context,
            definition,
            ..
        } = self.clone();
        blocking(move || {
            let output = files::compute(
                &context.services,
                &definition,
                &call,
                files::RESULT_BYTES_MAX,
            );
            let verdict = Verdict::Finished(
                output.and_then(|output| context.persist_and_cache(None, output)),
            );
            Report::of([call], &verdict, None)
        })
        .await
    }

    /// Waits until a batch is on disk, and returns its id and its limit. Returns `None` if the run
    /// is paused or has ended.
    pub(super) async fn open(
        &self,
        calls: &[Call],
        intent: Intent,
        demand: Demand,
    ) -> Option<(Hash, Uftns)> {
        let (reply, opened) = oneshot::channel();
        self.driver
            .send(Message::Open(Admission {
                calls: calls.to_vec(),
                intent,
                demand,
                reply,
            }))
            .await
            .ok()?;
        opened.await.ok()
    }

    /// Waits until a report is in the journal.
    pub(super) async fn report(&self, report: Report) {
        let (reply, stored) = oneshot::channel();
        drop(self.driver.send(Message::Report(report, reply)).await);
        stored.await.unwrap_or_default();
    }

    pub(super) async fn back_off(&self, retry: u32) {
        if let Some(earlier) = retry.checked_sub(1) {
            self.stop
                .run_until_cancelled(sleep(RETRY_BACKOFF.delay(earlier)))
                .await;
        }
    }

    /// Shortly after a restart, waits until `is_attached` returns true.
    pub(super) async fn wait_for_reattach<F: Future<Output = bool>>(
        &self,
        is_attached: impl Fn() -> F,
    ) {
        let is_early = || {
            self.restored
                .is_some_and(|at| monotonic().since_ms(at) < REATTACH_MS)
        };
        while is_early() && !self.stop.is_cancelled() && !is_attached().await {
            sleep(POLL).await;
        }
    }

    /// Returns a predicate that tells whether a freeze caused a failure. Call this before the work
    /// starts, because the freeze may have ended by the time of the failure.
    pub(super) fn freeze_detector(&self) -> impl Fn(&Failure) -> bool + Send + Sync + use<> {
        let context = Arc::clone(&self.context);
        let mut changes = self.context.services.mesh.freezes().watch();
        changes.mark_unchanged();
        move |failure| {
            // The code `Frozen` alone is not enough. An event also gets it if the safety policy
            // denies its agents, and the run would then wait forever for a thaw.
            let has_seen_one =
                || !context.freezes().is_empty() || changes.has_changed().unwrap_or(false);
            context.freeze().is_some() || failure.code == FailureCode::Frozen && has_seen_one()
        }
    }
}
