//! NTP-style timestamp exchange. In each exchange, a parent node measures the clock of a child (an
//! agent or another node).

use mesh30k_types::time::{LocalTimeUs, MeshTimeUs};
use thiserror::Error;

/// Longest round trip that still gives a useful offset estimate.
pub const MAX_ROUND_TRIP_US: i64 = 10_000_000;

/// The four timestamps of one exchange: parent sends, child receives, child replies, parent
/// receives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Exchange {
    /// Time at which the parent sent the request, in mesh time.
    pub t1: MeshTimeUs,
    /// Time at which the child received the request, on the child's clock.
    pub t2: LocalTimeUs,
    /// Time at which the child sent the reply, on the child's clock.
    pub t3: LocalTimeUs,
    /// Time at which the parent received the reply, in mesh time.
    pub t4: MeshTimeUs,
}

impl Exchange {
    /// Returns the exchange with the parent's timestamps shifted by `by_us`. Use this after the
    /// parent's clock has been corrected.
    #[must_use]
    pub const fn corrected(self, by_us: i64) -> Self {
        Self {
            t1: self.t1.plus_us(by_us),
            t4: self.t4.plus_us(by_us),
            ..self
        }
    }
}

/// The reason why an exchange was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum SampleError {
    /// The computed round trip is negative, so one of the four timestamps is wrong.
    #[error("round trip of {delay_us} us is negative")]
    Negative { delay_us: i64 },
    /// The round trip is too long to give a useful bound on the offset.
    #[error("round trip of {delay_us} us exceeds the limit of {limit_us} us")]
    TooLong { delay_us: i64, limit_us: i64 },
    /// Two timestamps from the same clock are out of order.
    #[error("timestamps from the same clock are out of order")]
    NonMonotone,
    /// This exchange has already been recorded.
    #[error("exchange sent at {sent_at} was already recorded")]
    Duplicate { sent_at: MeshTimeUs },
}

/// Number of rejected exchanges, by reason.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RejectCounts {
    /// Number of exchanges with a negative round trip.
    pub negative: u64,
    /// Number of exchanges with a round trip above [`MAX_ROUND_TRIP_US`].
    pub too_long: u64,
    /// Number of exchanges during which a clock ran backwards.
    pub non_monotone: u64,
    /// Number of duplicate exchanges.
    pub duplicate: u64,
    /// Number of exchanges discarded because of a suspected clock step. Each had the shortest round
    /// trip so far, although the child was slow to reply.
    pub too_good: u64,
}

impl RejectCounts {
    /// Counts one rejection.
    pub fn count(&mut self, error: SampleError) {
        let field = match error {
            SampleError::Negative { .. } => &mut self.negative,
            SampleError::TooLong { .. } => &mut self.too_long,
            SampleError::NonMonotone => &mut self.non_monotone,
            SampleError::Duplicate { .. } => &mut self.duplicate,
        };
        *field = field.saturating_add(1);
    }

    /// Returns the total number of rejections.
    pub fn total(&self) -> u64 {
        let counts = [
            self.negative,
            self.too_long,
            self.non_monotone,
            self.duplicate,
            self.too_good,
        ];
        counts.into_iter().fold(0, u64::saturating_add)
    }
}

impl Exchange {
    /// Returns the network round-trip time: delta = (t4 - t1) - (t3 - t2).
    pub fn delay_us(&self) -> i64 {
        self.t4
            .since_us(self.t1)
            .saturating_sub(self.t3.since_us(self.t2))
    }

    /// Returns the child's clock minus mesh time: theta = ((t2 - t1) + (t3 - t4)) / 2. The error is
    /// half the path asymmetry.
    pub fn offset_us(&self) -> f64 {
        let forward = self.t2.0.saturating_sub(self.t1.0);
        let back = self.t3.0.saturating_sub(self.t4.0);
        (forward as f64 + back as f64) / 2.0
    }

    /// Checks that the timestamps are consistent and that the round trip is short enough to be
    /// useful.
    ///
    /// # Errors
    /// Returns a [`SampleError`] with the offending value.
    pub fn check(&self) -> Result<(), SampleError> {
        if self.t4 < self.t1 || self.t3 < self.t2 {
            return Err(SampleError::NonMonotone);
        }
        let delay_us = self.delay_us();
        if delay_us < 0 {
            return Err(SampleError::Negative { delay_us });
        }
        if delay_us > MAX_ROUND_TRIP_US {
            return Err(SampleError::TooLong {
                delay_us,
                limit_us: MAX_ROUND_TRIP_US,
            });
        }
        Ok(())
    }
}
