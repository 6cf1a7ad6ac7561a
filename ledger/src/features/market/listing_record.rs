//! What is offered on the market at a fixed price.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use crate::state::keyspace::key;
pub use crate::types::EnergySource;
use crate::types::{AccountId, AgentId, Capabilities, Hash, Region, TimeMs, Uftns, serde_as_text};

/// The terms that a seller sets for a listing.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct ListingTerms {
    /// Title: one line of 1 to [`MAX_LISTING_TITLE_BYTES`](crate::features::market::listing::MAX_LISTING_TITLE_BYTES)
    /// bytes.
    pub title: String,
    /// Description, such as a licence, an address or a data format. At most
    /// [`MAX_LISTING_ABOUT_BYTES`](crate::features::market::listing::MAX_LISTING_ABOUT_BYTES) bytes.
    pub about: String,
    /// Hash of the registered content (for models and data) or of a description (for work).
    pub content: Hash,
    /// The capability offered. Required for work listings.
    pub capability: Option<Capabilities>,
    /// The listing's region. For work, it must match the region of the seller's node.
    pub region: Option<Region>,
    /// The energy source.
    pub energy: EnergySource,
    /// Price per use of content or per task part. Must be positive.
    pub price: Uftns,
    /// Expiry time, at most [`MAX_LISTING_MS`](crate::features::market::listing::MAX_LISTING_MS) from now.
    pub until: TimeMs,
}

/// The kind of content or work that a listing offers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ListingKind {
    /// A model that the seller registered as content.
    Model,
    /// Data that the seller registered as content.
    Data,
    /// Work by one specific agent on the seller's node.
    Agent(AgentId),
    /// Work by any agent on the seller's node.
    Compute,
}

impl ListingKind {
    /// Whether work is offered, not content.
    #[must_use]
    pub const fn is_work(self) -> bool {
        matches!(self, Self::Agent(_) | Self::Compute)
    }

    /// Its name.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Model => "model",
            Self::Data => "data",
            Self::Agent(_) => "agent",
            Self::Compute => "compute",
        }
    }
}

/// The safety rating that reviewers gave a listing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Safety {
    /// The listing has no rating yet.
    Unreviewed,
    /// Enough reviewers found the listing safe.
    Reviewed,
    /// Enough reviewers found the listing unsafe, so it accepts no orders.
    Unsafe,
}

/// Text that names none of a list.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{what} `{found}` is not one of {known}")]
pub struct ListingWordError {
    /// What was to be named.
    pub what: &'static str,
    /// What was found.
    pub found: String,
    /// What there is.
    pub known: &'static str,
}

macro_rules! words {
    ($kind:ident, $what:literal, $known:literal, $($variant:ident => $name:literal),*) => {
        impl $kind {
            /// Its name.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$variant => $name,)* }
            }
        }
        impl fmt::Display for $kind {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(self.as_str())
            }
        }
        impl FromStr for $kind {
            type Err = ListingWordError;
            fn from_str(text: &str) -> Result<Self, ListingWordError> {
                match text {
                    $($name => Ok(Self::$variant),)*
                    _ => Err(ListingWordError { what: $what, found: text.chars().take(40).collect(), known: $known }),
                }
            }
        }
        serde_as_text!($kind, "enum": [$($name),*]);
    };
}

words!(EnergySource, "energy source", "unstated, grid, contracted, on-site",
    Unstated => "unstated", Grid => "grid", Contracted => "contracted", OnSite => "on-site");
words!(Safety, "safety", "unreviewed, reviewed, unsafe",
    Unreviewed => "unreviewed", Reviewed => "reviewed", Unsafe => "unsafe");

/// A market listing. The record is kept after the listing closes, so that buyers can still rate their orders.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct ListingRecord {
    /// The seller's account.
    pub seller: AccountId,
    pub kind: ListingKind,
    /// The listing's terms.
    pub terms: ListingTerms,
    /// The safety rating in effect.
    pub safety: Safety,
    /// Each reviewer's latest rating that has not yet taken effect.
    pub words: BTreeMap<AccountId, Safety>,
    /// Creation time of the listing.
    pub since: TimeMs,
    /// Whether the listing was withdrawn or has expired.
    pub closed: bool,
    /// Number of orders that are neither fully paid nor refunded.
    pub open_orders: u32,
    /// Total number of orders placed.
    pub orders: u64,
    /// Sum of the stars of all ratings.
    pub stars: u64,
    /// Number of ratings.
    pub ratings: u64,
}

impl ListingRecord {
    /// Begins the keys of all of them.
    pub(crate) const PREFIX: &'static [u8] = b"cL";

    pub(crate) fn key(id: &Hash) -> Vec<u8> {
        key(Self::PREFIX, &[&id.0])
    }
}

impl ListingRecord {
    /// Whether it takes orders at this time.
    #[must_use]
    pub fn is_open(&self, now: TimeMs) -> bool {
        !self.closed && now < self.terms.until && self.safety != Safety::Unsafe
    }
}
