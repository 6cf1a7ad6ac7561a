//! The loop that runs a task: it places parts, hedges stragglers, and ends and settles the task.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::{AbortHandle, Abortable, BoxFuture, FutureExt as _};
use futures::stream::{FuturesUnordered, StreamExt as _};
use mesh30k_blobs::Lease;
use mesh30k_ledger::types::{NodeId, SpanMs, TimeMs};
use mesh30k_membership_core::registry::{Breadth, Shortage};
use mesh30k_runtime::clock::monotonic;
use mesh30k_tasks_core::order::{AgentCall, Work};
use mesh30k_tasks_core::record::{Event, PartState};
use mesh30k_tasks_core::retries::{Penalty, Retries};
use mesh30k_tasks_core::schedule::{CandidateId, Placement, Scheduler};
use mesh30k_tasks_core::stall::Stalls;
use mesh30k_tasks_core::status::{Stage, TaskState};
use mesh30k_tasks_core::sybil::CANDIDATES_MAX;
use mesh30k_types::failure::{Failure, FailureCode, Retry};
use tokio::time::sleep;

use super::attempt::{Attempt, Obtained};
use super::context::CallError;
use super::deferral::wait_for_clean_power;
use super::funding::Funding;
use super::payment::Payment;
use super::remote_run::AttemptError;
use super::survey::{Survey, Surveyor, Target};
use crate::services::now;

/// Interval at which pauses, stragglers and timeouts are checked.
const TICK: Duration = Duration::from_millis(100);
/// Time between two surveys while there are candidates, and while there are none.
const SURVEY_EVERY: Duration = Duration::from_secs(2);
const SURVEY_AGAIN: Duration = Duration::from_millis(250);
/// A task fails if no candidate has been available for this long.
const PATIENCE_MS: u64 = 30_000;
/// Clients are told why a task waits once it has waited for this long.
const QUIET_MS: u64 = 1_000;
/// Maximum number of parts that are running or being paid.
const ACTIVE_MAX: usize = 256;
/// Maximum number of waiting parts that are considered when the first ones cannot be placed.
const LOOKAHEAD: usize = 16;

/// Something that the driver was waiting for.
enum Step {
    Surveyed(Survey),
    /// An attempt ended. The result is `None` if the driver stopped it.
    Attempted(u32, CandidateId, Option<Result<Obtained, AttemptError>>),
    /// A part's payment ended. The candidate is unknown after a restart. The error is the reason why the task fails.
    Completed(u32, Option<CandidateId>, Result<(), Failure>),
}

struct Running {
    started: TimeMs,
    stop: AbortHandle,
    /// True once the attempt verifies a receipt. It then runs to its end, so that a hedge does not hide a lie.
    is_verifying: Arc<AtomicBool>,
}

impl Running {
    fn is_verifying(&self) -> bool {
        self.is_verifying.load(Ordering::Relaxed)
    }
}

/// Runs one task.
pub(super) struct Driver {
    funding: Funding,
    /// Keeps the task's inputs in the blob store.
    _inputs: Vec<Lease>,
    steps: FuturesUnordered<BoxFuture<'static, Step>>,
    scheduler: Scheduler,
    survey: Option<Survey>,
    retries: Retries,
    stalls: Stalls,
    attempts: BTreeMap<(u32, CandidateId), Running>,
    completing: BTreeSet<u32>,
    /// The most fuel that a part has used so far.
    fuel_seen: u64,
    /// When a candidate last worked on a part or was merely busy.
    progressed: TimeMs,
}

impl Driver {
    pub(super) fn new(funding: Funding, inputs: Vec<Lease>) -> Self {
        let options = &funding.task.submission.spec.options;
        Self {
            scheduler: Scheduler::new(options.prefer).with_deadline(options.within_ms.is_some()),
            funding,
            _inputs: inputs,
            steps: FuturesUnordered::new(),
            survey: None,
            retries: Retries::default(),
            stalls: Stalls::default(),
            attempts: BTreeMap::new(),
            completing: BTreeSet::new(),
            fuel_seen: 0,
            progressed: monotonic(),
        }
    }

