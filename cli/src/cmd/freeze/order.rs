//! A freeze or thaw that several operators must sign, each with their own command.

use std::thread;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use mesh30k_api::freezes::{FreezeOrderRow, FreezeRow};
use mesh30k_api::routes;
use mesh30k_client::ClientError;
use mesh30k_client::wallet::{Wallet, WalletError};
use mesh30k_ledger::features::freeze::Freezer;
use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::operation::Operation;
use mesh30k_ledger::transaction::{SignedTransaction, Transaction};
use mesh30k_ledger::types::{TimeMs, visible};
use mesh30k_membership_core::freeze::orders::{is_worth_signing, opened_at};

use super::Request;
use crate::exit::{PendingError, RefusedError};
use crate::output::note;
use crate::render::Output;

/// Time in which an order that another operator opened at the same moment arrives.
const RIVAL_WAIT: Duration = Duration::from_secs(1);

/// An open order, with the transaction decoded from the bytes that are signed.
struct Open {
    row: FreezeOrderRow,
    tx: Transaction,
}

impl Open {
    /// Returns whether the order does what `request` asks, and has enough time left.
    fn serves(&self, request: &Request, now: TimeMs) -> bool {
        request.is_met_by(&self.tx) && is_worth_signing(&self.tx, now)
    }
}

/// Signs the open order that does what `request` asks, or else opens one. Returns the order.
pub(super) fn sign(wallet: &Wallet, request: &Request, now: TimeMs) -> Result<FreezeOrderRow> {
    let own_key = wallet.key().public();
    let orders = open_orders(wallet)?;
    if let Some(order) = best(&orders, request, &own_key, now) {
        return join(wallet, order);
    }

    let mut wanted = orders.iter().filter(|it| it.serves(request, now));
    if let Some(order) = wanted.find(|it| it.row.signed_by.contains(&own_key)) {
        return Ok(order.row.clone());
    }
    for other in orders.iter().filter(|it| it.row.scope == request.scope) {
        let state = if request.is_met_by(&other.tx) && !other.serves(request, now) {
            "closes too soon"
        } else {
            "is open"
        };
        note(format_args!("Another order {state}: {}", describe(other)));
    }

    check_is_useful(wallet, request)?;
    let opened = send_signature(wallet, wallet.draft_order(request.operation(now), now)?)?;

    // Otherwise two operators who act at the same moment would each wait for the other.
    thread::sleep(RIVAL_WAIT);
    let orders = open_orders(wallet)?;
    if let Some(rival) = best(&orders, request, &own_key, now) {
        return join(wallet, rival);
    }
    if let Some(order) = orders.into_iter().find(|it| it.row.id == opened.id) {
        return Ok(order.row);
    }

    // Others have completed it meanwhile, unless another command has closed it.
    let is_frozen = operators_freeze(wallet, request)?.is_some();
    Ok(FreezeOrderRow {
        missing: if is_frozen == request.is_thaw() {
            opened.missing
        } else {
            0
        },
        ..opened
    })
}

/// Reports an order that still lacks signatures.
pub(super) fn report_open(order: &FreezeOrderRow) -> Output {
    let mut out = Output::new(order);
    out.line(visible(&order.to_string()));
    let command = order.command();
    out.fail(PendingError(format!(
        "the {command} is not in force yet: {} operators must sign, each with `mesh30k {command} \
         --scope {} --reason WHY`",
        order.signed_by.len() + order.missing,
        order.scope
    )));
    out
}

fn open_orders(wallet: &Wallet) -> Result<Vec<Open>> {
    let mut orders = Vec::new();
    for row in wallet.client().call(routes::FREEZE_ORDERS)?.orders {
        let tx = SignedTransaction::from_bytes(&hex::decode(&row.hex)?)?.tx;
        if tx.context() == *wallet.context() {
            orders.push(Open { row, tx });
        }
    }
    Ok(orders)
}

/// Returns the order that `key` should sign: the one that lacks the fewest signatures, and of those
/// the newest.
fn best<'a>(
    orders: &'a [Open],
    request: &Request,
    key: &PublicKey,
    now: TimeMs,
) -> Option<&'a Open> {
    let own = orders
        .iter()
        .find(|it| it.row.scope == request.scope && it.row.signed_by.contains(key));
    let precedence = |order: &Open| (opened_at(&order.tx), order.row.id);

    // Nodes keep only an operator's newest order, unless the signature completes an older one.
    orders
        .iter()
        .filter(|it| it.serves(request, now) && !it.row.signed_by.contains(key))
        .filter(|it| it.row.missing == 1 || own.is_none_or(|own| precedence(own) < precedence(it)))
        .max_by_key(|it| (it.row.signed_by.len(), precedence(it)))
}

fn join(wallet: &Wallet, order: &Open) -> Result<FreezeOrderRow> {
    note(format_args!("Signing the open order: {}", describe(order)));
    send_signature(wallet, order.tx.clone())
}

/// Signs `order`. If the node does not answer, it may still have taken the signature.
fn send_signature(wallet: &Wallet, order: Transaction) -> Result<FreezeOrderRow> {
    let id = order.id();
    match wallet.sign_order(order) {
        Ok(row) => Ok(row),
        Err(WalletError::Client(ClientError::Refused(problem))) if problem.status != 500 => {
            Err(ClientError::Refused(problem).into())
        }
        Err(WalletError::Client(error)) => bail!(PendingError(format!(
            "the signature of order {id} was sent but not confirmed ({error}), and may still take \
             effect; check with `mesh30k status` and `mesh30k gov info operators`, or repeat the \
             command"
        ))),
        Err(error) => Err(error.into()),
    }
}

fn describe(order: &Open) -> String {
    let terms = match &order.tx.op {
        Operation::Freeze(it) => format!("freeze {} until {}: {}", it.scope, it.until, it.reason),
        Operation::Thaw(it) => format!("thaw {}: {}", it.scope, it.reason),
        other => other.name().to_owned(),
    };
    let signers: Vec<String> = order
        .row
        .signed_by
        .iter()
        .map(PublicKey::to_string)
        .collect();
    format!("{}; signed by {}", visible(&terms), signers.join(", "))
}

/// Returns the operators' freeze of the requested scope, if there is one.
pub(super) fn operators_freeze(wallet: &Wallet, request: &Request) -> Result<Option<FreezeRow>> {
    let mut freezes = wallet.client().call(routes::FREEZES)?.into_iter();
    Ok(freezes.find(|row| row.scope == request.scope && row.by == Freezer::Operators))
}

/// Refuses a thaw that has nothing to end, and says if a freeze only replaces another.
fn check_is_useful(wallet: &Wallet, request: &Request) -> Result<()> {
    let scope = request.scope;
    let in_force = operators_freeze(wallet, request)?;

    if request.is_thaw() {
        let reason = format!("the operators have not frozen {scope}; see `mesh30k status`");
        ensure!(in_force.is_some(), RefusedError(reason));
    } else if let Some(freeze) = in_force.filter(|freeze| !freeze.unrecordable) {
        note(format_args!(
            "The operators have frozen {scope} already, until {}. This order would replace that.",
            freeze.until
        ));
    }
    Ok(())
}
