//! `/v1/auctions`: sealed-bid auctions for tasks.

use mesh30k_ledger::features::auction::{AuctionRecord, OpenedBid};
use mesh30k_ledger::features::escrow::Escrow;
use mesh30k_ledger::types::{AccountId, Hash, TimeMs, Uftns};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// One row of `GET /v1/auctions?from=`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct AuctionRow {
    pub auction: Hash,
    /// The auction's terms and state.
    pub record: AuctionRecord,
}

/// Response to `GET /v1/auctions/{id}`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct AuctionAnswer {
    pub auction: Hash,
    /// The auction's terms and state.
    pub record: AuctionRecord,
    /// Block time of the last final block.
    pub time: TimeMs,
    /// The bids, with the best revealed bid first. Empty after the auction closes.
    pub bids: Vec<BidRow>,
    /// The escrow that pays the winner, if there is a winner.
    pub escrow: Option<Escrow>,
}

/// A bid in an auction.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct BidRow {
    pub bidder: AccountId,
    /// The bidder's current reputation.
    pub reputation: u32,
    /// Current confidence in the bidder's carbon predictions, in parts per million.
    pub confidence_ppm: u32,
    /// The hash that commits to the bid.
    pub sealed: Hash,
    /// The bid's values, once revealed.
    pub opened: Option<OpenedBid>,
    /// The bid's score, rounded up: (price + cost of the predicted carbon) / (reputation in thousandths x confidence).
    /// The lowest score wins.
    pub score_uftns: Option<Uftns>,
}
