//! Sliding window of the last 64 values, with quantiles.

use std::collections::VecDeque;

/// Number of values in a full window.
pub const RING_LEN: usize = 64;

/// A bounded sliding window of finite values. Non-finite values are rejected and counted.
#[derive(Clone, Debug, Default)]
pub struct QuantileRing {
    ring: VecDeque<f64>,
    /// The same values in ascending order. With 64 values, a sorted insert is cheaper than
    /// selecting a quantile on each query.
    sorted: Vec<f64>,
    refused: u64,
}

impl QuantileRing {
    /// Creates an empty window.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a value, evicting the oldest if the window is full. Returns `false` if the value is not
    /// finite.
    pub fn push(&mut self, value: f64) -> bool {
        if !value.is_finite() {
            self.refused = self.refused.saturating_add(1);
            return false;
        }
        if self.ring.len() >= RING_LEN {
            self.drop_oldest();
        }
        self.ring.push_back(value);
        let place = self.rank_of(value);
        self.sorted.insert(place, value);
        true
    }

    /// Removes the oldest value.
    pub fn drop_oldest(&mut self) {
        let Some(oldest) = self.ring.pop_front() else {
            return;
        };
        let place = self.rank_of(oldest);
        if place < self.sorted.len() {
            self.sorted.remove(place);
        }
    }

    /// Returns the number of stored values less than `value`.
    fn rank_of(&self, value: f64) -> usize {
        self.sorted
            .partition_point(|other| other.total_cmp(&value).is_lt())
    }

    /// Returns the number of stored values.
    pub fn len(&self) -> usize {
        self.ring.len()
    }

    /// Returns `true` if the window is empty.
    pub fn is_empty(&self) -> bool {
        self.ring.is_empty()
    }

    /// Returns the number of non-finite values rejected.
    pub fn refused(&self) -> u64 {
        self.refused
    }

    /// Iterates over the values, oldest first.
    pub fn iter(&self) -> impl Iterator<Item = f64> + '_ {
        self.ring.iter().copied()
    }

    /// Returns the values in ascending order.
    pub fn sorted(&self) -> &[f64] {
        &self.sorted
    }
}

/// Returns the interpolated quantile `p` of sorted values, or `None` if there are none.
pub(crate) fn quantile(sorted: &[f64], p: f64) -> Option<f64> {
    quantile_of(sorted.len(), |index| sorted.get(index).copied(), p)
}

/// Returns the interpolated quantile `p` of a sorted sequence of length `len`. `value_of` returns
/// the value at an index.
pub(crate) fn quantile_of(
    len: usize,
    value_of: impl Fn(usize) -> Option<f64>,
    p: f64,
) -> Option<f64> {
    let last = len.checked_sub(1)?;
    let position = p.clamp(0.0, 1.0) * last as f64;
    let below = position.floor();
    let low = value_of(below as usize)?;
    let high = value_of((below as usize).saturating_add(1)).unwrap_or(low);
    Some(low + (high - low) * (position - below))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sliding_window_stays_sorted() {
        let mut ring = QuantileRing::new();
        let mut bits = 7_u64;
        for turn in 0..1_000 {
            bits = bits
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            // Many values are duplicates, and some are negative or tiny.
            let value = [
                (bits >> 60) as f64,
                -((bits >> 58) as f64),
                f64::MIN_POSITIVE,
                -0.0,
            ][turn % 4];
            assert!(ring.push(value) && !ring.push(f64::NAN));
            let mut sorted: Vec<f64> = ring.iter().collect();
            sorted.sort_unstable_by(f64::total_cmp);
            let in_bits = |figures: &[f64]| {
                figures
                    .iter()
                    .map(|value_of| value_of.to_bits())
                    .collect::<Vec<_>>()
            };
            assert_eq!(in_bits(ring.sorted()), in_bits(&sorted));
        }
        assert_eq!((ring.len(), ring.refused()), (RING_LEN, 1_000));
    }
}
