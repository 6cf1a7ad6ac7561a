//! Loads what a run needs on this node, and builds its order.

use std::fs;
use std::sync::Arc;
use std::time::Duration;

use mesh30k_agents::check_delegate;
use mesh30k_blobs::{BlobError, BlobLease};
use mesh30k_ledger::types::Uftns;
use mesh30k_tasks_core::driver::{AttemptError, AttemptSpec};
use mesh30k_tasks_core::order::{INLINE_BYTES_MAX, KEEP_MS, Work};
use mesh30k_tasks_core::record::Event;
use mesh30k_tasks_wire::{INLINE_INPUTS_MAX, OrderPayment, RunOrder};
use mesh30k_types::caller::Payer;
use mesh30k_types::failure::Failure;
use parking_lot::Mutex;

use super::edits::Inline;
use crate::executor::{Inputs, Origin};
use crate::requester::backlog::HeldReservation;
use crate::requester::shared_task::SharedTask;
use crate::services::blocking;

/// A host may fetch the inputs for as long as it keeps a run for a silent requester.
const TICKET_VALID: Duration = Duration::from_millis(KEEP_MS);

/// What one attempt holds on this node.
pub(crate) struct RunInputs {
    pub(crate) blobs: Inputs,
    /// The blobs of the last checkpoint, as they came from the host. The next copy fetches only the
    /// others.
    pub(super) fetched_checkpoint: Arc<Mutex<Vec<BlobLease>>>,
    /// The checkpoint from which the run continues.
    _resumed: Vec<BlobLease>,
    /// The contents of the small inputs, until the order takes them.
    inline: Inline,
    origin: Origin,
    /// The resources that the host holds for this run.
    grant: Option<HeldReservation>,
}

impl RunInputs {
    /// Notes that the run has ended, so that its host no longer holds anything for it.
    pub(super) fn on_delivered(&self) {
        if let Some(grant) = &self.grant {
            grant.mark_gone();
        }
    }
}

impl SharedTask {
    /// Leases an attempt's inputs, and applies this node's limits to it.
    pub(super) async fn prepare(
        &self,
        spec: &AttemptSpec,
        grant: Option<HeldReservation>,
    ) -> Result<RunInputs, AttemptError> {
        let context = &self.context;
        if let Payer::Token(token) = self.task.submission().submitter.payer()
            && spec.ordered_at.is_none()
        {
            let checked = context.uploads.check_outputs(token);
            checked.map_err(|error| AttemptError::Fatal(error.into()))?;
        }

        let stored = context.executor.stored(&spec.work, context.services.me());
        let blobs = stored.await.map_err(|error| {
            AttemptError::Fatal(error.reworded(|why| {
                format!("an input is no longer stored ({why}); run the task again")
            }))
        })?;
        let resumed = self.lease_resumed(spec).await?;
        let (origin, inline) = if spec.target.candidate.is_local {
            (self.admit_here(spec)?, Inline::default())
        } else {
            let small = self.small_inputs(&spec.work, &blobs).await?;
            (
                Origin::OWN,
                Box::pin(self.with_edits(small, &spec.work, spec.host())).await,
            )
        };

        Ok(RunInputs {
            blobs,
            fetched_checkpoint: Arc::default(),
            _resumed: resumed,
            inline,
            origin,
            grant,
        })
    }

    /// Returns an attempt's order, and whom it runs for. A paid one has a price `limit`.
    pub(crate) fn order(
        &self,
        spec: &AttemptSpec,
        inputs: &mut RunInputs,
        limit: Option<Uftns>,
    ) -> (RunOrder, Origin) {
        let submission = self.task.submission();
        let options = &submission.spec.options;
        let reservation = inputs.grant.as_ref().map(|grant| grant.id);
        let payment = limit.map(|limit| OrderPayment {
            rate: spec.target.candidate.rate,
            limit,
            quote: spec.target.quote,
            mandate: self.task.record().mandate().cloned(),
        });
        let needed = spec.work.with_checkpoint_as_input(spec.resume);
        let is_remote = !spec.target.candidate.is_local;

        let order = RunOrder {
            resume: spec.resume,
            work: spec.work.clone(),
            agent: spec.target.agent,
            payment,
            ticket: is_remote.then(|| self.context.ticket(spec.host(), &needed, TICKET_VALID)),
            inputs: std::mem::take(&mut inputs.inline.inputs),
            edits: std::mem::take(&mut inputs.inline.edits),
            chain: self.task.chain(),
            purpose: options.purpose.unwrap_or_default(),
            token: submission.token_name,
            reservation,
            is_held: options.together,
            may_restart: submission.spec.may_restart(),
            streams_stdin: options.streams_stdin,
            shares_variables: false,
        };
        let origin = Origin {
            giving_way: order.giving_way(),
            reservation,
            is_held: options.together,
            ..inputs.origin
        };
        (order, origin)
    }

    /// Leases the checkpoint from which a new run continues. If that is lost, the part is placed
    /// again without it.
    async fn lease_resumed(&self, spec: &AttemptSpec) -> Result<Vec<BlobLease>, Failure> {
        let Some(resume) = spec.resume else {
            return Ok(Vec::new());
        };
        let services = Arc::clone(&self.context.services);
        match blocking(move || services.blobs.tree(services.me(), &resume.tree)).await {
            Ok((_, leases)) => Ok(leases),
            Err(BlobError::Missing(_)) => {
                self.task.log(Event::CheckpointLost { part: spec.id.part });
                Err(Failure::unavailable(
                    "the checkpoint is damaged or has expired",
                ))
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Applies the owner's limits to a run on this node, and returns whom it runs for.
    fn admit_here(&self, spec: &AttemptSpec) -> Result<Origin, Failure> {
        let context = &self.context;
        let submission = &self.task.submission();
        // The agent may have been attached again with another allowlist since the survey.
        if !submission.submitter.has_owner_rights()
            && let Some(row) = spec
                .target
                .agent
                .and_then(|agent| context.services.attached.row(agent))
        {
            check_delegate(&row, &row.owner)
                .map_err(|refusal| Failure::declined(refusal.detail))?;
        }
        context.executor.admit_local(submission, &spec.work)
    }

    /// Reads as many of the part's own inputs as fit into its order.
    async fn small_inputs(&self, work: &Work, inputs: &Inputs) -> Result<Vec<Vec<u8>>, Failure> {
        let shared_trees = self.task.submission().spec.program.trees().count();
        let mut small = Vec::new();
        let mut bytes_left = INLINE_BYTES_MAX;
        for lease in inputs
            .of_part(work.stdin(), shared_trees)
            .take(INLINE_INPUTS_MAX)
        {
            if let Some(left) = bytes_left.checked_sub(lease.blob().size) {
                bytes_left = left;
                small.push(lease.clone());
            }
        }

        if bytes_left == INLINE_BYTES_MAX {
            // All are empty, so no file needs to be read.
            return Ok(vec![Vec::new(); small.len()]);
        }
        blocking(move || {
            small
                .iter()
                .map(|lease| Ok(fs::read(lease.path())?))
                .collect()
        })
        .await
    }
}
