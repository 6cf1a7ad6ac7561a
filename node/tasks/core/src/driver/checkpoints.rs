//! When the checkpoints of a run are copied off its host.

use mesh30k_ledger::types::TimeMs;
use mesh30k_types::failure::Failure;

use super::attempt::{RunIntent, State};
use super::collect::STORE_RETRY;
use super::{AttemptId, Driver, Effects};
use crate::run::Phase;

/// After this many consecutive failed copies, the user is warned.
const QUIET_FAILURES_MAX: u32 = 4;
/// After this many consecutive failed copies, the last checkpoint of an ended run is given up.
const FAILURES_MAX: u32 = 25;
/// Upper bound on the pause between two copies. The pause is otherwise half the checkpoint
/// interval, so that a host cannot make this node copy continuously.
const COPY_GAP_MS_MAX: u64 = 30_000;

/// The copies of one run's checkpoints.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Copying {
    /// The version that the host has last reported.
    pub(super) offered: u32,
    copied: u32,
    step: Step,
    failures: u32,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Step {
    #[default]
    Ready,
    PausedUntil(TimeMs),
    InProgress {
        version: u32,
    },
    /// The run has ended, and its last checkpoint is not copied yet.
    Last,
    Done,
}

impl<E: Effects> Driver<'_, E> {
    /// Copies a running job's checkpoint, if it has a new one and the pause is over.
    pub(super) fn copy_new_checkpoint(&mut self, id: AttemptId) {
        let Some(attempt) = self.attempts.get_mut(&id) else {
            return;
        };

        let copying = &mut attempt.copying;
        let is_ready = match copying.step {
            Step::Ready => true,
            Step::PausedUntil(at) => at <= self.effects.now(),
            Step::InProgress { .. } | Step::Last | Step::Done => false,
        };
        let is_new =
            attempt.spec.work.checkpoint_policy().is_some() && copying.offered != copying.copied;

        if is_ready
            && is_new
            && let Some(inputs) = &attempt.inputs
        {
            copying.step = Step::InProgress {
                version: copying.offered,
            };
            self.effects.copy_checkpoint(&attempt.spec, inputs, true);
        }
    }

    /// Starts the last copy for a run that has ended. Returns `false` if none is needed.
    pub(super) fn copy_last_checkpoint(&mut self, id: AttemptId) -> bool {
        let Some(attempt) = self.attempts.get_mut(&id) else {
            return false;
        };
        let (Some(inputs), Some(delivery)) = (&attempt.inputs, &attempt.delivery) else {
            return false;
        };
        let copying = &mut attempt.copying;
        if attempt.spec.work.checkpoint_policy().is_none() || copying.step == Step::Done {
            return false;
        }
        if std::mem::replace(&mut copying.step, Step::Last) != Step::Last {
            copying.failures = 0;
        }

        // After a success, the checkpoint itself is not needed. Ask only for the host's last
        // warning.
        let is_needed = delivery.report.exit_code != 0;
        attempt.state = State::Copying;
        self.effects.cancel(id);
        self.effects
            .copy_checkpoint(&attempt.spec, inputs, is_needed);
        true
    }

    pub(super) fn on_checkpoint_copied(
        &mut self,
        id: AttemptId,
        copied: Result<Option<Failure>, Failure>,
    ) {
        let now = self.effects.now();
        let Some(attempt) = self.attempts.get_mut(&id) else {
            return;
        };

        let is_silent = matches!(attempt.phase(), Phase::Unanswered | Phase::Silent);
        let copying = &mut attempt.copying;
        copying.failures = match &copied {
            Ok(_) => 0,
            Err(_) => copying.failures.saturating_add(1),
        };

        if let Err(obstacle) = &copied
            && copying.failures > QUIET_FAILURES_MAX
            && !is_silent
        {
            let warning = format!("a checkpoint could not be copied off its host: {obstacle}");
            let event = self.effects.record().warning(&warning);
            if let Some(event) = event {
                self.effects.log(event);
            }
        }

        match (copying.step, copied) {
            (Step::InProgress { version }, Ok(_)) => {
                let policy = attempt.spec.work.checkpoint_policy();
                let gap_ms = policy.map_or(0, |policy| policy.interval_ms / 2);
                copying.copied = version;
                copying.step = Step::PausedUntil(now.plus_ms(gap_ms.min(COPY_GAP_MS_MAX)));
            }
            (Step::InProgress { .. }, Err(_)) => {
                let delay_ms = STORE_RETRY.delay_ms(copying.failures);
                copying.step = Step::PausedUntil(now.plus_ms(delay_ms));
            }
            // The host has stopped the run. The part continues elsewhere, from this checkpoint.
            (_, Ok(Some(stop))) if attempt.intent != RunIntent::Stop => {
                self.on_stopped_by_host(id, stop)
            }
            (_, Err(obstacle)) if copying.failures < FAILURES_MAX => self.on_obstacle(id, obstacle),
            (_, Ok(_) | Err(_)) => {
                copying.step = Step::Done;
                self.collect(id);
            }
        }
    }
}