    /// Runs the task until it has ended and is settled.
    pub(super) async fn run(mut self) {
        let funding = self.funding.clone();
        if funding.task.record().state() == TaskState::Running {
            let (state, failure) = self.work().await;
            self.attempts.values().for_each(|running| running.stop.abort());
            // An accepted execution is paid even if the task is cancelled, because its host has delivered.
            while !self.completing.is_empty() || !self.attempts.is_empty() {
                match self.steps.next().await {
                    Some(Step::Completed(part, ..)) => _ = self.completing.remove(&part),
                    Some(Step::Attempted(part, on, _)) => _ = self.attempts.remove(&(part, on)),
                    Some(Step::Surveyed(_)) => {}
                    None => break,
                }
            }
            tracing::info!(%state, reason = failure.as_ref().map(tracing::field::display), "task ended");
            funding.task.log(Event::Ended { state, failure });
        }
        drop(self);
        funding.settle().await;
    }

    async fn work(&mut self) -> (TaskState, Option<Failure>) {
        let task = Arc::clone(&self.funding.task);
        self.resume();
        tokio::select! {
            biased;
            () = task.cancelled() => return (TaskState::Cancelled, None),
            () = wait_for_clean_power(&self.funding) => self.progressed = monotonic(),
        }
        self.start_survey(None, Breadth::Narrow);
        while task.record().parts_left() > 0
            || !self.completing.is_empty()
            || self.attempts.values().any(Running::is_verifying)
        {
            self.place_waiting_parts();
            self.hedge();
            let outcome = tokio::select! {
                biased;
                () = task.cancelled() => return (TaskState::Cancelled, None),
                Some(step) = self.steps.next() => self.on_step(step),
                () = sleep(TICK) => Ok(()),
            };
            if let Err(failure) = outcome.and_then(|()| self.check_progress()) {
                return (TaskState::Failed, Some(failure));
            }
        }
        (TaskState::Done, None)
    }

    /// Continues the payments that a restart interrupted, and takes unchanged parts from the cache.
    fn resume(&mut self) {
        let context = Arc::clone(&self.funding.context);
        let task = Arc::clone(&self.funding.task);
        let states = task.record().parts().to_vec();
        let options = &task.submission.spec.options;
        for (part, state) in (0..).zip(states) {
            match state {
                PartState::Accepted { .. } | PartState::Paid { .. } => self.complete(part, None),
                PartState::Waiting { .. } if !options.no_cache => {
                    let verify = task.submission.verify();
                    let cached = task.submission.job(part).and_then(|job| context.memory.recall(&job.hash(), verify));
                    let stored = cached.and_then(|result| {
                        Some((context.services.blobs.get(context.services.me(), &result.output)?, result))
                    });
                    if let Some((output, result)) = stored {
                        task.outputs().insert(part, output);
                        task.log(Event::Finished { part, result });
                    }
                }
                PartState::Waiting { .. } | PartState::Done(_) => {}
            }
        }
    }

    fn on_step(&mut self, step: Step) -> Result<(), Failure> {
        match step {
            Step::Surveyed(survey) => {
                self.scheduler.set_candidates(survey.targets.iter().map(|target| target.candidate).collect());
                let is_first = self.survey.is_none();
                let delay = if survey.targets.is_empty() || is_first { SURVEY_AGAIN } else { SURVEY_EVERY };
                self.start_survey(Some(delay), self.next_breadth(&survey));
                self.survey = Some(survey);
            }
            Step::Attempted(part, on, outcome) => {
                self.scheduler.on_ended(on);
                let started = self.attempts.remove(&(part, on)).map_or_else(monotonic, |running| running.started);
                match outcome.filter(|_| {
                    !self.completing.contains(&part) && self.funding.task.record().waiting().contains(&part)
                }) {
                    Some(Ok(obtained)) => self.on_obtained(part, on, obtained, started),
                    Some(Err(error)) => return self.on_failed(part, on, error),
                    None => {}
                }
            }
            Step::Completed(part, on, outcome) => {
                self.completing.remove(&part);
                outcome?;
                if let Some(on) = on.filter(|_| self.funding.task.record().waiting().contains(&part)) {
                    let failure =
                        Failure::failed(format!("node {} delivered a result that could not be used", on.host));
                    if self.funding.task.is_at_most_once() {
                        return Err(failure);
                    }
                    return self.retries.on_failure(part, on, Penalty::Failed, failure);
                }
            }
        }
        Ok(())
    }

