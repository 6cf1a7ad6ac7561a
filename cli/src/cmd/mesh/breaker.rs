//! `mesh30k mesh breaker`: lists, opens and closes circuit breakers.

use std::fmt::Display;

use anyhow::Result;
use clap::{Args, Subcommand};
use mesh30k_api::health::HealthReport;
use mesh30k_api::routes;
use mesh30k_ledger::types::{Scope, TimeMs};
use mesh30k_membership_core::health::{BreakerCommand, MAX_OPEN_MS};
use mesh30k_terminal::from_now;

use crate::render::Output;
use crate::session::{OPERATOR_KEY, Session};
use crate::when::{SECOND_MS, Span};

/// Maximum number of hosts, sectors or agents listed on one line.
const NAMED_MAX: usize = 8;

/// Manage circuit breakers and show the operating mode.
#[derive(Subcommand)]
pub(crate) enum Breaker {
    /// Show the operating mode, current failures, and breakers that are not closed.
    #[command(after_help = "Example: mesh30k mesh breaker list")]
    List,
    /// Open a circuit breaker to stop sending new work to a sector or cluster; running work
    /// continues.
    #[command(
        after_help = "Example: mesh30k mesh breaker open sector:1 --reason \"new switch\" \
            --duration 30m"
    )]
    Open {
        #[command(flatten)]
        order: BreakerArgs,
        /// Close the breaker automatically after this time, at most three days.
        #[arg(long, default_value = "1h", value_parser = Span::within(SECOND_MS, MAX_OPEN_MS))]
        duration: Span,
    },
    /// Close a circuit breaker that was opened manually or automatically; new failures can reopen
    /// it.
    #[command(
        after_help = "Example: mesh30k mesh breaker close sector:1 --reason \"switch replaced\""
    )]
    Close(BreakerArgs),
}

#[derive(Args)]
pub(crate) struct BreakerArgs {
    /// Breaker scope: sector:N or cluster:N-M; `close` also accepts global.
    scope: Scope,
    /// Reason for the change, shown on every node.
    #[arg(long)]
    reason: String,
    /// Operator key to sign with [default: node in a private mesh, else operator]
    #[arg(long, default_value = OPERATOR_KEY, hide_default_value = true)]
    key: String,
}

impl Breaker {
    pub(crate) fn run(self, session: &Session) -> Result<Output> {
        let report = match self {
            Self::List => session.client()?.call(routes::HEALTH)?,
            Self::Open { order, duration } => order.sign_and_send(session, duration.ms)?,
            Self::Close(order) => order.sign_and_send(session, 0)?,
        };
        let mut out = Output::new(&report);
        let session = session.clone();
        out.lazy_text(move |out| session.now().map(|now| write_health(out, &report, now)));
        Ok(out)
    }
}

impl BreakerArgs {
    fn sign_and_send(self, session: &Session, open_for_ms: u64) -> Result<HealthReport> {
        let wallet = session.operator_wallet(&self.key)?;
        let order = wallet.order(BreakerCommand {
            scope: self.scope,
            reason: self.reason,
            open_for_ms,
        })?;
        Ok(wallet.client().call(routes::COMMAND_BREAKER.with(&order))?)
    }
}

fn write_health(out: &mut Output, report: &HealthReport, now: TimeMs) {
    match report.mode {
        Some(mode) => {
            out.line(format!(
                "mode            {mode}: {} of {} agents are active",
                report.active, report.counted
            ));
            out.line(format!("                {}", mode.restriction()));
        }
        None => out.line("mode            none yet: the mesh is forming"),
    }

    write_ids(out, "silent sectors", &report.unresponsive);
    write_ids(out, "nodes down", &report.down);
    write_ids(out, "slow agents", &report.slow);

    if report.breakers.is_empty() {
        return out.line("breakers        all closed");
    }
    let rows = report.breakers.iter().map(|breaker| {
        let ends = breaker
            .until
            .map(|until| format!(" (opened manually, closes {})", from_now(now, until)))
            .unwrap_or_default();
        let why = format!("{}{ends}", breaker.reason);
        vec![
            breaker.scope.to_string(),
            breaker.state.to_string(),
            from_now(now, breaker.since),
            why,
        ]
    });

    out.line("");
    out.table(
        &["breaker", "state", "since", "reason"],
        &[],
        rows.collect(),
    );
}

fn write_ids(out: &mut Output, label: &str, ids: &[impl Display]) {
    let named: Vec<String> = ids
        .iter()
        .take(NAMED_MAX)
        .map(ToString::to_string)
        .collect();
    if !named.is_empty() {
        out.line(format!(
            "{label:<16}{}{}",
            named.join(", "),
            if ids.len() > NAMED_MAX {
                " and more"
            } else {
                ""
            }
        ));
    }
}
