//! Records the free work of a private mesh on the ledger, in batches, after it was done.
//!
//! A task never waits for the ledger here. The [`StoredOutbox`] outlasts restarts and a lost
//! quorum.

mod stored_outbox;

use std::sync::Arc;
use std::time::Duration;

use mesh30k_agents_core::Usage;
use mesh30k_backoff::Backoff;
use mesh30k_chain::{SubmitError, WalletError};
use mesh30k_home::store::StoreError;
use mesh30k_ledger::features::carbon::IntensitySource;
use mesh30k_ledger::operation::{Operation, RecordFreeWork};
use mesh30k_ledger::outcome::Outcome;
use mesh30k_ledger::query;
use mesh30k_ledger::rejection::{Field, Rejection};
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{AgentId, Hash, NodeId, Purpose};
use mesh30k_runtime::supervise::spawn;
use mesh30k_sandbox::energy::Energy;
use mesh30k_tasks_core::free_work::{Change, UNSEALED};
use mesh30k_tasks_core::status::PartRun;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::sleep;

use self::stored_outbox::StoredOutbox;
use crate::services::{Services, blocking, now};

/// How long parts are collected before their batches are sent.
const BATCH_DELAY: Duration = Duration::from_secs(1);
const RETRY: Backoff = Backoff::from_millis(1_000, 10_000);

/// The free work that is not on the ledger yet.
pub struct FreeWork {
    services: Arc<Services>,
    outbox: Mutex<StoredOutbox>,
    added: Notify,
}

/// A model's answer that costs nothing.
#[derive(Clone, Copy, Debug)]
pub struct FreeAnswer {
    pub host: NodeId,
    pub agent: AgentId,
    pub purpose: Purpose,
    pub tokens: u64,
    pub energy: Energy,
    /// The time that the model took, or 0 if that is unknown.
    pub wall_us: u64,
    /// The host's live reading of its grid's intensity, if it is known.
    pub live_mg_per_kwh: Option<u64>,
    /// The listing of the model's file, if it has one.
    pub model: Option<Hash>,
}

