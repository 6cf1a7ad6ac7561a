//! Distinct timestamp types for mesh time and for an agent's local clock.
//!
//! All arithmetic saturates, so an extreme timestamp from a peer cannot wrap around to a plausible
//! value.

use std::fmt;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::types::TimeMs;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A timestamp in mesh time: microseconds since the Unix epoch, on the clock of the mesh's time
/// source.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[serde(transparent)]
pub struct MeshTimeUs(pub i64);

/// A timestamp on an agent's or remote node's own clock, in microseconds since the Unix epoch.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
)]
#[serde(transparent)]
pub struct LocalTimeUs(pub i64);

macro_rules! instant {
    ($name:ident) => {
        impl $name {
            /// The latest representable time, used to mean "never".
            pub const MAX: Self = Self(i64::MAX);

            /// Adds `us`, which may be negative. Saturates on overflow.
            #[must_use]
            pub const fn plus_us(self, us: i64) -> Self {
                Self(self.0.saturating_add(us))
            }

            /// Subtracts `us`. Saturates on overflow.
            #[must_use]
            pub const fn minus_us(self, us: i64) -> Self {
                Self(self.0.saturating_sub(us))
            }

            /// Returns the microseconds from `earlier` to this time. The result is negative if
            /// `earlier` is later.
            pub const fn since_us(self, earlier: Self) -> i64 {
                self.0.saturating_sub(earlier.0)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                let ms = u64::try_from(self.0.div_euclid(1_000)).unwrap_or(0);
                write!(f, "{:#}", TimeMs(ms))
            }
        }
    };
}

/// Short alias for mesh time, for code that does not deal with local clocks.
pub use self::MeshTimeUs as TimeUs;

instant!(MeshTimeUs);
instant!(LocalTimeUs);

impl MeshTimeUs {
    /// Converts to milliseconds, the unit of block time. Times before 1970 give 0.
    pub fn to_ms(self) -> TimeMs {
        TimeMs(u64::try_from(self.0 / 1_000).unwrap_or(0))
    }

    /// Converts to the time on a clock that is `offset_us` ahead of mesh time.
    pub fn to_local(self, offset_us: f64) -> LocalTimeUs {
        LocalTimeUs(self.0.saturating_add(round_us(offset_us)))
    }
}

impl LocalTimeUs {
    /// Converts to mesh time, given that this clock is `offset_us` ahead of it.
    pub fn to_mesh(self, offset_us: f64) -> MeshTimeUs {
        MeshTimeUs(self.0.saturating_sub(round_us(offset_us)))
    }
}

/// Rounds `us` up to a multiple of `step_us`. Returns `us` unchanged if `step_us` is zero.
pub fn next_multiple(us: i64, step_us: i64) -> i64 {
    match us.checked_rem_euclid(step_us) {
        None | Some(0) => us,
        Some(past_us) => us.saturating_sub(past_us).saturating_add(step_us),
    }
}

/// Rounds to whole microseconds. NaN gives zero, and out-of-range values saturate.
pub fn round_us(us: f64) -> i64 {
    us.round() as i64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arithmetic_saturates_and_conversions_round_trip() {
        assert_eq!(MeshTimeUs::MAX.plus_us(1), MeshTimeUs::MAX);
        assert_eq!(MeshTimeUs(5).since_us(MeshTimeUs(i64::MIN)), i64::MAX);
        let t = MeshTimeUs(1_000_000);
        assert_eq!(t.to_local(-250.4).to_mesh(-250.4), t);
        assert_eq!(
            [
                next_multiple(-1, 50),
                next_multiple(100, 50),
                next_multiple(101, 50),
                next_multiple(7, 0)
            ],
            [0, 100, 150, 7]
        );
        assert_eq!(
            MeshTimeUs(1_797_726_330_794_999).to_string(),
            "2026-12-20 00:25:30.794 UTC"
        );
        assert_eq!(round_us(f64::NAN), 0);
        assert_eq!(round_us(f64::INFINITY), i64::MAX);
    }
}
