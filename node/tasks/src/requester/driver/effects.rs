//! The effects of a driver in a node. Attempts, payments and syncs are futures, which end as
//! [`Step`]s.

use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};

use futures::future::{AbortHandle, BoxFuture, FutureExt as _, abortable};
use futures::stream::{FuturesUnordered, StreamExt as _};
use mesh30k_ledger::types::{AgentId, NodeId, TimeMs};
use mesh30k_runtime::clock::{monotonic, monotonic_us};
use mesh30k_tasks_core::driver::{
    AttemptError, AttemptId, AttemptSpec, Effects, Interruption, Observation,
};
use mesh30k_tasks_core::order::RunId;
use mesh30k_tasks_core::recent_failures::RecentFailures;
use mesh30k_tasks_core::record::{Accepted, Event, TaskRecord};
use mesh30k_tasks_core::schedule::CandidateId;
use mesh30k_tasks_core::status::{PartResult, Stage};
use mesh30k_types::failure::Failure;
use mesh30k_types::time::MeshTimeUs;

use crate::requester::attempt::{Attempt, FreeRun, Obtained, UnpaidRun};
use crate::requester::backlog::HeldReservation;
use crate::requester::funding::Funding;
use crate::requester::payment::Payment;
use crate::requester::survey::Survey;
use crate::requester::unsynced::UnsyncedResults;
use crate::services::now;

/// Something that the driver was waiting for.
pub(super) enum Step {
    Surveyed(Survey),
    Attempted(AttemptId, Result<Obtained, AttemptError>),
    Paid(u32, Option<CandidateId>, Result<(), Failure>),
    Synced,
}

pub(super) struct NodeEffects<'a> {
    pub(super) steps: FuturesUnordered<BoxFuture<'static, Step>>,
    funding: &'a Funding,
    /// The resources that a host holds for the first attempt.
    grant: Option<HeldReservation>,
    aborts: BTreeMap<AttemptId, AbortHandle>,
    unsynced: UnsyncedResults,
    is_syncing: bool,
}

impl<'a> NodeEffects<'a> {
    pub(super) fn new(funding: &'a Funding, grant: Option<HeldReservation>) -> Self {
        Self {
            steps: FuturesUnordered::new(),
            funding,
            grant,
            aborts: BTreeMap::new(),
            unsynced: UnsyncedResults::default(),
            is_syncing: false,
        }
    }

    /// Forgets an attempt whose outcome the driver has handled.
    pub(super) fn forget(&mut self, attempt: AttemptId) {
        self.aborts.remove(&attempt);
        self.funding.task.attempts.remove(attempt);
    }

    /// Starts to sync the new results, unless a sync is in progress.
    pub(super) fn sync_results(&mut self) {
        if !self.is_syncing && !self.unsynced.is_empty() {
            self.is_syncing = true;
            let commit = std::mem::take(&mut self.unsynced).commit(self.funding.clone());
            self.steps.push(commit.map(|()| Step::Synced).boxed());
        }
    }

    pub(super) const fn on_synced(&mut self) {
        self.is_syncing = false;
    }

    /// Waits until all results are synced. Dropping a sync in progress would release its runs too
    /// early.
    pub(super) async fn sync_last_results(&mut self) {
        while self.is_syncing {
            if matches!(self.steps.next().await, Some(Step::Synced) | None) {
                self.on_synced();
            }
        }
        std::mem::take(&mut self.unsynced)
            .commit(self.funding.clone())
            .await;
    }
}

impl Effects for NodeEffects<'_> {
    type FreeRun = FreeRun;
    type UnpaidRun = UnpaidRun;

    fn now(&self) -> TimeMs {
        monotonic()
    }

    fn system_time(&self) -> TimeMs {
        now()
    }

    fn mesh_time(&self) -> MeshTimeUs {
        self.funding.context.services.mesh.now()
    }

    fn last_sync_ms(&self) -> u64 {
        self.funding.task.last_sync_ms()
    }

    fn random(&mut self) -> u64 {
        // Jitter only has to differ between nodes.
        getrandom::u64().unwrap_or_else(|_| monotonic_us())
    }

    fn name_of(&self, node: NodeId) -> String {
        self.funding.context.name_of(node)
    }

    fn freeze_of(&self, agent: Option<AgentId>) -> Option<Failure> {
        self.funding.context.executor.kill_switch.freeze_of(agent)
    }

    fn recent_failures(&self) -> impl DerefMut<Target = RecentFailures> {
        self.funding.context.recent_failures()
    }

    fn record(&self) -> impl Deref<Target = TaskRecord> {
        self.funding.task.record()
    }

    fn log(&mut self, event: Event) {
        self.funding.task.log(event);
    }

    fn note(&mut self, part: u32, stage: Stage, detail: String) {
        self.funding.task.note(part, stage, detail);
    }

    fn mark_refused(&mut self, part: u32, failure: &Failure) {
        self.funding.task.mark_refused(part, failure);
    }

    fn start(&mut self, spec: AttemptSpec) {
        let on = spec.target.candidate.id;
        let id = (spec.id.part, on);
        let state = self.funding.task.attempts.add(id);
        let grant = self.grant.take().filter(|grant| grant.on == on);
        let attempt = Attempt {
            funding: self.funding.clone(),
            spec,
            grant,
            state,
        };
        let (attempt, abort) = abortable(attempt.run());
        let step = attempt
            .map(move |outcome| Step::Attempted(id, outcome.unwrap_or(Err(AttemptError::Aborted))));
        self.steps.push(step.boxed());
        self.aborts.insert(id, abort);
    }

    fn observe(&self, attempt: AttemptId) -> Observation {
        self.funding
            .task
            .attempts
            .get(attempt)
            .map(|state| state.observe())
            .unwrap_or_default()
    }

    fn interrupt(&mut self, attempt: AttemptId, how: Interruption) {
        let Some((state, abort)) = self
            .funding
            .task
            .attempts
            .get(attempt)
            .zip(self.aborts.get(&attempt))
        else {
            return;
        };
        match how {
            Interruption::Withdraw => state.withdrawal.notify_one(),
            Interruption::Stop => state.stop.cancel(),
            Interruption::Abort => abort.abort(),
        }
    }

    fn count_lost(&mut self, (part, on): AttemptId) {
        if let Some(state) = self.funding.task.attempts.get((part, on)) {
            self.funding.count_lost_attempt(on.host, &state);
        }
    }

    fn release(&mut self, host: NodeId, id: RunId) {
        self.funding.context.release(host, id);
    }

    fn finish(&mut self, part: u32, result: PartResult, FreeRun { output, run }: FreeRun) {
        self.funding.finish(part, result, output.clone());
        self.unsynced.add(output, run);
    }

    fn pay(&mut self, part: u32, unpaid: Option<(CandidateId, Box<Accepted>, UnpaidRun)>) {
        let (on, obtained) = unpaid
            .map(|(on, execution, run)| (on, (execution, run)))
            .unzip();
        let payment = Payment {
            funding: self.funding.clone(),
            part,
        };
        self.steps
            .push(async move { Step::Paid(part, on, payment.complete(obtained).await) }.boxed());
    }
}
