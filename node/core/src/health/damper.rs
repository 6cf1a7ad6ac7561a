//! Flap damping, as of routes in BGP: what fails again and again has failed once.

use crate::time::TimeUs;

/// Something fails anew only after five minutes without failing.
const STEADY_AFTER_US: i64 = 300_000_000;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Damper {
    /// When the last failure began that counts for breakers.
    pub(super) began: Option<TimeUs>,
    /// When it was last seen to fail.
    pub(super) last: Option<TimeUs>,
}

impl Damper {
    /// It fails `now`, and has since `began`.
    pub(super) fn on_failure(&mut self, now: TimeUs, began: TimeUs) {
        if !self.is_unsteady(now) {
            self.began = Some(began.min(now));
        }
        self.last = Some(now);
    }

    pub(super) fn is_unsteady(&self, now: TimeUs) -> bool {
        self.last.is_some_and(|at| now.since_us(at) < STEADY_AFTER_US)
    }
}
