//! `mesh30k breaker`.

use std::fmt::Display;

use anyhow::Result;
use clap::{Args, Subcommand};
use mesh30k_api::health::{BreakerRow, HealthReport};
use mesh30k_core::health::{BreakerOrder, MAX_OPEN_MS};
use mesh30k_ledger::types::{Scope, TimeMs};

use crate::output::{from_now, json, line, table};
use crate::session::Session;

const MINUTE_MS: u64 = 60_000;
/// Hosts, sectors or agents named on one line.
const NAMED_MAX: usize = 8;

/// The mode, and what is isolated.
#[derive(Subcommand)]
pub(crate) enum Breaker {
    /// The mode, what failed, and the breakers that are not closed.
    #[command(after_help = "Example: mesh30k breaker list")]
    List,
    /// Route nothing to a sector or cluster; what runs there goes on.
    #[command(after_help = "Example: mesh30k breaker open sector:1 --reason \"new switch\" --minutes 30")]
    Open {
        #[command(flatten)]
        order: Order,
        /// It closes by itself after so long, 1 to 4320.
        #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..=MAX_OPEN_MS / MINUTE_MS))]
        minutes: u64,
    },
    /// Close a breaker, whatever opened it; new failures open it again.
    #[command(after_help = "Example: mesh30k breaker close sector:1 --reason \"switch replaced\"")]
    Close(Order),
}

#[derive(Args)]
pub(crate) struct Order {
    /// Which: sector:N or cluster:N-M; to close, also global.
    scope: Scope,
    /// Why; every node shows it.
    #[arg(long)]
    reason: String,
    /// The operator key that signs.
    #[arg(long, default_value = "operator")]
    key: String,
}

impl Breaker {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        let report = match self {
            Self::List => session.client()?.health()?,
            Self::Open { order, minutes } => order.give(session, minutes * MINUTE_MS)?,
            Self::Close(order) => order.give(session, 0)?,
        };
        if session.wants_json() {
            return json(&report);
        }
        print(&report, session.now()?);
        Ok(())
    }
}

impl Order {
    fn give(self, session: &Session, open_for_ms: u64) -> Result<HealthReport> {
        let wallet = session.wallet(&self.key)?;
        let order = wallet.order(BreakerOrder { scope: self.scope, reason: self.reason, open_for_ms });
        Ok(wallet.client().order_breaker(&order)?)
    }
}

fn print(report: &HealthReport, now: TimeMs) {
    match report.mode {
        Some(mode) => {
            line(format!("mode            {mode}: {} of {} agents are there", report.active, report.counted));
            line(format!("                {}", mode.restriction()));
        }
        None => line("mode            none yet: the mesh is forming"),
    }
    name("silent sectors", &report.silent);
    name("nodes down", &report.down);
    name("slow agents", &report.slow);
    if report.breakers.is_empty() {
        return line("breakers        all closed");
    }
    let row = |breaker: &BreakerRow| {
        let ends = breaker.until.map(|until| format!(" (by hand, ends {})", from_now(now, until))).unwrap_or_default();
        let why = format!("{}{ends}", breaker.reason);
        vec![breaker.scope.to_string(), breaker.state.to_string(), from_now(now, breaker.since), why]
    };
    line("");
    table(&["breaker", "state", "since", "why"], &[], report.breakers.iter().map(row).collect());
}

fn name(label: &str, ids: &[impl Display]) {
    let named: Vec<String> = ids.iter().take(NAMED_MAX).map(ToString::to_string).collect();
    if !named.is_empty() {
        line(format!("{label:<16}{}{}", named.join(", "), if ids.len() > NAMED_MAX { " and more" } else { "" }));
    }
}
