//! `mesh30k market`: models, data, programs, agents and carbon credits.

mod buy;
pub(crate) mod carbon;
mod offer;
mod show;

use anyhow::Result;
use clap::Subcommand;
use mesh30k_api::transactions::TransactionRow;
use mesh30k_ledger::operation::{Operation, Rate, Unlist};
use mesh30k_ledger::types::Hash;
use mesh30k_terminal::or_dash;

use crate::cmd::task::pending_payments;
use crate::render::Output;
use crate::session::{NODE_KEY, Session};

/// Share models, data and programs, and trade carbon credits.
#[derive(Subcommand)]
pub(crate) enum Market {
    /// List and search the listings, the best rated first.
    #[command(visible_alias = "search")]
    #[command(after_help = "Examples:\n  \
        mesh30k market list\n  \
        mesh30k market list rain kenya --kind data")]
    List(show::ListArgs),
    /// Show a listing's terms, rating and impact.
    #[command(after_help = "Example: mesh30k market show 5f0c")]
    Show {
        /// The listing's id, which may be abbreviated, or the name of a model.
        listing: String,
    },
    /// Sell something: create a listing and print its id, or change the terms of your listing.
    Offer(offer::Offer),
    /// Pay for a listing, and download it if it is a file or directory.
    #[command(after_help = "Examples:\n  \
        mesh30k market buy 5f0c --out rain.csv --key bob\n  \
        mesh30k market buy 81c2 2g --max-cost 0.5")]
    Buy(buy::BuyArgs),
    /// Rate a listing that you have bought from or have paid a task for.
    #[command(after_help = "Example: mesh30k market rate 5f0c 4 --key bob")]
    Rate {
        /// The listing's id, which may be abbreviated.
        listing: String,
        /// The rating, from 1 to 5. It replaces your earlier rating.
        #[arg(value_parser = clap::value_parser!(u8).range(1..=5))]
        stars: u8,
        /// The key that paid.
        #[arg(long, default_value = NODE_KEY)]
        key: String,
    },
    /// Close your listing; earlier buyers can still download it.
    #[command(after_help = "Example: mesh30k market withdraw 5f0c --key alice")]
    Withdraw {
        /// The listing's id, which may be abbreviated.
        listing: String,
        /// The seller's key.
        #[arg(long, default_value = NODE_KEY)]
        key: String,
    },
    /// Report carbon emissions and grid intensity; manage carbon credits and declarations.
    #[command(subcommand)]
    Carbon(carbon::Carbon),
}

impl Market {
    pub(crate) fn run(self, session: &Session) -> Result<Output> {
        let id = |text: &str| -> Result<Hash> { Ok(session.client()?.listing(text, None)?.id) };
        match self {
            Self::Carbon(command) => command.run(session),
            Self::List(args) => args.run(session),
            Self::Show { listing } => show::show(session, &listing),
            Self::Offer(offer) => offer.run(session),
            Self::Buy(args) => args.run(session),
            Self::Rate {
                listing,
                stars,
                key,
            } => {
                // Only an account that has paid for a listing may rate it.
                pending_payments::wait(session);
                let listing = id(&listing)?;
                session.execute(&key, Operation::Rate(Rate { listing, stars }))
            }
            Self::Withdraw { listing, key } => session.execute(
                &key,
                Operation::Unlist(Unlist {
                    listing: id(&listing)?,
                }),
            ),
        }
    }
}

/// Returns a transaction's result. Only the id of what it created goes to stdout, so that a script
/// can capture it.
pub(crate) fn created(row: &TransactionRow, id: Option<Hash>) -> Output {
    let mut out = Output::new(row);
    out.hint(outcome(row));
    out.lines(id);
    out
}

fn outcome(row: &TransactionRow) -> String {
    format!(
        "{}: final in block {}",
        or_dash(row.outcome.as_ref()),
        or_dash(row.height)
    )
}
