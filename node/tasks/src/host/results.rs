//! Keeps results in the node's store, so that they survive a restart. A large output stays in the
//! blob store.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_agents_core::Usage;
use mesh30k_backoff::Backoff;
use mesh30k_home::store::{Batch, StoreError, Table};
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::features::escrow::TaskReport;
use mesh30k_ledger::types::{NodeId, TimeMs};
use mesh30k_runtime::clock::monotonic;
use mesh30k_runtime::supervise::spawn;
use mesh30k_tasks_core::order::RunId;
use mesh30k_tasks_core::run::{Billing, RunRef, Terms};
use mesh30k_types::blob::BlobRef;
use mesh30k_types::checkpoint::Checkpoint;
use mesh30k_types::failure::Failure;
use tokio::time::sleep;

use super::Host;
use super::payment::{Payment, PaymentTerms};
use super::run::HostRun;
use crate::executor::{Archive, HeldCheckpoint, RunCheckpoints, stopped_by_host};
use crate::services::{Services, blocking, now};

/// Backoff before a failed write of a result is retried. Meanwhile the result is delivered from
/// memory.
const STORE_RETRY: Backoff = Backoff::from_millis(1_000, 60_000);

/// A finished run. Its signatures and its ticket are created on delivery, because earlier ones
/// could be out of date by then.
#[derive(Clone, BorshSerialize, BorshDeserialize)]
pub(super) struct RunResult<Output = Archive> {
    pub(super) report: TaskReport,
    /// True if the requester may want to prove the report false, so that it must be signed even if
    /// the run is free.
    pub(super) is_refutable: bool,
    pub(super) usage: Option<Usage>,
    pub(super) fetch_us: u64,
    pub(super) compile_us: u64,
    pub(super) cpu_us: u64,
    pub(super) output: Output,
}

/// A row of [`Table::Results`]. Its key is the run's serial number.
#[derive(BorshSerialize, BorshDeserialize)]
struct StoredResult {
    requester: NodeId,
    id: RunId,
    serial: u64,
    stored_at: TimeMs,
    payment: Option<PaymentTerms>,
    result: RunResult<StoredOutput>,
    checkpoint: Option<Checkpoint>,
    stop: Option<Failure>,
}

#[derive(BorshSerialize, BorshDeserialize)]
enum StoredOutput {
    Inline(Vec<u8>),
    Blob(BlobRef),
}

impl<A> RunResult<A> {
    fn with_output<B>(&self, output: B) -> RunResult<B> {
        let Self {
            report,
            is_refutable,
            usage,
            fetch_us,
            compile_us,
            cpu_us,
            output: _,
        } = *self;
        RunResult {
            report,
            is_refutable,
            usage,
            fetch_us,
            compile_us,
            cpu_us,
            output,
        }
    }
}

impl Host {
    /// Stores a run's result after `delay`, or when the node stops.
    pub(super) fn spawn_store(&self, run: &Arc<HostRun>, delay: Duration) {
        let services = Arc::clone(&self.services);
        let run = Arc::clone(run);
        spawn("task-result", async move {
            tokio::select! {
                biased;
                () = run.forgotten.cancelled() => return,
                // The runtime is about to stop, so there is no time for the blocking pool.
                () = services.shutdown.cancelled() => {
                    if let Err(error) = write(&services, &run, None) {
                        tracing::debug!(%error, "cannot store a result at shutdown");
                    }
                    return;
                }
                () = sleep(delay) => {}
            }

            for retries in 0.. {
                let writer = Arc::clone(&services);
                let written = Arc::clone(&run);
                let Err(error) = blocking(move || write(&writer, &written, None)).await else {
                    break;
                };
                tracing::warn!(rate_limited = true, %error, "cannot store a result, so a restart would lose it");
                if run
                    .forgotten
                    .run_until_cancelled(sleep(STORE_RETRY.delay(retries)))
                    .await
                    .is_none()
                {
                    break;
                }
            }
        });
    }

    /// Ends the execution of a run, and deletes its stored result.
    pub(super) fn forget(&self, run: &HostRun) {
        run.forgotten.cancel();
        if !run.has_row.load(Ordering::SeqCst) {
            return;
        }

        // The caller has locked the table of runs, which must not wait for the disk.
        let services = Arc::clone(&self.services);
        let key = run.key.serial.to_be_bytes();
        spawn("task-result", async move { delete(&services, &key) });
    }

    /// Takes back the results that were stored before a restart.
    pub(super) fn restore_results(self: &Arc<Self>) {
        let rows: Vec<_> = self.services.store.scan(Table::Results, &[]).collect();
        for row in rows {
            let (key, value) = match row {
                Ok(row) => row,
                Err(error) => {
                    return tracing::error!(%error, "cannot read the stored results; their parts run again");
                }
            };
            if let Err(error) = self.restore(&value) {
                tracing::warn!(%error, "a stored result is lost; its part runs again");
                delete(&self.services, &key);
            }
        }
    }

