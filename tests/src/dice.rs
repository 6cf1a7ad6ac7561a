//! Seeded random choices, so that a test can repeat its faults.

use std::ops::Range;
use std::time::Duration;

use mesh30k_ledger::types::Hash;

/// A seeded random number generator.
#[derive(Debug)]
pub struct Dice(Hash);

impl Dice {
    /// Creates a generator. The streams of one seed are independent.
    pub fn new(seed: u64, stream: &str) -> Self {
        Self(Hash::of(format!("{seed} {stream}").as_bytes()))
    }

    /// Returns a number below `bound`, which must not be zero.
    pub fn below(&mut self, bound: usize) -> usize {
        self.0 = Hash::of(&self.0.0);
        usize::from_le_bytes(*self.0.0.first_chunk().unwrap()) % bound
    }

    /// Returns a duration in `range`, which must not be empty.
    pub fn millis(&mut self, range: Range<usize>) -> Duration {
        Duration::from_millis((range.start + self.below(range.len())) as u64)
    }

    /// Returns the items in a random order (Fisher-Yates).
    pub fn shuffled<T: Clone>(&mut self, items: &[T]) -> Vec<T> {
        let mut items = items.to_vec();
        for last in (1..items.len()).rev() {
            items.swap(last, self.below(last + 1));
        }
        items
    }
}
