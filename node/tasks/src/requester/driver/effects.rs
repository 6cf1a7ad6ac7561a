//! The effects of a driver in a node. Slow ones are futures, which end as [`Step`]s.

use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use futures::future::{AbortHandle, BoxFuture, FutureExt as _, abortable};
use futures::stream::FuturesUnordered;
use mesh30k_blobs::BlobLease;
use mesh30k_ledger::features::carbon::Footprint;
use mesh30k_ledger::features::escrow::{TaskReceipt, TaskReport};
use mesh30k_ledger::types::{AgentId, Hash, NodeId, TimeMs};
use mesh30k_runtime::clock::{monotonic, monotonic_us};
use mesh30k_tasks_core::driver::run_energy::RunEnergy;
use mesh30k_tasks_core::driver::{self, AttemptId, AttemptSpec, Effects, Stored};
use mesh30k_tasks_core::order::RunId;
use mesh30k_tasks_core::placement::calls::ObservedCalls;
use mesh30k_tasks_core::record::{Event, TaskRecord};
use mesh30k_tasks_core::run::{Plan, RunCommand, View};
use mesh30k_tasks_core::schedule::recent_failures::RecentFailures;
use mesh30k_tasks_core::status::{PartResult, Stage};
use mesh30k_tasks_wire::{DeliveredOutput, Delivery};
use mesh30k_types::failure::Failure;
use mesh30k_types::time::MeshTimeUs;

use super::inputs::RunInputs;
use super::links::{ChangedAttempts, Follower};
use crate::requester::backlog::HeldReservation;
use crate::requester::shared_task::SharedTask;
use crate::requester::survey::Survey;
use crate::services::{blocking, now};

pub(super) type Completion = driver::Completion<RunInputs, BlobLease>;

/// Something that the driver was waiting for.
pub(super) enum Step {
    Surveyed(Survey),
    Completed(Box<Completion>),
    Cancelled,
}

pub(super) struct NodeEffects<'a> {
    pub(super) steps: FuturesUnordered<BoxFuture<'static, Step>>,
    pub(super) shared: &'a SharedTask,
    /// The resources that a host holds for the first attempt.
    grant: Option<HeldReservation>,
    /// Cancels the latest effect of each attempt.
    in_progress: BTreeMap<AttemptId, AbortHandle>,
    pub(super) changed: Arc<ChangedAttempts>,
}

impl<'a> NodeEffects<'a> {
    pub(super) fn new(shared: &'a SharedTask, grant: Option<HeldReservation>) -> Self {
        Self {
            steps: FuturesUnordered::new(),
            shared,
            grant,
            in_progress: BTreeMap::new(),
            changed: Arc::default(),
        }
    }

    /// Starts an effect of the whole task.
    pub(super) fn start<F>(&self, effect: impl FnOnce(SharedTask) -> F)
    where
        F: Future<Output = Completion> + Send + 'static,
    {
        let step = effect(self.shared.clone()).map(|done| Step::Completed(Box::new(done)));
        self.steps.push(step.boxed());
    }

    /// Starts an effect that [`Effects::cancel`] can stop.
    fn start_for<F>(
        &mut self,
        spec: &AttemptSpec,
        effect: impl FnOnce(SharedTask, AttemptSpec) -> F,
    ) where
        F: Future<Output = Completion> + Send + 'static,
    {
        let (effect, abort) = abortable(effect(self.shared.clone(), spec.clone()).boxed());
        let step =
            effect.map(|done| done.map_or(Step::Cancelled, |it| Step::Completed(Box::new(it))));
        self.steps.push(step.boxed());
        self.in_progress.insert(spec.attempt_id(), abort);
    }
}

