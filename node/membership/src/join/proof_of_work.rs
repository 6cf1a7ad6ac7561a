//! The proof-of-work puzzle that a joining node solves before a validator sponsors its
//! registration.

use mesh30k_chain::{DIFFICULTY_FACTOR_MAX, LedgerReader, Puzzle, Solution};
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::types::{AccountId, TimeMs};
use mesh30k_runtime::supervise;

use super::error::RegistrationError;

/// Maximum age of a reusable solution, in ms of block time. Validators reject solutions for much
/// older blocks.
const SOLUTION_MAX_AGE_MS: u64 = 120_000;

/// Caches the proof of work for the next registration. Every validator accepts the same solution.
#[derive(Debug, Default)]
pub(super) struct ProofOfWork {
    /// The difficulty last requested by a validator, in expected hash attempts. It applies only if
    /// it exceeds the ledger's minimum.
    requested_tries: u64,
    cached: Option<CachedSolution>,
}

#[derive(Debug)]
struct CachedSolution {
    nonce: u64,
    /// The time of the block that the puzzle refers to.
    at: TimeMs,
    solution: Solution,
}

impl ProofOfWork {
    /// Records that a validator requires a difficulty of `tries`.
    pub(super) const fn set_difficulty(&mut self, tries: u64) {
        self.requested_tries = tries;
    }

    /// Returns the next puzzle's difficulty. A validator's requested difficulty applies to one
    /// puzzle only. It is capped, so that a dishonest validator cannot demand unlimited work.
    fn take_tries(&mut self, least: u64) -> u64 {
        std::mem::take(&mut self.requested_tries)
            .clamp(least, least.saturating_mul(DIFFICULTY_FACTOR_MAX))
    }

    /// Returns a solution for the account's transaction with `nonce`, solving the puzzle if
    /// necessary.
    ///
    /// Returns `None` if the ledger requires no proof of work.
    ///
    /// # Errors
    /// Fails if the ledger cannot be read or has no final block yet.
    pub(super) async fn solution(
        &mut self,
        ledger: &LedgerReader,
        account: AccountId,
        nonce: u64,
    ) -> Result<Option<Solution>, RegistrationError> {
        let least = ledger.read(|state| query::parameter(state, Parameter::RegistrationTries))?;
        if least == 0 {
            return Ok(None);
        }

        let tip = *ledger.finals().borrow();
        let tries = self.take_tries(least);
        let is_good = |cached: &&CachedSolution| {
            cached.nonce == nonce
                && cached.solution.tries >= tries
                && tip.time.since_ms(cached.at) < SOLUTION_MAX_AGE_MS
        };
        if let Some(cached) = self.cached.as_ref().filter(is_good) {
            return Ok(Some(cached.solution));
        }

        if tip.height.0 == 0 {
            return Err(RegistrationError::NoFinalBlock);
        }
        tracing::info!(tries, "solving the proof-of-work puzzle for registration");
        let puzzle = Puzzle::new(&ledger.context(), &account, nonce, &tip.block);
        let solved =
            supervise::spawn_blocking("puzzle", move || puzzle.solve(tip.height, tries)).await;
        let solution = solved?;

        self.cached = Some(CachedSolution {
            nonce,
            at: tip.time,
            solution,
        });
        Ok(Some(solution))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requested_puzzle_difficulty_is_capped() {
        let mut work = ProofOfWork::default();
        work.set_difficulty(u64::MAX);
        assert_eq!(
            [work.take_tries(32), work.take_tries(32)],
            [32 * DIFFICULTY_FACTOR_MAX, 32]
        );
    }
}
