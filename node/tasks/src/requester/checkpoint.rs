//! Copies the checkpoints of a run off its host. One counts only when all its files are on this
//! node's disk.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use mesh30k_blobs::{BlobError, Lease, Ticket};
use mesh30k_ledger::types::plain_line;
use mesh30k_tasks_core::caller::Payer;
use mesh30k_tasks_core::driver::AttemptError;
use mesh30k_tasks_core::record::Event;
use mesh30k_tasks_core::run::Phase;
use mesh30k_types::checkpoint::{Checkpoint, CheckpointPolicy};
use mesh30k_types::failure::Failure;
use tokio::time::sleep;

use super::attempt::{Attempt, STORE_RETRY, adopt};
use super::follow::Ordered;
use super::funding::Funding;
use crate::services::blocking;
use crate::wire::{CheckpointOffer, CheckpointRequest, Delivery};

/// After this many failed copies in a row, the user is warned. After the second number, a run that
/// has ended is given up.
const QUIET_FAILURES_MAX: u32 = 4;
const FAILURES_MAX: u32 = 25;
/// A host cannot make this node copy more often than twice in an interval, or than this.
const COPY_GAP_MAX: Duration = Duration::from_secs(30);
const WARNING_CHARS_MAX: usize = 400;

/// Copies the checkpoints of one attempt.
struct Copier<'a> {
    attempt: &'a Attempt,
    /// The blobs of the last copy, as they came from the host. The next copy fetches only the
    /// others.
    fetched: Vec<Lease>,
    failures: u32,
}

