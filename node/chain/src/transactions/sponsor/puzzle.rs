//! Proof-of-work puzzle for sponsored registration.
//!
//! The joining node searches for hits: inputs whose Argon2 hash is below a threshold. To verify a
//! solution, the validator hashes only the hits.

use argon2::{Algorithm, Argon2, Block, Params, Version};
use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::types::{AccountId, Hash, Height};

/// Argon2 memory cost in KiB. It exceeds a CPU core's cache, which makes the puzzle memory-hard and
/// limits the advantage of specialised hardware.
const MEMORY_KIB: u32 = 8_192;
/// Number of hits (inputs that hash below the threshold) in a solution.
///
/// Requiring several hits reduces variance: the p99 solving time is about 2.5 times the mean with
/// four hits, and about 5 times the mean with one.
const HITS: usize = 4;

/// The puzzle for one registration. It is bound to an account, a nonce and a recent block, so it
/// cannot be precomputed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Puzzle(Hash);

/// A puzzle solution and the parameters it was computed for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Solution {
    /// The height of the puzzle's reference block.
    pub height: Height,
    /// The difficulty, as the expected number of attempts.
    pub tries: u64,
    hits: [u64; HITS],
}

impl Puzzle {
    /// Creates the puzzle for the account's transaction with this nonce.
    pub fn new(context: &ChainContext, account: &AccountId, nonce: u64, block: &Hash) -> Self {
        Self(Hash::derive(
            "mesh30k registration puzzle v1",
            &[&encode(&(context, account, nonce, block))],
        ))
    }

    /// Solves the puzzle in `tries` attempts on average, blocking the calling thread. A typical
    /// machine makes about 100 attempts per second.
    pub fn solve(&self, height: Height, tries: u64) -> Solution {
        let mut hasher = PuzzleHasher::new();
        let mut hits = [0; HITS];
        let mut number = 0_u64;
        for hit in &mut hits {
            while hasher.try_one(self, number) > threshold(tries) {
                number = number.wrapping_add(1);
            }
            *hit = number;
            number = number.wrapping_add(1);
        }
        Solution {
            height,
            tries,
            hits,
        }
    }

    /// Returns whether the solution meets its claimed difficulty. An invalid solution usually fails
    /// at its first hash.
    pub fn is_solved_by(&self, solution: &Solution) -> bool {
        let mut hasher = PuzzleHasher::new();
        solution.hits.is_sorted_by(|one, next| one < next)
            && solution
                .hits
                .iter()
                .all(|hit| hasher.try_one(self, *hit) <= threshold(solution.tries))
    }
}

/// Returns the proof-of-work target: the highest hash value that counts as a hit. With this target,
/// finding all `HITS` hits takes `tries` attempts on average.
fn threshold(tries: u64) -> u64 {
    u64::MAX
        .checked_div(tries / HITS as u64)
        .unwrap_or(u64::MAX)
}

/// An Argon2 hasher whose memory is allocated once and reused for all attempts.
struct PuzzleHasher {
    argon: Option<Argon2<'static>>,
    memory: Vec<Block>,
}

impl PuzzleHasher {
    fn new() -> Self {
        let params = Params::new(MEMORY_KIB, 1, 1, Some(size_of::<u64>())).ok();
        let memory = vec![Block::new(); params.as_ref().map_or(0, Params::block_count)];
        Self {
            argon: params.map(|params| Argon2::new(Algorithm::Argon2id, Version::V0x13, params)),
            memory,
        }
    }

    fn try_one(&mut self, puzzle: &Puzzle, number: u64) -> u64 {
        let mut out = [0; size_of::<u64>()];
        let password = number.to_be_bytes();
        let salt = puzzle.0.as_bytes();
        let run = |argon: &Argon2<'_>| {
            argon.hash_password_into_with_memory(&password, salt, &mut out, &mut self.memory)
        };

        // Hashing cannot fail, because the parameters are valid constants. A test confirms this.
        match self.argon.as_ref().map(run) {
            Some(Ok(())) => u64::from_be_bytes(out),
            _ => u64::MAX,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mesh30k_ledger::types::ChainId;

    #[test]
    fn solution_is_bound_to_account_nonce_and_block() {
        let context = ChainContext {
            chain: ChainId::new("test").unwrap(),
            genesis: Hash::ZERO,
        };
        let puzzle = |account: u8, nonce, block: &[u8]| {
            Puzzle::new(&context, &AccountId([account; 20]), nonce, &Hash::of(block))
        };
        let mine = puzzle(1, 0, b"block");
        let solution = mine.solve(Height(7), 32);
        assert!(mine.is_solved_by(&solution));
        for other in [
            puzzle(2, 0, b"block"),
            puzzle(1, 1, b"block"),
            puzzle(1, 0, b"later"),
        ] {
            // One attempt in 8 is a hit, so all four match by chance once in 4,096 cases.
            assert!(!other.is_solved_by(&solution));
        }
        assert!(
            !mine.is_solved_by(&Solution {
                hits: [solution.hits[0]; HITS],
                ..solution
            }),
            "one hit counts once"
        );
        assert!(
            !mine.is_solved_by(&Solution {
                tries: 32 << 20,
                ..solution
            }),
            "more than was done"
        );
    }
}
