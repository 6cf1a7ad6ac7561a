//! `mesh30k freeze` and `mesh30k thaw`.

mod order;

use std::sync::Once;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::Args;
use mesh30k_api::routes;
use mesh30k_api::transactions::TransactionRow;
use mesh30k_client::ApiClient;
use mesh30k_client::wallet::{FINAL_TIMEOUT, Wallet, WalletError};
use mesh30k_ledger::operation::{Freeze as FreezeOperation, Operation, Thaw as ThawOperation};
use mesh30k_ledger::transaction::Transaction;
use mesh30k_ledger::types::{AccountId, Scope, SpanMs, TimeMs};
use mesh30k_membership_core::freeze::HALTED_AFTER_MS;
use mesh30k_membership_core::freeze::orders::opened_at;

use crate::exit::{PendingError, RefusedError};
use crate::output::note;
use crate::render::Output;
use crate::session::{OPERATOR_KEY, Session};
use crate::when::{HOUR_MS, MINUTE_MS, Span};

/// Time to wait for a ledger that is known to have stalled.
const STALLED_TIMEOUT: Duration = Duration::from_secs(2);
const DEFAULT_DURATION: SpanMs = SpanMs(24 * HOUR_MS);

/// Pause the work in a scope immediately (emergency stop).
#[derive(Args)]
#[command(after_help = "Examples:\n  \
    mesh30k freeze --scope sector:1 --reason \"drill\" --duration 10m\n  \
    mesh30k freeze --reason \"drill\" --key ana --offline freeze.json")]
pub(crate) struct Freeze {
    #[command(flatten)]
    order: FreezeArgs,
    /// End the freeze automatically this long after the first operator's command, at most three
    /// days [default: that of the open order, or else 24h]
    #[arg(long, value_parser = Span::within(MINUTE_MS, 72 * HOUR_MS))]
    duration: Option<Span>,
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

/// What the user has asked for.
struct Request {
    scope: Scope,
    reason: String,
    kind: Kind,
}

#[derive(Clone, Copy)]
enum Kind {
    Freeze { duration: Option<SpanMs> },
    Thaw,
}

impl Freeze {
    pub(crate) fn span(&self) -> SpanMs {
        self.duration
            .map_or(DEFAULT_DURATION, |span| SpanMs(span.ms))
    }

    pub(crate) fn run(self, session: &Session) -> Result<Output> {
        let duration = self.duration.map(|span| SpanMs(span.ms));
        self.order.run(session, Kind::Freeze { duration })
    }
}

impl Thaw {
    pub(crate) fn run(self, session: &Session) -> Result<Output> {
        self.order.run(session, Kind::Thaw)
    }
}

impl FreezeArgs {
    fn run(self, session: &Session, kind: Kind) -> Result<Output> {
        let Self { scope, reason, key } = self;
        let request = Request {
            scope,
            reason,
            kind,
        };
        let key = session.operator_key(&key, "")?;

        if session.is_dry_run() || session.is_offline() {
            session.submit(key, request.operation(session.now()?))?;
            return Ok(Output::empty());
        }

        let wallet = session.wallet(key)?;
        Session::announce_signer(&wallet, key)?;
        session.warn_of_superseded(AccountId::of_scope(scope))?;
        send(&wallet, key, &request)
    }
}

impl Request {
    const fn is_thaw(&self) -> bool {
        matches!(self.kind, Kind::Thaw)
    }

    fn operation(&self, now: TimeMs) -> Operation {
        let scope = self.scope;
        let reason = self.reason.clone();
        match self.kind {
            Kind::Freeze { duration } => Operation::Freeze(FreezeOperation {
                scope,
                reason,
                until: now.plus_ms(duration.unwrap_or(DEFAULT_DURATION).0),
            }),
            Kind::Thaw => Operation::Thaw(ThawOperation { scope, reason }),
        }
    }

