//! Low-disk detection with hysteresis.

use mesh30k_ledger::types::TimeMs;

/// Interval between repeated read-only warnings, in milliseconds.
const REMIND_MS: u64 = 60_000;

/// Free-space watermarks, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskLimits {
    /// Low watermark: the node becomes read-only below this.
    pub read_only_bytes: u64,
    /// High watermark: the node resumes writing once this much is free. It is above the low
    /// watermark to prevent flapping.
    pub resume_bytes: u64,
}

/// A file system usage reading.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskReading {
    /// Space available to an unprivileged process, in bytes.
    pub free_bytes: u64,
    /// Size of the file system, in bytes.
    pub total_bytes: u64,
}

/// The node's write state, derived from the free disk space.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DiskState {
    /// There is enough free space.
    #[default]
    Writable,
    /// Free space is between the watermarks. The node still writes.
    Low,
    /// The node writes no new data.
    ReadOnly,
}

impl DiskState {
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Writable => "writable",
            Self::Low => "low",
            Self::ReadOnly => "read-only",
        }
    }
}

/// State machine that derives the [`DiskState`] from free-space readings.
#[derive(Clone, Debug)]
pub struct DiskWatch {
    limits: DiskLimits,
    state: DiskState,
    last_logged_at: Option<TimeMs>,
}

impl DiskWatch {
    /// Creates the state machine in the given state.
    pub const fn new(limits: DiskLimits, state: DiskState) -> Self {
        Self {
            limits,
            state,
            last_logged_at: None,
        }
    }

    /// Returns the state after the latest reading.
    pub const fn state(&self) -> DiskState {
        self.state
    }

    /// Applies a reading. Returns true if the state should be logged: on every change, and once per
    /// minute while read-only.
    pub fn observe(&mut self, now: TimeMs, reading: DiskReading) -> bool {
        let DiskLimits {
            read_only_bytes,
            resume_bytes,
        } = self.limits;
        let before = self.state;
        self.state = match before {
            _ if reading.free_bytes < read_only_bytes => DiskState::ReadOnly,
            _ if reading.free_bytes >= resume_bytes => DiskState::Writable,
            DiskState::ReadOnly => DiskState::ReadOnly,
            DiskState::Writable | DiskState::Low => DiskState::Low,
        };

        let is_due = self
            .last_logged_at
            .is_none_or(|at| now.0.saturating_sub(at.0) >= REMIND_MS);
        let should_log = self.state != before || (self.state == DiskState::ReadOnly && is_due);
        if should_log {
            self.last_logged_at = Some(now);
        }
        should_log
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const LIMITS: DiskLimits = DiskLimits {
        read_only_bytes: 256,
        resume_bytes: 384,
    };

    fn look(watch: &mut DiskWatch, at_ms: u64, free_bytes: u64) -> (DiskState, bool) {
        let told = watch.observe(
            TimeMs(at_ms),
            DiskReading {
                free_bytes,
                total_bytes: 1_000,
            },
        );
        (watch.state(), told)
    }

    #[test]
    fn stops_at_low_and_resumes_at_high_watermark() {
        let mut watch = DiskWatch::new(LIMITS, DiskState::Writable);
        let seen = [900, 383, 256, 255, 383, 384, 300].map(|free| look(&mut watch, 0, free).0);
        let [low, full, room] = [DiskState::Low, DiskState::ReadOnly, DiskState::Writable];
        assert_eq!(seen, [room, low, low, full, full, room, low]);
    }

    #[test]
    fn read_only_start_waits_for_high_watermark() {
        let mut watch = DiskWatch::new(LIMITS, DiskState::ReadOnly);
        assert_eq!(look(&mut watch, 0, 300), (DiskState::ReadOnly, true));
        assert_eq!(look(&mut watch, 0, 384), (DiskState::Writable, true));
    }

    #[test]
    fn read_only_is_logged_immediately_and_every_minute() {
        let mut watch = DiskWatch::new(LIMITS, DiskState::Writable);
        assert_eq!(look(&mut watch, 0, 900), (DiskState::Writable, false));
        assert_eq!(look(&mut watch, 1_000, 10), (DiskState::ReadOnly, true));
        assert_eq!(look(&mut watch, 60_999, 10), (DiskState::ReadOnly, false));
        assert_eq!(look(&mut watch, 61_000, 10), (DiskState::ReadOnly, true));
        assert_eq!(look(&mut watch, 62_000, 900), (DiskState::Writable, true));
        assert_eq!(look(&mut watch, 500_000, 900), (DiskState::Writable, false));
    }

    proptest! {
        /// The node is read-only below the low watermark and writable at or above the high
        /// watermark. In between, it keeps its previous state.
        #[test]
        fn read_only_state_has_hysteresis(
            lower in 1_u64..1_000, gap in 1_u64..1_000, frees in prop::collection::vec(0_u64..2_500, 1..100),
        ) {
            let limits = DiskLimits { read_only_bytes: lower, resume_bytes: lower + gap };
            let mut watch = DiskWatch::new(limits, DiskState::Writable);
            let mut changes = 0;
            let mut crossings = 0;
            let mut was_below = false;
            for (second, free) in (0_u64..).zip(frees) {
                let before = watch.state() == DiskState::ReadOnly;
                let (state, told) = look(&mut watch, second * 1_000, free);
                let now = state == DiskState::ReadOnly;
                prop_assert!(free >= lower || now);
                prop_assert!(free < limits.resume_bytes || state == DiskState::Writable);
                prop_assert!(!(lower..limits.resume_bytes).contains(&free) || now == before);
                prop_assert!(now == before || told, "every change is reported");
                changes += u32::from(now != before);
                // Reference model that counts watermark crossings.
                if (free < lower) != was_below && (free < lower || free >= limits.resume_bytes) {
                    was_below = free < lower;
                    crossings += 1;
                }
            }
            prop_assert_eq!(changes, crossings);
        }
    }
}
