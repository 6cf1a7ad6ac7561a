//! `/v1/auctions`: work that is bid for.

use mesh30k_ledger::features::auction::{AuctionRecord, OpenedBid};
use mesh30k_ledger::features::escrow::Escrow;
use mesh30k_ledger::types::{AccountId, Hash, TimeMs, Uftns};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// One row of `GET /v1/auctions?from=`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct AuctionRow {
    pub auction: Hash,
    /// What is asked for.
    pub record: AuctionRecord,
}

/// `GET /v1/auctions/{id}`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct AuctionAnswer {
    pub auction: Hash,
    /// What is asked for.
    pub record: AuctionRecord,
    /// Block time of the last final block.
    pub time: TimeMs,
    /// Bids while it runs, the best of the opened ones first; the ledger keeps none once it is over.
    pub bids: Vec<BidRow>,
    /// What pays the winner, once there is one.
    pub escrow: Option<Escrow>,
}

/// One bid.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct BidRow {
    pub bidder: AccountId,
    /// Its reputation now.
    pub reputation: u32,
    /// How far its predictions are trusted now, parts per million.
    pub confidence_ppm: u32,
    /// The hash it is sealed with.
    pub sealed: Hash,
    /// What was bid, once opened.
    pub opened: Option<OpenedBid>,
    /// What that counts as, rounded up: (price + expected carbon at its price) / (reputation in thousandths x confidence). The least
    /// wins.
    pub score_uftns: Option<Uftns>,
}
