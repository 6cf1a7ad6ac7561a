//! Copies the checkpoints of a run off its host. A checkpoint is recorded only when all of its
//! files are on this node's disk.

use mesh30k_blobs::{BlobError, BlobLease, Ticket};
use mesh30k_tasks_core::driver::AttemptSpec;
use mesh30k_tasks_core::record::Event;
use mesh30k_tasks_wire::{CheckpointOffer, CheckpointRequest};
use mesh30k_types::caller::Payer;
use mesh30k_types::checkpoint::Checkpoint;
use mesh30k_types::failure::Failure;
use parking_lot::Mutex;

use crate::requester::shared_task::SharedTask;
use crate::services::blocking;

impl SharedTask {
    /// Asks the host for a run's latest checkpoint, and passes its warning on.
    pub(super) async fn ask_for_checkpoint(
        &self,
        spec: &AttemptSpec,
    ) -> Result<CheckpointOffer, Failure> {
        let context = &self.context;
        let host = spec.host();
        let offer = if host == context.services.me() {
            context.host.offer_checkpoint(host, spec.id)?
        } else {
            context.call(host, CheckpointRequest(spec.id)).await?
        };

        let warning = offer
            .warning
            .as_ref()
            .and_then(|text| self.task.record().warning(text));
        if let Some(warning) = warning {
            self.task.log(warning);
        }
        Ok(offer)
    }

    /// Stores a run's latest checkpoint. Returns why the run was stopped, if its program had not
    /// finished. `fetched` keeps the blobs for the next copy.
    pub(super) async fn copy_checkpoint(
        &self,
        spec: &AttemptSpec,
        fetched: &Mutex<Vec<BlobLease>>,
    ) -> Result<Option<Failure>, Failure> {
        let offer = self.ask_for_checkpoint(spec).await?;
        let newer = offer.latest.filter(|(checkpoint, _)| {
            self.task
                .record()
                .is_newer_checkpoint(spec.id.part, checkpoint)
        });
        if let Some((checkpoint, ticket)) = newer {
            self.store_checkpoint(spec, checkpoint, &ticket, fetched)
                .await?;
        }

        // The host may delete its copy after this.
        let synced = self.task.sync().await;
        synced.map_err(|error| Failure::internal(error.to_string()))?;
        Ok(offer.stop.map(|stop| stop.claimed_by_peer(false)))
    }

    async fn store_checkpoint(
        &self,
        spec: &AttemptSpec,
        checkpoint: Checkpoint,
        ticket: &Ticket,
        fetched: &Mutex<Vec<BlobLease>>,
    ) -> Result<(), Failure> {
        let Self { context, task } = self.clone();
        let host = spec.host();
        let me = context.services.me();
        let payer = task.submission().submitter.payer();
        if let Payer::Token(token) = payer {
            context.uploads.check_outputs(token)?;
        }
        if ticket.owner != host {
            return Err(Failure::failed("the checkpoint's ticket is not the host's"));
        }

        if host != me {
            let blobs = &context.services.blobs;
            let (_, leases) = Box::pin(blobs.fetch_tree(ticket, checkpoint.tree, &[host])).await?;
            *fetched.lock() = leases;
        }

        let fetched = fetched.lock().clone();
        let blobs = context.services.blobs.clone();
        let stored = blocking(move || {
            let own = |lease: &BlobLease| match blobs.get(me, &lease.blob()) {
                Some(own) => Ok(own),
                None => blobs.adopt(lease.clone()),
            };
            let _adopted = fetched.iter().map(own).collect::<Result<Vec<_>, _>>()?;
            let (_, leases) = blobs.tree(me, &checkpoint.tree)?;
            blobs.sync_all(&leases)?;

            if let Payer::Token(token) = payer {
                for lease in &leases {
                    context.uploads.count_output(token, lease.blob());
                }
            }
            Ok::<_, BlobError>(blobs.protect(&[], &[checkpoint.tree]))
        });
        let protection = stored.await?;

        let part = spec.id.part;
        // Another run of the part may have delivered a later one meanwhile.
        if task.record().is_newer_checkpoint(part, &checkpoint) {
            tracing::debug!(part, %host, progress_ms = checkpoint.progress_ms, "stored a checkpoint");
            task.log(Event::Checkpointed { part, checkpoint });
            task.protect_checkpoint(part, checkpoint.tree, protection);
            task.release_old_checkpoints(part);
        }
        Ok(())
    }
}
