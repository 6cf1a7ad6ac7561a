//! Flap damping, as for BGP routes: repeated failures in quick succession count as one.

use mesh30k_types::time::TimeUs;

/// A failure counts as new only after five minutes without failures.
const STEADY_AFTER_US: i64 = 300_000_000;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Damper {
    /// Start time of the last distinct failure. Only distinct failures count towards circuit
    /// breakers.
    pub(super) began: Option<TimeUs>,
    /// Time of the last observed failure.
    pub(super) last: Option<TimeUs>,
}

impl Damper {
    /// Records a failure that is observed at `now` and started at `began`.
    pub(super) fn on_failure(&mut self, now: TimeUs, began: TimeUs) {
        if !self.is_unsteady(now) {
            self.began = Some(began.min(now));
        }
        self.last = Some(now);
    }

    pub(super) fn is_unsteady(&self, now: TimeUs) -> bool {
        self.last
            .is_some_and(|at| now.since_us(at) < STEADY_AFTER_US)
    }
}
