//! What has happened to a file's transaction, according to a node.

use std::fmt;

use mesh30k_ledger::operation::Operation;
use mesh30k_ledger::types::{Height, TimeMs, TxId};

use super::{FileError, TransactionFile};
use crate::attempt::{Rival, find_rival};
use crate::{ApiClient, ClientError};

/// The state of a file's transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fate {
    /// It can be signed and submitted.
    Open,
    /// It can be signed, but the account's transactions from nonce `next` must be submitted before
    /// it.
    Waiting {
        next: u64,
    },
    /// The node has accepted it, but it is not final.
    Pending,
    Executed {
        height: Height,
        outcome: String,
    },
    Rejected {
        height: Height,
        reason: String,
    },
    /// Another transaction has used its nonce.
    Superseded {
        by: TxId,
        operation: String,
        height: Height,
    },
    /// Its nonce is used, and the node has no record of either this transaction or another one with
    /// that nonce.
    NonceUsed,
    Expired(TimeMs),
}

impl Fate {
    /// Returns a stable name for programs.
    pub const fn code(&self) -> &'static str {
        match self {
            Self::Open => "open",
            Self::Waiting { .. } => "waiting",
            Self::Pending => "pending",
            Self::Executed { .. } => "executed",
            Self::Rejected { .. } => "rejected",
            Self::Superseded { .. } => "superseded",
            Self::NonceUsed => "nonce_used",
            Self::Expired(_) => "expired",
        }
    }

    /// Checks that the transaction can still be signed.
    ///
    /// # Errors
    /// Returns [`FileError::Closed`] otherwise.
    pub fn check_is_signable(self) -> Result<(), FileError> {
        if matches!(self, Self::Open | Self::Waiting { .. }) {
            Ok(())
        } else {
            Err(FileError::Closed(self))
        }
    }
}

impl fmt::Display for Fate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const AGAIN: &str = "create a new file if you still need it";
        match self {
            Self::Open => write!(f, "the transaction has not been submitted yet"),
            Self::Waiting { next } => {
                write!(
                    f,
                    "the transaction must wait for earlier ones; submit the file with nonce {next} \
                     first"
                )
            }
            Self::Pending => write!(
                f,
                "the transaction was already submitted, and is waiting for a block"
            ),
            Self::Executed { height, outcome } => {
                write!(
                    f,
                    "the transaction was already executed in block {height}: {outcome}"
                )
            }
            Self::Rejected { height, reason } => {
                write!(
                    f,
                    "the transaction was submitted, but rejected in block {height}: {reason}"
                )
            }
            Self::Superseded {
                by,
                operation,
                height,
            } => write!(
                f,
                "the transaction was superseded and never took effect: {operation} {by} used its \
                 nonce in block {height}; {AGAIN}"
            ),
            Self::NonceUsed => write!(
                f,
                "the transaction's nonce is used, and it is in none of this node's blocks; it was \
                 superseded, unless it is in a block that this node skipped when it synced"
            ),
            Self::Expired(time) => write!(
                f,
                "the transaction expired at {time} and never took effect; {AGAIN}"
            ),
        }
    }
}

impl TransactionFile {
    /// Asks a node what has happened to the transaction.
    ///
    /// # Errors
    /// Fails if a request fails or the node belongs to another network.
    pub fn fate(&self, client: &ApiClient) -> Result<Fate, FileError> {
        let tx = self.transaction();
        let head = client.head()?;
        if tx.context() != head.context {
            return Err(FileError::OtherChain(tx.chain));
        }

        // Read the nonce first. If this transaction has used it, the lookup below then finds the
        // transaction.
        let account = client.account(&tx.account)?;
        let row = client.transaction(&tx.id())?;
        let outcome = row.outcome.unwrap_or_default();

        Ok(match (row.succeeded, row.height) {
            (Some(true), Some(height)) => Fate::Executed { height, outcome },
            (Some(false), Some(height)) => Fate::Rejected {
                height,
                reason: outcome,
            },
            _ if account.next_nonce > tx.nonce => self.fate_of_nonce(client)?,
            _ if row.status != "unknown" => Fate::Pending,
            _ if head.mesh_time > self.deadline() => Fate::Expired(self.deadline()),
            _ if matches!(tx.op, Operation::Freeze(_)) => Fate::Open,
            _ if account.pending_nonce < tx.nonce => Fate::Waiting {
                next: account.pending_nonce,
            },
            _ => Fate::Open,
        })
    }

    /// Finds the transaction that used or skipped this one's nonce.
    fn fate_of_nonce(&self, client: &ApiClient) -> Result<Fate, FileError> {
        let tx = self.transaction();
        let Some(Rival {
            height,
            id: by,
            operation,
        }) = find_rival(client, tx)?
        else {
            return Ok(Fate::NonceUsed);
        };

        let time = match client.block(height) {
            // A member of a private mesh keeps only the receipts of its old transactions.
            Err(ClientError::Refused(problem)) if problem.status == 404 => {
                client.receipt(&by)?.finality.header.time
            }
            block => block?.time,
        };
        if time > tx.valid_until {
            return Ok(Fate::Expired(tx.valid_until));
        }

        Ok(Fate::Superseded {
            by,
            operation,
            height,
        })
    }
}
