//! The loop around a task's [`Driver`]. It feeds in surveys, ticks and outcomes, and settles the
//! task afterwards.

mod effects;
mod progress;
mod surveys;

use std::time::Duration;

use futures::{FutureExt as _, StreamExt as _};
use mesh30k_runtime::clock::monotonic;
use mesh30k_tasks_core::driver::Driver;
use mesh30k_tasks_core::record::{Event, Submission};
use mesh30k_tasks_core::retention::is_recent_failure;
use mesh30k_tasks_core::secrets::Secrets;
use mesh30k_tasks_core::status::TaskState;
use mesh30k_types::failure::Failure;
use tokio::time::{MissedTickBehavior, interval};

use self::effects::{NodeEffects, Step};
use self::surveys::Surveys;
use super::backlog::{Admission, HeldTurn};
use super::deferral::wait_for_clean_power;
use super::funding::Funding;
use super::resume::take_cached_results;
use super::retention::keep_inputs_for_retry;
use super::stored_task::StoredTask;
use super::submission::read_listings;
use crate::services::{blocking, now};

/// Interval at which pauses, stragglers and timeouts are checked, and results are synced.
const TICK: Duration = Duration::from_millis(100);
/// A tick that is this late means that the process was suspended.
const SUSPENSION_MIN: Duration = Duration::from_secs(10);

struct DriverLoop<'a> {
    funding: &'a Funding,
    task: &'a StoredTask,
    driver: Driver<'a, NodeEffects<'a>>,
    surveys: Surveys,
    /// `None` if the backlog has not started the task.
    turn: Option<&'a mut HeldTurn>,
}

/// Runs a task until it has ended and is settled.
pub(super) async fn drive(funding: Funding, mut admission: Admission, mut turn: Option<HeldTurn>) {
    if funding.task.record().state() == TaskState::Running {
        let cached = funding.clone();
        blocking(move || take_cached_results(&cached)).await;
        tokio::select! {
            biased;
            () = funding.task.cancelled() => {}
            () = wait_for_clean_power(&funding) => {}
        }
        let secrets = funding.task.secrets().await;
        let submission = funding.task.submission();
        let (state, failure) = DriverLoop::new(&funding, &submission, secrets, turn.as_mut())
            .run()
            .await;
        funding.task.attempts.clear();
        turn = turn.and_then(HeldTurn::keep_if_paid);
        tracing::info!(%state, reason = failure.as_ref().map(tracing::field::display), "task ended");
        funding.task.log(Event::Ended { state, failure });
    }
    if is_recent_failure(&funding.task.record(), now()) {
        let Funding { context, task } = funding.clone();
        let keep = move || keep_inputs_for_retry(&context.services.blobs, [&*task]);
        let submission = &funding.task.submission();
        read_listings(
            &funding.context,
            &submission.spec,
            submission.submitter,
            keep,
        )
        .await;
    }
    if let Some((dependency, tree)) = funding
        .task
        .as_dependency()
        .zip(funding.task.inherited_tree())
    {
        blocking(move || dependency.protect(&[], &[tree])).await;
    }
    admission.inputs.clear();
    funding.settle().await;
    drop(turn);
}

impl<'a> DriverLoop<'a> {
    fn new(
        funding: &'a Funding,
        submission: &'a Submission,
        secrets: Result<Secrets, Failure>,
        mut turn: Option<&'a mut HeldTurn>,
    ) -> Self {
        let task = &*funding.task;
        let effects = NodeEffects::new(funding, turn.as_mut().and_then(|turn| turn.grant.take()));
        let driver = Driver::new(
            submission,
            secrets,
            funding.context.services.kind(),
            effects,
        );
        Self {
            funding,
            task,
            driver,
            surveys: Surveys::First,
            turn,
        }
    }

    /// Returns how the task has ended, once its results are on disk.
    async fn run(mut self) -> (TaskState, Option<Failure>) {
        if self.driver.is_working() {
            self.begin();
        }
        let mut ticks = interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            self.advance();
            if let Some(ending) = self.driver.conclude() {
                self.driver.effects.sync_last_results().await;
                return ending;
            }
            tokio::select! {
                biased;
                () = self.task.cancelled(), if self.driver.is_working() => {}
                due = ticks.tick() => {
                    self.on_tick(due.elapsed());
                    // Otherwise, ticks that take longer than their interval would starve the steps.
                    ticks.reset();
                }
                Some(step) = self.driver.effects.steps.next() => self.on_step(step),
            }
            // Results arrive in batches. Placing their successors together lets those share a sync
            // and a request.
            while let Some(Some(step)) = self.driver.effects.steps.next().now_or_never() {
                self.on_step(step);
            }
        }
    }

    fn advance(&mut self) {
        self.driver.check_end();
        if !self.driver.is_working() {
            return;
        }
        if let Some(obstacle) = self.disk_obstacle() {
            self.driver.dispatcher.on_wake(monotonic());
            return self
                .task
                .set_reason(Some(format!("waiting for space on this node: {obstacle}")));
        }
        self.driver.act();
        let progress = self.driver.check_progress();
        self.show(progress);
    }

    fn on_tick(&mut self, delay: Duration) {
        if delay > SUSPENSION_MIN {
            self.driver.dispatcher.on_wake(monotonic());
        }
        self.driver.on_tick();
        self.driver.effects.sync_results();
        if self.driver.is_working() {
            self.report_start(false);
            self.survey_if_due();
        }
    }

    fn on_step(&mut self, step: Step) {
        match step {
            Step::Surveyed(survey) => self.on_survey(survey),
            Step::Synced => self.driver.effects.on_synced(),
            Step::Attempted((part, on), outcome) => {
                if outcome.is_ok() && self.driver.is_working() && self.driver.is_open(part) {
                    self.report_start(true);
                }
                self.driver.on_attempt_ended((part, on), outcome);
                self.driver.effects.forget((part, on));
            }
            Step::Paid(part, on, outcome) => self.driver.on_payment_ended(part, on, outcome),
        }
    }
}
