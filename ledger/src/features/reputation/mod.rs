//! Reputation scores and the events that change them.

pub(crate) mod half_lives;
mod record;

pub use half_lives::HALF_LIFE_MS;
pub use record::{REPUTATION_MAX, REPUTATION_START, ReputationRecord};

use crate::state::StateError;
use crate::types::{AccountId, Hash};
use crate::working::{ExecError, WorkingState};

/// Score change for a paid part.
pub(crate) const PAID: i32 = 2;
/// Score change for a proven false receipt.
pub(crate) const FALSE_RECEIPT: i32 = -300;
/// Score change for a sealed bid that was never revealed.
pub(crate) const UNOPENED: i32 = -20;
/// Score change for an overstated purpose.
pub(crate) const FALSE_PURPOSE: i32 = -50;
/// Score change for equivocation.
pub(crate) const EQUIVOCATED: i32 = -300;

/// Returns the score change for an order's rating. Three stars are neutral. Each star above or below that adds or
/// subtracts `PAID`.
pub(crate) const fn rated(stars: u8) -> i32 {
    (stars as i32).saturating_sub(3).saturating_mul(PAID)
}

/// Returns the score change for how accurately a worker predicted its emissions. A prediction within a factor of two is
/// not penalised. The penalty never exceeds the gain from the paid part, so completing an order never lowers the score.
pub(crate) const fn predicted(agreement_ppm: u32) -> i32 {
    match agreement_ppm {
        900_000.. => PAID,
        750_000.. => PAID / 2,
        500_000.. => 0,
        250_000.. => -PAID / 2,
        _ => -PAID,
    }
}

impl WorkingState<'_> {
    /// Returns an account's current score.
    pub(crate) fn reputation(&self, id: &AccountId) -> Result<u32, StateError> {
        let record: Option<ReputationRecord> = self.read(&ReputationRecord::key(id))?;
        Ok(record.map_or(REPUTATION_START, |record| record.score_at(self.now)))
    }

    /// Adjusts an account's score, clamped to the valid range.
    pub(crate) fn adjust_reputation(&mut self, id: &AccountId, by: i32, because: &Hash) -> Result<(), ExecError> {
        let key = ReputationRecord::key(id);
        let before: Option<ReputationRecord> = self.read(&key)?;
        self.write(key, &ReputationRecord::moved(before.as_ref(), by, self.now, *because));
        Ok(())
    }
}
