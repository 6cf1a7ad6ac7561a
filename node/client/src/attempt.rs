//! Finds out whether a transaction that may have been sent can still take effect.
//!
//! An operation may be signed again only when its last transaction is [`Standing::Void`]. That
//! verdict rests on final blocks alone, so neither a lagging node nor a wrong local clock can cause
//! a double payment.

use mesh30k_api::transactions::TransactionRow;
use mesh30k_ledger::transaction::SignedTransaction;
use mesh30k_ledger::types::Height;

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
        let final_time = client.status()?.final_time;
        let account = client.account(&tx.account)?;
        let row = client.transaction(&tx.id())?;
        if row.status == "final" {
            return Ok(Standing::Final(row));
        }

        let is_void = if account.next_nonce <= tx.nonce {
            self.absent_until = account.height;
            final_time > tx.valid_until && row.status == "unknown"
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