    fn on_obtained(&mut self, part: u32, on: CandidateId, obtained: Obtained, started: TimeMs) {
        let (fuel, wall_us) = match &obtained {
            Obtained::Free(result, _) => result.run.map_or((0, 0), |run| (run.fuel, run.wall_us)),
            Obtained::Payable { execution, .. } => (execution.receipt.report.fuel, execution.receipt.report.wall_us),
        };
        let total_ms = monotonic().since_ms(started);
        self.stalls.on_result(on);
        self.retries.report_result(part, on, &mut self.funding.context.recent_failures(), monotonic());
        self.scheduler.on_result(on, (wall_us / 1_000).min(total_ms), total_ms);
        self.fuel_seen = self.fuel_seen.max(fuel);
        self.progressed = monotonic();
        let losers = self.attempts.iter().filter(|((of, _), running)| *of == part && !running.is_verifying());
        losers.for_each(|(_, running)| running.stop.abort());
        self.complete(part, Some((on, obtained)));
    }

    fn on_failed(&mut self, part: u32, on: CandidateId, error: AttemptError) -> Result<(), Failure> {
        let has_not_started = error.has_not_started();
        let (penalty, failure) = match error {
            AttemptError::Fatal(failure) => return Err(failure),
            AttemptError::Funding(failure) => (Penalty::of_funding(failure.code), failure),
            AttemptError::Lie => {
                (Penalty::Declined, Failure::failed(format!("node {} signed a false receipt", on.host)))
            }
            AttemptError::Call(error) => self.judge(on, error)?,
        };
        match self.funding.task.is_at_most_once() {
            true if has_not_started => self.funding.task.mark_refused(part, &failure),
            true => return Err(failure),
            false if self.retries.last() == Some(&failure) => {}
            false => self.funding.task.note(part, Stage::Retried, failure.to_string()),
        }
        if penalty == Penalty::Transient {
            self.scheduler.on_refused(on, monotonic());
        } else {
            self.progressed = monotonic();
        }
        self.retries.on_failure(part, on, penalty, failure)
    }

    /// Decides what a candidate's refusal costs it. The error is the reason why the whole task fails.
    fn judge(&mut self, on: CandidateId, error: CallError) -> Result<(Penalty, Failure), Failure> {
        let is_own = on.host == self.funding.task.submission.requester;
        // Any host could claim anything about a job. An attached agent is the only source of its own answers.
        let is_believed = is_own || on.agent.is_some();
        let failure = match error {
            CallError::Refused(failure)
                if is_own && matches!(failure.code, FailureCode::Invalid | FailureCode::Blocked) =>
            {
                return Err(failure);
            }
            error => error.into_failure(on.host),
        };
        let penalty = match failure.code {
            FailureCode::Invalid | FailureCode::Blocked if is_believed => return Err(failure),
            FailureCode::Declined | FailureCode::Exited => Penalty::Declined,
            // The next survey leaves the candidate out if this node sees the same freeze or denial.
            FailureCode::Frozen | FailureCode::Forbidden => Penalty::Transient,
            code if code.retry() == Retry::Later => Penalty::Transient,
            _ => Penalty::Failed,
        };
        let may_stall = is_believed || self.funding.context.services.is_private();
        if penalty == Penalty::Transient && !may_stall && self.stalls.on_refused(on, monotonic()) {
            return Ok((Penalty::Declined, failure));
        }
        if failure.code == FailureCode::Busy {
            self.progressed = monotonic();
        }
        Ok((penalty, failure))
    }

