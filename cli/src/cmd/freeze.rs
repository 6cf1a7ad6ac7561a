//! `mesh30k freeze` and `mesh30k thaw`.

mod order_file;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use clap::Args;
use mesh30k_api::transactions::TransactionRow;
use mesh30k_client::freeze_command::VALID_MINUTES_MAX;
use mesh30k_client::wallet::Wallet;
use mesh30k_ledger::operation::{Freeze as FreezeOperation, Operation, Thaw as ThawOperation};
use mesh30k_ledger::transaction::SignedTransaction;
use mesh30k_ledger::types::{Scope, SpanMs, TimeMs};

use crate::exit::RefusedError;
use crate::output::{json, line, or_dash};
use crate::session::{OPERATOR_KEY, Session};
use crate::when::{HOUR_MS, MINUTE_MS, Span};

/// Timeout for the ledger to record a freeze or thaw. Nodes apply the command on receipt, without waiting for the
/// ledger.
const RECORD_TIMEOUT: Duration = Duration::from_secs(15);

/// Pause all activity in a scope immediately (emergency stop).
#[derive(Args)]
#[command(after_help = "Examples:\n  mesh30k freeze --scope sector:1 --reason \"drill\" --duration 10m\n  \
                        mesh30k freeze --reason \"drill\" --key ana --out freeze.json\n  \
                        mesh30k freeze --sign freeze.json --key ben")]
pub(crate) struct Freeze {
    #[command(flatten)]
    order: FreezeArgs,
    /// End the freeze automatically this long after the first signature, at most three days.
    #[arg(long, default_value = "24h", value_parser = Span::within(MINUTE_MS, 72 * HOUR_MS), conflicts_with = "sign")]
    duration: Span,
}

/// End a freeze early.
#[derive(Args)]
#[command(after_help = "Examples:\n  mesh30k thaw --scope sector:1 --reason \"drill over\"\n  \
                        mesh30k thaw --reason \"drill over\" --key ana --out thaw.json\n  \
                        mesh30k thaw --sign thaw.json --key ben")]
pub(crate) struct Thaw {
    #[command(flatten)]
    order: FreezeArgs,
}

#[derive(Args)]
struct FreezeArgs {
    /// Scope: global, sector:N, cluster:N-M or agent:N.
    #[arg(long, default_value = "global")]
    scope: Scope,
    /// Reason, recorded permanently on the ledger.
    #[arg(long, required_unless_present = "sign")]
    reason: Option<String>,
    /// Operator key to sign with; in a private mesh, the default is the key `node`.
    #[arg(long, default_value = OPERATOR_KEY)]
    key: String,
    /// Write the command to this file for the next operator, if several signatures are required.
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    /// Time limit for the other operators to sign the file, at most twelve hours.
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = Span::within(MINUTE_MS, VALID_MINUTES_MAX * MINUTE_MS), requires = "out")]
    valid_for: Span,
    /// Add your signature to a command file; the last required signature submits it.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["scope", "reason", "out"])]
    sign: Option<PathBuf>,
}

impl Freeze {
    pub(crate) const fn span(&self) -> SpanMs {
        SpanMs(self.duration.ms)
    }

    pub(crate) fn run(self, session: &Session) -> Result<()> {
        self.order.run(session, "freeze", |scope, reason, now| {
            Operation::Freeze(FreezeOperation { scope, reason, until: now.plus_ms(self.duration.ms) })
        })
    }
}

impl Thaw {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        self.order.run(session, "thaw", |scope, reason, _| Operation::Thaw(ThawOperation { scope, reason }))
    }
}

impl FreezeArgs {
    fn run(
        self,
        session: &Session,
        command: &str,
        make: impl FnOnce(Scope, String, TimeMs) -> Operation,
    ) -> Result<()> {
        if let Some(path) = &self.sign {
            return order_file::countersign(session, &self.key, path, command);
        }
        let wallet = session.operator_wallet(&self.key)?;
        let operation = make(self.scope, self.reason.unwrap_or_default(), wallet.now());
        if let Some(path) = &self.out {
            let valid_until = wallet.now().plus_ms(self.valid_for.ms);
            return order_file::begin(session, &wallet, operation, valid_until, path);
        }
        // Submit immediately, because this is an emergency stop. Look up the signature threshold only if submission
        // fails.
        let row = wallet.execute(operation, RECORD_TIMEOUT).map_err(|error| -> anyhow::Error {
            match wallet.client().operators().map(|operators| operators.threshold) {
                Ok(needed @ 2..) => RefusedError(format!(
                    "{needed} operators must sign; add --out {command}.json and pass that file \
                         to the next operator"
                ))
                .into(),
                _ => error.into(),
            }
        })?;
        print_recorded(session, row)
    }
}

fn submit(session: &Session, wallet: &Wallet, order: &SignedTransaction) -> Result<()> {
    wallet.submit(order)?;
    print_recorded(session, wallet.wait_final(order.id(), RECORD_TIMEOUT)?)
}

fn print_recorded(session: &Session, row: TransactionRow) -> Result<()> {
    if session.wants_json() {
        return json(&row);
    }
    line(format!("{}; recorded in block {} as {}", row.outcome.unwrap_or_default(), or_dash(row.height), row.id));
    Ok(())
}
