//! Reverse auctions with sealed bids.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

use crate::features::pricing::ChargeTerms;
use crate::state::keyspace::key;
use crate::types::{AccountId, Hash, TimeMs, Uftns};

/// A sealed-bid auction for a task. If a bid wins, the ledger creates an escrow with the same id.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct AuctionRecord {
    /// The account that requests and pays for the task.
    pub opener: AccountId,
    pub task: Hash,
    pub module: Hash,
    /// Maximum price, locked until the auction closes.
    pub max_price: Uftns,
    /// Reserve for the carbon charge and premium.
    pub reserve: Uftns,
    /// The rates used to compute the carbon charge and premium.
    pub terms: ChargeTerms,
    /// End of the bidding phase.
    pub commit_until: TimeMs,
    /// End of the reveal phase.
    pub reveal_until: TimeMs,
    /// Deadline of the resulting escrow.
    pub release_deadline: TimeMs,
    /// Bids by bidder. Empty after the auction closes.
    pub bids: BTreeMap<AccountId, BidRecord>,
    /// The bond locked from each bidder until the auction closes.
    pub bid_bond: Uftns,
    /// Whether the auction has closed.
    pub closed: bool,
    /// The winning bidder. Absent while the auction is open, or if it had no valid bid.
    pub winner: Option<AccountId>,
    /// The winning bid. It sets the order's price, and its predicted footprint is compared with the receipt.
    pub won: Option<OpenedBid>,
}

impl AuctionRecord {
    /// Begins the keys of all of them.
    pub(crate) const PREFIX: &'static [u8] = b"ca";

    pub(crate) fn key(id: &Hash) -> Vec<u8> {
        key(Self::PREFIX, &[&id.0])
    }
}

/// A bid in an auction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct BidRecord {
    /// Salted hash of the bid.
    pub sealed: Hash,
    /// The bid's values, once revealed.
    pub opened: Option<OpenedBid>,
}

/// The values of a revealed bid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct OpenedBid {
    /// Price for the whole task.
    pub price: Uftns,
    /// The bidder's predicted carbon footprint, in micrograms.
    pub carbon_ug: u64,
}

impl AuctionRecord {
    /// What is locked for it.
    #[must_use]
    pub fn locked(&self) -> u64 {
        if self.closed {
            return 0;
        }
        let bonds = self.bid_bond.0.saturating_mul(self.bids.len() as u64);
        self.max_price.0.saturating_add(self.reserve.0).saturating_add(bonds)
    }
}
