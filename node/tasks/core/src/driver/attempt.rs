//! The state of one attempt, and its first half: from its inputs to its order, and following the
//! run until its host has a result.

use std::sync::Arc;

use mesh30k_ledger::types::{NodeId, SpanMs, TimeMs};
use mesh30k_types::failure::Failure;

use super::budget::{LimitRequest, Reservation};
use super::checkpoints::Copying;
use super::collect::{Obtained, Verification};
use super::run_energy::RunEnergy;
use super::{AttemptError, AttemptId, AttemptSpec, Driver, Effects};
use crate::dispatch::Withdrawal;
use crate::order::Work;
use crate::placement::calls::StartedCall;
use crate::placement::observed::TimedJob;
use crate::record::{Event, LiveRuns};
use crate::run::{CallError, Delivery, Outcome, Phase, Plan, RunCommand, Started, View};
use crate::safeguard::Safeguard;
use crate::spec::group::PartStart;
use crate::status::Stage;

/// An attempt to get a part's result from one candidate.
pub(super) struct Attempt<E: Effects> {
    pub(super) spec: AttemptSpec,
    pub(super) state: State,
    pub(super) intent: RunIntent,
    /// `None` until the inputs are loaded.
    pub(super) inputs: Option<E::Inputs>,
    /// `None` for a free run, and while a paid one waits for funds.
    pub(super) reservation: Option<Reservation>,
    /// True once the order has been passed to the host's link.
    pub(super) is_ordered: bool,
    /// When the run was ordered, for measuring the host's delay. `None` after the first delivery,
    /// and if a delay would not be the host's fault.
    timed_from: Option<TimeMs>,
    /// Set for an ordered call whose time counts towards its agent's work time.
    pub(super) call: Option<StartedCall>,
    /// When the host first delivered, even if it withheld the output.
    pub(super) delivered_at: Option<TimeMs>,
    pub(super) seen: Observation,
    pub(super) copying: Copying,
    /// The host's latest delivery, once the run has ended.
    pub(super) delivery: Option<Arc<Delivery<E::Source>>>,
    pub(super) verification: Verification<E::Output>,
    /// Why the output could not be stored, and the number of consecutive failures.
    pub(super) obstacle: Option<(Failure, u32)>,
    /// The placement event of a repeated at-most-once call, which is logged only when the call
    /// starts. Such a call cannot queue, so logging each refused order would grow the journal.
    /// Logging late is safe, because the call is never resumed.
    pub(super) unlogged: Option<Event>,
}

/// What an attempt waits for. The module's documentation has a diagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    Preparing,
    /// The first order or a paused job needs a share of the task's budget.
    Funding(LimitRequest),
    /// The order must not be sent before the journal's sync with this number.
    Syncing(u64),
    /// The run is on its host.
    Following,
    /// The run has ended, and this node copies its last checkpoint.
    Copying,
    Verifying,
    /// The host wants to be paid first.
    Withheld {
        since: TimeMs,
    },
    /// The result was paid at `paid`, and its host is reminded of that at `remind_at`.
    Prepaid {
        paid: TimeMs,
        remind_at: TimeMs,
    },
    /// A prepaid result has not come, so this node runs the job itself.
    Recomputing,
    Fetching,
    /// The host is asked for its delivery again at this time.
    BackingOff(TimeMs),
    /// The outcome is in the driver's queue.
    Ended,
}

/// What the driver wants of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RunIntent {
    Finish,
    /// End the run unless its program has started.
    Withdraw(Withdrawal),
    /// Send SIGTERM to a native program, and collect its files.
    Stop,
}

/// What the host has reported about a run.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Observation {
    phase: Phase,
    /// The running time that the host last reported. `at` is the time of that report.
    ran_ms: u64,
    at: TimeMs,
    /// True if the run has been seen to start, whatever its phase is now.
    pub(super) has_started: bool,
    pub(super) energy: RunEnergy,
}

impl<E: Effects> Attempt<E> {
    pub(super) fn new(spec: AttemptSpec, unlogged: Option<Event>) -> Self {
        Self {
            spec,
            state: State::Preparing,
            intent: RunIntent::Finish,
            inputs: None,
            reservation: None,
            is_ordered: false,
            timed_from: None,
            call: None,
            delivered_at: None,
            seen: Observation::default(),
            copying: Copying::default(),
            delivery: None,
            verification: Verification::Undecided,
            obstacle: None,
            unlogged,
        }
    }

