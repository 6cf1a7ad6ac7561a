//! A token bucket in mesh time, which stores only the time at which it is full again.

use mesh30k_types::time::MeshTimeUs;

/// Allows `burst` actions in a row, and then one per period.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TokenBucket {
    period_us: i64,
    burst: i64,
    full_at: MeshTimeUs,
}

impl TokenBucket {
    /// Creates a full bucket.
    pub(crate) const fn new(period_us: i64, burst: i64) -> Self {
        Self {
            period_us,
            burst,
            full_at: MeshTimeUs(i64::MIN),
        }
    }

    pub(crate) fn is_full(&self, now: MeshTimeUs) -> bool {
        self.full_at(now) <= now
    }

    /// Returns the time from which a token is available. It may be before `now`.
    pub(crate) fn next_token(&self, now: MeshTimeUs) -> MeshTimeUs {
        let spare_us = self.period_us.saturating_mul(self.burst.saturating_sub(1));
        self.full_at(now).minus_us(spare_us)
    }

    pub(crate) fn take(&mut self, now: MeshTimeUs) {
        self.full_at = self.full_at(now).plus_us(self.period_us);
    }

    fn full_at(&self, now: MeshTimeUs) -> MeshTimeUs {
        // Only a backward step of mesh time can make the wait longer than this.
        let wait_max_us = self.period_us.saturating_mul(self.burst.saturating_add(1));
        if self.full_at > now.plus_us(wait_max_us) {
            return now;
        }
        self.full_at.max(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allows_a_burst_and_then_one_per_period() {
        let mut bucket = TokenBucket::new(10, 3);
        let mut taken = Vec::new();
        for now in (100..=130).map(MeshTimeUs) {
            if bucket.next_token(now) <= now {
                bucket.take(now);
                taken.push(now.0);
            }
        }
        assert_eq!(taken, [100, 101, 102, 110, 120, 130]);
        assert!(!bucket.is_full(MeshTimeUs(159)) && bucket.is_full(MeshTimeUs(160)));
        assert!(bucket.is_full(MeshTimeUs(0)), "mesh time was stepped back");
    }
}