impl Attempt {
    /// Leases the checkpoint from which a new run continues. If that is lost, the part is placed
    /// again without it.
    pub(super) async fn lease_resumed(&self) -> Result<Vec<Lease>, Failure> {
        let Some(resume) = self.spec.resume else {
            return Ok(Vec::new());
        };
        let services = Arc::clone(&self.funding.context.services);
        match blocking(move || services.blobs.tree(services.me(), &resume.tree)).await {
            Ok((_, leases)) => Ok(leases),
            Err(BlobError::Missing(_)) => {
                self.funding.task.log(Event::CheckpointLost {
                    part: self.spec.id.part,
                });
                Err(Failure::unavailable(
                    "the checkpoint is damaged or has expired",
                ))
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Like [`Self::follow`], for a job with checkpoints. Fails if its host has stopped it, so that
    /// it continues elsewhere.
    pub(super) async fn follow_with_checkpoints(
        &self,
        ordered: &mut Ordered,
        policy: &CheckpointPolicy,
    ) -> Result<Arc<Delivery>, AttemptError> {
        let mut copier = Copier {
            attempt: self,
            fetched: Vec::new(),
            failures: 0,
        };
        let gap = Duration::from_millis(policy.interval_ms / 2).min(COPY_GAP_MAX);
        let mut delivery = tokio::select! {
            delivery = self.follow(ordered) => delivery?,
            never = copier.copy_each(gap) => match never {},
        };
        copier.failures = 0;
        // After a success, only the last warning is of interest.
        let has_succeeded = delivery.report.exit_code == 0;
        while copier.failures < FAILURES_MAX {
            let is_stopped = if has_succeeded {
                copier.ask().await.map(|_| false)
            } else {
                copier.copy_latest().await
            };
            match is_stopped {
                Ok(is_stopped) if is_stopped && !self.state.stop.is_cancelled() => {
                    // A host that has crashed has no measurement.
                    if delivery.cpu_us > 0 {
                        self.state
                            .set_energy_mj(self.funding.bounded(&delivery.report).energy_mj);
                    }
                    return Err(Failure::unavailable("the host has stopped the run").into());
                }
                Ok(_) => break,
                Err(obstacle) => {
                    copier.on_failure(&obstacle);
                    delivery = self.ask_again(ordered, obstacle, copier.failures).await?;
                }
            }
        }
        Ok(delivery)
    }
}

impl Copier<'_> {
    async fn copy_each(&mut self, gap: Duration) -> Infallible {
        let mut versions = self.attempt.state.checkpoint_version.subscribe();
        let mut copied = 0;
        loop {
            // The sender is part of the attempt, so the channel cannot close.
            let version = versions
                .wait_for(|version| *version != copied)
                .await
                .map_or(copied, |version| *version);
            let pause = match self.copy_latest().await {
                Ok(_) => {
                    copied = version;
                    self.failures = 0;
                    gap
                }
                Err(obstacle) => {
                    self.on_failure(&obstacle);
                    STORE_RETRY.delay(self.failures)
                }
            };
            sleep(pause).await;
        }
    }

    /// Asks the host for its latest checkpoint, and passes its warning on.
    async fn ask(&self) -> Result<CheckpointOffer, Failure> {
        let context = &self.attempt.funding.context;
        let host = self.attempt.host();
        let run = self.attempt.spec.id;
        let offer = if host == context.services.me() {
            context.host.offer_checkpoint(host, run)?
        } else {
            context.call(host, CheckpointRequest(run)).await?
        };
        if let Some(warning) = &offer.warning {
            self.warn(warning);
        }
        Ok(offer)
    }

    /// Returns whether the run was stopped before its program had finished.
    async fn copy_latest(&mut self) -> Result<bool, Failure> {
        let task = &self.attempt.funding.task;
        let run = self.attempt.spec.id;
        let offer = self.ask().await?;
        let newer = offer
            .latest
            .filter(|(checkpoint, _)| task.record().is_newer_checkpoint(run.part, checkpoint));
        if let Some((checkpoint, ticket)) = newer {
            self.store(checkpoint, &ticket).await?;
        }
        // The host may delete its copy after this.
        task.sync()
            .await
            .map_err(|error| Failure::internal(error.to_string()))?;
        Ok(offer.is_stopped)
    }

    async fn store(&mut self, checkpoint: Checkpoint, ticket: &Ticket) -> Result<(), Failure> {
        let Funding { context, task } = self.attempt.funding.clone();
        let host = self.attempt.host();
        let me = context.services.me();
        let payer = task.submission().submitter.payer();
        if let Payer::Token(token) = payer {
            context.uploads.check_outputs(token)?;
        }
        if ticket.owner != host {
            return Err(Failure::failed("the checkpoint's ticket is not the host's"));
        }
        if host != me {
            (_, self.fetched) = Box::pin(context.services.blobs.fetch_tree(
                ticket,
                checkpoint.tree,
                &[host],
            ))
            .await?;
        }
        let fetched = self.fetched.clone();
        let blobs = context.services.blobs.clone();
        let stored = blocking(move || {
            let own = |lease: &Lease| {
                blobs
                    .get(me, &lease.blob())
                    .map_or_else(|| adopt(&blobs, me, lease), Ok)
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

        let part = self.attempt.spec.id.part;
        // Another run of the part may have delivered a later one meanwhile.
        if task.record().is_newer_checkpoint(part, &checkpoint) {
            tracing::debug!(part, %host, progress_ms = checkpoint.progress_ms, "stored a checkpoint");
            task.log(Event::Checkpointed { part, checkpoint });
            task.checkpoints().insert(part, protection);
        }
        Ok(())
    }

    fn on_failure(&mut self, obstacle: &Failure) {
        self.failures = self.failures.saturating_add(1);
        let is_silent = matches!(
            self.attempt.state.observe().phase,
            Phase::Unanswered | Phase::Silent
        );
        if self.failures > QUIET_FAILURES_MAX && !is_silent {
            self.warn(&format!(
                "a checkpoint could not be copied off its host: {obstacle}"
            ));
        }
    }

    fn warn(&self, text: &str) {
        let task = &self.attempt.funding.task;
        let warning: String = plain_line(text).chars().take(WARNING_CHARS_MAX).collect();
        if task.record().takes_warning(&warning) {
            task.log(Event::Warned { warning });
        }
    }
}
