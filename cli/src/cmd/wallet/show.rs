//! `mesh30k wallet show`: a transaction's status and, once it is final, its content.

use anyhow::{Result, anyhow};
use mesh30k_api::explorer::Page;
use mesh30k_api::transactions::TransactionRow;
use mesh30k_client::gateway::UNPROVED;
use mesh30k_client::transaction_file::describe;
use mesh30k_ledger::transaction::Transaction;
use mesh30k_ledger::types::{TimeMs, TxId};
use serde::Serialize;

use crate::render::Output;
use crate::session::Session;

#[derive(Serialize)]
struct Shown<'a> {
    #[serde(flatten)]
    row: &'a TransactionRow,
    /// The time of the block.
    time: Option<TimeMs>,
    transaction: Option<&'a Transaction>,
}

pub(super) fn show(session: &Session, id: TxId) -> Result<Output> {
    let client = session.client()?;
    let row = client.transaction(&id)?;
    // A node may keep only the outcome of an old transaction.
    let receipt = row.succeeded.and_then(|_| client.receipt(&id).ok());
    let mut out = Output::new(&Shown {
        row: &row,
        time: receipt.as_ref().map(|it| it.finality.header.time),
        transaction: receipt.as_ref().map(|it| &it.transaction.tx),
    });

    match (row.height, &row.outcome) {
        (Some(height), Some(outcome)) => {
            out.line(format!("{id}: {} in block {height}, {outcome}", row.status));
        }
        _ if row.status == "unknown" => out.fail(anyhow!(
            "transaction {id} is unknown to this node; `mesh30k doctor transaction {id}` lists the \
             possible reasons"
        )),
        _ if row.status == UNPROVED => out.fail(anyhow!(
            "a gateway says that transaction {id} is final, but none proves it; if its block was \
             pruned, add the gateway of an archive node"
        )),
        _ => out.line(format!("{id}: {}, not final yet", row.status)),
    }

    if let Some(receipt) = &receipt {
        let tx = &receipt.transaction.tx;
        out.lines(describe(&tx.op));
        out.line(format!("  from: {}", tx.account));
        out.line(format!("  time: {}", receipt.finality.header.time));
        session.link(&mut out, Page::Transaction(id));
    }
    Ok(out)
}
