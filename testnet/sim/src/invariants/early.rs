//! Invariant: no agent releases before the target time by more than its clock error bound.

use super::{Fact, Invariant};

/// Extra tolerance for clock drift. The error bound can be too small until the clock's rate has
/// been estimated. Over a few seconds, the excess is at most 500 us.
const DRIFT_US: i64 = 500;

pub(super) struct NoEarlyRelease;

impl Invariant for NoEarlyRelease {
    fn name(&self) -> &'static str {
        "no release before T - bound"
    }

    fn see(&mut self, fact: &Fact<'_>) -> Option<String> {
        let Fact::Released {
            event,
            agent,
            error_us,
            bound_us: Some(bound_us),
            ..
        } = fact
        else {
            return None;
        };
        if *error_us >= -(bound_us + DRIFT_US) {
            return None;
        }
        Some(format!(
            "agent {agent} released {} us before T of {event}; the bound is {bound_us} us",
            -error_us
        ))
    }
}