    /// Returns whether an open order does what the user asks. Its reason may differ.
    fn is_met_by(&self, order: &Transaction) -> bool {
        match (self.kind, &order.op) {
            (Kind::Freeze { duration }, Operation::Freeze(freeze)) => {
                let ordered = SpanMs(freeze.until.since_ms(opened_at(order)));
                freeze.scope == self.scope && duration.is_none_or(|asked| asked == ordered)
            }
            (Kind::Thaw, Operation::Thaw(thaw)) => thaw.scope == self.scope,
            _ => false,
        }
    }
}

/// Sends the command or a signature of it, and waits for the ledger unless that has stalled.
fn send(wallet: &Wallet, key: &str, request: &Request) -> Result<Output> {
    let client = wallet.client();
    let head = client.head()?;
    let now = head.mesh_time;
    let is_stalled = head.is_halted || now.0.abs_diff(head.time.0) >= HALTED_AFTER_MS;
    let timeout = if is_stalled {
        STALLED_TIMEOUT
    } else {
        FINAL_TIMEOUT
    };

    // An emergency stop must not depend on this route, which a node that has not been restarted
    // after an update lacks. The node checks the signatures anyway.
    let operators = client.call(routes::FREEZE_ORDERS).map(|it| it.operators);
    if let Ok(operators) = &operators {
        let advice = "select one with --key; `mesh30k gov info operators` lists them";
        ensure!(
            operators.keys.contains(&wallet.key().public()),
            RefusedError(format!("the key `{key}` is not an operator key; {advice}"))
        );
    }

    let ends_unrecorded_freeze = request.is_thaw()
        && matches!(order::operators_freeze(wallet, request), Ok(Some(row)) if !row.recorded);

    let op = request.operation(now);
    let name = op.name();
    let say_is_in_force = || {
        if request.is_thaw() {
            return;
        }
        if client.is_gateway() {
            note("The gateway says that it has passed the freeze on; only a block proves that.");
        } else {
            note("The freeze is in force on this node, which passes it on to the others.");
        }
    };
    let accepted = Once::new();
    let recorded = if operators.is_ok_and(|operators| operators.threshold > 1) {
        let order = order::sign(wallet, request, now)?;
        if order.missing > 0 {
            return Ok(order::report_open(&order));
        }
        accepted.call_once(say_is_in_force);
        wallet.wait_final(order.id, timeout)
    } else {
        wallet.execute_emergency(op, timeout, now, |_| accepted.call_once(say_is_in_force))
    };

    match recorded {
        Err(WalletError::NotFinal { id, .. }) if accepted.is_completed() => {
            Ok(report(client, name, client.transaction(&id)?))
        }
        // The ledger has nothing to thaw. But the thaw has used up its nonce, and so every node
        // drops the freeze.
        Err(WalletError::Rejected { id, .. }) if ends_unrecorded_freeze => {
            let mut out = Output::new(&client.transaction(&id)?);
            out.line(format!(
                "{} thawed by {id}; the ledger had never recorded the freeze",
                request.scope
            ));
            Ok(out)
        }
        recorded => Ok(report(client, name, recorded?)),
    }
}

/// Reports a freeze or thaw that the node has accepted. A gateway's word is not enough for success.
pub(crate) fn report(client: &ApiClient, name: &str, row: TransactionRow) -> Output {
    let mut out = Output::new(&row);
    let id = row.id;
    if let (Some(height), Some(outcome)) = (row.height, row.outcome) {
        out.line(format!("{outcome}; recorded in block {height} as {id}"));
        return out;
    }

    if client.is_gateway() {
        out.line(format!(
            "the gateway says that it has accepted the {name}, but no block has recorded it yet as \
             {id}"
        ));
        out.fail(PendingError(format!(
            "the {name} is pending, and only a block proves that it took effect; check it with \
             `mesh30k wallet show {id}`"
        )));
        return out;
    }

    out.line(format!(
        "this node has accepted the {name}, but the ledger has not recorded it yet as {id}"
    ));
    out.note(format_args!(
        "Each node that receives the {name} passes it on, and records it if the ledger resumes \
         before the {name}'s transaction expires. Run `mesh30k status` on a node to see which \
         freezes it applies."
    ));
    out
}
