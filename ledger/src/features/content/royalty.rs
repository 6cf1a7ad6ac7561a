//! Royalties for content that runs as a task's WebAssembly module. Each paid part accrues a royalty. A
//! `CollectRoyalties` operation later pays the total to the owners of the content and of its parents.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::operations::{Earned, content, count_use, pay_royalties};
use super::{ContentRecord, ImpactKind, quality_ppm};
use crate::rejection::{Done, Rejection};
use crate::types::{AccountId, Hash, Uftns};
use crate::working::{Call, ExecError, WorkingState};

/// Pays a content item's accrued task royalties to its owners and parents. Any account may submit this operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct CollectRoyalties {
    pub content: Hash,
}

/// Returns the royalty for running this module, in ppm of the base price. Zero if the module is not registered content.
pub(crate) fn royalty_ppm(working: &WorkingState<'_>, module: &Hash) -> Result<u64, ExecError> {
    let record: Option<ContentRecord> = working.read(&ContentRecord::key(module))?;
    Ok(record.map_or(0, |record| {
        let quality = u128::from(quality_ppm(record.stars, record.ratings));
        let scaled = u128::from(record.royalty_ppm).saturating_mul(quality).checked_div(1_000_000).unwrap_or(0);
        u64::try_from(scaled).unwrap_or(u64::MAX)
    }))
}

/// Accrues `royalty` to a module after `user` has paid for a task part. The caller has already taken the amount out of
/// the escrow. It counts as locked until it is collected.
pub(crate) fn worked(
    working: &mut WorkingState<'_>,
    module: &Hash,
    user: &AccountId,
    royalty: Uftns,
) -> Result<(), ExecError> {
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

/// Accrued task royalties were paid out.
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
#[error(
    "{amount} of royalties for content {content} collected from {uses} task parts, shared among {reached} \
     content items"
)]
pub struct RoyaltiesCollected {
    pub content: Hash,
    pub amount: Uftns,
    /// Number of paid task parts that earned the royalties.
    pub uses: u64,
    /// Number of content items paid, including this one.
    pub reached: u32,
}

impl CollectRoyalties {
    pub(crate) fn apply(&self, working: &mut WorkingState<'_>, _: &Call<'_>) -> Result<RoyaltiesCollected, ExecError> {
        let mut record = content(working, &self.content)?;
        let (amount, uses) = (std::mem::take(&mut record.earned), std::mem::take(&mut record.earned_uses));
        let by_others = std::mem::take(&mut record.earned_by_others);
        if amount.is_zero() {
            return Err(Rejection::AlreadyDone(Done::RoyaltiesCollected).into());
        }
        working.write(ContentRecord::key(&self.content), &record);
        working.uncount_locked(amount)?;
        let reached = pay_royalties(working, &self.content, &Earned { amount, uses, by_others, user: None })?;
        Ok(RoyaltiesCollected { content: self.content, amount, uses, reached })
    }
}
