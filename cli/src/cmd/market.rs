//! `mesh30k market`: content and work at a fixed price, and auctions.

mod auction;
mod offer;

use anyhow::Result;
use clap::{Args, Subcommand};
use mesh30k_api::listings::ListingRow;
use mesh30k_api::orders::OrderAnswer;
use mesh30k_client::ApiClient;
use mesh30k_client::tasks::advised_reserve;
use mesh30k_ledger::features::content::{ContentParent, ContentShare};
use mesh30k_ledger::features::market::{ListingRecord, Safety};
use mesh30k_ledger::operation::{
    AcceptDelivery, BuyUse, CollectRoyalties, Operation, OrderedWork, PlaceOrder, RateContent, RateOrder,
    RegisterContent, ReviewListing, WithdrawListing,
};
use mesh30k_ledger::types::{Capabilities, EscrowId, Hash, TimeMs, Uftns};
use serde::de::DeserializeOwned;

use crate::exit::UsageError;
use crate::output::{json, line, or_dash, table};
use crate::session::{NODE_KEY, Session};
use crate::units::utc;
use crate::when::{HOUR_MS, MINUTE_MS, Span};

/// Maximum lifetime of a listing or an order. Matches the ledger's limit of one year.
const LIFETIME_MS_MAX: u64 = 365 * 24 * HOUR_MS;
/// Pages of a list that are fetched, at most.
const PAGES_MAX: usize = 20;

/// Buy and sell content and work, at a fixed price or by auction.
#[derive(Subcommand)]
pub(crate) enum Market {
    /// List the listings that accept orders.
    #[command(after_help = "Examples:\n  mesh30k market list\n  mesh30k market list --all")]
    List {
        /// Include closed and unsafe listings.
        #[arg(long)]
        all: bool,
    },
    /// Show a listing.
    #[command(after_help = "Example: mesh30k market show \
                            5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e")]
    Show {
        /// Listing id.
        listing: Hash,
    },
    /// Register content as yours, so that it can be sold and earn royalties from tasks.
    #[command(after_help = "Example: mesh30k market publish \
                            5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e --royalty-ppm 50000 --key \
                            alice")]
    Publish(PublishArgs),
    /// Show content's owners, provenance, uses, ratings and uncollected royalties.
    #[command(after_help = "Example: mesh30k market content \
                            5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e")]
    Content {
        /// Content hash.
        content: Hash,
    },
    /// Pay for one use of content at its registered price.
    #[command(after_help = "Example: mesh30k market buy \
                            5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e --max-price 2 --key bob")]
    Buy {
        /// Content hash.
        content: Hash,
        /// Maximum price to pay, in FTNS.
        #[arg(long)]
        max_price: Uftns,
        /// The key that pays.
        #[arg(long, default_value = NODE_KEY)]
        key: String,
    },
    /// Distribute content's royalties to its owners and to the content it derives from.
    #[command(after_help = "Example: mesh30k market collect \
                            5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e --key alice")]
    Collect {
        /// Content hash.
        content: Hash,
        /// The key that pays the fee.
        #[arg(long, default_value = NODE_KEY)]
        key: String,
    },
    /// Create a listing for your registered content or your node's work.
    #[command(after_help = "Examples:\n  mesh30k market offer data \"rain of Kenya, hourly\" --price 2 --content \
                      5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e --key alice\n  mesh30k market offer \
                      compute \"a quiet machine\" --price 0.01 --capability compute --key keys/account.key")]
    Offer(offer::OfferArgs),
    /// Update the given fields of your listing; existing orders keep their terms.
    #[command(after_help = "Example: mesh30k market change \
                            5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e --price 1.5 --key alice")]
    Change(offer::ChangeArgs),
    /// Withdraw your listing; existing orders continue.
    #[command(after_help = "Example: mesh30k market withdraw \
                            5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e --key alice")]
    Withdraw {
        /// Listing id.
        listing: Hash,
        /// The seller's key.
        #[arg(long, default_value = NODE_KEY)]
        key: String,
    },
    /// Mark a listing as safe or unsafe (reviewers only).
    #[command(after_help = "Example: mesh30k market review \
                            5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e unsafe --key alice")]
    Review {
        /// Listing id.
        listing: Hash,
        /// Safety rating: reviewed, unsafe or unreviewed.
        safety: Safety,
        /// The reviewer's key.
        #[arg(long, default_value = NODE_KEY)]
        key: String,
    },
    /// Place an order for a listing and lock its price in escrow.
    #[command(after_help = "Example: mesh30k market order \
                            5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e --max-price 2 --key bob")]
    Order(OrderArgs),
    /// Show an order and its payment status.
    #[command(after_help = "Example: mesh30k market status \
                            5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e")]
    Status {
        /// Order id.
        order: EscrowId,
    },
    /// Accept delivery of ordered content and release the payment.
    #[command(after_help = "Example: mesh30k market accept \
                            5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e --key bob")]
    Accept {
        /// Order id.
        order: EscrowId,
        /// The buyer's key.
        #[arg(long, default_value = NODE_KEY)]
        key: String,
    },
    /// Run or bid in sealed-bid auctions for tasks.
    #[command(subcommand)]
    Auction(auction::Auction),
    /// Rate an order that you paid for; each order can be rated once.
    #[command(after_help = "Example: mesh30k market rate \
                            5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e 5 --key bob")]
    Rate {
        /// Order id.
        order: EscrowId,
        /// Rating, from 1 to 5 stars.
        stars: u8,
        /// The buyer's key.
        #[arg(long, default_value = NODE_KEY)]
        key: String,
    },
    /// Rate content that you paid to use; you can rate it once.
    #[command(after_help = "Example: mesh30k market rate-content \
                            5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e 4 --key bob")]
    RateContent {
        /// Content hash.
        content: Hash,
        /// Rating, from 1 to 5 stars.
        #[arg(value_parser = clap::value_parser!(u8).range(1..=5))]
        stars: u8,
        /// The key that paid for the content.
        #[arg(long, default_value = NODE_KEY)]
        key: String,
    },
}

