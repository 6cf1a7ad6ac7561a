//! Takes one run of a gang through the barrier: waits until it is ready, sends the start time, and records the start.
//!
//! This happens beside the ordinary polls of the run, which notice a failure or a silent host.

use std::convert::Infallible;
use std::pin::pin;
use std::time::Duration;

use mesh30k_tasks_core::group::PartStart;
use mesh30k_tasks_core::record::{Event, TaskRecord};
use mesh30k_types::failure::{Failure, FailureCode};
use mesh30k_types::time::MeshTimeUs;
use tokio::time::sleep;

use super::attempt::Attempt;
use super::context::CallError;
use super::remote_run::{AttemptError, CALL_TIMEOUT, POLL_PAUSE};
use crate::wire::{RunKey, Started, TaskAnswer, TaskCall};

/// The start time is sent again if it is not confirmed within this time.
const START_AT_TIMEOUT: Duration = Duration::from_secs(1);
/// The shortest interval between two polls for readiness or for the start.
const ASK_PAUSE: Duration = Duration::from_millis(200);
/// A ready run is asked again at this interval, and is no longer ready if its host misses the timeout.
const CONFIRM_EVERY: Duration = Duration::from_millis(500);
const READY_TIMEOUT: Duration = Duration::from_secs(3);

impl Attempt {
    /// Awaits `run`, which follows the run to its end. Meanwhile, takes a gang's run through the barrier.
    pub(super) async fn with_barrier<T>(
        &self,
        run: impl Future<Output = Result<T, AttemptError>>,
    ) -> Result<T, AttemptError> {
        let task = &self.funding.task;
        let mut run = pin!(run);
        if !task.submission.spec.options.together || task.record().start_of(self.id.part).is_some() {
            return run.await;
        }
        let outcome = tokio::select! {
            biased;
            outcome = &mut run => outcome,
            passed = Box::pin(self.pass_barrier()) => {
                passed?;
                return run.await;
            }
        };
        // The result of a short run may overtake the report of its start.
        let is_scheduled = task.record().start_at().is_some();
        if is_scheduled && let Err(error) = Box::pin(self.record_start()).await {
            tracing::debug!(part = self.id.part, %error, "the host has reported no start");
        }
        outcome
    }

    async fn pass_barrier(&self) -> Result<(), CallError> {
        let task = &self.funding.task;
        let start_at = tokio::select! {
            biased;
            start_at = task.wait_for(TaskRecord::start_at) => start_at,
            never = self.watch_readiness() => match never {},
        };
        let synced = task.sync().await;
        synced.map_err(|error| Failure::internal(format!("cannot store the start time: {error}")))?;
        let sent = loop {
            match self.send_start_time(start_at).await {
                Err(error) if is_transient(&error) => sleep(POLL_PAUSE).await,
                sent => break sent,
            }
        };
        loop {
            match self.record_start().await {
                Ok(true) => return Ok(()),
                // A run that has refused its start time would wait for ever.
                Ok(false) if sent.is_err() => return sent,
                Ok(false) | Err(_) => sleep(ASK_PAUSE).await,
            }
        }
    }

    /// Keeps asking, so that a run that is lost, frozen or asleep no longer counts towards the minimum.
    async fn watch_readiness(&self) -> Infallible {
        loop {
            let is_ready = self.is_ready().await;
            self.state.set_ready(is_ready);
            sleep(if is_ready { CONFIRM_EVERY } else { ASK_PAUSE }).await;
        }
    }

    async fn is_ready(&self) -> bool {
        let context = &self.funding.context;
        if self.target.candidate.is_local {
            return matches!(context.executor.await_ready(self.own_key()).await, Ok(true));
        }
        let answer = context.poll(self.target.candidate.id.host, &TaskCall::AwaitReady(self.id), READY_TIMEOUT).await;
        matches!(answer, Ok(TaskAnswer::Ready))
    }

    /// This call does not wait for a turn behind the long polls.
    async fn send_start_time(&self, at: MeshTimeUs) -> Result<(), CallError> {
        let context = &self.funding.context;
        if self.target.candidate.is_local {
            return Ok(context.executor.start_at(self.own_key(), at)?);
        }
        let call = TaskCall::StartAt { run: self.id, at };
        match context.call(self.target.candidate.id.host, &call, START_AT_TIMEOUT).await? {
            TaskAnswer::Ready => Ok(()),
            _ => Err(CallError::unexpected_answer()),
        }
    }

    /// Waits briefly for the start, and returns whether the host has reported it.
    async fn record_start(&self) -> Result<bool, CallError> {
        let context = &self.funding.context;
        let started = if self.target.candidate.is_local {
            context.executor.await_start(self.own_key()).await?
        } else {
            match context.poll(self.target.candidate.id.host, &TaskCall::AwaitStart(self.id), CALL_TIMEOUT).await? {
                TaskAnswer::Started(started) => Some(started),
                TaskAnswer::NotYet => None,
                _ => return Err(CallError::unexpected_answer()),
            }
        };
        let Some(Started { error_us, clock_bound_us }) = started else { return Ok(false) };
        self.funding.task.log(Event::PartStarted { part: self.id.part, start: PartStart { error_us, clock_bound_us } });
        Ok(true)
    }

    fn own_key(&self) -> RunKey {
        (self.funding.task.submission.requester, self.id)
    }
}

const fn is_transient(error: &CallError) -> bool {
    matches!(error, CallError::Unreachable(_) | CallError::Refused(Failure { code: FailureCode::Busy, .. }))
}
