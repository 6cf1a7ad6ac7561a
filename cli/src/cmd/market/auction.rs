//! `mesh30k market auction`: work for the lowest of sealed bids.

use std::thread;
use std::time::Duration;

use anyhow::{Result, bail};
use clap::{Args, Subcommand};
use mesh30k_api::auctions::{AuctionAnswer, AuctionRow, BidRow};
use mesh30k_client::ClientError;
use mesh30k_client::tasks::{advised_reserve, random_id};
use mesh30k_client::wallet::WalletError;
use mesh30k_ledger::features::auction::AuctionRecord;
use mesh30k_ledger::features::escrow::EscrowStatus;
use mesh30k_ledger::operation::{OpenAuction, Operation};
use mesh30k_ledger::types::{AccountId, CarbonMass, Hash, TimeMs, Uftns};

use super::{LIFETIME_MS_MAX, all_pages};
use crate::bids::{BidStore, StoredBid};
use crate::cmd::task::source::Source;
use crate::exit::UsageError;
use crate::output::{from_now, json, line, or_dash, percent, table};
use crate::session::{NODE_KEY, Names, Session};
use crate::units;
use crate::when::{HOUR_MS, MINUTE_MS, SECOND_MS, Span};

/// Maximum duration of an auction phase: 30 days.
const PHASE_MS_MAX: u64 = 30 * 24 * HOUR_MS;
/// Pace at which the ledger's clock is looked at while a bid waits to be opened.
const LOOK_PAUSE: Duration = Duration::from_millis(200);

/// Run or bid in sealed-bid auctions for tasks.
#[derive(Subcommand)]
pub(crate) enum Auction {
    /// Open an auction for a single-part task and lock the maximum price in escrow.
    #[command(
        after_help = "Example: mesh30k market auction open sqlite.wasm --max-price 2 --bid-time 600s --reveal-time 600s \
                            --key alice"
    )]
    Open(OpenArgs),
    /// List auctions in the bidding or reveal phase.
    #[command(after_help = "Examples:\n  mesh30k market auction list\n  mesh30k market auction list --all")]
    List {
        /// Include auctions that have ended.
        #[arg(long)]
        all: bool,
    },
    /// Show an auction's phases, bids and winner.
    #[command(after_help = "Example: mesh30k market auction show \
                            5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e")]
    Show {
        /// Auction id.
        auction: Hash,
    },
    /// Place a sealed bid; revealing it later requires the file that is saved next to your key.
    #[command(after_help = "Example: mesh30k market auction bid \
                            5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e --price 0.5 --carbon 2g --key \
                            keys/account.key")]
    Bid(BidArgs),
    /// Reveal your saved bid; an unrevealed bid forfeits its bond.
    #[command(after_help = "Examples:\n  mesh30k market auction reveal \
                            5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e --key keys/account.key\n  \
                            mesh30k market auction reveal \
                            5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e --wait --key keys/account.key")]
    Reveal {
        /// Auction id.
        auction: Hash,
        /// Wait for the reveal phase to start.
        #[arg(long)]
        wait: bool,
        /// The key that placed the bid.
        #[arg(long, default_value = NODE_KEY)]
        key: String,
    },
    /// List a key's saved bids that have not been revealed yet.
    #[command(after_help = "Example: mesh30k market auction saved --key keys/account.key")]
    Saved {
        /// The bidder's key, or any other key in the same directory.
        #[arg(long, default_value = NODE_KEY)]
        key: String,
    },
}

/// Arguments of `market auction open`.
#[derive(Args)]
pub(crate) struct OpenArgs {
    /// The program to run: a .wasm file, URL#HASH or a module's hash.
    program: String,
    /// Maximum price for the task, in FTNS; higher bids are rejected.
    #[arg(long)]
    max_price: Uftns,
    /// Reserve for the carbon charge, premium and royalty, in FTNS; defaults to the node's estimate.
    #[arg(long)]
    reserve: Option<Uftns>,
    /// Duration of the bidding phase.
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = Span::within(SECOND_MS, PHASE_MS_MAX))]
    bid_time: Span,
    /// Duration of the reveal phase.
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = Span::within(SECOND_MS, PHASE_MS_MAX))]
    reveal_time: Span,
    /// Time that the winner has for the work after the reveal phase; unpaid funds are then refunded.
    #[arg(long, default_value = "48h", value_parser = Span::within(MINUTE_MS, LIFETIME_MS_MAX))]
    duration: Span,
    /// The key that pays.
    #[arg(long, default_value = NODE_KEY)]
    key: String,
}

