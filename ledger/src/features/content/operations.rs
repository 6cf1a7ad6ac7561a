//! Operations to register, buy and rate content. Content may be derived from other content (its parents), and pays
//! royalties to them.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeSet, VecDeque};

use super::{ContentParent, ContentRecord, ContentShare, Impact, ImpactKind, MAX_TASK_ROYALTY_PPM, PurchaseRecord};
use crate::rejection::{Done, Field, Missing, Owned, Rejection, within};
use crate::types::{AccountId, Hash, Uftns, period_of};
use crate::working::{Call, ExecError, WorkingState};

/// Maximum number of owners of a content item.
pub const MAX_OWNERS: usize = 16;
/// Maximum number of parents of a content item. A parent is an item from which it is derived.
pub const MAX_PARENTS: usize = 8;
/// Maximum depth of the provenance graph.
pub const MAX_LEVELS: u32 = 8;
/// Maximum total royalty that a content item pays its parents: half of its earnings.
pub const MAX_ROYALTY_PPM: u64 = 500_000;
/// Maximum number of content items that share one payment. Beyond this limit, royalties are not passed on to parents
/// and stay with the item's owners.
pub const MAX_REACHED: usize = 16;
const ALL_PPM: u64 = 1_000_000;

/// Registers a new content item. Its parents must already be registered, which keeps the provenance graph acyclic.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct RegisterContent {
    pub content: Hash,
    /// 1 to [`MAX_OWNERS`] distinct owners, including the sender. Shares must be positive and sum to 1,000,000 ppm.
    pub owners: Vec<ContentShare>,
    /// At most [`MAX_PARENTS`] distinct parents, with royalties totalling at most [`MAX_ROYALTY_PPM`].
    pub parents: Vec<ContentParent>,
    /// Price of one use. Zero means not for sale.
    pub price: Uftns,
    /// Royalty when the content runs as a task's WebAssembly module, in ppm of each part's base price. At most
    /// [`MAX_TASK_ROYALTY_PPM`](crate::features::content::MAX_TASK_ROYALTY_PPM).
    pub royalty_ppm: u32,
}

/// Buys one use of a content item.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct BuyUse {
    pub content: Hash,
    /// Price limit. The purchase is rejected if the price is higher.
    pub max_price: Uftns,
}

/// Rates a content item. Only an account that has paid for it may rate it, and only once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct RateContent {
    pub content: Hash,
    /// The rating, 1 to 5.
    pub stars: u8,
}

/// Content was registered.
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
#[error("content {content} registered at provenance depth {depth}")]
pub struct ContentRegistered {
    pub content: Hash,
    /// Depth in the provenance graph.
    pub depth: u32,
}

/// A use of a content item was bought.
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
#[error("one use of content {content} bought for {price}, shared among {reached} content items")]
pub struct UseBought {
    pub content: Hash,
    /// The price paid.
    pub price: Uftns,
    /// Number of content items that received a share.
    pub reached: u32,
}

/// Content was rated.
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
#[error("content {content} rated {stars} out of 5")]
pub struct ContentRated {
    pub content: Hash,
    /// The rating, 1 to 5.
    pub stars: u8,
}