impl Effects for NodeEffects<'_> {
    type Inputs = RunInputs;
    type Source = DeliveredOutput;
    type Output = BlobLease;

    fn now(&self) -> TimeMs {
        monotonic()
    }

    fn system_time(&self) -> TimeMs {
        now()
    }

    fn mesh_time(&self) -> MeshTimeUs {
        self.shared.context.services.mesh.now()
    }

    fn last_sync_ms(&self) -> u64 {
        self.shared.task.last_sync_ms()
    }

    fn random(&mut self) -> u64 {
        // Jitter only has to differ between nodes.
        getrandom::u64().unwrap_or_else(|_| monotonic_us())
    }

    fn name_of(&self, node: NodeId) -> String {
        self.shared.context.name_of(node)
    }

    fn freeze_of(&self, agent: Option<AgentId>) -> Option<Failure> {
        self.shared.context.executor.kill_switch.freeze_of(agent)
    }

    fn recent_failures(&self) -> impl DerefMut<Target = RecentFailures> {
        self.shared.context.recent_failures()
    }

    fn observed_calls(&self) -> impl DerefMut<Target = ObservedCalls> {
        self.shared.context.observed_calls.lock()
    }

    fn record(&self) -> impl Deref<Target = TaskRecord> {
        self.shared.task.record()
    }

    fn log(&mut self, event: Event) {
        self.shared.task.log(event);
    }

    fn note(&mut self, part: u32, stage: Stage, detail: String) {
        self.shared.task.note(part, stage, detail);
    }

    fn mark_sent(&mut self, part: u32) {
        self.shared.task.mark_sent(part);
    }

    fn mark_refused(&mut self, part: u32, failure: &Failure) {
        self.shared.task.mark_refused(part, failure);
    }

    fn finish(&mut self, part: u32, result: PartResult, output: &BlobLease, is_free: bool) {
        self.shared.finish(part, result, output.clone(), is_free);
    }

    fn sync_journal(&mut self) {
        self.start(async |shared| {
            let synced = shared.task.sync().await;
            Completion::JournalSynced(synced.map_err(|error| Failure::internal(error.to_string())))
        });
    }

    fn sync_results(&mut self, mut outputs: Vec<BlobLease>) {
        outputs.sort_by_key(|output| output.blob().hash);
        outputs.dedup_by_key(|output| output.blob().hash);
        self.start(async move |SharedTask { context, task }| {
            let synced = blocking(move || {
                context.services.blobs.sync_all(&outputs)?;
                let synced = task.journal.sync();
                synced.map_err(|error| Failure::internal(error.to_string()))
            })
            .await;
            if let Err(error) = &synced {
                tracing::warn!(%error, "cannot sync results to disk; their hosts keep them");
            }
            Completion::ResultsSynced(synced)
        });
    }

    fn prepare(&mut self, spec: &AttemptSpec) {
        let on = spec.target.candidate.id;
        let grant = self.grant.take().filter(|grant| grant.on == on);
        self.start_for(spec, async move |shared, spec| {
            Completion::Prepared(spec.attempt_id(), shared.prepare(&spec, grant).await)
        });
    }

    fn order(
        &mut self,
        spec: &AttemptSpec,
        inputs: &mut RunInputs,
        plan: Plan,
        age_ms: Option<u64>,
    ) {
        let (order, origin) = self.shared.order(spec, inputs, plan.limit);
        let follower = Follower {
            order,
            origin,
            attempt: spec.attempt_id(),
            changed: Arc::clone(&self.changed),
        };
        self.shared.context.order(spec.id, follower, plan, age_ms);
    }

    fn view(&self, host: NodeId, run: RunId) -> Option<View<Arc<Delivery>>> {
        self.shared.context.view(host, run)
    }

    fn command(&mut self, host: NodeId, run: RunId, command: RunCommand) {
        tracing::debug!(part = run.part, %host, ?command, "steering a run");
        self.shared.context.command(host, run, command);
    }

    fn copy_checkpoint(&mut self, spec: &AttemptSpec, inputs: &RunInputs, is_needed: bool) {
        let fetched = Arc::clone(&inputs.fetched_checkpoint);
        self.start_for(spec, async move |shared, spec| {
            let stop = if is_needed {
                shared.copy_checkpoint(&spec, &fetched).await
            } else {
                shared.ask_for_checkpoint(&spec).await.map(|_| None)
            };
            Completion::CheckpointCopied(spec.attempt_id(), stop)
        });
    }

    fn is_sampled(&mut self, report: &TaskReport) -> Result<bool, Failure> {
        self.shared.is_sampled(report)
    }

    fn verify(&mut self, spec: &AttemptSpec, inputs: &RunInputs, receipt: &TaskReceipt) {
        inputs.on_delivered();
        let blobs = inputs.blobs.clone();
        let receipt = *receipt;
        self.start_for(spec, async move |shared, spec| {
            Completion::Verified(
                spec.attempt_id(),
                shared.verify(&spec, &blobs, &receipt).await,
            )
        });
    }

    fn fetch(&mut self, spec: &AttemptSpec, inputs: &RunInputs, source: &DeliveredOutput) {
        inputs.on_delivered();
        let source = source.clone();
        self.start_for(spec, async move |shared, spec| {
            Completion::Fetched(spec.attempt_id(), shared.fetch(&spec, source).await)
        });
    }

    fn store_failure(
        &mut self,
        spec: &AttemptSpec,
        code: u8,
        stderr: &str,
    ) -> Result<Stored<BlobLease>, Failure> {
        self.shared.store_failure(spec, code, stderr)
    }

    fn cancel(&mut self, attempt: AttemptId) {
        if let Some(effect) = self.in_progress.remove(&attempt) {
            effect.abort();
        }
    }

    fn report_forgery(&mut self, receipt: &TaskReceipt, found: Hash) {
        self.shared.report_forgery(receipt, found);
    }

    fn footprint(&self, report: &TaskReport, energy_mj: u64) -> Option<Footprint> {
        let grid = (report.host, report.intensity_mg_per_kwh);
        let payer = self.shared.task.submission().payer;
        self.shared
            .context
            .services
            .footprint(energy_mj, grid, &payer)
    }

    fn note_wait(&mut self, host: NodeId, wait_ms: u64) {
        if wait_ms > 0 {
            tracing::debug!(%host, wait_ms, "a job waited on a host that had offered a free slot");
        }
        let mut waits = self.shared.context.observed_waits.lock();
        waits.on_wait(host, wait_ms, monotonic());
    }

    fn count_lost(&mut self, host: NodeId, energy: RunEnergy) {
        self.shared.count_lost_attempt(host, energy);
    }
}