/// Arguments of `market auction bid`.
#[derive(Args)]
pub(crate) struct BidArgs {
    /// Auction id.
    auction: Hash,
    /// Price for the whole task, in FTNS.
    #[arg(long)]
    price: Uftns,
    /// Predicted carbon footprint: a number with t, kg, g, mg or ug. It affects this bid's score, and its accuracy
    /// affects the scores of your later bids.
    #[arg(long)]
    carbon: CarbonMass,
    /// The key of the node's account that will do the work.
    #[arg(long, default_value = NODE_KEY)]
    key: String,
}

impl Auction {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        match self {
            Self::Open(args) => open(session, &args),
            Self::List { all } => list(session, all),
            Self::Show { auction } => show(session, &auction),
            Self::Bid(args) => bid(session, &args),
            Self::Reveal { auction, wait, key } => reveal(session, &auction, wait, &key),
            Self::Saved { key } => kept(session, &key),
        }
    }
}

fn open(session: &Session, args: &OpenArgs) -> Result<()> {
    let source = Source::parse(session, &args.program)?;
    if matches!(source, Source::Agent(_)) {
        let text =
            format!("`{}` is not a WebAssembly module; call attached agents with `mesh30k task run`", args.program);
        return Err(UsageError(text).into());
    }
    let (client, (module, _)) = (session.client()?, source.escrow_terms(session)?);
    let reserve = match args.reserve {
        Some(reserve) => reserve,
        None => advised_reserve(&client, &session.account(&args.key)?, args.max_price, &module)?,
    };
    let now = client.status()?.final_time;
    // A block of now may be a little later than the last final one: the first phase is not cut by that.
    let commit_until = now.plus_ms(args.bid_time.ms.saturating_add(BLOCK_SECONDS * SECOND_MS));
    let reveal_until = commit_until.plus_ms(args.reveal_time.ms);
    let op = OpenAuction {
        task: random_id(),
        module,
        max_price: args.max_price,
        reserve,
        commit_until,
        reveal_until,
        release_deadline: reveal_until.plus_ms(args.duration.ms),
    };
    session.done(&args.key, Operation::OpenAuction(op), "auction opened as")
}

/// How far block time may be ahead of the last final block's when nothing happens.
const BLOCK_SECONDS: u64 = 5;

/// The phase of an auction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// Takes sealed bids.
    Sealing,
    /// Has them opened.
    Opening,
    /// Over.
    Over,
}

fn phase(record: &AuctionRecord, now: TimeMs) -> Phase {
    if record.closed || now > record.reveal_until {
        Phase::Over
    } else if now > record.commit_until {
        Phase::Opening
    } else {
        Phase::Sealing
    }
}

/// The phase in words, with what is left of it.
fn phase_words(record: &AuctionRecord, now: TimeMs) -> String {
    match phase(record, now) {
        Phase::Sealing => format!("takes bids, ends {}", from_now(now, record.commit_until)),
        Phase::Opening => format!("bids are opened, ends {}", from_now(now, record.reveal_until)),
        Phase::Over if record.winner.is_some() => "over, won".to_owned(),
        Phase::Over => "over, no fit bid".to_owned(),
    }
}

fn list(session: &Session, all: bool) -> Result<()> {
    let client = session.client()?;
    let now = client.status()?.final_time;
    let (mut rows, is_truncated) = all_pages(&client, "/v1/auctions", |row: &AuctionRow| row.auction)?;
    rows.retain(|row| all || phase(&row.record, now) != Phase::Over);
    if session.wants_json() {
        return json(&rows);
    }
    if rows.is_empty() {
        line(if all { "There was no auction yet." } else { "No auction runs; --all shows those that are over." });
        return Ok(());
    }
    let names = session.names();
    let cells = rows.iter().map(|AuctionRow { auction, record }| {
        let opened = record.bids.values().filter(|bid| bid.opened.is_some()).count();
        let bids = if record.closed { "-".to_owned() } else { format!("{} ({opened} open)", record.bids.len()) };
        let phase = phase_words(record, now);
        vec![auction.to_string(), phase, bids, record.max_price.to_string(), names.of(&record.opener)]
    });
    table(&["auction", "phase", "bids", "at most", "opener"], &[3], cells.collect());
    if is_truncated {
        line("There are more auctions than are shown here.");
    }
    Ok(())
}

fn answer(session: &Session, auction: &Hash) -> Result<AuctionAnswer> {
    Ok(session.client()?.auction(auction)?)
}

