//! The loop around a task's [`Driver`]. It feeds in surveys, ticks and completions.
//!
//! Start at [`drive`], which is the whole life of a task after the backlog. [`surveys`] finds
//! hosts, [`effects`] and [`payments`] do the driver's I/O, and [`progress`] informs clients.

pub(super) mod cache;
mod checkpoint;
mod deferral;
pub(super) mod edits;
mod effects;
mod extra_runs;
pub(super) mod inputs;
mod liars;
pub(super) mod links;
pub(super) mod outputs;
mod payments;
mod progress;
pub(super) mod proof;
mod surveys;

use std::time::Duration;

use futures::{FutureExt as _, StreamExt as _};
use mesh30k_ledger::types::Uftns;
use mesh30k_runtime::clock::monotonic;
use mesh30k_tasks_core::driver::Driver;
use mesh30k_tasks_core::record::Submission;
use mesh30k_tasks_core::retention::is_recent_failure;
use mesh30k_tasks_core::spec::secrets::Secrets;
use mesh30k_tasks_core::status::TaskState;
use mesh30k_types::failure::Failure;
use tokio::time::{Interval, MissedTickBehavior, interval};

use self::deferral::wait_for_clean_power;
use self::effects::{Completion, NodeEffects, Step};
use self::surveys::Surveys;
use super::backlog::{Admission, HeldTurn};
use super::shared_task::SharedTask;
use super::storage::retention::{keep_inputs_for_retry, provenance_of};
use super::storage::stored_task::StoredTask;
use super::submission::read_listings;
use crate::services::{blocking, now};

/// Interval at which pauses, stragglers and timeouts are checked, and results are synced.
const TICK: Duration = Duration::from_millis(100);
/// A tick that is this late means that the process was suspended.
const SUSPENSION_MIN: Duration = Duration::from_secs(10);

struct DriverLoop<'a> {
    shared: &'a SharedTask,
    task: &'a StoredTask,
    driver: Driver<'a, NodeEffects<'a>>,
    surveys: Surveys,
    /// `None` if the backlog has not started the task.
    turn: Option<HeldTurn>,
    ticks: Interval,
}

/// Runs a task until it has ended and is settled.
pub(super) async fn drive(shared: SharedTask, mut admission: Admission, turn: Option<HeldTurn>) {
    // A task that has ended before a restart skips this, and only pays what it still owes.
    let mut secrets = Ok(Secrets::default());
    if shared.task.record().state() == TaskState::Running {
        Box::pin(cache::take_results(&shared)).await;
        tokio::select! {
            biased;
            () = shared.task.cancelled() => {}
            () = wait_for_clean_power(&shared) => {}
        }
        secrets = shared.task.secrets().await;
    }

    let submission = shared.task.submission();
    let mut driver_loop = DriverLoop::new(&shared, &submission, secrets, turn);
    driver_loop.run_parts().await;
    shared.report_disagreement();

    // Paying may take long, so release the inputs first.
    shared.prune_log_spools();
    let stdin = shared.take_stdin().await;
    keep_files(&shared).await;
    drop(stdin);
    admission.inputs.clear();

    driver_loop.pay_up().await;
    shared.settle().await;
}

/// Protects the files that a retry, a conflict or a dependent task will need.
async fn keep_files(shared: &SharedTask) {
    let has_provenance = !provenance_of(&shared.task.record()).is_empty();
    if has_provenance || is_recent_failure(&shared.task.record(), now()) {
        let SharedTask { context, task } = shared.clone();
        let keep = move || keep_inputs_for_retry(&context.services.blobs, [&*task]);
        let submission = &shared.task.submission();
        read_listings(
            &shared.context,
            &submission.spec,
            submission.submitter,
            keep,
        )
        .await;
    }

    if let Some((dependency, tree)) = shared
        .task
        .as_dependency()
        .zip(shared.task.inherited_tree())
    {
        blocking(move || dependency.protect(&[], &[tree])).await;
    }
}