    /// Fails if the task has timed out or cannot continue. Otherwise tells clients what it is waiting for.
    fn check_progress(&mut self) -> Result<(), Failure> {
        let task = &self.funding.task;
        let (elapsed_ms, next) = {
            let record = task.record();
            (now().since_ms(record.started()), record.waiting().first().copied())
        };
        if let Some(timeout_ms) = task.submission.spec.options.timeout_ms.filter(|timeout_ms| elapsed_ms > *timeout_ms)
        {
            return Err(Failure::timed_out(format!(
                "the task did not finish within its timeout of {}",
                SpanMs(timeout_ms)
            )));
        }
        let (Some(survey), Some(part)) = (&self.survey, next) else { return Ok(()) };
        let at = monotonic();
        if self.attempts.values().any(|running| at.since_ms(running.started) > QUIET_MS) || !self.completing.is_empty()
        {
            self.progressed = at;
        }
        let obstacle = survey.obstacle.as_ref().filter(|_| survey.targets.is_empty());
        let reason = || {
            obstacle
                .or(self.retries.last())
                .cloned()
                .unwrap_or_else(|| Failure::unavailable("no node that the task may use can run it"))
        };
        let is_idle = self.attempts.is_empty() && self.completing.is_empty();
        let is_exhausted = match survey.targets.as_slice() {
            [] => survey.is_forbidden,
            _ => !survey.is_partial && survey.wider().is_none() && self.have_all_failed(survey, part),
        };
        let waited_ms = at.since_ms(self.progressed);
        if is_idle && (is_exhausted || waited_ms > PATIENCE_MS) {
            return Err(reason());
        }
        if self.completing.is_empty() {
            task.set_reason(
                (waited_ms > QUIET_MS)
                    .then(|| format!("waiting for a host: {}", reason()))
                    .or_else(|| self.compiling(at)),
            );
        }
        Ok(())
    }

    fn have_all_failed(&self, survey: &Survey, part: u32) -> bool {
        survey.targets.iter().all(|target| !self.retries.allows(part, target.candidate.id))
    }

    /// Returns the breadth of the survey after `survey`. It is wider if a part has no host and more candidates may help.
    fn next_breadth(&self, survey: &Survey) -> Breadth {
        let Some(breadth) = survey.breadth else { return Breadth::Narrow };
        let unplaced = self.funding.task.record().waiting().iter().copied().find(|part| !self.is_active(*part));
        let is_short = self.attempts.is_empty() || survey.targets.len() < CANDIDATES_MAX;
        let is_late = monotonic().since_ms(self.progressed) > PATIENCE_MS / 2;
        breadth.after(match unplaced {
            _ if self.survey.is_none() => return breadth,
            _ if survey.targets.is_empty() && !is_late => Shortage::Capacity,
            None => Shortage::None,
            Some(part) if self.have_all_failed(survey, part) => Shortage::Hosts,
            Some(_) if is_short => Shortage::Capacity,
            Some(_) => return breadth,
        })
    }

    /// Explains the delay if the task's first parts wait for a host that has not compiled the module yet.
    fn compiling(&self, at: TimeMs) -> Option<String> {
        let cold = self.scheduler.candidates().iter().filter(|candidate| candidate.compile_bytes > 0);
        let mut waiting = self.attempts.iter().filter(|(_, running)| at.since_ms(running.started) > QUIET_MS);
        let is_compiling = waiting.any(|((_, on), _)| cold.clone().any(|candidate| candidate.id == *on));
        (is_compiling && self.fuel_seen == 0).then(|| "compiling the module; each host does this only once".to_owned())
    }

    fn place_waiting_parts(&mut self) {
        while self.attempts.len() + self.completing.len() < ACTIVE_MAX {
            let (backlog, parts) = {
                let record = self.funding.task.record();
                let unplaced = record.waiting().iter().copied().filter(|part| !self.is_active(*part));
                let placed = |part: u32| match record.parts().get(part as usize) {
                    Some(PartState::Waiting { placed }) => *placed,
                    _ => None,
                };
                let parts: Vec<_> = unplaced.take(LOOKAHEAD).map(|part| (part, placed(part))).collect();
                (record.waiting().len().saturating_sub(self.attempts.len() + 1), parts)
            };
            let next = parts.into_iter().find_map(|(part, placed)| {
                // After a restart, a part goes back to its host, which may have finished it in the meantime.
                let earlier = placed.filter(|_| !self.retries.has_failed(part));
                let earlier =
                    earlier.filter(|on| self.scheduler.candidates().iter().any(|candidate| candidate.id == *on));
                Some((part, self.choose(part, backlog, |on| earlier.is_none_or(|earlier| earlier == on))?))
            });
            let Some((part, placement)) = next else { return };
            if !self.start_attempt(part, placement, "") {
                return;
            }
        }
    }

