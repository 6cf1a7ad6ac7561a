//! The puzzle a newcomer solves before a validator pays for its registration.

use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::types::{AccountId, TimeMs};
use mesh30k_ledger_service::{HARDER_MAX, LedgerHandle, Puzzle, Solution};
use mesh30k_runtime::supervise;

/// A solution is shown for so long, ms of block time: validators take none of a block that is much older.
const SHOWN_MS: u64 = 120_000;

/// The work done for the next registration: every validator that is asked takes the same.
#[derive(Debug, Default)]
pub(super) struct Work {
    /// Tries that a validator asked for last, when that was more than the ledger does.
    asked: u64,
    done: Option<Done>,
}

#[derive(Debug)]
struct Done {
    nonce: u64,
    /// Time of the block it names.
    at: TimeMs,
    solution: Solution,
}

impl Work {
    /// A validator wants so many tries.
    pub(super) const fn is_harder(&mut self, tries: u64) {
        self.asked = tries;
    }

    /// Tries of the next puzzle. A validator's wish counts once, and for no more than an honest one asks.
    fn take_tries(&mut self, least: u64) -> u64 {
        std::mem::take(&mut self.asked).clamp(least, least.saturating_mul(HARDER_MAX))
    }

    /// The solution for the account's transaction with this number, made now if need be; none where the ledger asks for no work.
    ///
    /// # Errors
    /// In words, why there is none yet.
    pub(super) async fn solution(
        &mut self,
        ledger: &LedgerHandle,
        account: AccountId,
        nonce: u64,
    ) -> Result<Option<Solution>, String> {
        let least = ledger.read(|state| query::parameter(state, Parameter::RegistrationTries));
        let least = least.map_err(|error| error.to_string())?;
        if least == 0 {
            return Ok(None);
        }
        let (tip, tries) = (*ledger.finals().borrow(), self.take_tries(least));
        let is_good =
            |done: &&Done| done.nonce == nonce && done.solution.tries >= tries && tip.time.since_ms(done.at) < SHOWN_MS;
        if let Some(done) = self.done.as_ref().filter(is_good) {
            return Ok(Some(done.solution));
        }
        if tip.height.0 == 0 {
            return Err("no block is final yet, and the puzzle of a registration names one".to_owned());
        }
        tracing::info!(tries, "solving the puzzle that a registration costs");
        let puzzle = Puzzle::new(&ledger.context(), &account, nonce, &tip.block);
        let solved = supervise::spawn_blocking("puzzle", move || puzzle.solve(tip.height, tries)).await;
        let solution = solved.map_err(|error| error.to_string())?;
        self.done = Some(Done { nonce, at: tip.time, solution });
        Ok(Some(solution))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_validator_keeps_a_newcomer_working_for_ever() {
        let mut work = Work::default();
        work.is_harder(u64::MAX);
        assert_eq!([work.take_tries(32), work.take_tries(32)], [32 * HARDER_MAX, 32]);
    }
}
