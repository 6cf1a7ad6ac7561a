//! Fencing tokens.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};
use std::fmt;

/// The position of an entry in a sector's Raft log, used as a fencing token.
///
/// Positions are unique and increase with each entry. The default value precedes all entries.
///
/// A private mesh replaces a sector's Raft group whenever the voters change, and the new group
/// starts again at term 1. The group's generation is therefore stored in the upper half of `term`,
/// see [`sector_term`].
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
    Serialize,
    Deserialize,
    BorshSerialize,
    BorshDeserialize,
)]
pub struct FencingToken {
    /// Generation and Raft term of the entry.
    pub term: u64,
    /// Raft index of the entry.
    pub index: u64,
}

impl FencingToken {
    /// The position before the first entry.
    pub const NONE: Self = Self { term: 0, index: 0 };

    /// Creates the token for the entry at `term` and `index`.
    pub const fn new(term: u64, index: u64) -> Self {
        Self { term, index }
    }

    /// Returns the generation of the Raft group that holds the entry.
    pub const fn generation(self) -> u32 {
        generation_of(self.term)
    }
}

/// Combines a group's generation and a Raft term into a term that increases across generations.
pub fn sector_term(generation: u32, raft_term: u64) -> u64 {
    (u64::from(generation) << 32) | raft_term.min(u32::MAX.into())
}

/// Returns the generation in a [`sector_term`].
pub const fn generation_of(sector_term: u64) -> u32 {
    let [a, b, c, d, ..] = sector_term.to_be_bytes();
    u32::from_be_bytes([a, b, c, d])
}

/// Returns the Raft term in a [`sector_term`].
pub fn raft_term_of(sector_term: u64) -> u64 {
    sector_term & u64::from(u32::MAX)
}

impl fmt::Display for FencingToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.generation() {
            0 => write!(f, "{}.{}", self.term, self.index),
            generation => write!(
                f,
                "g{generation}.{}.{}",
                raft_term_of(self.term),
                self.index
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn sector_terms_sort_by_generation_then_raft_term(one: (u32, u32), other: (u32, u32)) {
            let term = |(generation, raft_term): (u32, u32)| sector_term(generation, raft_term.into());
            prop_assert_eq!(term(one).cmp(&term(other)), one.cmp(&other));
            prop_assert_eq!((generation_of(term(one)), raft_term_of(term(one))), (one.0, u64::from(one.1)));
        }
    }
}
