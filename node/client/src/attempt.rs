//! Finds out whether a transaction that may have been sent can still take effect.
//!
//! An operation may be signed again only when its last transaction is [`Standing::Void`]. That
//! verdict rests on final blocks alone, so neither a lagging node, a lying gateway nor a wrong local
//! clock can cause a double payment.

use mesh30k_api::accounts::{HISTORY_LIMIT_MAX, HistoryQuery};
use mesh30k_api::routes;
use mesh30k_api::transactions::TransactionRow;
use mesh30k_ledger::outcome::Outcome;
use mesh30k_ledger::rejection::Severity;
use mesh30k_ledger::transaction::{SignedTransaction, Transaction};
use mesh30k_ledger::types::{Height, TxId};

use crate::{ApiClient, ClientError};

/// A signed transaction that is about to be sent, or has been.
pub(crate) struct Attempt {
    pub(crate) signed: SignedTransaction,
    /// The transaction is in no block up to this height.
    pub(crate) absent_until: Height,
}

/// What a node knows of an [`Attempt`].
pub(crate) enum Standing {
    /// It was executed or rejected in a final block.
    Final(TransactionRow),
    /// It may still become final, or it may be in a block that the node lacks.
    Pending { status: String },
    /// It is in no final block, and never will be.
    Void,
}

impl Attempt {
    /// Asks a node what has happened to the transaction.
    pub(crate) fn standing(&mut self, client: &ApiClient) -> Result<Standing, ClientError> {
        // The order matters. Each answer covers at least the blocks of the one before.
        let tx = &self.signed.tx;
        let final_time = client.head()?.time;
        let account = client.account(&tx.account)?;
        let row = client.transaction(&tx.id())?;
        if row.status == "final" {
            return Ok(Standing::Final(row));
        }

        let is_void = if account.next_nonce <= tx.nonce {
            self.absent_until = account.height;
            // A gateway's word must not keep an expired transaction pending.
            final_time > tx.valid_until && (row.status == "unknown" || client.is_gateway())
        } else if client.is_gateway() {
            // A gateway may have withheld the receipt, so only that of a rival counts.
            find_rival(client, tx)?.is_some()
        } else {
            self.has_all_blocks(client, account.height)?
        };
        Ok(if is_void {
            Standing::Void
        } else {
            Standing::Pending { status: row.status }
        })
    }

    /// Returns whether the node has every block up to `last` that could contain the transaction. A
    /// node skips blocks when it syncs from a snapshot.
    fn has_all_blocks(&self, client: &ApiClient, last: Height) -> Result<bool, ClientError> {
        for height in self.absent_until.next().0..=last.0 {
            match client.block(Height(height)) {
                Ok(block) if block.time > self.signed.tx.valid_until => break,
                Ok(_) => {}
                Err(ClientError::Refused(_)) => return Ok(false),
                Err(error) => return Err(error),
            }
        }
        Ok(true)
    }
}

/// A final transaction that has used or skipped the nonce of another.
pub(crate) struct Rival {
    pub(crate) height: Height,
    pub(crate) id: TxId,
    pub(crate) operation: String,
}

/// Searches the account's recent history for the first rival of `tx`.
pub(crate) fn find_rival(
    client: &ApiClient,
    tx: &Transaction,
) -> Result<Option<Rival>, ClientError> {
    let query = HistoryQuery {
        limit: Some(HISTORY_LIMIT_MAX),
        cursor: None,
    };
    let page = client.call(routes::ACCOUNT_HISTORY.at(&tx.account).query(&query))?;
    let id = tx.id();
    let first = page
        .rows
        .into_iter()
        .filter_map(|row| row.transaction)
        .filter(|row| row.account == tx.account && row.result.id != id)
        .filter(|row| row.nonce == tx.nonce || tx.op.needs_operators() && row.nonce > tx.nonce)
        .filter_map(|row| {
            Some(Rival {
                height: row.result.height?,
                id: row.result.id,
                operation: row.operation,
            })
        })
        .min_by_key(|rival| (rival.height, rival.id));

    match first {
        Some(rival) if client.is_gateway() => prove_rival(client, tx, rival.id),
        first => Ok(first),
    }
}

/// A gateway's history is only a hint. A receipt with the same nonce proves that `tx` never ran.
fn prove_rival(
    client: &ApiClient,
    tx: &Transaction,
    id: TxId,
) -> Result<Option<Rival>, ClientError> {
    let receipt = match client.receipt(&id) {
        Err(ClientError::Refused(_)) => return Ok(None),
        receipt => receipt?,
    };
    let other = &receipt.transaction.tx;
    if other.account != tx.account || other.nonce != tx.nonce || !has_used_nonce(&receipt.outcome) {
        return Ok(None);
    }
    Ok(Some(Rival {
        height: receipt.finality.header.height,
        id,
        operation: other.op.name().to_owned(),
    }))
}

/// Returns whether this outcome settles its transaction. A dishonest leader can put an early or a
/// second copy into a block, whose rejection says nothing about the copy that counts.
pub(crate) fn has_used_nonce(outcome: &Outcome) -> bool {
    outcome
        .rejection()
        .is_none_or(|rejection| rejection.severity() == Severity::Charged)
}
