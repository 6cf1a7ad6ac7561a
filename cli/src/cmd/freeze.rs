//! `mesh30k freeze` and `mesh30k thaw`.

use std::time::Duration;

use anyhow::Result;
use clap::Args;
use mesh30k_api::transactions::TransactionRow;
use mesh30k_client::wallet::{FINAL_TIMEOUT, WalletError};
use mesh30k_ledger::operation::{Freeze as FreezeOperation, Operation, Thaw as ThawOperation};
use mesh30k_ledger::types::{Scope, SpanMs};
use mesh30k_membership_core::freeze::HALTED_AFTER_MS;

use crate::exit::RefusedError;
use crate::output::note;
use crate::render::Output;
use crate::session::{OPERATOR_KEY, Session};
use crate::when::{HOUR_MS, MINUTE_MS, Span};

/// Time to wait for a ledger that is known to have stalled.
const STALLED_TIMEOUT: Duration = Duration::from_secs(2);

/// Pause the work in a scope immediately (emergency stop).
#[derive(Args)]
#[command(after_help = "Examples:\n  \
    mesh30k freeze --scope sector:1 --reason \"drill\" --duration 10m\n  \
    mesh30k freeze --reason \"drill\" --key ana --offline freeze.json")]
pub(crate) struct Freeze {
    #[command(flatten)]
    order: FreezeArgs,
    /// End the freeze automatically this long after the command is created, at most three days.
    #[arg(long, default_value = "24h", value_parser = Span::within(MINUTE_MS, 72 * HOUR_MS))]
    duration: Span,
}

/// End a freeze early.
#[derive(Args)]
#[command(after_help = "Examples:\n  \
    mesh30k thaw --scope sector:1 --reason \"drill over\"\n  \
    mesh30k thaw --reason \"drill over\" --key ana --offline thaw.json")]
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
    #[arg(long)]
    reason: String,
    /// Operator key to sign with
    /// [default: operator if you have that key on a public network, else node]
    #[arg(long, default_value = OPERATOR_KEY, hide_default_value = true)]
    key: String,
}

impl Freeze {
    pub(crate) const fn span(&self) -> SpanMs {
        SpanMs(self.duration.ms)
    }

    pub(crate) fn run(self, session: &Session) -> Result<Output> {
        let FreezeArgs { scope, reason, key } = self.order;
        let until = session.now()?.plus_ms(self.duration.ms);
        submit(
            session,
            &key,
            Operation::Freeze(FreezeOperation {
                scope,
                reason,
                until,
            }),
        )
    }
}

impl Thaw {
    pub(crate) fn run(self, session: &Session) -> Result<Output> {
        let FreezeArgs { scope, reason, key } = self.order;
        submit(
            session,
            &key,
            Operation::Thaw(ThawOperation { scope, reason }),
        )
    }
}

/// Sends the command, and waits for the ledger. Returns the row of a pending transaction if the
/// command takes effect without a block.
fn send(session: &Session, key: &str, op: Operation) -> Result<Option<TransactionRow>> {
    if session.is_dry_run() || session.is_offline() {
        return session.submit(key, op);
    }

    let wallet = session.wallet(key)?;
    Session::announce_signer(&wallet, key)?;
    session.warn_of_superseded(op.sender(wallet.account()))?;

    let status = wallet.client().status()?;
    let now = status.mesh_time();
    let is_stalled =
        status.halted.is_some() || now.0.abs_diff(status.final_time.0) >= HALTED_AFTER_MS;
    let timeout = if is_stalled {
        STALLED_TIMEOUT
    } else {
        FINAL_TIMEOUT
    };

    let is_freeze = matches!(op, Operation::Freeze(_));
    let mut accepted = None;
    let recorded = wallet.execute_emergency(op, timeout, now, |row| {
        if accepted.replace(row).is_none() && is_freeze {
            note("The freeze is in force on this node, which passes it on to the others.");
        }
    });
    match recorded {
        Err(WalletError::NotFinal { .. }) => Ok(accepted),
        recorded => Ok(Some(recorded?)),
    }
}

fn submit(session: &Session, key: &str, op: Operation) -> Result<Output> {
    let name = op.name();
    let key = session.operator_key(key, "")?;

    // Submit immediately, because this is an emergency stop. Look up the operators only if
    // submission fails.
    let submitted = send(session, key, op).map_err(|error| {
        if !matches!(error.downcast_ref(), Some(WalletError::Client(_))) {
            return error;
        }

        match session
            .client()
            .ok()
            .and_then(|client| client.operators().ok())
        {
            Some(operators) if operators.threshold >= 2 => RefusedError(format!(
                "{} operators must sign; add --offline {name}.json, and let each operator run \
                 `mesh30k wallet tx sign {name}.json`",
                operators.threshold
            ))
            .into(),
            Some(operators)
                if session
                    .public(key)
                    .is_ok_and(|own| !operators.keys.contains(&own)) =>
            {
                let advice = "select one with --key; `mesh30k gov info operators` lists them";
                RefusedError(format!("the key `{key}` is not an operator key; {advice}")).into()
            }
            _ => error,
        }
    });

    Ok(submitted?.map_or_else(Output::empty, |row| report(name, row)))
}

/// Reports a freeze or thaw that the node has accepted.
pub(crate) fn report(name: &str, row: TransactionRow) -> Output {
    let mut out = Output::new(&row);
    let id = row.id;
    if let (Some(height), Some(outcome)) = (row.height, row.outcome) {
        out.line(format!("{outcome}; recorded in block {height} as {id}"));
        return out;
    }

    out.line(format!(
        "this node has accepted the {name}, but the ledger has not recorded it yet as {id}"
    ));
    out.note(format_args!(
        "Each node that receives the {name} passes it on, and records it when the ledger resumes. \
         Run `mesh30k status` on a node to see which freezes it applies."
    ));
    out
}
