//! The state machine of one run on its requester.

use mesh30k_ledger::types::{TimeMs, Uftns};
use mesh30k_types::failure::Failure;

use super::plan::{OnSilence, Plan};
use super::{CallError, Surroundings};
use crate::run::protocol::{Report, Started, Status};
use crate::status::PartStatus;

/// A host gets this long to stop a run. It covers the grace period after SIGTERM, and packing large
/// files.
const STOP_MS: u64 = 900_000;

/// How far an attempt has got.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Phase {
    /// The host has not reported the run yet.
    #[default]
    Sent,
    Queued,
    Running,
    /// The run of a gang needs only its start time.
    Ready,
    /// The host has not answered the latest watch.
    Unanswered,
    /// The host has not answered for so long that the part may get a second run.
    Silent,
    /// The run has ended, and this node fetches its output.
    Collecting,
    /// This node verifies the receipt. The attempt is never aborted in this phase, so that a faster
    /// hedge cannot hide a false receipt.
    Verifying,
}

/// What the requester must act on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome<D> {
    /// The run continues with a limit of at least this amount.
    NeedsFunds(Uftns),
    /// The host has sent only the receipt. The link goes on waiting for the output.
    Withheld(D),
    Finished(D),
    /// The program has not started, and never will.
    Withdrawn,
    /// The run has no result. If the host has not answered, it may have run.
    Failed(CallError),
}

/// What a link knows about a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct View<D> {
    pub phase: Phase,
    /// The run's running time when its host was last heard, or 0 before its start.
    pub running_ms: u64,
    /// Set once a held run has started.
    pub start: Option<Started>,
    /// Changes whenever the host has news about the run's checkpoints. It is 0 before the first.
    pub checkpoint_version: u32,
    pub outcome: Option<Outcome<D>>,
}

/// The states of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum State<D> {
    /// The host is not known to have the run. Only in this state may an order be repeated.
    Ordering,
    /// The host has had the run, and the link waits for a report.
    Accepted,
    Queued,
    Running,
    Ready,
    Concluded(Outcome<D>),
}

/// Whether the state of a run is up to date.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Contact {
    Heard,
    Unanswered,
    Silent,
}

/// What the requester wants of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RunIntent {
    Finish,
    Withdraw,
    Stop { since: TimeMs },
}

/// One run of a link.
#[derive(Debug)]
pub(super) struct RemoteRun<D> {
    pub(super) plan: Plan,
    pub(super) state: State<D>,
    pub(super) contact: Contact,
    pub(super) intent: RunIntent,
    start: Option<Started>,
    /// The latest reported running time, and when that report arrived.
    pub(super) ran: Option<(u64, TimeMs)>,
    fuel: u64,
    checkpoint_version: u32,
    pub(super) ordered: TimeMs,
    /// Neither silence nor slowness counts before this time.
    excused_until: TimeMs,
    /// Slowness does not count before this time.
    paced_since: TimeMs,
}

impl Phase {
    /// Returns whether the host has said that the program has started.
    pub const fn has_started(self) -> bool {
        matches!(
            self,
            Self::Running | Self::Ready | Self::Collecting | Self::Verifying
        )
    }

    /// Returns what clients see of a part whose run is in this phase.
    pub const fn status(self) -> PartStatus {
        match self {
            Self::Sent | Self::Queued | Self::Ready => PartStatus::Queued,
            Self::Running => PartStatus::Running,
            Self::Unanswered | Self::Silent => PartStatus::Unreachable,
            Self::Collecting | Self::Verifying => PartStatus::Finishing,
        }
    }

    /// Returns whether the host has said that it has the run.
    pub(crate) const fn is_accepted(self) -> bool {
        self.has_started() || matches!(self, Self::Queued)
    }
}

impl<D> RemoteRun<D> {
    pub(super) const fn new(plan: Plan, state: State<D>, now: TimeMs) -> Self {
        Self {
            plan,
            state,
            contact: Contact::Heard,
            intent: RunIntent::Finish,
            start: None,
            ran: None,
            fuel: 0,
            checkpoint_version: 0,
            ordered: now,
            excused_until: now,
            paced_since: now,
        }
    }

    /// Returns whether the requester waits for the host.
    pub(super) const fn is_pending(&self) -> bool {
        match &self.state {
            State::Concluded(outcome) => matches!(outcome, Outcome::Withheld(_)),
            _ => true,
        }
    }

    /// Returns whether the run is over without a result. A run with a result, or without funds, may
    /// be asked for again.
    pub(super) const fn is_over(&self) -> bool {
        matches!(
            self.state,
            State::Concluded(Outcome::Withdrawn | Outcome::Failed(_))
        )
    }

    pub(super) const fn is_ordering(&self) -> bool {
        matches!(self.state, State::Ordering)
    }

    pub(super) fn on_report(&mut self, report: Report<D>, now: TimeMs) {
        if !self.is_pending() {
            return;
        }

        self.contact = Contact::Heard;
        self.start = self.start.or(report.start);
        self.checkpoint_version = report.checkpoint_version;

        self.state = match report.status {
            // The host has not seen the latest limit yet.
            Status::NeedsFunds(_) | Status::Withheld(_) | Status::Finished(_)
                if report.limit != self.plan.limit =>
            {
                State::Accepted
            }
            Status::Queued => {
                self.ran = None;
                State::Queued
            }
            Status::Running { running_ms, fuel } => {
                // A host that is not trusted could claim any age in order to be waited for.
                let is_trusted = self.plan.patience.on_silence != OnSilence::GiveUp;
                let running_ms_max = if is_trusted {
                    u64::MAX
                } else {
                    now.since_ms(self.ordered)
                };
                self.ran = Some((running_ms.min(running_ms_max), now));
                self.fuel = fuel;
                State::Running
            }
            Status::Ready => State::Ready,
            Status::NeedsFunds(least) => State::Concluded(Outcome::NeedsFunds(least)),
            Status::Withheld(delivery) => State::Concluded(Outcome::Withheld(delivery)),
            Status::Finished(delivery) => State::Concluded(Outcome::Finished(delivery)),
            Status::Failed(failure) => State::Concluded(Outcome::Failed(failure.into())),
            Status::Withdrawn if self.intent == RunIntent::Finish => {
                let failure = Failure::unavailable("the host has given the run up");
                State::Concluded(Outcome::Failed(failure.into()))
            }
            Status::Withdrawn => State::Concluded(Outcome::Withdrawn),
        };
    }