    pub(super) const fn phase(&self) -> Phase {
        match self.state {
            State::Verifying | State::Recomputing => Phase::Verifying,
            _ => self.seen.phase,
        }
    }

    /// Returns the run's running time, extrapolated from the host's last report.
    pub(super) fn running_ms(&self, now: TimeMs) -> u64 {
        let Observation {
            phase, ran_ms, at, ..
        } = self.seen;
        if phase == Phase::Running {
            ran_ms.saturating_add(now.since_ms(at))
        } else {
            ran_ms
        }
    }

    /// Returns the energy that the run has used until `now`.
    pub(super) fn energy(&self, now: TimeMs) -> RunEnergy {
        let mut energy = self.seen.energy;
        if self.seen.phase == Phase::Running {
            energy.on_running(now);
        }
        energy
    }
}

impl<E: Effects> Driver<'_, E> {
    /// Returns the runs of the task's attempts, for its progress.
    pub fn live_runs(&self) -> LiveRuns {
        let now = self.effects.now();
        let mut live = LiveRuns::default();
        for ((part, on), attempt) in &self.attempts {
            let status = attempt.phase().status();
            live.add(*part, on.host, status, attempt.running_ms(now));
        }
        live
    }

    /// Returns whether a program has started in any attempt.
    pub fn has_started(&self) -> bool {
        let mut attempts = self.attempts.values();
        attempts.any(|attempt| attempt.phase().has_started())
    }

    /// Takes an attempt's loaded inputs. A paid attempt then waits for its price limit.
    pub(super) fn on_prepared(&mut self, id: AttemptId, inputs: Result<E::Inputs, AttemptError>) {
        let Some(attempt) = self.attempts.get_mut(&id) else {
            return;
        };
        match inputs {
            Ok(inputs) => attempt.inputs = Some(inputs),
            Err(error) => return self.end_attempt(id, Err(error)),
        }

        if attempt.spec.is_free {
            self.on_funded(id);
        } else {
            attempt.state = State::Funding(LimitRequest::first(
                &attempt.spec,
                self.submission,
                self.fuel_seen,
            ));
        }
    }

    /// Continues an attempt that has its price limit: renews its order, or sends the first one. If
    /// the order must be durable, waits for a journal sync first.
    pub(super) fn on_funded(&mut self, id: AttemptId) {
        let Some(attempt) = self.attempts.get_mut(&id) else {
            return;
        };
        if attempt.is_ordered {
            return self.renew(id);
        }

        let is_at_most_once = self.submission.spec.options.at_most_once;
        if is_at_most_once {
            self.effects.mark_sent(id.0);
        }
        if is_at_most_once || attempt.spec.needs_synced_placement(self.submission) {
            attempt.state = State::Syncing(self.journal_syncs.request());
        } else {
            self.order(id);
        }
    }

    /// Sends the orders that have waited for the journal's sync with this number.
    pub(super) fn on_placements_synced(&mut self, sync: u64, synced: &Result<(), Failure>) {
        for id in
            self.attempts_in(|state| matches!(state, State::Syncing(needed) if needed <= sync))
        {
            let Err(cause) = synced else {
                self.order(id);
                continue;
            };
            let reason = format!("not ordered, because the requester's disk fails: {cause}");
            let error = if self.submission.spec.options.at_most_once {
                self.effects.mark_refused(id.0, cause);
                AttemptError::Fatal(Failure::internal(reason))
            } else {
                Failure::unavailable(reason).into()
            };
            self.end_attempt(id, Err(error));
        }
    }

    /// Asks the host for the run again, with the price limit that the attempt has now.
    pub(super) fn renew(&mut self, id: AttemptId) {
        if let Some(plan) = self.plan(id) {
            self.set_state(id, State::Following);
            self.command(id, RunCommand::Renew(plan));
        }
    }

    /// Tells the host that the driver no longer wants the run to finish.
    pub(super) fn set_intent(&mut self, id: AttemptId, intent: RunIntent) {
        let Some(attempt) = self.attempts.get_mut(&id) else {
            return;
        };
        if attempt.intent == RunIntent::Stop {
            return;
        }

        attempt.intent = intent;
        match (intent, attempt.state) {
            (RunIntent::Stop, State::BackingOff(_)) => self.leave_uncollected(id),
            (RunIntent::Stop, _) => self.command(id, RunCommand::Stop),
            (RunIntent::Withdraw(_), _) => self.command(id, RunCommand::Withdraw),
            (RunIntent::Finish, _) => {}
        }
    }

    /// Reads what the link knows about an attempt's run, and acts on it.
    pub(super) fn follow(&mut self, id: AttemptId) {
        let Some(attempt) = self.attempts.get(&id).filter(|attempt| {
            matches!(
                attempt.state,
                State::Following | State::Withheld { .. } | State::Prepaid { .. }
            )
        }) else {
            return;
        };
        let is_stopping = attempt.intent == RunIntent::Stop;
        let Some(view) = self.effects.view(id.1.host, attempt.spec.id) else {
            return;
        };

        self.observe(id, &view);
        match view.outcome {
            None => {}
            Some(Outcome::NeedsFunds(least)) => self.raise_limit(id, least),
            Some(Outcome::Withheld(delivery) | Outcome::Finished(delivery)) => {
                self.note_wait(id, &delivery);
                self.on_delivery(id, delivery);
            }
            Some(Outcome::Withdrawn) => self.end_attempt(id, Err(AttemptError::Withdrawn)),
            Some(Outcome::Failed(CallError::Unreachable(_))) if is_stopping => {
                self.end_attempt(id, Err(AttemptError::Detached));
            }
            Some(Outcome::Failed(error)) => self.on_run_failed(id, error),
        }
    }

    /// Queues an attempt's outcome. After a failure, also releases its run, unless the run may
    /// still deliver a result.
    pub(super) fn end_attempt(
        &mut self,
        id: AttemptId,
        outcome: Result<Obtained<E::Output>, AttemptError>,
    ) {
        if self.state_of(id).is_none_or(|state| state == State::Ended) {
            return;
        }
        self.effects.cancel(id);
        match &outcome {
            Ok(_) => {}
            Err(AttemptError::Detached) => self.command(id, RunCommand::Detach),
            // The host may come back with the result that it was paid for.
            Err(AttemptError::Call(CallError::Unreachable(_))) if self.is_charged(id) => {
                self.command(id, RunCommand::Forget);
            }
            Err(_) => self.command(id, RunCommand::Release),
        }

        self.set_state(id, State::Ended);
        self.outcomes.push_back((id, outcome));
    }

    /// Passes a command to the link, unless the run was never ordered or the attempt has ended.
    pub(super) fn command(&mut self, id: AttemptId, command: RunCommand) {
        let attempt = self.attempts.get(&id);
        if let Some(attempt) = attempt.filter(|it| it.is_ordered && it.state != State::Ended) {
            self.effects.command(id.1.host, attempt.spec.id, command);
        }
    }

    pub(super) fn state_of(&self, id: AttemptId) -> Option<State> {
        self.attempts.get(&id).map(|attempt| attempt.state)
    }

    pub(super) fn set_state(&mut self, id: AttemptId, state: State) {
        if let Some(attempt) = self.attempts.get_mut(&id) {
            attempt.state = state;
        }
    }

    pub(super) fn attempts_in(&self, is_selected: impl Fn(State) -> bool) -> Vec<AttemptId> {
        let selected = self.attempts.iter().filter(|(_, it)| is_selected(it.state));
        selected.map(|(id, _)| *id).collect()
    }

    /// Notes that a run has started. A repeated order enters the timeline only now, so that
    /// refusals do not fill the timeline.
    pub(super) fn on_started(&mut self, id: AttemptId) {
        let Some(attempt) = self.attempts.get_mut(&id) else {
            return;
        };
        attempt.seen.energy.on_running(self.effects.now());
        let was_seen = std::mem::replace(&mut attempt.seen.has_started, true);
        if was_seen || !attempt.spec.is_repeating {
            return;
        }

        if let Some(placed) = attempt.unlogged.take() {
            self.effects.log(placed);
        }
        let from = attempt.spec.resume.map_or_else(String::new, |checkpoint| {
            format!(
                "from its checkpoint after {}, ",
                SpanMs(checkpoint.progress_ms)
            )
        });
        let detail = format!("{from}on node {} again", id.1.host);
        self.effects.note(id.0, Stage::Placed, detail);
    }

    /// Gives the order to the host's link. [`Self::follow`] handles each later report.
    fn order(&mut self, id: AttemptId) {
        let plan = self.plan(id);
        let should_start_at_once = !self.is_group() && self.dispatcher.has_slot_for_each_part(id.1);
        let Some((attempt, plan)) = self.attempts.get_mut(&id).zip(plan) else {
            return;
        };
        let Some(inputs) = &mut attempt.inputs else {
            return;
        };

        let ordered_at = attempt.spec.followed_since(self.submission);
        let age_ms = ordered_at
            .filter(|_| Safeguard::FollowAfterRestart.is_on())
            .map(|at| self.effects.system_time().since_ms(at));
        self.effects.order(&attempt.spec, inputs, plan, age_ms);
        attempt.is_ordered = true;
        if should_start_at_once && attempt.spec.ordered_at.is_none() {
            attempt.timed_from = Some(self.effects.now());
        }
        attempt.state = State::Following;

        // The driver may have changed its mind, or chosen a start time, before the order.
        let intent = std::mem::replace(&mut attempt.intent, RunIntent::Finish);
        self.time_call(id);
        self.set_intent(id, intent);
        self.send_start_time(id);
    }

    fn plan(&self, id: AttemptId) -> Option<Plan> {
        let Attempt {
            spec, reservation, ..
        } = self.attempts.get(&id)?;
        Some(Plan::new(
            self.submission,
            &spec.work,
            (&spec.target.candidate, spec.target.agent),
            reservation.map(|reservation| reservation.limit),
            self.kind,
            spec.is_last_host,
        ))
    }

    /// Notes a run's phase, and records when a part of a gang has started.
    fn observe(&mut self, id: AttemptId, view: &View<Arc<Delivery<E::Source>>>) {
        let now = self.effects.now();
        let Some(attempt) = self.attempts.get_mut(&id) else {
            return;
        };
        attempt.seen = Observation {
            phase: view.phase,
            ran_ms: if Safeguard::AgeSinceStart.is_on() {
                view.running_ms
            } else {
                0
            },
            at: now,
            energy: attempt.energy(now),
            ..attempt.seen
        };
        attempt.copying.offered = view.checkpoint_version;
        if view.phase.has_started() {
            self.on_started(id);
        }

        let Some(Started {
            error_us,
            clock_bound_us,
        }) = view.start
        else {
            return;
        };
        let record = self.effects.record();
        let is_unrecorded = record.start_at().is_some() && record.start_of(id.0).is_none();
        drop(record);
        if is_unrecorded {
            let start = PartStart {
                error_us,
                clock_bound_us,
            };
            self.effects.log(Event::PartStarted { part: id.0, start });
        }
    }

    /// Records when a host has delivered, and how long it kept a job waiting. Only a WASI job has a
    /// wait, because only its fuel tells how long it should have run.
    fn note_wait(&mut self, id: AttemptId, delivery: &Delivery<E::Source>) {
        let Some(attempt) = self.attempts.get_mut(&id) else {
            return;
        };
        attempt.delivered_at.get_or_insert(self.effects.now());

        let (Some(ordered_at), Work::Job(job)) = (attempt.timed_from.take(), &attempt.spec.work)
        else {
            return;
        };

        let timed = TimedJob {
            elapsed_ms: self.effects.now().since_ms(ordered_at),
            run_ms: delivery.report.wall_us / 1_000,
            fuel: delivery.report.fuel,
            input_bytes: job.stdin.size,
        };
        let wait_ms = timed.wait_ms(&attempt.spec.target.candidate);
        self.effects.note_wait(id.1.host, wait_ms);
    }

    fn on_run_failed(&mut self, id: AttemptId, error: CallError) {
        let Some(attempt) = self.attempts.get(&id) else {
            return;
        };
        let error = self.sanitize_peer_error(id.1.host, &attempt.spec, error);
        match (error, &attempt.spec.work) {
            // The exit code of an attached program is its result.
            (
                CallError::Refused(Failure {
                    exit_code: Some(code),
                    detail: stderr,
                    ..
                }),
                Work::Call(_),
            ) => self.on_program_failed(id, code, &stderr),
            (error, _) => self.on_undelivered(id, error),
        }
    }

    /// Restricts an error from another node to the failure codes that a peer may claim.
    fn sanitize_peer_error(&self, host: NodeId, spec: &AttemptSpec, error: CallError) -> CallError {
        match error {
            CallError::Refused(failure) if host != self.submission.requester => {
                let is_frozen = self.effects.freeze_of(spec.target.agent).is_some();
                failure.claimed_by_peer(is_frozen).into()
            }
            error => error,
        }
    }
}