fn show(session: &Session, auction: &Hash) -> Result<()> {
    let answer = answer(session, auction)?;
    if session.wants_json() {
        return json(&answer);
    }
    let names = session.names();
    let AuctionAnswer { record, time, .. } = &answer;
    line(format!("auction {auction} of {}: {}", names.of(&record.opener), phase_words(record, *time)));
    line(format!("  task {}", record.task));
    line(format!("  module {}", record.module));
    line(format!(
        "  at most {}, and {} for carbon and premium; a bidder answers with {}",
        record.max_price, record.reserve, record.bid_bond
    ));
    for (what, then) in [
        ("sealed bids until", record.commit_until),
        ("opened until", record.reveal_until),
        ("work until", record.release_deadline),
    ] {
        line(format!("  {what:<17} {}, {}", units::utc(then), from_now(*time, then)));
    }
    if !answer.bids.is_empty() {
        bid_table(&answer.bids, &names);
    }
    outcome_lines(&answer, &names).iter().for_each(line);
    Ok(())
}

fn bid_table(bids: &[BidRow], names: &Names) {
    let cells = bids.iter().enumerate().map(|(place, bid)| {
        let opened = |show: fn(&mesh30k_ledger::features::auction::OpenedBid) -> String| {
            bid.opened.as_ref().map_or_else(|| "sealed".to_owned(), show)
        };
        vec![
            if bid.opened.is_some() { (place + 1).to_string() } else { "-".to_owned() },
            opened(|bid| bid.price.to_string()),
            opened(|bid| units::carbon(bid.carbon_ug)),
            bid.reputation.to_string(),
            percent(bid.confidence_ppm),
            or_dash(bid.score_uftns),
            names.of(&bid.bidder),
        ]
    });
    let headings = ["place", "price", "carbon", "reputation", "confidence", "counts as", "bidder"];
    table(&headings, &[0, 1, 2, 3, 4, 5], cells.collect());
}

fn outcome_lines(answer: &AuctionAnswer, names: &Names) -> Vec<String> {
    let AuctionAnswer { auction, record, time, escrow, .. } = answer;
    match (phase(record, *time), record.winner, escrow) {
        (Phase::Over, Some(winner), Some(escrow)) => {
            let expected =
                record.won.map_or_else(String::new, |bid| format!(", expecting {}", units::carbon(bid.carbon_ug)));
            let won = format!("won by {} for at most {}{expected}", names.of(&winner), escrow.amount_per_part);
            let next = if escrow.status == EscrowStatus::Open {
                format!("  the opener can now run: mesh30k task run PROGRAM --escrow {auction} --key KEY")
            } else {
                format!("  escrow of the same name: {} of 1 parts paid", escrow.released_parts)
            };
            vec![won, next]
        }
        (Phase::Over, ..) => vec!["nobody's bid was opened in time; what was locked went back".to_owned()],
        (Phase::Opening, ..) if answer.bids.iter().any(|bid| bid.opened.is_none()) => {
            vec!["a bid that is still sealed at the end loses its bond".to_owned()]
        }
        _ => Vec::new(),
    }
}

fn bid(session: &Session, args: &BidArgs) -> Result<()> {
    let BidArgs { auction, price, carbon, key } = args;
    let seen = answer(session, auction)?;
    if price.is_zero() || *price > seen.record.max_price {
        let most = seen.record.max_price;
        return Err(UsageError(format!("--price is {price}, this auction takes 0.000001 FTNS to {most}")).into());
    }
    let folder = BidStore::beside(&session.key_folder(key)?);
    let bidder = session.sender(key)?.0;
    let path = folder.path(auction, &bidder);
    let (kept, is_new) = match folder.find(auction, &bidder)? {
        // Sent before, and perhaps never final: the same bid is sealed again.
        Some(kept) if (kept.price, kept.carbon_ug) == (*price, carbon.0) => (kept, false),
        Some(kept) => {
            let file = path.display();
            let text =
                format!("a bid of {} on this auction is kept in {file}; a sealed bid can't be changed", kept.price);
            return Err(UsageError(text).into());
        }
        None => (StoredBid::new(*auction, bidder, *price, carbon.0)?, true),
    };
    let is_new = is_new && !session.is_dry_run();
    if is_new {
        folder.keep(&kept)?;
    }
    let row = match session.submit(key, Operation::SealBid(kept.seal())) {
        Ok(Some(row)) => row,
        Ok(None) => return Ok(()),
        Err(error) => {
            if is_new && is_refused(&error) && !is_sealed(session, &kept)? {
                folder.forget(&kept)?;
            }
            return Err(error);
        }
    };
    if session.wants_json() {
        return json(&row);
    }
    line(format!("bid of {price} sealed: final in block {}", or_dash(row.height)));
    line(format!("  kept in {}; keep that file until the bid is opened", path.display()));
    let from = from_now(seen.time, seen.record.commit_until);
    line(format!("  open it {from}, within {} s: mesh30k market auction reveal {auction} --wait --key {key}", {
        seen.record.reveal_until.since_ms(seen.record.commit_until) / 1_000
    }));
    Ok(())
}

