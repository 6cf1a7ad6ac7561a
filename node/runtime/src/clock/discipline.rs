//! Clock discipline: decides when the node clock steps. Offsets are from the boot clock, and `now`
//! is monotonic.

use mesh30k_ledger::types::TimeMs;

/// A change of the system clock below this size is treated as measurement noise.
const NOISE_US: u64 = 1_000;
/// Clocks that differ by at most this much agree.
const AGREEMENT_US: u64 = 1_000_000;
/// How long a forward step of the system clock must persist before it is accepted. This is longer
/// than for a backward step, because a forward step expires deadlines.
const FORWARD_DEBOUNCE_MS: u64 = 30_000;
const BACKWARD_DEBOUNCE_MS: u64 = 15_000;
/// A step above this size counts as a jump. A backward step delays every timer by its size, so a
/// backward jump needs a restart.
const STEP_MAX_US: u64 = 30_000_000;
/// How long deletion by age is suspended after a start or a jump, so that a wrong clock can be
/// corrected first.
const SETTLING_MS: u64 = 3_600_000;

/// A request to restart the process, because its timers and caches hold times that are now far in
/// the future.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Restart {
    /// How far the time has gone back.
    pub back_ms: u64,
    /// Mesh time minus the boot clock, if the new process must start with it instead of the system
    /// clock.
    pub mesh_offset_us: Option<i64>,
}

#[derive(Debug)]
pub(super) struct Discipline {
    /// The offset of the node clock.
    pub(super) offset_us: i64,
    pub(super) restart: Option<Restart>,
    /// The offset of the system clock, ignoring a step that is still being debounced.
    debounced_us: i64,
    deviating_since: Option<TimeMs>,
    follows_mesh: bool,
    jumped_at: TimeMs,
    /// The latest time that both mesh time and block time have reached.
    certified: TimeMs,
}

impl Discipline {
    pub(super) fn new(now: TimeMs, system_offset_us: i64, mesh_offset_us: Option<i64>) -> Self {
        Self {
            offset_us: mesh_offset_us.unwrap_or(system_offset_us),
            restart: None,
            debounced_us: system_offset_us,
            deviating_since: None,
            follows_mesh: mesh_offset_us.is_some(),
            jumped_at: now,
            certified: TimeMs(0),
        }
    }

    pub(super) fn on_system_clock(&mut self, now: TimeMs, offset_us: i64) {
        let step_us = offset_us.abs_diff(self.debounced_us);
        let debounce_ms = if offset_us > self.debounced_us {
            FORWARD_DEBOUNCE_MS
        } else {
            BACKWARD_DEBOUNCE_MS
        };
        if step_us > AGREEMENT_US
            && now.since_ms(*self.deviating_since.get_or_insert(now)) < debounce_ms
        {
            return;
        }
        self.deviating_since = None;
        if step_us > NOISE_US {
            self.debounced_us = offset_us;
            if !self.follows_mesh {
                self.step_to(now, offset_us);
            }
        }
    }

    pub(super) fn on_mesh_time(&mut self, now: TimeMs, offset_us: i64) {
        self.follows_mesh = true;
        if offset_us.abs_diff(self.offset_us) > AGREEMENT_US {
            self.step_to(now, offset_us);
        }
    }

    pub(super) fn on_certified_time(&mut self, mesh_time: TimeMs, block_time: TimeMs) {
        self.certified = self.certified.max(mesh_time.min(block_time));
        let back_ms = self.certified.since_ms(mesh_time.max(block_time));
        if back_ms > STEP_MAX_US / 1_000 {
            self.restart = Some(Restart {
                back_ms,
                mesh_offset_us: None,
            });
        }
    }

    pub(super) const fn debounced_ahead_us(&self) -> i64 {
        self.debounced_us.saturating_sub(self.offset_us)
    }

    pub(super) fn is_settled_for(&self, now: TimeMs, age_ms: u64) -> bool {
        now.since_ms(self.jumped_at) >= age_ms.min(SETTLING_MS)
    }

