//! Content and purchase records.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Impact;
use crate::state::keyspace::key;
use crate::types::{AccountId, Hash, Uftns};

/// A registered item identified by its content hash, such as a model, data set or paper.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct ContentRecord {
    /// The owners and their shares, which sum to 1,000,000 ppm.
    pub owners: Vec<ContentShare>,
    /// The items from which this content is derived. Each has a royalty, in ppm of this content's earnings.
    pub parents: Vec<ContentParent>,
    /// Depth in the provenance graph. 1 if it has no parents.
    pub depth: u32,
    /// Price of one use. Zero means not for sale.
    pub price: Uftns,
    /// Royalty for running the content as a task's WebAssembly module, in ppm of each part's base price.
    pub royalty_ppm: u32,
    /// Number of uses. Counts direct purchases and paid task parts that ran this WebAssembly module.
    pub uses: u64,
    /// Number of delivered and paid orders.
    pub downloads: u64,
    /// Number of paid uses and downloads of content derived from this item.
    pub cited: u64,
    /// Sum of all ratings.
    pub stars: u64,
    /// Number of ratings.
    pub ratings: u64,
    /// Decaying score of uses and downloads by non-owners, including those of derived content.
    pub impact: Impact,
    /// Task royalties not yet collected.
    pub earned: Uftns,
    /// Number of task parts that contributed to the uncollected royalties.
    pub earned_uses: u64,
    /// Number of those parts paid by non-owners. These count as citations of the parents.
    pub earned_by_others: u64,
}

impl ContentRecord {
    /// Key prefix of these records.
    pub(crate) const PREFIX: &'static [u8] = b"co";

    pub(crate) fn key(id: &Hash) -> Vec<u8> {
        key(Self::PREFIX, &[&id.0])
    }
}

impl ContentRecord {
    /// Returns whether the account is one of the owners.
    #[must_use]
    pub fn is_owned_by(&self, account: &AccountId) -> bool {
        self.owners.iter().any(|share| share.owner == *account)
    }
}

/// An owner's share.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct ContentShare {
    pub owner: AccountId,
    /// The share in parts per million.
    pub ppm: u32,
}

/// A parent of a derived content item, with the parent's royalty.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct ContentParent {
    pub content: Hash,
    /// The royalty in parts per million of the derived content's earnings.
    pub royalty_ppm: u32,
}

/// An account's paid uses of a content item, and whether it has rated the item.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct PurchaseRecord {
    /// Number of paid uses.
    pub uses: u64,
    /// Whether the buyer has rated the item. A buyer can rate it only once.
    pub rated: bool,
}

impl PurchaseRecord {
    /// Key prefix of these records.
    pub(crate) const PREFIX: &'static [u8] = b"cU";

    pub(crate) fn key(content: &Hash, buyer: &AccountId) -> Vec<u8> {
        key(Self::PREFIX, &[&content.0, &buyer.0])
    }
}