impl RegisterContent {
    pub(crate) fn apply(
        &self,
        working: &mut WorkingState<'_>,
        call: &Call<'_>,
    ) -> Result<ContentRegistered, ExecError> {
        within(Field::Owners, self.owners.len() as u64, 1, MAX_OWNERS as u64)?;
        within(Field::Parents, self.parents.len() as u64, 0, MAX_PARENTS as u64)?;
        within(Field::TaskRoyalty, u64::from(self.royalty_ppm), 0, MAX_TASK_ROYALTY_PPM)?;
        let mut seen = BTreeSet::new();
        let mut shares = 0_u64;
        for share in &self.owners {
            within(Field::Share, u64::from(share.ppm), 1, ALL_PPM)?;
            if !seen.insert(share.owner) {
                return Err(Rejection::AlreadyDone(Done::OwnerListed).into());
            }
            shares = shares.saturating_add(u64::from(share.ppm));
        }
        within(Field::ShareSum, shares, ALL_PPM, ALL_PPM)?;
        if !seen.contains(&call.account) {
            return Err(Rejection::NotOwner { what: Owned::Content, owner: self.first_owner(call) }.into());
        }
        let key = ContentRecord::key(&self.content);
        if working.get(&key)?.is_some() {
            return Err(Rejection::AlreadyDone(Done::ContentRegistered).into());
        }
        let depth = self.check_parents(working)?;
        let record = ContentRecord {
            owners: self.owners.clone(),
            parents: self.parents.clone(),
            depth,
            price: self.price,
            royalty_ppm: self.royalty_ppm,
            uses: 0,
            downloads: 0,
            cited: 0,
            stars: 0,
            ratings: 0,
            impact: Impact::default(),
            earned: Uftns::ZERO,
            earned_uses: 0,
            earned_by_others: 0,
        };
        working.write(key, &record);
        Ok(ContentRegistered { content: self.content, depth })
    }

    fn first_owner(&self, call: &Call<'_>) -> AccountId {
        self.owners.first().map_or(call.account, |share| share.owner)
    }

    /// Validates the parents and returns the content's depth in the provenance graph.
    fn check_parents(&self, working: &WorkingState<'_>) -> Result<u32, ExecError> {
        let (mut seen, mut royalties, mut depth) = (BTreeSet::new(), 0_u64, 1_u32);
        for parent in &self.parents {
            within(Field::Royalty, u64::from(parent.royalty_ppm), 1, MAX_ROYALTY_PPM)?;
            if !seen.insert(parent.content) {
                return Err(Rejection::AlreadyDone(Done::ParentListed).into());
            }
            royalties = royalties.saturating_add(u64::from(parent.royalty_ppm));
            depth = depth.max(content(working, &parent.content)?.depth.saturating_add(1));
        }
        within(Field::RoyaltySum, royalties, 0, MAX_ROYALTY_PPM)?;
        within(Field::ProvenanceDepth, u64::from(depth), 1, u64::from(MAX_LEVELS))?;
        Ok(depth)
    }
}

/// Reads a content record, rejecting an unknown id.
pub(crate) fn content(working: &WorkingState<'_>, id: &Hash) -> Result<ContentRecord, ExecError> {
    let unknown = Rejection::Unknown(Missing::Content(*id));
    Ok(working.read(&ContentRecord::key(id))?.ok_or(unknown)?)
}

impl BuyUse {
    pub(crate) fn apply(&self, working: &mut WorkingState<'_>, call: &Call<'_>) -> Result<UseBought, ExecError> {
        let record = content(working, &self.content)?;
        if record.price.is_zero() {
            return Err(Rejection::ZeroAmount.into());
        }
        within(Field::Price, record.price.0, 0, self.max_price.0)?;
        let price = record.price;
        working.debit(&call.account, price)?;
        count_use(working, &self.content, &call.account, ImpactKind::Use, true)?;
        let earned = Earned::by_one(&record, price, &call.account);
        let reached = pay_royalties(working, &self.content, &earned)?;
        Ok(UseBought { content: self.content, price, reached })
    }
}

/// Records a use or download. If it was paid, the user may then rate the content.
pub(crate) fn count_use(
    working: &mut WorkingState<'_>,
    id: &Hash,
    user: &AccountId,
    kind: ImpactKind,
    paid: bool,
) -> Result<ContentRecord, ExecError> {
    let mut record = content(working, id)?;
    let count = if kind == ImpactKind::Download { &mut record.downloads } else { &mut record.uses };
    *count = count.saturating_add(1);
    // Use by an owner does not add to the impact.
    if !record.is_owned_by(user) {
        record.impact = record.impact.counted(kind, period_of(working.now), 1);
    }
    working.write(ContentRecord::key(id), &record);
    if paid {
        let key = PurchaseRecord::key(id, user);
        let mut purchase: PurchaseRecord = working.read(&key)?.unwrap_or(PurchaseRecord { uses: 0, rated: false });
        purchase.uses = purchase.uses.saturating_add(1);
        working.write(key, &purchase);
    }
    Ok(record)
}

