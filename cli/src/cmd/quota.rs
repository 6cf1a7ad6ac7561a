//! `mesh30k quota`: the right to work at the voted price, lent, sold and set aside.

use crate::units::utc;
use anyhow::Result;
use clap::Subcommand;
use mesh30k_api::quotas::{QuotaOfferRow, QuotaRow};
use mesh30k_ledger::features::quota::QuotaRecord;
use mesh30k_ledger::operation::{DrawQuota, OfferQuota, Operation, ReserveQuota, TakeQuota, WithdrawQuota};
use mesh30k_ledger::types::{EscrowId, Hash, Uftns};

use super::market::capability;
use crate::output::{json, line, or_dash, table};
use crate::session::{NODE_KEY, Session};

/// Lend, sell or reserve compute quota.
#[derive(Subcommand)]
pub(crate) enum Quota {
    /// Show an account's quota.
    #[command(after_help = "Example: mesh30k quota show alice")]
    Show {
        /// An address (ftns1...), node:N, a key name or a member name.
        #[arg(default_value = NODE_KEY)]
        account: String,
    },
    /// List quota offers and loans.
    #[command(after_help = "Example: mesh30k quota list")]
    List,
    /// Offer quota for sale, or as a loan for a number of periods.
    #[command(
        after_help = "Examples:\n  mesh30k quota offer 100 --price 0.5 --key keys/account.key\n  mesh30k quota offer 100 --price 0.1 \
                            --periods 7 --key keys/account.key"
    )]
    Offer {
        /// Quota units per period.
        units: u64,
        /// Total price, in FTNS.
        #[arg(long)]
        price: Uftns,
        /// Capability that the quota applies to.
        #[arg(long, default_value = "compute")]
        capability: String,
        /// Lend the quota for this number of periods, including the current one; omit to sell it permanently.
        #[arg(long)]
        periods: Option<u32>,
        /// The owner's key.
        #[arg(long, default_value = NODE_KEY)]
        key: String,
    },
    /// Buy or borrow offered quota.
    #[command(after_help = "Example: mesh30k quota take \
                            5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e --key alice")]
    Take {
        /// Offer id.
        offer: Hash,
        /// The key that pays.
        #[arg(long, default_value = NODE_KEY)]
        key: String,
    },
    /// Cancel your offer.
    #[command(after_help = "Example: mesh30k quota withdraw \
                            5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e --key keys/account.key")]
    Withdraw {
        /// Offer id.
        offer: Hash,
        /// The owner's key.
        #[arg(long, default_value = NODE_KEY)]
        key: String,
    },
    /// Reserve quota for your task; 0 releases the reservation.
    #[command(after_help = "Example: mesh30k quota reserve \
                            5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e 50 --key alice")]
    Reserve {
        /// Id of the task's escrow.
        escrow: EscrowId,
        /// Total units to reserve; replaces the task's previous reservation.
        units: u64,
        /// The key that opened the escrow.
        #[arg(long, default_value = NODE_KEY)]
        key: String,
    },
    /// Draw quota from less urgent tasks for a disaster-response task during an emergency.
    #[command(after_help = "Example: mesh30k quota draw \
                            5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e 50 --key alice")]
    Draw {
        /// Id of the task's escrow.
        escrow: EscrowId,
        /// Maximum number of units to draw.
        units: u64,
        /// The key that opened the escrow.
        #[arg(long, default_value = NODE_KEY)]
        key: String,
    },
}

impl Quota {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        match self {
            Self::Show { account } => show(session, &account),
            Self::List => list(session),
            Self::Offer { units, price, capability: name, periods, key } => {
                let op = OfferQuota { capability: capability(&name)?, units, price, periods };
                session.done(&key, Operation::OfferQuota(op), "offered as")
            }
            Self::Take { offer, key } => session.done(&key, Operation::TakeQuota(TakeQuota { offer }), "quota taken"),
            Self::Withdraw { offer, key } => {
                session.done(&key, Operation::WithdrawQuota(WithdrawQuota { offer }), "offer cancelled")
            }
            Self::Reserve { escrow, units, key } => {
                session.done(&key, Operation::ReserveQuota(ReserveQuota { escrow, units }), "quota set aside")
            }
            Self::Draw { escrow, units, key } => draw(session, escrow, units, &key),
        }
    }
}

fn show(session: &Session, account: &str) -> Result<()> {
    let account = session.account(account)?;
    let rows = session.client()?.quotas(&account)?;
    if session.wants_json() {
        return json(&rows);
    }
    if rows.is_empty() {
        line(format!("{account} has no quota"));
        return Ok(());
    }
    let cells = rows.iter().map(|QuotaRow { capability, record }| {
        let QuotaRecord { allocated, lent, offered, borrowed, drawn, yielded, .. } = record;
        let (set_aside, free) = (record.reserved_units(), record.free());
        let figures = [*allocated, *lent, *offered, *borrowed, *drawn, *yielded, set_aside, free];
        std::iter::once(capability.clone()).chain(figures.map(|units| units.to_string())).collect()
    });
    let headings = ["capability", "own", "lent", "offered", "borrowed", "drawn", "yielded", "set aside", "free"];
    table(&headings, &[1, 2, 3, 4, 5, 6, 7, 8], cells.collect());
    Ok(())
}

fn draw(session: &Session, escrow: EscrowId, units: u64, key: &str) -> Result<()> {
    let Some(row) = session.submit(key, Operation::DrawQuota(DrawQuota { escrow, units }))? else { return Ok(()) };
    if session.wants_json() {
        return json(&row);
    }
    let seen = session.client()?.escrow(&escrow)?;
    // Gone again already when the emergency ended just now.
    let (units, tasks) = seen.draw.map_or((0, 0), |draw| (draw.units(), draw.taken.len()));
    line(format!("{units} units of quota of {tasks} less urgent tasks drawn: final in block {}", or_dash(row.height)));
    line("  they go back when the emergency or the task ends");
    Ok(())
}

fn list(session: &Session) -> Result<()> {
    let rows = session.client()?.quota_offers()?;
    if session.wants_json() {
        return json(&rows);
    }
    let cells = rows.iter().map(|QuotaOfferRow { offer, record }| {
        let names: Vec<&str> = record.capability.names().collect();
        let how = match (record.periods, record.lent) {
            (_, Some(loan)) => format!("lent until {}", utc(loan.until)),
            (Some(periods), None) => format!("to lend for {periods} periods"),
            (None, None) => "for sale".to_owned(),
        };
        vec![offer.to_string(), names.join(" "), record.units.to_string(), record.price.to_string(), how]
    });
    table(&["offer", "capability", "units", "price", "how"], &[2, 3], cells.collect());
    Ok(())
}