/// Arguments of `market publish`.
#[derive(Args)]
pub(crate) struct PublishArgs {
    /// Content hash.
    content: Hash,
    /// Price per use, in FTNS; 0 means not for sale.
    #[arg(long, default_value = "0")]
    price: Uftns,
    /// Royalty on the base price of each task part that runs the content, in parts per million (at most 200000).
    #[arg(long, default_value_t = 0)]
    royalty_ppm: u32,
    /// Content that this derives from, and its share of the earnings in parts per million; can be repeated.
    #[arg(long, value_name = "HASH=PPM")]
    parent: Vec<String>,
    /// The key of the content's sole owner.
    #[arg(long, default_value = NODE_KEY)]
    key: String,
}

/// Arguments of `market order`.
#[derive(Args)]
pub(crate) struct OrderArgs {
    /// Listing id.
    listing: Hash,
    /// Maximum price per use or per task part, in FTNS.
    #[arg(long)]
    max_price: Uftns,
    /// Task id, which the receipts must match (work orders only).
    #[arg(long, requires = "module")]
    task: Option<Hash>,
    /// Hash of the module to run (work orders only).
    #[arg(long, requires = "task")]
    module: Option<Hash>,
    /// Number of task parts, each run and paid separately (work orders only).
    #[arg(long, default_value_t = 1, requires = "task")]
    parts: u32,
    /// Reserve per part for the carbon charge, premium and royalty, in FTNS (work orders only); defaults to the node's
    /// estimate.
    #[arg(long, requires = "task")]
    reserve: Option<Uftns>,
    /// Time until unpaid funds are refunded.
    #[arg(long, default_value = "72h", value_parser = Span::within(MINUTE_MS, LIFETIME_MS_MAX))]
    duration: Span,
    /// The key that pays.
    #[arg(long, default_value = NODE_KEY)]
    key: String,
}

