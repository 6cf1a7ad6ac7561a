//! Royalties of content that works in tasks: each paid part whose module it is puts its royalty aside; collecting pays them out, up
//! the provenance.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::operations::{Earned, content, count_use, pay_royalties};
use super::{ContentRecord, ImpactKind, quality_ppm};
use crate::rejection::Rejection;
use crate::types::{AccountId, Hash, Uftns};
use crate::working::{Call, Stop, Working};

/// Pays out what content earned in tasks since it was last collected. Anybody may ask for it; its owners and parents are paid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct CollectRoyalties {
    pub content: Hash,
}

/// The royalty of a part that runs this module, in ppm of its base; nothing when the module is no registered content.
pub(crate) fn royalty_ppm(working: &Working<'_>, module: &Hash) -> Result<u64, Stop> {
    let record: Option<ContentRecord> = working.read(&ContentRecord::key(module))?;
    Ok(record.map_or(0, |record| {
        let quality = u128::from(quality_ppm(record.stars, record.ratings));
        let scaled = u128::from(record.royalty_ppm).saturating_mul(quality).checked_div(1_000_000).unwrap_or(0);
        u64::try_from(scaled).unwrap_or(u64::MAX)
    }))
}

/// A part that runs this module was paid by `user`, `royalty` of it for the content; the caller has taken that out of the escrow and
/// still counts it as locked.
pub(crate) fn worked(working: &mut Working<'_>, module: &Hash, user: &AccountId, royalty: Uftns) -> Result<(), Stop> {
    let key = ContentRecord::key(module);
    if working.get(&key)?.is_none() {
        return Ok(());
    }
    let mut record = count_use(working, module, user, ImpactKind::Use, !royalty.is_zero())?;
    record.earned = record.earned.checked_add(royalty).ok_or(Rejection::AmountOverflow)?;
    let paid = !royalty.is_zero();
    record.earned_uses = record.earned_uses.saturating_add(u64::from(paid));
    record.earned_by_others = record.earned_by_others.saturating_add(u64::from(paid && !record.is_owned_by(user)));
    working.write(key, &record);
    Ok(())
}

/// What content earned in tasks was paid out.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    thiserror::Error,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[error("{amount} of royalties that {uses} parts of tasks paid for content {content} went to {reached} contents")]
pub struct RoyaltiesCollected {
    pub content: Hash,
    pub amount: Uftns,
    /// By so many paid parts of tasks.
    pub uses: u64,
    /// Contents that were paid, itself included.
    pub reached: u32,
}

impl CollectRoyalties {
    pub(crate) fn apply(&self, working: &mut Working<'_>, _: &Call<'_>) -> Result<RoyaltiesCollected, Stop> {
        let mut record = content(working, &self.content)?;
        let (amount, uses) = (std::mem::take(&mut record.earned), std::mem::take(&mut record.earned_uses));
        let by_others = std::mem::take(&mut record.earned_by_others);
        if amount.is_zero() {
            return Err(Rejection::AlreadyDone("what this content earned in tasks was collected".into()).into());
        }
        working.write(ContentRecord::key(&self.content), &record);
        working.uncount_locked(amount)?;
        let reached = pay_royalties(working, &self.content, &Earned { amount, uses, by_others, user: None })?;
        Ok(RoyaltiesCollected { content: self.content, amount, uses, reached })
    }
}
