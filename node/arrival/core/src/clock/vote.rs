//! Combines the offsets from several time sources.
//!
//! Marzullo's algorithm first selects the largest set of sources with overlapping error intervals.
//! Their offsets are then averaged, each weighted by the inverse square of its minimum round trip.
//! Averaging without this selection would let one dishonest source move the result.

/// One time source's estimate of an offset.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct OffsetVote {
    /// The estimated offset, in microseconds.
    pub offset_us: f64,
    /// Maximum error of the offset, assuming that the time source is honest.
    pub bound_us: f64,
    /// Minimum round trip to the time source. The vote's weight is the inverse square of this
    /// value.
    pub delay_min_us: f64,
}

/// The combined offset estimate of the time sources that agree.
#[derive(Clone, Debug, PartialEq)]
pub struct CombinedOffset {
    /// Weighted mean of the agreeing votes.
    pub offset_us: f64,
    /// Indices of the agreeing votes in the input.
    pub agreeing: Vec<usize>,
}

/// Lower limit on the round trip used for weighting, so that a zero does not give infinite weight.
const MIN_WEIGHT_DELAY_US: f64 = 100.0;

/// Combines the votes, or returns `None` if none is usable. Ties go to the set with the narrower
/// common interval.
pub fn vote(votes: &[OffsetVote]) -> Option<CombinedOffset> {
    let usable: Vec<(usize, &OffsetVote)> = votes
        .iter()
        .enumerate()
        .filter(|(_, v)| v.offset_us.is_finite() && v.bound_us.is_finite() && v.bound_us >= 0.0)
        .collect();

    let mut best: Option<(usize, f64, Vec<usize>)> = None;
    // The best common interval starts at the lower end of one of the intervals.
    for (_, candidate) in &usable {
        let low = candidate.offset_us - candidate.bound_us;
        let members: Vec<(usize, f64)> = usable
            .iter()
            .filter(|(_, v)| v.offset_us - v.bound_us <= low && low <= v.offset_us + v.bound_us)
            .map(|(i, v)| (*i, v.offset_us + v.bound_us))
            .collect();
        let width = members
            .iter()
            .map(|(_, high)| high - low)
            .fold(f64::MAX, f64::min);

        let better = best
            .as_ref()
            .is_none_or(|(n, w, _)| members.len() > *n || (members.len() == *n && width < *w));
        if better {
            best = Some((
                members.len(),
                width,
                members.into_iter().map(|(i, _)| i).collect(),
            ));
        }
    }

    let (_, _, agreeing) = best?;
    let offset_us = weighted_mean(agreeing.iter().filter_map(|i| votes.get(*i)))?;
    Some(CombinedOffset {
        offset_us,
        agreeing,
    })
}

/// Returns the weighted mean of the votes, or `None` if there are none.
pub(super) fn weighted_mean<'a>(agreeing: impl Iterator<Item = &'a OffsetVote>) -> Option<f64> {
    let (sum, total) = agreeing.fold((0.0, 0.0), |(sum, total), v| {
        let delay = if v.delay_min_us.is_finite() {
            v.delay_min_us.max(MIN_WEIGHT_DELAY_US)
        } else {
            f64::MAX.sqrt()
        };
        let weight = 1.0 / (delay * delay);
        (sum + weight * v.offset_us, total + weight)
    });
    (total > 0.0).then(|| sum / total)
}
