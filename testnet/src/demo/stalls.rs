//! Excludes machine stalls from the demo's timing check.
//!
//! A cascade is *void* (discarded) if too few agents were on time and the machine stalled at the
//! target time. A [stall witness](crate::witness) detects such stalls. The demo repeats void
//! cascades at most [`REPEATS_MAX`] times, and [`cascades::failures`] checks the valid ones.

use mesh30k_arrival_core::event::MissCause;
use mesh30k_terminal::percent;

use super::cascades::{self, Cascade, HOLD_PPM_MIN};
use crate::witness::{REPEATS_MAX, is_stall};

/// Returns whether a cascade must be discarded because the machine stalled. `witness_late_us` is
/// the largest wake-up delay of the witness processes at T, in microseconds.
pub const fn is_void(cascade: &Cascade, witness_late_us: i64) -> bool {
    is_stall(witness_late_us) && !meets_target(cascade.within_10ms, cascade.enrolled)
}

const fn meets_target(hits: u64, enrolled: u64) -> bool {
    hits.saturating_mul(1_000_000) >= enrolled.saturating_mul(HOLD_PPM_MIN)
}

/// Returns whether the number of discarded cascades exceeds the retry limit. If so, too few valid
/// cascades remain.
pub fn too_many(cascades: &[Cascade]) -> bool {
    cascades.iter().filter(|cascade| cascade.void).count() > REPEATS_MAX
}

/// Returns the failed checks of the cascade step.
///
/// In CI, the step fails if too few cascades are valid. Outside CI, it then counts all cascades and
/// excuses late timers during a stall. Clock errors, short lead times and unresponsive agents still
/// count as misses.
pub fn failures(cascades: &[Cascade], is_ci: bool) -> Vec<String> {
    if !too_many(cascades) {
        return cascades::failures(cascades);
    }
    if is_ci {
        return vec![format!(
            "the timing check is inconclusive: the machine stalled in more than {REPEATS_MAX} \
             cascades"
        )];
    }

    let mut hits = 0;
    let mut enrolled = 0;
    for cascade in cascades {
        hits += cascade.within_10ms;
        if cascade.void {
            let causes = &cascade.score().causes;
            hits += causes.get(&MissCause::WokenLate).copied().unwrap_or(0);
        }
        enrolled += cascade.enrolled;
    }

    if meets_target(hits, enrolled) {
        return Vec::new();
    }
    vec![format!(
        "only {} of the emulated agents acted within ±10 ms, even after allowing for machine \
         stalls; expected at least 95 %",
        percent(hits, enrolled)
    )]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::demo::truth::{Score, Tally};

    /// Returns a cascade of 100 agents, of which `missed` release 20 ms late.
    fn cascade(missed: usize, cause: MissCause) -> Cascade {
        let errors_us = [vec![0; 100 - missed], vec![20_000; missed]].concat();
        let total = Tally {
            enrolled: 100,
            errors_us,
        };
        let score = Score {
            total,
            causes: [(cause, missed as u64)].into(),
            ..Score::default()
        };
        Cascade::new(score, 0, 0, 0)
    }

    fn hold(missed: usize, cause: MissCause, witness_late_us: i64) -> Cascade {
        let mut hold = cascade(missed, cause);
        hold.void = is_void(&hold, witness_late_us);
        hold
    }

    /// Returns the failed checks in CI and outside CI.
    fn judge(holds: Vec<Cascade>) -> [Vec<String>; 2] {
        [true, false].map(|is_ci| failures(&holds, is_ci))
    }

    #[test]
    fn late_release_fails_when_witnesses_were_on_time() {
        let on_time = hold(0, MissCause::WokenLate, 100);
        for failures in judge(vec![
            on_time.clone(),
            on_time,
            hold(16, MissCause::WokenLate, 5_000),
        ]) {
            assert!(
                failures.len() == 1 && failures[0].contains("284 of 300"),
                "{failures:?}"
            );
        }
    }

    #[test]
    fn stalled_cascade_is_left_out() {
        let mut holds = vec![hold(100, MissCause::WokenLate, 5_001); REPEATS_MAX];
        holds.extend(vec![hold(5, MissCause::WokenLate, 100); 3]);
        assert!(judge(holds).iter().all(Vec::is_empty));
    }

    #[test]
    fn cascade_that_meets_target_despite_stall_is_valid() {
        assert!(!hold(5, MissCause::WokenLate, 50_000).void);
        assert!(hold(6, MissCause::WokenLate, 50_000).void);
    }

    #[test]
    fn too_many_stalls_fail_only_in_ci() {
        let [ci, laptop] = judge(vec![
            hold(100, MissCause::WokenLate, 20_000);
            REPEATS_MAX + 1
        ]);
        assert!(ci.len() == 1 && laptop.is_empty(), "{ci:?}, {laptop:?}");
    }

    #[test]
    fn stalls_excuse_neither_other_causes_nor_valid_cascades() {
        let clock_errors = vec![hold(6, MissCause::ClockError, 20_000); REPEATS_MAX + 1];
        let mut late = vec![hold(100, MissCause::WokenLate, 20_000); REPEATS_MAX + 1];
        late.push(hold(100, MissCause::WokenLate, 100));
        for holds in [clock_errors, late] {
            assert!(judge(holds).iter().all(|failures| failures.len() == 1));
        }
    }
}