    /// Starts a second attempt for a straggler once every part has been placed. Only jobs are hedged, because a call to an
    /// agent may have effects.
    fn hedge(&mut self) {
        let task = &self.funding.task;
        if task.submission.agents.is_some() || task.record().waiting().iter().any(|part| !self.is_active(*part)) {
            return;
        }
        let at = monotonic();
        let stragglers =
            self.attempts.iter().filter(|(_, running)| self.scheduler.is_straggler(at.since_ms(running.started)));
        let is_only_attempt = |part: u32| self.attempts.keys().filter(|(of, _)| *of == part).count() == 1;
        let is_idle = |on: CandidateId| self.attempts.keys().all(|(_, busy)| *busy != on);
        let hedge = stragglers
            .filter(|((part, _), running)| {
                !running.is_verifying() && is_only_attempt(*part) && !self.completing.contains(part)
            })
            .find_map(|((part, _), _)| Some((*part, self.choose(*part, 0, is_idle)?)));
        if let Some((part, placement)) = hedge {
            self.start_attempt(part, placement, "second attempt for a straggler; ");
        }
    }

    fn choose(&self, part: u32, backlog: usize, is_wanted: impl Fn(CandidateId) -> bool) -> Option<Placement> {
        let input_bytes = self.funding.task.submission.spec.parts.get(part as usize)?.stdin.size;
        let recent = self.funding.context.recent_failures();
        self.retries.choose(&self.scheduler, &recent, part, (input_bytes, backlog), is_wanted, monotonic())
    }

    /// Starts an attempt. Returns `false` if the candidate cannot take the part after all.
    fn start_attempt(&mut self, part: u32, placement: Placement, why: &str) -> bool {
        let on = placement.candidate.id;
        let target = self.survey.iter().flat_map(|survey| &survey.targets).find(|target| target.candidate.id == on);
        let Some((target, work)) = target.and_then(|target| Some((*target, self.work_for(part, target)?))) else {
            return false;
        };
        if !self.retries.is_repeating(part, on) {
            self.funding.task.log(Event::Placed { part, on, detail: format!("{why}{placement}") });
        }
        let funding = self.funding.clone();
        let is_verifying = Arc::default();
        let is_last_host =
            !self.scheduler.candidates().iter().any(|it| it.id != on && self.retries.allows(part, it.id));
        let fuel_seen = self.fuel_seen;
        let attempt =
            Attempt { funding, part, work, target, fuel_seen, is_last_host, is_verifying: Arc::clone(&is_verifying) };
        let (stop, registration) = AbortHandle::new_pair();
        let attempt = Abortable::new(attempt.run(), registration);
        self.steps.push(attempt.map(move |outcome| Step::Attempted(part, on, outcome.ok())).boxed());
        self.attempts.insert((part, on), Running { started: monotonic(), stop, is_verifying });
        self.scheduler.on_started(on);
        true
    }

    fn work_for(&self, part: u32, target: &Target) -> Option<Work> {
        let submission = &self.funding.task.submission;
        let Some(agents) = submission.agents else { return submission.job(part).map(Work::Job) };
        let input = submission.spec.parts.get(part as usize)?.stdin;
        Some(Work::Call(AgentCall { agent: target.agent?, name: target.name?, skill: agents.skill?, input }))
    }

    fn complete(&mut self, part: u32, obtained: Option<(CandidateId, Obtained)>) {
        let (on, obtained) = obtained.unzip();
        let payment = Payment { funding: self.funding.clone(), part };
        self.completing.insert(part);
        self.steps.push(async move { Step::Completed(part, on, payment.complete(obtained).await) }.boxed());
    }

    /// Starts a survey after `delay`. The first survey has no delay and does not wait for slow hosts.
    fn start_survey(&self, delay: Option<Duration>, breadth: Breadth) {
        let Funding { context, task } = self.funding.clone();
        self.steps.push(Box::pin(async move {
            if let Some(delay) = delay {
                sleep(delay).await;
            }
            let surveyor = Surveyor { context: &context, submission: &task.submission };
            Step::Surveyed(surveyor.survey(delay.is_none(), breadth).await)
        }));
    }

    fn is_active(&self, part: u32) -> bool {
        let first = (part, CandidateId { host: NodeId(0), agent: None });
        self.completing.contains(&part) || self.attempts.range(first..).next().is_some_and(|((of, _), _)| *of == part)
    }
}
