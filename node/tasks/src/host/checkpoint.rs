//! Keeps the checkpoints of a run, and hands them to its requester.
//!
//! Each checkpoint is stored together with a placeholder result that says "stopped". After a crash,
//! the host therefore reports the run as it would after a drain. The requester then continues the
//! part from that checkpoint, even if it was offline meanwhile.

use std::sync::Arc;
use std::time::Duration;

use mesh30k_ledger::types::NodeId;
use mesh30k_runtime::supervise::spawn;
use mesh30k_tasks_core::order::{KEEP_MS, RunId};
use mesh30k_tasks_core::run::RunEvent;
use mesh30k_tasks_wire::{CheckpointOffer, RunOrder};
use mesh30k_types::failure::Failure;

use super::run::HostRun;
use super::{Host, results};
use crate::executor::Finished;
use crate::services::blocking;

impl Host {
    /// Returns the latest checkpoint of a run, and lets its requester fetch that.
    pub(crate) fn offer_checkpoint(
        &self,
        from: NodeId,
        id: RunId,
    ) -> Result<CheckpointOffer, Failure> {
        let run = self.find_run(from, id)?;
        let checkpoints = run.checkpoints.borrow().clone();
        run.offered.lock().clone_from(&checkpoints.latest);

        let ticket = |tree| {
            self.services
                .blobs
                .ticket(from, &[], &[tree], Duration::from_millis(KEEP_MS))
        };
        Ok(CheckpointOffer {
            latest: checkpoints
                .latest
                .map(|held| (held.checkpoint, ticket(held.checkpoint.tree))),
            warning: checkpoints.warning,
            stop: checkpoints.stop,
        })
    }

    /// Returns whether a run with a checkpoint has not been released by its requester.
    pub(crate) fn has_checkpoints(&self) -> bool {
        self.table
            .lock()
            .runs
            .values()
            .any(|run| run.checkpoints.borrow().latest.is_some())
    }

    /// Stores and reports each checkpoint of a run, until the run is forgotten.
    pub(super) fn spawn_checkpoint_keeper(self: &Arc<Self>, run: &Arc<HostRun>, order: &RunOrder) {
        let host = Arc::clone(self);
        let run = Arc::clone(run);
        let stopped = self.builder.result(&run, order, Finished::stopped(), 0);
        let mut changes = run.checkpoints.subscribe();

        let keep = async move {
            while run
                .forgotten
                .run_until_cancelled(changes.changed())
                .await
                .is_some()
            {
                host.report(&run, RunEvent::Checkpointed);
                // The checkpoint of this node's own run goes straight into the store of its task.
                if run.key.requester == host.me() || changes.borrow().latest.is_none() {
                    continue;
                }

                let services = Arc::clone(&host.services);
                let written = Arc::clone(&run);
                let stopped = stopped.clone();
                if let Err(error) =
                    blocking(move || results::write(&services, &written, Some(&stopped))).await
                {
                    tracing::warn!(rate_limited = true, %error, "cannot store a checkpoint, so a crash would lose it");
                }
            }
        };

        spawn(
            "task-checkpoints",
            self.services
                .shutdown
                .clone()
                .run_until_cancelled_owned(Box::pin(keep)),
        );
    }
}
