//! Tail latency distribution of one agent class, pooled over the agents of one cluster.
//!
//! The distribution is a mergeable histogram with logarithmic buckets and exponential decay. Each
//! sample is normalised with its own agent's statistics: z = (latency - median) / spread.

use std::sync::OnceLock;

use borsh::{BorshDeserialize, BorshSerialize};

/// Number of buckets. The first holds values up to `LOWEST_Z`, and each further edge is 10 % above
/// the previous one.
pub const TAIL_BUCKETS: usize = 128;
const LOWEST_Z: f64 = 0.05;
const GROWTH: f64 = 1.1;
/// Decay factor applied to all bucket weights after each event.
const DECAY: f64 = 0.99;

/// Histogram of normalised latencies z = (latency - median) / spread, with decaying weights. Bucket
/// edges are 10 % apart, and quantiles are interpolated between them.
#[derive(Clone, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
pub struct ClassTail {
    weights: Vec<f64>,
}

impl Default for ClassTail {
    fn default() -> Self {
        Self {
            weights: vec![0.0; TAIL_BUCKETS],
        }
    }
}

impl ClassTail {
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a tail from known `(probability, z)` quantiles, with a total weight of `weight`
    /// samples. Interpolates log-linearly between the points.
    pub fn from_quantiles(points: &[(f64, f64)], weight: f64) -> Self {
        let mut tail = Self::new();
        let steps = 1_000_u32;
        for i in 0..steps {
            let p = (f64::from(i) + 0.5) / f64::from(steps);
            let mut below = (0.0, LOWEST_Z / 2.0);
            let mut above = below;
            for point in points {
                above = *point;
                if point.0 >= p {
                    break;
                }
                below = *point;
            }
            let share = if above.0 > below.0 {
                ((p - below.0) / (above.0 - below.0)).clamp(0.0, 1.0)
            } else {
                1.0
            };
            tail.add(
                below.1 * (above.1 / below.1).powf(share),
                weight / f64::from(steps),
            );
        }
        tail
    }

    /// Records one normalised latency. Ignores NaN.
    pub fn record(&mut self, z: f64) {
        self.add(z, 1.0);
    }

    /// Decays all weights. Call this once per event.
    pub fn decay(&mut self) {
        for weight in &mut self.weights {
            *weight *= DECAY;
        }
    }

    /// Merges another cluster lead's histogram into this one.
    pub fn merge(&mut self, other: &Self) {
        for (own, theirs) in self.weights.iter_mut().zip(&other.weights) {
            if theirs.is_finite() && *theirs > 0.0 {
                *own += theirs;
            }
        }
    }

    /// Returns the total weight.
    pub fn weight(&self) -> f64 {
        self.weights.iter().sum()
    }

    /// Returns a cumulative snapshot for fast repeated queries.
    pub fn reading(&self) -> TailReading {
        let mut seen = 0.0;
        let mut cumulative = [0.0; TAIL_BUCKETS];
        for (sum, weight) in cumulative.iter_mut().zip(&self.weights) {
            seen += weight;
            *sum = seen;
        }
        TailReading { cumulative }
    }

    fn add(&mut self, z: f64, weight: f64) {
        if z.is_nan() || !weight.is_finite() || weight < 0.0 {
            return;
        }
        if let Some(slot) = self.weights.get_mut(bucket(z)) {
            *slot += weight;
        }
    }
}

/// Cumulative distribution of a [`ClassTail`]. It is precomputed because a cluster lead makes
/// hundreds of queries per update.
#[derive(Clone, Debug)]
pub struct TailReading {
    cumulative: [f64; TAIL_BUCKETS],
}

impl TailReading {
    /// Returns the `p`-quantile of the normalised latency, or zero if the histogram is empty.
    pub fn quantile(&self, p: f64) -> f64 {
        let total = self.weight();
        if total <= 0.0 {
            return 0.0;
        }

        // Find the first bucket at which the cumulative weight reaches `wanted`. Requiring a
        // positive weight skips empty buckets.
        let wanted = (p.clamp(0.0, 1.0) * total).min(total);
        let index = self
            .cumulative
            .partition_point(|sum| *sum < wanted || *sum <= 0.0);

        // Interpolate within the bucket.
        let below = value_before(&self.cumulative, index);
        let low = value_before(edges(), index);
        let inside = self.cumulative.get(index).copied().unwrap_or(total) - below;
        let share = if inside > 0.0 {
            ((wanted - below) / inside).clamp(0.0, 1.0)
        } else {
            1.0
        };
        low + (upper_edge(index) - low) * share
    }

    /// Returns the fraction of samples at or below `z`. This is the inverse of [`Self::quantile`].
    pub fn share_below(&self, z: f64) -> f64 {
        let total = self.weight();
        if total <= 0.0 || z.is_nan() {
            return 0.0;
        }

        let index = edges().partition_point(|edge| *edge <= z);
        let Some(upto) = self.cumulative.get(index) else {
            return 1.0;
        };

        let below = value_before(&self.cumulative, index);
        let low = value_before(edges(), index);
        let inside = ((z - low) / (upper_edge(index) - low)).clamp(0.0, 1.0);
        ((below + (upto - below) * inside) / total).clamp(0.0, 1.0)
    }

    fn weight(&self) -> f64 {
        self.cumulative.last().copied().unwrap_or(0.0)
    }
}

/// Returns the value before `index`, or zero for the first bucket.
fn value_before(values: &[f64], index: usize) -> f64 {
    index
        .checked_sub(1)
        .and_then(|last| values.get(last))
        .copied()
        .unwrap_or(0.0)
}

fn bucket(z: f64) -> usize {
    if z <= LOWEST_Z {
        return 0;
    }
    let steps = (z / LOWEST_Z).ln() / GROWTH.ln();
    (steps.ceil().max(0.0) as usize).min(TAIL_BUCKETS.saturating_sub(1))
}

fn upper_edge(index: usize) -> f64 {
    edges().get(index).copied().unwrap_or(f64::MAX)
}

/// Returns the upper edges of all buckets. They are cached because `powi` is too slow for thousands
/// of queries per second.
fn edges() -> &'static [f64; TAIL_BUCKETS] {
    static EDGES: OnceLock<[f64; TAIL_BUCKETS]> = OnceLock::new();
    EDGES.get_or_init(|| {
        std::array::from_fn(|index| {
            LOWEST_Z * GROWTH.powi(i32::try_from(index).unwrap_or(i32::MAX))
        })
    })
}
