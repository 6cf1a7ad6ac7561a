//! Sliding window of the last 64 one-way delays of a path, with quantiles.
//!
//! Samples are stored as raw differences between the two clocks, so a better offset estimate also
//! corrects old samples.

use std::collections::VecDeque;

use mesh30k_types::time::MeshTimeUs;

use super::ring::{RING_LEN, quantile, quantile_of};
use crate::clock::ClockEstimate;

/// Samples beyond this limit are discarded. No real network delay or event processing time is this
/// long.
pub(super) const MAX_SAMPLE_US: f64 = 600_000_000.0;

/// A pair of the send time (mesh time) and the raw delay. The raw delay is the receive time on the
/// agent's clock minus the send time.
type Sample = (MeshTimeUs, f64);

#[derive(Clone, Debug, Default)]
pub(super) struct PathRing {
    /// Oldest first.
    samples: VecDeque<Sample>,
    /// Indices into `samples`. The first `sorted_len` indices are sorted by delay, assuming a clock
    /// skew of `skew_ppm`. A new clock offset does not change the order, and a new skew changes it
    /// only slightly.
    by_delay: Vec<u8>,
    sorted_len: usize,
    skew_ppm: f64,
}

/// Converts a raw sample to a delay, using a clock estimate.
fn delay_us((sent, raw): Sample, clock: &ClockEstimate) -> f64 {
    raw - clock.offset_at_us(sent)
}

impl PathRing {
    pub(super) fn push(&mut self, sent: MeshTimeUs, raw: f64) {
        if self.samples.len() >= RING_LEN {
            self.drop_oldest();
        }
        self.by_delay.extend(u8::try_from(self.samples.len()));
        self.samples.push_back((sent, raw));
    }

    pub(super) fn keep_newest(&mut self, count: usize) {
        while self.samples.len() > count {
            self.drop_oldest();
        }
    }

    fn drop_oldest(&mut self) {
        self.samples.pop_front();
        if let Some(at) = self.by_delay.iter().position(|place| *place == 0) {
            self.by_delay.remove(at);
            self.sorted_len = self
                .sorted_len
                .saturating_sub(usize::from(at < self.sorted_len));
        }
        for place in &mut self.by_delay {
            *place = place.saturating_sub(1);
        }
    }

    pub(super) fn len(&self) -> usize {
        self.samples.len()
    }

    /// Returns the send time and delay of the newest sample.
    pub(super) fn newest(&self, clock: &ClockEstimate) -> Option<(MeshTimeUs, f64)> {
        self.samples
            .back()
            .map(|sample| (sample.0, delay_us(*sample, clock)))
    }

    /// Returns the median delay of the newest `count` samples.
    pub(super) fn newest_median_us(&self, count: usize, clock: &ClockEstimate) -> Option<f64> {
        let mut delays = [0.0; RING_LEN];
        let newest = self
            .samples
            .iter()
            .rev()
            .take(count)
            .map(|sample| delay_us(*sample, clock));
        let mut len = 0_usize;
        for (slot, us) in delays
            .iter_mut()
            .zip(newest.filter(|us| us.abs() < MAX_SAMPLE_US))
        {
            *slot = us;
            len = len.saturating_add(1);
        }
        let newest = delays.get_mut(..len)?;
        newest.sort_unstable_by(f64::total_cmp);
        quantile(newest, 0.5)
    }

    /// Returns the median and the 90th percentile of the delays.
    pub(super) fn median_and_ninetieth_us(&mut self, clock: &ClockEstimate) -> Option<(f64, f64)> {
        let samples = &self.samples;
        let by_delay = &mut self.by_delay;
        let delay_at = |place: u8| {
            samples
                .get(usize::from(place))
                .map_or(f64::INFINITY, |sample| delay_us(*sample, clock))
        };

        // A new skew can reorder all samples. Otherwise, only the new samples need to be inserted.
        if self.skew_ppm.to_bits() != clock.skew_ppm.to_bits() {
            insertion_sort(by_delay, delay_at);
        } else {
            for new in self.sorted_len..by_delay.len() {
                insert_sorted(by_delay, new, delay_at);
            }
        }
        self.sorted_len = by_delay.len();
        self.skew_ppm = clock.skew_ppm;

        // Leave out implausible delays at both ends.
        let from = by_delay.partition_point(|place| delay_at(*place) <= -MAX_SAMPLE_US);
        let to = by_delay.partition_point(|place| delay_at(*place) < MAX_SAMPLE_US);
        let plausible = by_delay.get(from..to)?;
        let delay_of = |index: usize| plausible.get(index).map(|place| delay_at(*place));
        Some((
            quantile_of(plausible.len(), delay_of, 0.5)?,
            quantile_of(plausible.len(), delay_of, 0.9)?,
        ))
    }
}

/// Sorts the indices by insertion sort, which takes linear time on nearly sorted input.
fn insertion_sort(by_delay: &mut [u8], delay_at: impl Fn(u8) -> f64) {
    let mut delays = [0.0; RING_LEN];
    for (slot, place) in delays.iter_mut().zip(by_delay.iter()) {
        *slot = delay_at(*place);
    }
    for end in 1..by_delay.len().min(RING_LEN) {
        let mut at = end;
        while let Some(&[before, after]) =
            at.checked_sub(1).and_then(|before| delays.get(before..=at))
            && before.total_cmp(&after).is_gt()
        {
            delays.swap(at.saturating_sub(1), at);
            by_delay.swap(at.saturating_sub(1), at);
            at = at.saturating_sub(1);
        }
    }
}

/// Inserts the element at index `new` into the sorted prefix before it.
fn insert_sorted(by_delay: &mut [u8], new: usize, delay_at: impl Fn(u8) -> f64) {
    let Some((newest, before)) = by_delay.get(..=new).and_then(<[u8]>::split_last) else {
        return;
    };
    let us = delay_at(*newest);
    let at = before.partition_point(|place| delay_at(*place).total_cmp(&us).is_le());
    if let Some(moved) = by_delay.get_mut(at..=new) {
        moved.rotate_right(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn clock(offset_us: f64, skew_ppm: f64) -> ClockEstimate {
        ClockEstimate {
            offset_us,
            skew_ppm,
            at: MeshTimeUs(0),
            sigma_us: 1.0,
            bound_us: 1.0,
            delay_min_us: 1.0,
            samples: 8,
        }
    }

    #[test]
    fn quantiles_match_full_sort_after_clock_changes() {
        let mut ring = PathRing::default();
        let mut bits = 7_u64;
        for turn in 0..1_000_i64 {
            bits = bits
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            let raw = if turn % 50 == 7 {
                1e12
            } else {
                (bits >> 44) as f64
            };
            ring.push(MeshTimeUs(turn * 5_000_000), raw);
            if turn % 97 == 96 {
                ring.keep_newest(8);
            }
            // Like a real fitted skew, this one changes only every few iterations. Some iterations
            // also skip the query.
            if turn % 5 == 4 {
                continue;
            }
            let clock = clock(
                (bits >> 50) as f64,
                ((turn / 4) * 7_919 % 400) as f64 - 200.0,
            );
            let delays = ring.samples.iter().map(|sample| delay_us(*sample, &clock));
            let mut delays: Vec<f64> = delays.filter(|us| us.abs() < MAX_SAMPLE_US).collect();
            delays.sort_unstable_by(f64::total_cmp);
            let wanted = quantile(&delays, 0.5).zip(quantile(&delays, 0.9));
            assert_eq!(ring.median_and_ninetieth_us(&clock), wanted, "turn {turn}");
        }
        assert_eq!(ring.by_delay.len(), ring.len());
    }
}
