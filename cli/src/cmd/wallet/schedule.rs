//! `mesh30k wallet send --at` and `mesh30k wallet schedule`: scheduled and recurring payments.

use mesh30k_api::schedules::{ScheduleRow, SchedulesPage};
use mesh30k_ledger::operation::{MAX_SCHEDULED, Operation, Schedule as ScheduleOperation, Unschedule};
use mesh30k_ledger::types::{AccountId, Hash, Uftns};

use crate::exit::UsageError;
use crate::output::or_dash;
use crate::render::Output;
use crate::session::{NODE_KEY, Session};
use crate::units::utc;
use crate::when::{Span, When};
use anyhow::Result;
use clap::{Args, Subcommand};

/// Maximum number of result pages to fetch.
const PAGES_MAX: usize = 20;

/// List or cancel scheduled payments.
#[derive(Subcommand)]
pub(crate) enum Schedule {
    /// List all scheduled payments, or those to and from one account.
    #[command(after_help = "Examples:\n  mesh30k wallet schedule list\n  mesh30k wallet schedule list alice")]
    List {
        /// An address (ftns1...), node:N, a key name or a member name.
        account: Option<String>,
    },
    /// Cancel your remaining scheduled payments and release the reserved funds.
    #[command(after_help = "Example: mesh30k wallet schedule cancel \
                            5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e --key alice")]
    Cancel {
        /// Schedule ID.
        schedule: Hash,
        /// Key of the paying account.
        #[arg(long, default_value = NODE_KEY)]
        key: String,
    },
}

/// Options for scheduling a payment.
#[derive(Args)]
pub(crate) struct Timing {
    /// Pay at this time, such as 2026-12-01T08:00Z, 2026-12-01T10:00+02:00 or +36h. The funds are reserved immediately.
    #[arg(long, value_name = "TIME")]
    at: Option<When>,
    /// Repeat the payment at this interval, such as 90s, 10m, 36h, 7d or 4w.
    #[arg(long, value_name = "DURATION", requires = "at", requires = "times")]
    every: Option<Span>,
    /// Total number of payments.
    #[arg(long, requires = "every", value_parser = clap::value_parser!(u32).range(2..=i64::from(MAX_SCHEDULED)))]
    times: Option<u32>,
}

/// A payment to send or schedule.
pub(super) struct PaymentSpec<'a> {
    pub(super) from: &'a str,
    pub(super) to: AccountId,
    pub(super) amount: Uftns,
    pub(super) memo: String,
}

impl Timing {
    /// Returns the time of the first payment, or `None` for an immediate payment.
    pub(super) const fn at(&self) -> Option<When> {
        self.at
    }
}

/// Schedules the payments and reserves their funds.
pub(super) fn set(session: &Session, order: PaymentSpec<'_>, at: When, timing: &Timing) -> Result<Output> {
    let PaymentSpec { from, to, amount, memo } = order;
    let times = timing.times.unwrap_or(1);
    let every_ms = timing.every.map_or(0, |span| span.ms);
    let total = amount.checked_mul(u64::from(times));
    let total = total.ok_or_else(|| UsageError(format!("{times} times {amount} exceeds the maximum amount")))?;
    let now = session.now()?;
    let first_at = at.resolve_at(now);
    if first_at <= now {
        return Err(UsageError(format!("{} is in the past; the ledger's time is {}", utc(first_at), utc(now))).into());
    }
    let op = ScheduleOperation { to, amount, times, first_at, every_ms, memo };
    let Some(row) = session.submit(from, Operation::Schedule(op))? else { return Ok(Output::empty()) };
    let mut out = Output::new(&row);
    let how_often = match timing.every {
        Some(every) => format!("{times} times {amount}, every {every}, the first"),
        None => amount.to_string(),
    };
    out.line(format!("{how_often} to {to} at {}", utc(first_at)));
    let named = row.created.join(" ");
    out.line(format!("  {total} reserved as {named}: final in block {}", or_dash(row.height)));
    Ok(out)
}

impl Schedule {
    pub(crate) fn run(self, session: &Session) -> Result<Output> {
        match self {
            Self::List { account } => list(session, account.as_deref()),
            Self::Cancel { schedule, key } => {
                session.done(&key, Operation::Unschedule(Unschedule { schedule }), "scheduled payments cancelled")
            }
        }
    }
}

fn list(session: &Session, account: Option<&str>) -> Result<Output> {
    let account = account.map(|text| session.account(text)).transpose()?;
    let client = session.client()?;
    let only = match account {
        Some(account) => format!("&account={account}"),
        None => String::new(),
    };
    let mut rows: Vec<ScheduleRow> = Vec::new();
    let mut from = Some(Hash::ZERO);
    for _ in 0..PAGES_MAX {
        let Some(first) = from else { break };
        let page: SchedulesPage = client.get(&format!("/v1/schedules?from={first}{only}"))?;
        rows.extend(page.rows);
        from = page.next;
    }
    rows.sort_by_key(|row| row.record.next_at);
    let mut out = Output::new(&rows);
    if rows.is_empty() {
        out.line("No payments are scheduled.");
    } else {
        let headings = ["next at", "amount", "left", "every", "from", "to", "memo", "schedule"];
        out.table(&headings, &[1, 2], rows.into_iter().map(cells).collect());
    }
    if from.is_some() {
        out.line("The list is truncated; more scheduled payments exist.");
    }
    Ok(out)
}

fn cells(row: ScheduleRow) -> Vec<String> {
    let ScheduleRow { schedule, record } = row;
    let every = (record.left > 1).then(|| Span::of_ms(record.every_ms));
    vec![
        utc(record.next_at),
        record.amount.to_string(),
        record.left.to_string(),
        or_dash(every),
        match record.from {
            Some(from) => from.to_string(),
            None => "treasury".to_owned(),
        },
        record.to.to_string(),
        record.memo,
        schedule.to_string(),
    ]
}