/// Whether a transaction certainly did nothing.
fn is_refused(error: &anyhow::Error) -> bool {
    // Any other kind of error, such as a wrong passphrase, occurs before the transaction is sent.
    error.downcast_ref::<WalletError>().is_none_or(|error| {
        use WalletError::{Client, Rejected, SshAgent};
        matches!(error, Rejected { .. } | SshAgent(_) | Client(ClientError::Refused(_)))
    })
}

/// Whether the ledger has this very bid.
fn is_sealed(session: &Session, kept: &StoredBid) -> Result<bool> {
    let answer = session.client()?.auction(&kept.auction)?;
    Ok(answer.record.bids.get(&kept.bidder).is_some_and(|bid| bid.sealed == kept.seal().sealed))
}

fn reveal(session: &Session, auction: &Hash, wait: bool, key: &str) -> Result<()> {
    let (folder, bidder) = (BidStore::beside(&session.key_folder(key)?), session.account(key)?);
    let kept = folder.find(auction, &bidder)?.ok_or_else(|| missing(&folder, auction, &bidder))?;
    let seen = answer(session, auction)?;
    if wait {
        wait_until_opening(session, &seen.record)?;
    }
    let Some(row) = session.submit(key, Operation::OpenBid(kept.open()))? else { return Ok(()) };
    folder.forget(&kept)?;
    if session.wants_json() {
        return json(&row);
    }
    line(format!("bid of {} opened: final in block {}", kept.price, or_dash(row.height)));
    let now = session.client()?.status()?.final_time;
    line(format!("  who wins is known {}", from_now(now, seen.record.reveal_until)));
    Ok(())
}

fn missing(folder: &BidStore, auction: &Hash, bidder: &AccountId) -> UsageError {
    let path = folder.path(auction, bidder);
    UsageError(format!("no bid of this key on this auction is kept: {} is not there", path.display()))
}

/// Waits for a block in which the bid may be opened.
fn wait_until_opening(session: &Session, record: &AuctionRecord) -> Result<()> {
    let client = session.client()?;
    loop {
        let now = client.status()?.final_time;
        match phase(record, now) {
            Phase::Sealing => thread::sleep(LOOK_PAUSE),
            Phase::Opening => return Ok(()),
            Phase::Over => bail!("this auction is over; bids were opened until {}", units::utc(record.reveal_until)),
        }
    }
}

fn kept(session: &Session, key: &str) -> Result<()> {
    let bids = BidStore::beside(&session.key_folder(key)?).list()?;
    if session.wants_json() {
        return json(&bids.iter().map(StoredBid::open).collect::<Vec<_>>());
    }
    if bids.is_empty() {
        line("No bid is kept beside this key.");
        return Ok(());
    }
    let names = session.names();
    let cells = bids.iter().map(|bid| {
        vec![bid.auction.to_string(), bid.price.to_string(), units::carbon(bid.carbon_ug), names.of(&bid.bidder)]
    });
    table(&["auction", "price", "carbon", "bidder"], &[1, 2], cells.collect());
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use mesh30k_ledger::features::pricing::ChargeTerms;

    use super::*;

    #[test]
    fn an_auction_goes_through_its_phases_by_the_ledgers_clock() {
        let mut record = AuctionRecord {
            opener: AccountId([1; 20]),
            task: Hash([2; 32]),
            module: Hash([3; 32]),
            max_price: Uftns::ftns(2),
            reserve: Uftns::ZERO,
            terms: ChargeTerms::default(),
            commit_until: TimeMs(10_000),
            reveal_until: TimeMs(20_000),
            release_deadline: TimeMs(90_000),
            bids: BTreeMap::new(),
            bid_bond: Uftns(1),
            closed: false,
            winner: None,
            won: None,
        };
        let at = |record: &AuctionRecord, ms| phase(record, TimeMs(ms));
        assert_eq!([at(&record, 10_000), at(&record, 10_001)], [Phase::Sealing, Phase::Opening]);
        assert_eq!([at(&record, 20_000), at(&record, 20_001)], [Phase::Opening, Phase::Over]);
        assert_eq!(phase_words(&record, TimeMs(4_000)), "takes bids, ends in 6 s");
        record.closed = true;
        assert_eq!(at(&record, 0), Phase::Over);
    }
}
