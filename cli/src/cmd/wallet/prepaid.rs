//! `mesh30k wallet prepaid`: compute that was bought in advance with `market buy`.

use anyhow::Result;
use clap::Subcommand;
use mesh30k_api::market::PrepaidRow;
use mesh30k_ledger::operation::{ClosePrepaid, LendPrepaid, Operation};
use mesh30k_ledger::types::Uftns;

use crate::cmd::market::{created, write_page};
use crate::render::Output;
use crate::session::{NODE_KEY, Session};
use crate::units::utc;
use crate::when::Span;

/// List, lend and close prepaid compute capacity.
#[derive(Subcommand)]
pub(crate) enum Prepaid {
    /// List the capacity that an account owns, has lent or has borrowed.
    #[command(after_help = "Example: mesh30k wallet prepaid list bob")]
    List {
        /// A key name or an account address.
        #[arg(default_value = NODE_KEY)]
        account: String,
        /// Skip this many records.
        #[arg(long, value_name = "N", default_value_t = 0)]
        offset: usize,
    },
    /// Let another account spend a part of your capacity, and print the loan's id.
    #[command(after_help = "Example: mesh30k wallet prepaid lend 81c2 1.5 carol --duration 3d --key bob")]
    Lend {
        /// The capacity's id, which may be abbreviated.
        prepaid: String,
        /// The amount to lend, in FTNS.
        amount: Uftns,
        /// The borrower: a key name or an account address.
        to: String,
        /// Time after which the unspent part returns to you [default: until the capacity ends]
        #[arg(long, value_name = "DURATION")]
        duration: Option<Span>,
        /// The owner's key.
        #[arg(long, default_value = NODE_KEY)]
        key: String,
    },
    /// End capacity or a loan early, and return what is left to its owner.
    #[command(after_help = "Example: mesh30k wallet prepaid close 81c2 --key bob")]
    Close {
        /// The id of the capacity or the loan, which may be abbreviated.
        prepaid: String,
        /// The key of the owner or the borrower.
        #[arg(long, default_value = NODE_KEY)]
        key: String,
    },
}

impl Prepaid {
    pub(crate) fn run(self, session: &Session) -> Result<Output> {
        let client = session.client()?;
        match self {
            Self::List { account, offset } => list(session, &account, offset),
            Self::Lend { prepaid, amount, to, duration, key } => {
                let row = client.prepaid(&prepaid)?;
                let now = session.now()?;
                let until = duration.map_or(row.ends, |span| now.plus_ms(span.ms));
                let loan = LendPrepaid { prepaid: row.id, to: session.account(&to)?, amount, until };
                let lent = session.submit(&key, Operation::LendPrepaid(loan))?;
                Ok(lent.map_or_else(Output::empty, |lent| created(&lent, Some(lent.id))))
            }
            Self::Close { prepaid, key } => {
                let prepaid = client.prepaid(&prepaid)?.id;
                session.execute(&key, Operation::ClosePrepaid(ClosePrepaid { prepaid }))
            }
        }
    }
}

fn list(session: &Session, account: &str, offset: usize) -> Result<Output> {
    let account = session.account(account)?;
    let page = session.client()?.prepaid_of(&account, offset)?;
    let mut out = Output::new(&page);
    let names = session.names();
    let cells = |PrepaidRow { id, record, ends }: &PrepaidRow| {
        let loan = match (record.owner == account, record.holder == account) {
            (true, true) => "-".to_owned(),
            (true, false) => format!("to {}", names.of(&record.holder)),
            (false, _) => format!("from {}", names.of(&record.owner)),
        };
        let host = session.node_label(record.host);
        vec![id.short(), host, record.rate.to_string(), record.left.to_string(), utc(*ends), loan]
    };
    let advice = "The account has no prepaid capacity. Find some with `mesh30k market list --kind compute`.";
    write_page(&mut out, &page, offset, &["id", "host", "per 10^9 fuel", "left", "ends", "loan"], cells, advice);
    Ok(out)
}
