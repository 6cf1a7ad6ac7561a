//! `mesh30k freeze` and `mesh30k thaw`.

use anyhow::Result;
use clap::Args;
use mesh30k_client::wallet::WalletError;
use mesh30k_ledger::operation::{Freeze as FreezeOperation, Operation, Thaw as ThawOperation};
use mesh30k_ledger::types::{Scope, SpanMs};

use crate::exit::RefusedError;
use crate::output::{note, or_dash};
use crate::render::Output;
use crate::session::{OPERATOR_KEY, Session};
use crate::when::{HOUR_MS, MINUTE_MS, Span};

/// Pause the work in a scope immediately (emergency stop).
#[derive(Args)]
#[command(after_help = "Examples:\n  mesh30k freeze --scope sector:1 --reason \"drill\" --duration 10m\n  \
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
#[command(after_help = "Examples:\n  mesh30k thaw --scope sector:1 --reason \"drill over\"\n  \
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
    /// Operator key to sign with [default: operator if you have that key on a public network, else node]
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
        submit(session, &key, Operation::Freeze(FreezeOperation { scope, reason, until }))
    }
}

impl Thaw {
    pub(crate) fn run(self, session: &Session) -> Result<Output> {
        let FreezeArgs { scope, reason, key } = self.order;
        submit(session, &key, Operation::Thaw(ThawOperation { scope, reason })).inspect_err(|error| {
            if matches!(error.downcast_ref(), Some(WalletError::NotFinal { .. })) {
                note("In a private mesh, connected members apply the thaw without the ledger; see `mesh30k status`.");
            }
        })
    }
}

fn submit(session: &Session, key: &str, op: Operation) -> Result<Output> {
    let name = op.name();
    let key = session.operator_key(key, "")?;
    // Submit immediately, because this is an emergency stop. Look up the operators only if submission fails.
    let submitted = session.submit(key, op).map_err(|error| {
        if !matches!(error.downcast_ref(), Some(WalletError::Client(_))) {
            return error;
        }
        match session.client().ok().and_then(|client| client.operators().ok()) {
            Some(operators) if operators.threshold >= 2 => RefusedError(format!(
                "{} operators must sign; add --offline {name}.json, and let each operator run `mesh30k wallet tx sign \
                 {name}.json`",
                operators.threshold
            ))
            .into(),
            Some(operators) if session.public(key).is_ok_and(|own| !operators.keys.contains(&own)) => {
                let advice = "select one with --key; `mesh30k gov info operators` lists them";
                RefusedError(format!("the key `{key}` is not an operator key; {advice}")).into()
            }
            _ => error,
        }
    });
    let Some(row) = submitted? else { return Ok(Output::empty()) };
    let mut out = Output::new(&row);
    out.line(format!("{}; recorded in block {} as {}", row.outcome.unwrap_or_default(), or_dash(row.height), row.id));
    Ok(out)
}