    fn step_to(&mut self, now: TimeMs, offset_us: i64) {
        let step_us = offset_us.abs_diff(self.offset_us);
        if step_us > STEP_MAX_US {
            self.jumped_at = now;
            if offset_us < self.offset_us {
                let mesh_offset_us = self.follows_mesh.then_some(offset_us);
                self.restart = Some(Restart {
                    back_ms: step_us / 1_000,
                    mesh_offset_us,
                });
                return;
            }
        }
        self.offset_us = offset_us;
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;

    const YEAR_MS: u64 = 365 * 86_400_000;
    const YEAR_US: i64 = YEAR_MS.cast_signed() * 1_000;

    fn run(clock: &mut Discipline, seconds: Range<u64>, system_offset_us: i64) {
        for second in seconds {
            clock.on_system_clock(TimeMs(second * 1_000), system_offset_us);
        }
    }

    #[test]
    fn short_steps_have_no_effect() {
        let mut clock = Discipline::new(TimeMs(0), 0, None);
        for (from, error_us) in [(0, YEAR_US), (100, -YEAR_US), (200, YEAR_US)] {
            run(&mut clock, from..from + 8, error_us);
            assert_eq!(
                (clock.offset_us, clock.debounced_ahead_us(), clock.restart),
                (0, 0, None)
            );
            run(&mut clock, from + 8..from + 100, 0);
        }
    }

    #[test]
    fn lasting_jump_is_followed_forward_and_restarts_backward() {
        let mut clock = Discipline::new(TimeMs(0), 0, None);
        run(&mut clock, 0..31, YEAR_US);
        assert_eq!((clock.offset_us, clock.restart), (YEAR_US, None));
        run(&mut clock, 31..47, 0);
        assert_eq!(clock.offset_us, YEAR_US);
        assert_eq!(
            clock.restart,
            Some(Restart {
                back_ms: YEAR_MS,
                mesh_offset_us: None
            })
        );
    }

    #[test]
    fn member_with_a_slow_clock_runs_on_mesh_time() {
        let mut clock = Discipline::new(TimeMs(0), -300_000_000, None);
        clock.on_mesh_time(TimeMs(0), 0);
        run(&mut clock, 0..100, -YEAR_US);
        assert_eq!(
            (clock.offset_us, clock.debounced_ahead_us(), clock.restart),
            (0, -YEAR_US, None)
        );
    }

    #[test]
    fn member_that_boots_with_a_fast_clock_restarts_only_once() {
        let mut first = Discipline::new(TimeMs(0), YEAR_US, None);
        first.on_mesh_time(TimeMs(0), 0);
        let mut second = Discipline::new(TimeMs(0), YEAR_US, first.restart.unwrap().mesh_offset_us);
        // A small adjustment of the system clock must not bring its error back.
        run(&mut second, 0..100, YEAR_US + 5_000);
        second.on_mesh_time(TimeMs(100_000), 0);
        run(&mut second, 100..200, 0);
        assert_eq!((second.offset_us, second.restart), (0, None));
    }

    #[test]
    fn node_with_a_right_clock_restarts_only_if_blocks_confirm_the_step_back() {
        let today = TimeMs(YEAR_MS);
        let future = TimeMs(2 * YEAR_MS);
        let mut clock = Discipline::new(TimeMs(0), 0, None);
        // False time sources, then a replay of old blocks with a wrong time, then wrong validators.
        for (mesh_time, block_time) in [
            (future, today),
            (today, today),
            (today, future),
            (today, today),
            (future, future),
        ] {
            clock.on_certified_time(mesh_time, block_time);
        }
        clock.on_certified_time(today, future);
        assert_eq!(clock.restart, None);
        clock.on_certified_time(today, today);
        assert_eq!(
            clock.restart,
            Some(Restart {
                back_ms: YEAR_MS,
                mesh_offset_us: None
            })
        );
    }

    #[test]
    fn deletion_waits_after_a_start_and_after_a_jump() {
        let mut clock = Discipline::new(TimeMs(0), 0, None);
        let later = TimeMs(SETTLING_MS);
        assert!(!clock.is_settled_for(TimeMs(60_000), YEAR_MS));
        assert!(clock.is_settled_for(TimeMs(60_000), 60_000));
        assert!(clock.is_settled_for(later, YEAR_MS));
        clock.on_mesh_time(later, YEAR_US);
        assert!(!clock.is_settled_for(later, YEAR_MS));
    }
}
