//! Escrows.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::features::pricing::ChargeTerms;
use crate::rejection::Rejection;
use crate::state::keyspace;
use crate::state::keyspace::key;
use crate::types::{AccountId, Capabilities, EscrowId, Hash, TimeMs, Uftns};

/// Parts of one task, at most.
pub const MAX_PARTS: u32 = 4_096;
/// The longest an escrow stays open: a year. No money is stuck for ever.
pub const MAX_ESCROW_MS: u64 = 365 * 24 * 3_600 * 1_000;

/// Money locked for a task.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct Escrow {
    /// Who pays and accepts.
    pub opener: AccountId,
    pub task: Hash,
    pub module: Hash,
    /// What its agents must be able to do.
    pub capability: Capabilities,
    /// Its parts.
    pub parts: u32,
    /// The most a worker is paid for one part.
    pub amount_per_part: Uftns,
    /// Held for carbon and premium of one part.
    pub reserve_per_part: Uftns,
    /// What these are counted with.
    pub terms: ChargeTerms,
    /// What is still locked.
    pub locked: Uftns,
    /// Which parts were released: bit `part % 8` of byte `part / 8`.
    pub released: Vec<u8>,
    /// How many were.
    pub released_parts: u32,
    /// When the rest goes back.
    pub release_deadline: TimeMs,
    /// How long everything had been frozen when it was opened; its clock stands still meanwhile.
    pub frozen_ms_at_open: u64,
    /// Where it stands.
    pub status: EscrowStatus,
}

impl Escrow {
    pub(crate) fn key(id: &EscrowId) -> Vec<u8> {
        key(&[keyspace::ESCROWS], &[&id.0])
    }
}

/// Where an escrow stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum EscrowStatus {
    /// Parts remain.
    Open,
    /// Every part was released.
    Settled,
    /// Its deadline came; the rest went back.
    Refunded,
}

impl Escrow {
    /// Whether a part was released.
    #[must_use]
    pub fn is_released(&self, part: u32) -> bool {
        let byte = usize::try_from(part >> 3).ok().and_then(|at| self.released.get(at));
        byte.is_some_and(|byte| byte & (1 << (part & 7)) != 0)
    }

    /// What a host must have bonded to claim a part: whoever is checked only now and then answers for all the times it was not.
    #[must_use]
    pub fn claim_bond(&self, audit_ppm: u64) -> Uftns {
        let needed = u128::from(self.amount_per_part.0).saturating_mul(1_000_000).div_ceil(audit_ppm.max(1).into());
        Uftns(u64::try_from(needed).unwrap_or(u64::MAX))
    }

    /// Refuses to pay for a part with a footprint whose charge the reserve does not hold.
    ///
    /// # Errors
    /// [`Rejection::ReserveShort`], with the reserve that would be needed.
    pub fn must_cover(&self, carbon_ug: u64) -> Result<(), Rejection> {
        self.terms.must_cover(self.amount_per_part, self.reserve_per_part, carbon_ug)
    }

    pub(crate) fn mark_released(&mut self, part: u32) {
        if let Some(byte) = usize::try_from(part >> 3).ok().and_then(|at| self.released.get_mut(at)) {
            *byte |= 1 << (part & 7);
            self.released_parts = self.released_parts.saturating_add(1);
        }
    }

    /// When the rest goes back, given how long everything has been frozen so far.
    #[must_use]
    pub const fn effective_deadline(&self, frozen_ms: u64) -> TimeMs {
        self.release_deadline.plus_ms(frozen_ms.saturating_sub(self.frozen_ms_at_open))
    }
}