/// The reason why a batch must be sent again.
#[derive(Debug, thiserror::Error)]
enum SendError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    State(#[from] StateError),
    #[error(transparent)]
    Wallet(#[from] WalletError),
    #[error(transparent)]
    Rejected(Rejection),
}

impl FreeWork {
    /// Loads the outbox, and starts to send its batches.
    pub(super) fn start(services: Arc<Services>) -> Arc<Self> {
        let shutdown = services.shutdown.clone();
        let outbox = Mutex::new(StoredOutbox::open(&services.store));
        let free_work = Arc::new(Self {
            services,
            outbox,
            added: Notify::new(),
        });
        spawn(
            "task-free-work",
            shutdown.run_until_cancelled_owned(Box::pin(Arc::clone(&free_work).run())),
        );
        free_work
    }

    /// Adds a part that ran for free. Call this after the task has logged the result: a
    /// crash in between then omits the part, and cannot count it twice.
    pub(super) fn add_part(
        &self,
        run: &PartRun,
        submitter: Option<NodeId>,
        purpose: Purpose,
        extra_ug: u64,
    ) {
        // An attached program that failed has no measurements.
        let Some(footprint) = run.footprint else {
            return;
        };
        let intensity = footprint.intensity;
        self.add(RecordFreeWork {
            batch: UNSEALED,
            host: run.host,
            agent: run.agent.unwrap_or(AgentId(0)),
            purpose,
            method: run.energy_method,
            parts: 1,
            fuel: run.fuel,
            tokens: run.usage.map_or(0, Usage::tokens),
            cpu_us: run.cpu_us,
            wall_us: run.wall_us,
            energy_mj: run.reported_energy_mj,
            intensity_mg_per_kwh: (intensity.source == IntensitySource::Host)
                .then_some(intensity.mg_per_kwh),
            model: None,
            extra_ug,
            submitter,
        });
    }

    /// Adds a model's answer that no receipt covers.
    pub fn add_answer(&self, answer: &FreeAnswer) {
        let FreeAnswer {
            host,
            agent,
            purpose,
            tokens,
            energy,
            wall_us,
            live_mg_per_kwh,
            model,
        } = *answer;
        self.add(RecordFreeWork {
            batch: UNSEALED,
            host,
            agent,
            purpose,
            method: energy.method,
            parts: 1,
            fuel: 0,
            tokens,
            cpu_us: 0,
            wall_us,
            energy_mj: energy.energy_mj,
            intensity_mg_per_kwh: live_mg_per_kwh,
            model,
            extra_ug: 0,
            submitter: None,
        });
    }

    /// Adds work to a batch. Does nothing where work is paid, because the ledger would charge for
    /// the record.
    fn add(&self, work: RecordFreeWork) {
        if self.services.kind().is_work_paid() {
            return;
        }
        if !self.outbox.lock().apply(Change::Added(work)) {
            self.services.metrics.count_drops("free_work", work.parts);
        }
        self.added.notify_one();
    }

    async fn run(self: Arc<Self>) {
        loop {
            let waiting = self.outbox.lock().batches().len();
            for _ in 0..waiting {
                let mut failures = 0_u32;
                while let Err(error) = self.send_first().await {
                    tracing::debug!(%error, "cannot record free work yet");
                    sleep(RETRY.delay(failures)).await;
                    failures = failures.saturating_add(1);
                }
            }
            self.added.notified().await;
            sleep(BATCH_DELAY).await;
        }
    }

    async fn send_first(self: &Arc<Self>) -> Result<(), SendError> {
        let account = self.services.account();
        let last_batch = self
            .services
            .ledger
            .reader()
            .read(|state| query::usage(state, &account))?
            .last_batch;

        // The time keeps the numbers increasing on a restored node whose ledger has not caught up.
        let number = now().0.max(last_batch.saturating_add(1));
        let this = Arc::clone(self);
        let Some(batch) = blocking(move || this.seal_first(number)).await? else {
            return Ok(());
        };

        // After a restart, the ledger may already have this batch.
        if batch.batch > last_batch {
            self.execute(batch).await?;
        }
        self.outbox.lock().apply(Change::Removed);
        Ok(())
    }

    /// Returns the first batch once it is on disk with its number.
    fn seal_first(&self, number: u64) -> Result<Option<RecordFreeWork>, StoreError> {
        let mut outbox = self.outbox.lock();
        if outbox
            .batches()
            .front()
            .is_some_and(|first| first.batch == UNSEALED)
        {
            outbox.apply(Change::Sealed(number));
        }
        let first = outbox.batches().front().copied();
        outbox.flush()?;
        drop(outbox);
        self.services.store.sync()?;
        Ok(first)
    }

    /// Succeeds if the ledger has recorded the batch, or never will.
    async fn execute(&self, batch: RecordFreeWork) -> Result<(), SendError> {
        let executed = self
            .services
            .ledger
            .wallet()
            .execute(Operation::RecordFreeWork(batch), |_| ())
            .await;
        let rejection = match executed.map(|executed| executed.outcome) {
            Ok(Outcome::Executed { .. }) => return Ok(()),
            Ok(Outcome::Rejected { rejection, .. })
            | Err(WalletError::Refused(SubmitError::Rejected(rejection))) => rejection,
            Err(error) => return Err(error.into()),
        };

        match rejection {
            // An earlier transaction with this batch has executed.
            Rejection::OutOfBounds {
                field: Field::Batch,
                ..
            } => Ok(()),
            // The host was removed from the mesh, and the ledger no longer knows its location.
            Rejection::UnknownNode(host) => {
                tracing::warn!(%host, parts = batch.parts, "cannot record the work of a removed member");
                self.services.metrics.count_drops("free_work", batch.parts);
                Ok(())
            }
            _ => Err(SendError::Rejected(rejection)),
        }
    }
}