impl<'a> DriverLoop<'a> {
    fn new(
        shared: &'a SharedTask,
        submission: &'a Submission,
        secrets: Result<Secrets, Failure>,
        mut turn: Option<HeldTurn>,
    ) -> Self {
        let grant = turn.as_mut().and_then(|turn| turn.grant.take());
        let effects = NodeEffects::new(shared, grant);
        let mut ticks = interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self {
            shared,
            task: &shared.task,
            driver: Driver::new(submission, secrets, shared.context.services.kind(), effects),
            surveys: Surveys::First,
            turn,
            ticks,
        }
    }

    /// Returns once the task has ended.
    async fn run_parts(&mut self) {
        if self.driver.is_working() {
            self.begin();
        }
        self.advance();
        while !self.driver.has_ended() {
            self.take_inputs().await;
            self.advance();
        }

        self.task.set_live_runs(self.driver.live_runs());
        self.turn = self.turn.take().and_then(HeldTurn::keep_if_paid);
        let state = self.task.record().state();
        tracing::info!(%state, "task ended");
    }

    /// Returns once each tab of an ended task is paid or was given up.
    async fn pay_up(&mut self) {
        while !self.driver.is_paid_up() {
            self.take_inputs().await;
            self.advance();
            self.task.set_reason(self.driver.payment_delay());
        }
        self.publish_commitment(Uftns::ZERO);
    }

    /// Waits for an input, and gives the driver all that have arrived.
    async fn take_inputs(&mut self) {
        tokio::select! {
            biased;
            () = self.task.cancelled(), if self.driver.is_working() => {}
            due = self.ticks.tick() => {
                self.on_tick(due.elapsed());
                // Otherwise, ticks that take longer than their interval would starve the steps.
                self.ticks.reset();
            }
            () = self.driver.effects.changed.added() => {}
            Some(step) = self.driver.effects.steps.next() => self.on_step(step),
        }

        // Results arrive in batches. Placing their successors together lets those share a sync and
        // a request.
        for attempt in self.driver.effects.changed.take() {
            self.driver.on_completion(Completion::Changed(attempt));
        }
        while let Some(Some(step)) = self.driver.effects.steps.next().now_or_never() {
            self.on_step(step);
        }
    }

    /// Lets the driver act on the inputs that it has received.
    fn advance(&mut self) {
        if self.driver.is_working() {
            self.place_parts();
        }
        self.driver.advance();
        self.publish_commitment(self.driver.commitment());
    }

    fn place_parts(&mut self) {
        if let Some(obstacle) = self.disk_obstacle() {
            self.driver.dispatcher.on_wake(monotonic());
            return self
                .task
                .set_reason(Some(format!("waiting for space on this node: {obstacle}")));
        }
        self.driver.act();
        if self.driver.is_working() {
            let progress = self.driver.check_progress();
            self.show(progress);
        }
    }

    /// Tells the node's other tasks how much of the payer's balance this task may need.
    fn publish_commitment(&self, amount: Uftns) {
        let submission = self.task.submission();
        let commitments = &self.shared.context.commitments;
        commitments.set(submission.payer, submission.spec.id, amount);
    }

    fn on_tick(&mut self, delay: Duration) {
        if delay > SUSPENSION_MIN {
            self.driver.dispatcher.on_wake(monotonic());
        }
        self.driver.on_tick();
        self.shared.prune_log_spools();
        self.task.set_live_runs(self.driver.live_runs());
        if self.driver.is_working() {
            self.report_start(false);
            self.survey_if_due();
        }
    }

    fn on_step(&mut self, step: Step) {
        match step {
            Step::Surveyed(survey) => self.on_survey(survey),
            Step::Completed(completion) => {
                if let Completion::Fetched((part, _), Ok(_))
                | Completion::Verified((part, _), Ok(_)) = &*completion
                    && self.driver.is_working()
                    && self.driver.is_open(*part)
                {
                    self.report_start(true);
                }
                self.driver.on_completion(*completion);
            }
            Step::Cancelled => {}
        }
    }
}