    /// Handles the refusal of a command for this run.
    pub(super) fn on_refused(&mut self, refusal: Failure) {
        if !self.is_pending() {
            return;
        }
        let outcome = match (&self.state, self.intent) {
            (State::Ordering | State::Accepted | State::Queued, RunIntent::Withdraw) => {
                Outcome::Withdrawn
            }
            (State::Ordering, _) => Outcome::Failed(refusal.into()),
            // The host has accepted the run before, so no refusal proves that it has not started.
            _ if refusal.code.has_not_started() => {
                Outcome::Failed(Failure::unavailable(refusal.detail).into())
            }
            _ => Outcome::Failed(refusal.into()),
        };
        self.state = State::Concluded(outcome);
    }

    /// Ends the run, unless the requester has its result.
    pub(super) fn fail(&mut self, error: CallError) {
        if self.is_pending() {
            self.state = State::Concluded(Outcome::Failed(error));
        }
    }

    /// Applies the timeouts. The host was last heard at `heard`, and `error` is the failure of the
    /// latest watch, if it failed.
    pub(super) fn on_time(
        &mut self,
        heard: TimeMs,
        error: Option<&CallError>,
        around: Surroundings<'_>,
        now: TimeMs,
    ) {
        if !self.is_pending() {
            return;
        }
        if self.plan.suspended_with.is_some_and(around.is_frozen) {
            self.excuse_until(now);
        }

        match (self.intent, error) {
            // A client waits for the stop, so one failed watch ends the run, unless this machine is
            // still reconnecting.
            (RunIntent::Stop { .. }, Some(_)) if now < self.excused_until => {}
            (RunIntent::Stop { .. }, Some(error)) => {
                self.fail(CallError::Unreachable(error.to_string()))
            }
            (RunIntent::Stop { since }, None) if now.since_ms(since) > STOP_MS => {
                self.fail(CallError::Unreachable(
                    "the host has not stopped the run".to_owned(),
                ));
            }
            (_, Some(error)) => self.on_unanswered(heard, error, around.is_isolated, now),
            (_, None) => self.check_pace(now),
        }
    }

    /// Lets neither silence nor slowness count before `time`.
    pub(super) fn excuse_until(&mut self, time: TimeMs) {
        self.excused_until = self.excused_until.max(time);
    }

    pub(super) fn view(&self, heard: TimeMs) -> View<D>
    where
        D: Clone,
    {
        let phase = match (&self.state, self.contact) {
            (State::Concluded(Outcome::Withheld(_) | Outcome::Finished(_)), _) => Phase::Collecting,
            (State::Concluded(Outcome::NeedsFunds(_)), _) => Phase::Running,
            (State::Concluded(Outcome::Withdrawn | Outcome::Failed(_)), _) => Phase::Sent,
            (_, Contact::Unanswered) => Phase::Unanswered,
            (_, Contact::Silent) => Phase::Silent,
            (State::Ordering | State::Accepted, Contact::Heard) => Phase::Sent,
            (State::Queued, Contact::Heard) => Phase::Queued,
            (State::Running, Contact::Heard) => Phase::Running,
            (State::Ready, Contact::Heard) => Phase::Ready,
        };

        let outcome = if let State::Concluded(outcome) = &self.state {
            Some(outcome.clone())
        } else {
            None
        };
        View {
            phase,
            running_ms: self.running_ms(heard),
            start: self.start,
            checkpoint_version: self.checkpoint_version,
            outcome,
        }
    }

    fn on_unanswered(&mut self, heard: TimeMs, error: &CallError, is_isolated: bool, now: TimeMs) {
        let patience = self.plan.patience;
        let silent_ms = now.since_ms(heard.max(self.excused_until));
        let is_silent = silent_ms >= patience.ms(self.running_ms(heard), is_isolated);
        match patience.on_silence {
            OnSilence::GiveUp if is_silent => self.fail(error.clone()),
            // Once silent, a run stays so until it is reported again.
            _ if is_silent || self.contact == Contact::Silent => self.contact = Contact::Silent,
            _ => self.contact = Contact::Unanswered,
        }
    }

    fn check_pace(&mut self, now: TimeMs) {
        // The deadline does not apply to a queued free run, which can be withdrawn instead, nor to
        // a withheld result, which waits for this node's payment.
        let is_paced = match self.state {
            State::Running => true,
            State::Concluded(_) => false,
            _ => self.plan.limit.is_some(),
        };
        if !is_paced {
            self.paced_since = now;
        }
        let elapsed_ms = now.since_ms(self.paced_since.max(self.excused_until));
        if self
            .plan
            .pace
            .is_some_and(|pace| elapsed_ms > pace.allowed_ms(self.fuel))
        {
            self.fail(Failure::declined("the host is too slow").into());
        }
    }

    /// Returns the run time until the host was last heard.
    fn running_ms(&self, heard: TimeMs) -> u64 {
        self.ran.map_or(0, |(running_ms, at)| {
            running_ms.saturating_add(heard.since_ms(at))
        })
    }
}
