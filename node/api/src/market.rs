//! `/v1/listings`: the market.
//!
//! An id in the path of a GET request may be abbreviated to four or more digits.

use mesh30k_ledger::features::market::{Item, Listing, Purchase};
use mesh30k_ledger::types::{AccountId, Hash, Uftns};
use mesh30k_types::agent_name::AgentName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The kinds of item that a listing can offer.
pub const KINDS: [&str; 5] = ["model", "data", "program", "agent", "credits"];
/// Maximum number of rows in a [`Page`].
pub const ROWS_MAX: usize = 500;
/// The start of the description of a program that users can run by name. The title is that name.
pub const NAMED_PROGRAM: &str = "Format: public directory with a WASI module";

/// Returns the name by which users can run a listed program, if it has one. Such a run pays no
/// royalty.
pub fn program_name(Listing { item, terms, .. }: &Listing) -> Option<AgentName> {
    let is_named = matches!(item, Item::Program(_))
        && terms.royalty_ppm == 0
        && terms.about.starts_with(NAMED_PROGRAM);
    terms.title.parse().ok().filter(|_| is_named)
}

/// The query of `GET /v1/listings`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListingsQuery {
    /// Up to 8 words and 256 bytes. The title, description or agent name must contain each word,
    /// ignoring case.
    #[serde(default)]
    pub words: String,
    /// `model`, `data`, `program`, `agent` or `credits`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kind: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seller: Option<AccountId>,
    /// List only the listings of the current operators' accounts.
    #[serde(default)]
    pub operators: bool,
    /// List only the programs that are published under exactly this name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub program: Option<AgentName>,
    /// Include listings of which nothing is available.
    #[serde(default)]
    pub all: bool,
    /// Number of matches to skip.
    #[serde(default)]
    pub offset: usize,
    /// Maximum number of rows. The default and the limit are 500.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<usize>,
}

/// Response of `GET /v1/listings`, with the best rated listing first.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "{T}Page")]
pub struct Page<T> {
    pub rows: Vec<T>,
    /// Number of matches, including those before and after this page.
    pub matches: usize,
}

/// Response of `GET /v1/listings/{id}`, and one row of `GET /v1/listings`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ListingRow {
    pub id: Hash,
    pub record: Listing,
    /// The quantity that the seller can supply now, or 1 if the item is not divisible. It is 0 if
    /// the listing is closed, its node has left, its agent is offline, or the seller no longer owns
    /// what it offers.
    pub available: u64,
    /// The price that the listed agent's node advertises now.
    pub agent_price_uftns: Option<Uftns>,
    /// What the account in the query's `buyer` has paid for this listing.
    pub purchase: Option<Purchase>,
}

/// Response of `POST /v1/listings/{id}/check`: the seller's node has the whole blob, and delivers
/// it to buyers.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Deliverable {
    /// The size that the seller's node states, including the files of a directory.
    pub total_bytes: u64,
}

/// The body of `POST /v1/listings/{id}/download`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Download {
    /// The account that bought the listing for delivery to this node.
    pub buyer: AccountId,
}

/// Query parameters of `GET /v1/listings/{id}`.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListingParams {
    /// Also return what this account has paid for the listing.
    pub buyer: Option<AccountId>,
}