impl Market {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        match self {
            Self::List { all } => list(session, all),
            Self::Show { listing } => show(session, &listing),
            Self::Publish(args) => publish(session, args),
            Self::Content { content } => show_content(session, &content),
            Self::Buy { content, max_price, key } => {
                session.done(&key, Operation::BuyUse(BuyUse { content, max_price }), "use paid")
            }
            Self::Collect { content, key } => {
                session.done(&key, Operation::CollectRoyalties(CollectRoyalties { content }), "royalties collected")
            }
            Self::Offer(args) => offer::offer(session, args),
            Self::Change(args) => offer::change(session, args),
            Self::Withdraw { listing, key } => {
                session.done(&key, Operation::WithdrawListing(WithdrawListing { listing }), "listing withdrawn")
            }
            Self::Review { listing, safety, key } => {
                session.done(&key, Operation::ReviewListing(ReviewListing { listing, safety }), "listing reviewed")
            }
            Self::Order(args) => order(session, &args),
            Self::Status { order } => status(session, &order),
            Self::Accept { order, key } => {
                session.done(&key, Operation::AcceptDelivery(AcceptDelivery { order }), "delivery accepted and paid")
            }
            Self::Auction(command) => command.run(session),
            Self::Rate { order, stars, key } => {
                session.done(&key, Operation::RateOrder(RateOrder { order, stars }), "order rated")
            }
            Self::RateContent { content, stars, key } => {
                session.done(&key, Operation::RateContent(RateContent { content, stars }), "content rated")
            }
        }
    }
}

/// Returns the time `span` after the last final block.
fn time_after(session: &Session, span: Span) -> Result<TimeMs> {
    let status = session.client()?.status()?;
    Ok(status.final_time.plus_ms(span.ms))
}

/// Rows of every page of a list that begins where `?from=` says, and whether there may be more.
fn all_pages<T: DeserializeOwned>(client: &ApiClient, path: &str, name: impl Fn(&T) -> Hash) -> Result<(Vec<T>, bool)> {
    let mut rows: Vec<T> = Vec::new();
    for _ in 0..PAGES_MAX {
        let last = rows.last().map(&name);
        let page: Vec<T> = client.get(&format!("{path}?from={}", last.unwrap_or(Hash::ZERO)))?;
        let more: Vec<T> = page.into_iter().filter(|row| last.is_none_or(|last| last != name(row))).collect();
        if more.is_empty() {
            return Ok((rows, false));
        }
        rows.extend(more);
    }
    Ok((rows, true))
}

fn list(session: &Session, all: bool) -> Result<()> {
    let client = session.client()?;
    let now = client.status()?.final_time;
    let (mut rows, is_truncated) = all_pages(&client, "/v1/listings", |row: &ListingRow| row.listing)?;
    rows.retain(|row| all || row.record.is_open(now));
    if session.wants_json() {
        return json(&rows);
    }
    let cells = rows.iter().map(|ListingRow { listing, record }| {
        vec![
            listing.to_string(),
            record.kind.as_str().to_owned(),
            record.terms.price.to_string(),
            record.safety.to_string(),
            or_dash(stars(record)),
            record.terms.title.clone(),
        ]
    });
    table(&["listing", "kind", "price", "safety", "stars", "title"], &[2, 4], cells.collect());
    if is_truncated {
        line("There are more listings than are shown here.");
    }
    Ok(())
}

fn show(session: &Session, listing: &Hash) -> Result<()> {
    let row = session.client()?.listing(listing)?;
    if session.wants_json() {
        return json(&row);
    }
    let record = &row.record;
    line(format!("{} {}, {} each, of {}", record.kind.as_str(), row.listing, record.terms.price, record.seller));
    line(format!("  {}", record.terms.title));
    if !record.terms.about.is_empty() {
        line(format!("  {}", record.terms.about));
    }
    if record.terms.content != Hash::ZERO {
        line(format!("  content {}", record.terms.content));
    }
    let state = if record.closed { "closed".to_owned() } else { format!("stands until {}", utc(record.terms.until)) };
    line(format!("  {state}; {}; energy {}", record.safety, record.terms.energy));
    let stars = stars(record).map_or_else(|| "not rated".to_owned(), |mean| format!("{mean} of 5 stars"));
    line(format!(
        "  {} orders, {} of them open; {stars} by {} buyers",
        record.orders, record.open_orders, record.ratings
    ));
    Ok(())
}

