//! Group commit of free results.
//!
//! Clients see a free result at once, but its host keeps a copy until this node releases it. That
//! happens after the output and the journal are on disk. Many parts share one sync.

use std::collections::BTreeMap;

use mesh30k_blobs::Lease;
use mesh30k_ledger::types::Hash;
use mesh30k_types::failure::Failure;

use super::funding::Funding;
use super::links::RunHandle;
use crate::services::blocking;

/// The results that are in the journal, but that a power loss could still destroy.
#[derive(Default)]
pub(super) struct UnsyncedResults {
    outputs: BTreeMap<Hash, Lease>,
    runs: Vec<RunHandle>,
}

impl UnsyncedResults {
    pub(super) fn add(&mut self, output: Lease, run: Option<RunHandle>) {
        self.outputs.insert(output.blob().hash, output);
        self.runs.extend(run);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.outputs.is_empty()
    }

    /// Makes the results durable, and then releases them. If the disk fails, the hosts keep their
    /// copies.
    pub(super) async fn commit(self, Funding { context, task }: Funding) {
        if self.is_empty() {
            return;
        }
        let outputs: Vec<_> = self.outputs.into_values().collect();
        let synced = blocking(move || {
            context.services.blobs.sync_all(&outputs)?;
            task.journal
                .sync()
                .map_err(|error| Failure::internal(error.to_string()))
        });
        match synced.await {
            Ok(()) => drop(self.runs),
            Err(error) => {
                tracing::warn!(%error, "cannot sync results to disk; their hosts keep them");
                for run in self.runs {
                    run.keep();
                }
            }
        }
    }
}