    fn restore(self: &Arc<Self>, row: &[u8]) -> Result<(), Failure> {
        let stored: StoredResult =
            decode(row, row.len()).map_err(|error| Failure::internal(error.to_string()))?;
        let output = match &stored.result.output {
            StoredOutput::Inline(bytes) => Archive::Small(bytes.clone()),
            StoredOutput::Blob(blob) => {
                let lease = self.services.blobs.keep_result(self.me(), blob);
                Archive::Large(lease.ok_or_else(|| {
                    Failure::internal("its output is no longer in the blob store")
                })?)
            }
        };

        let key = RunRef {
            requester: stored.requester,
            id: stored.id,
            serial: stored.serial,
        };
        let run = Arc::new(HostRun::new(key, stored.payment, false));
        run.has_row.store(true, Ordering::SeqCst);

        let reopened = stored
            .checkpoint
            .map(|it| HeldCheckpoint::reopen(&self.services.blobs, self.me(), it));
        let (latest, warning) = match reopened.transpose() {
            Ok(latest) => (latest, None),
            Err(error) => (
                None,
                Some(format!(
                    "a host has lost a checkpoint in a restart: {error}"
                )),
            ),
        };
        run.checkpoints.send_replace(RunCheckpoints {
            latest,
            warning,
            stop: stored.stop,
        });

        let output_bytes = run
            .result
            .get_or_init(|| stored.result.with_output(output))
            .output
            .size();
        if let Some(payment) = &run.payment {
            payment.on_ended(None);
        }

        let billing = stored
            .payment
            .map_or(Billing::Free, |payment| payment.billing());
        let terms = Terms {
            billing,
            token: None,
            argument_bytes: 0,
            is_held: false,
        };

        let age_ms = now().since_ms(stored.stored_at);
        self.table.lock().runs.insert(key.serial, run);
        self.update(key.requester, |machine| {
            machine.restore(
                key,
                terms,
                (output_bytes, stored.result.report.price),
                age_ms,
                monotonic(),
            )
        });
        Ok(())
    }
}

/// Makes a run's result and checkpoint durable. If the run has no result yet, stores the
/// placeholder `stopped` instead. This function blocks.
pub(super) fn write(
    services: &Services,
    run: &HostRun,
    stopped: Option<&RunResult>,
) -> Result<(), Failure> {
    let _storing = run.storing.lock();
    let (result, stop) = match (run.result.get(), stopped) {
        (Some(result), _) => (result, run.checkpoints.borrow().stop.clone()),
        (None, Some(stopped)) => (stopped, Some(stopped_by_host())),
        (None, None) => return Ok(()),
    };

    // Sync the blobs first, so that the row never names content that a crash could lose.
    let latest = run.checkpoints.borrow().latest.clone();
    if let Some(held) = &latest {
        services.blobs.sync_all(&held.leases)?;
    }
    let output = match &result.output {
        Archive::Small(bytes) => StoredOutput::Inline(bytes.clone()),
        Archive::Large(lease) => {
            services.blobs.sync(lease)?;
            StoredOutput::Blob(lease.blob())
        }
    };

    let RunRef {
        requester,
        id,
        serial,
    } = run.key;
    let payment = run.payment.as_ref().map(Payment::terms);
    let stored = StoredResult {
        requester,
        id,
        serial,
        stored_at: now(),
        payment,
        result: result.with_output(output),
        checkpoint: latest.map(|held| held.checkpoint),
        stop,
    };

    let key = serial.to_be_bytes();
    let mut batch = Batch::default();
    batch.put(Table::Results, &key, &encode(&stored));
    run.has_row.store(true, Ordering::SeqCst);
    services.store.write(batch).map_err(store_failure)?;

    // The requester may have released the run while its blobs were synced. The row would then come
    // back after a restart, and hold up a drain.
    if run.forgotten.is_cancelled() {
        delete(services, &key);
        return Ok(());
    }
    services.store.sync().map_err(store_failure)
}

fn store_failure(error: StoreError) -> Failure {
    Failure::internal(error.to_string())
}

/// Deletes a stored result, without a sync. A result that reappears after a power loss simply
/// expires.
fn delete(services: &Services, key: &[u8]) {
    let mut batch = Batch::default();
    batch.delete(Table::Results, key);
    if let Err(error) = services.store.write(batch) {
        tracing::warn!(rate_limited = true, %error, "cannot delete a stored result");
    }
}