/// The mean of the ratings, to a tenth; none without any.
fn stars(record: &ListingRecord) -> Option<String> {
    let tenths = record.stars.saturating_mul(10).checked_div(record.ratings)?;
    Some(format!("{}.{}", tenths / 10, tenths % 10))
}

fn show_content(session: &Session, content: &Hash) -> Result<()> {
    let record = session.client()?.content(content)?;
    if session.wants_json() {
        return json(&record);
    }
    let price =
        if record.price.is_zero() { "not for sale by the use".to_owned() } else { format!("{} a use", record.price) };
    line(format!(
        "content {content}: {price}, {} ppm of each part that runs it, level {} of its provenance",
        record.royalty_ppm, record.depth
    ));
    for share in &record.owners {
        line(format!("  owner {} with {} ppm", share.owner, share.ppm));
    }
    for parent in &record.parents {
        line(format!("  made from {} with {} ppm", parent.content, parent.royalty_ppm));
    }
    line(format!(
        "  {} uses, {} downloads, {} citations, {} ratings; {} of {} parts to be collected",
        record.uses, record.downloads, record.cited, record.ratings, record.earned, record.earned_uses
    ));
    Ok(())
}

fn publish(session: &Session, args: PublishArgs) -> Result<()> {
    let parents = args.parent.iter().map(|text| parent(text)).collect::<Result<Vec<_>>>()?;
    let owners = vec![ContentShare { owner: session.account(&args.key)?, ppm: 1_000_000 }];
    let PublishArgs { content, price, royalty_ppm, key, .. } = args;
    let op = RegisterContent { content, owners, parents, price, royalty_ppm };
    session.done(&key, Operation::RegisterContent(op), "content registered")
}

fn parent(text: &str) -> Result<ContentParent> {
    let refused = || UsageError(format!("`{text}` is not of the form HASH=PPM"));
    let (content, ppm) = text.split_once('=').ok_or_else(refused)?;
    let royalty_ppm = ppm.parse().map_err(|_| refused())?;
    Ok(ContentParent { content: content.parse().map_err(|_| refused())?, royalty_ppm })
}

/// The capability of this name.
pub(super) fn capability(name: &str) -> Result<Capabilities> {
    let known: Vec<&str> = Capabilities::ALL.names().collect();
    let refused = || UsageError(format!("capability `{name}` is not one of {}", known.join(", ")));
    Ok(Capabilities::named(name).ok_or_else(refused)?)
}

fn order(session: &Session, args: &OrderArgs) -> Result<()> {
    let work = args.task.zip(args.module).map(|(task, module)| ordered(session, args, task, module)).transpose()?;
    let release_deadline = time_after(session, args.duration)?;
    let op = PlaceOrder { listing: args.listing, max_price: args.max_price, work, release_deadline };
    session.done(&args.key, Operation::PlaceOrder(op), "ordered as")
}

fn ordered(session: &Session, args: &OrderArgs, task: Hash, module: Hash) -> Result<OrderedWork> {
    let reserve_per_part = match args.reserve {
        Some(reserve) => reserve,
        None => {
            let (client, buyer) = (session.client()?, session.account(&args.key)?);
            let row = client.listing(&args.listing)?;
            advised_reserve(&client, &buyer, row.record.terms.price, &module)?
        }
    };
    Ok(OrderedWork { task, module, parts: args.parts, reserve_per_part })
}

fn status(session: &Session, order: &EscrowId) -> Result<()> {
    let answer = session.client()?.order(order)?;
    if session.wants_json() {
        return json(&answer);
    }
    let OrderAnswer { order: terms, escrow } = &answer;
    line(format!("order {order}: {} of {} parts paid, {} locked", terms.paid_parts, escrow.parts, escrow.locked));
    line(format!("  of listing {}", terms.listing));
    line(format!("  buyer {}, seller {}", terms.buyer, terms.seller));
    line(format!("  what is not paid comes back at {}", utc(escrow.release_deadline)));
    Ok(())
}
