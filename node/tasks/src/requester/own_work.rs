//! Records on the ledger, in batches, the parts that a member of a private mesh runs for itself.
//!
//! A task never waits for this. The figures of the last second are lost if the node stops.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use mesh30k_chain::WalletError;
use mesh30k_ledger::features::escrow::EnergyMethod;
use mesh30k_ledger::operation::{Operation, RecordOwnWork};
use mesh30k_ledger::types::{AgentId, Purpose};
use mesh30k_runtime::supervise::spawn;
use tokio::sync::Notify;
use tokio::time::sleep;

use crate::services::Services;

/// How long parts are collected for one transaction.
const BATCH_DELAY: Duration = Duration::from_secs(1);
/// Maximum number of batches that wait for the ledger. Parts that would need another are not recorded.
const BATCHES_MAX: usize = 256;

type Batches = BTreeMap<(AgentId, Purpose, EnergyMethod), RecordOwnWork>;

/// The work that is not on the ledger yet.
pub(crate) struct OwnWork {
    services: Arc<Services>,
    batches: Mutex<Batches>,
    added: Notify,
}

impl OwnWork {
    pub(super) fn start(services: Arc<Services>) -> Arc<Self> {
        let shutdown = services.shutdown.clone();
        let own = Arc::new(Self { services, batches: Mutex::default(), added: Notify::new() });
        spawn("task-own-work", shutdown.run_until_cancelled_owned(Box::pin(Arc::clone(&own).submit())));
        own
    }

    /// Adds work to the next batch. Does nothing on a public network.
    pub(crate) fn add(&self, more: RecordOwnWork) {
        if !self.services.is_private() {
            return;
        }
        let mut batches = self.batches();
        let key = (more.agent, more.purpose, more.method);
        if let Some(batch) = batches.get_mut(&key) {
            batch.parts = batch.parts.saturating_add(more.parts);
            batch.fuel = batch.fuel.saturating_add(more.fuel);
            batch.tokens = batch.tokens.saturating_add(more.tokens);
            batch.wall_us = batch.wall_us.saturating_add(more.wall_us);
            batch.energy_mj = batch.energy_mj.saturating_add(more.energy_mj);
        } else if batches.len() < BATCHES_MAX {
            batches.insert(key, more);
        } else {
            self.services.metrics.count_drops("own_work", more.parts);
        }
        self.added.notify_one();
    }

    async fn submit(self: Arc<Self>) {
        loop {
            self.added.notified().await;
            sleep(BATCH_DELAY).await;
            let batches = std::mem::take(&mut *self.batches());
            for batch in batches.into_values() {
                match self.services.ledger.wallet().execute(Operation::RecordOwnWork(batch), |_| ()).await {
                    // An unresolved transaction may still execute, so sending it again could count the work twice.
                    Ok(_) | Err(WalletError::Unresolved { .. }) => {}
                    Err(error) => {
                        tracing::debug!(%error, "cannot record own work yet");
                        self.add(batch);
                    }
                }
            }
        }
    }

    fn batches(&self) -> MutexGuard<'_, Batches> {
        self.batches.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