/// A content item's earnings, awaiting distribution.
pub(crate) struct Earned {
    /// The amount. The caller has already debited it.
    pub(crate) amount: Uftns,
    /// Number of uses that earned the amount.
    pub(crate) uses: u64,
    /// Number of those uses by non-owners. These count as citations of the parents.
    pub(crate) by_others: u64,
    /// The user, if the earnings come from a single use.
    pub(crate) user: Option<AccountId>,
}

impl Earned {
    /// Returns the earnings of one use or download.
    pub(crate) fn by_one(record: &ContentRecord, amount: Uftns, user: &AccountId) -> Self {
        Self { amount, uses: 1, by_others: u64::from(!record.is_owned_by(user)), user: Some(*user) }
    }
}

/// Distributes earnings. Each item pays royalties to its parents, breadth first, and the rest to its owners. Rounding
/// remainders go to the treasury. Returns the number of content items paid.
pub(crate) fn pay_royalties(working: &mut WorkingState<'_>, id: &Hash, earned: &Earned) -> Result<u32, ExecError> {
    let mut open = VecDeque::from([(*id, earned.amount)]);
    let (mut reached, mut left_over) = (0_u32, 0_u64);
    while let Some((id, amount)) = open.pop_front() {
        let mut record = content(working, &id)?;
        reached = reached.saturating_add(1);
        if reached > 1 {
            record.cited = record.cited.saturating_add(earned.uses);
            // Ignore self-citations, where the paying user also owns this parent item.
            if earned.user.is_none_or(|user| !record.is_owned_by(&user)) {
                let period = period_of(working.now);
                record.impact = record.impact.counted(ImpactKind::Citation, period, earned.by_others);
            }
            working.write(ContentRecord::key(&id), &record);
        }
        let mut rest = amount.0;
        for parent in &record.parents {
            let royalty = part(amount, parent.royalty_ppm);
            let room = usize::try_from(reached).unwrap_or(usize::MAX).saturating_add(open.len()) < MAX_REACHED;
            if royalty > 0 && room {
                rest = rest.saturating_sub(royalty);
                open.push_back((parent.content, Uftns(royalty)));
            }
        }
        let own = Uftns(rest);
        for share in &record.owners {
            let due = part(own, share.ppm);
            rest = rest.saturating_sub(due);
            working.credit(&share.owner, Uftns(due))?;
        }
        left_over = left_over.saturating_add(rest);
    }
    let totals = &mut working.globals_mut().totals;
    totals.treasury = totals.treasury.checked_add(Uftns(left_over)).ok_or(Rejection::AmountOverflow)?;
    Ok(reached)
}

/// Returns `ppm` of an amount, rounded down.
fn part(of: Uftns, ppm: u32) -> u64 {
    let scaled = u128::from(of.0).saturating_mul(u128::from(ppm)).checked_div(u128::from(ALL_PPM)).unwrap_or(0);
    u64::try_from(scaled).unwrap_or(u64::MAX)
}

impl RateContent {
    pub(crate) fn apply(&self, working: &mut WorkingState<'_>, call: &Call<'_>) -> Result<ContentRated, ExecError> {
        within(Field::Stars, u64::from(self.stars), 1, 5)?;
        let mut record = content(working, &self.content)?;
        let key = PurchaseRecord::key(&self.content, &call.account);
        let unknown = Rejection::Unknown(Missing::Purchase(call.account));
        let mut purchase: PurchaseRecord = working.read(&key)?.ok_or(unknown)?;
        if purchase.rated {
            return Err(Rejection::AlreadyDone(Done::ContentRated).into());
        }
        purchase.rated = true;
        working.write(key, &purchase);
        record.stars = record.stars.saturating_add(u64::from(self.stars));
        record.ratings = record.ratings.saturating_add(1);
        working.write(ContentRecord::key(&self.content), &record);
        Ok(ContentRated { content: self.content, stars: self.stars })
    }
}
