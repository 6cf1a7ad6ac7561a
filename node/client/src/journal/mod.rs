//! A write-ahead log of signed commands, which makes them safe to repeat.
//!
//! A command can time out, lose its node or be killed after it has sent a transaction. Its user
//! cannot tell whether the transaction took effect, and will try again. So [`Journal::execute`]
//! records each transaction before it sends it, and the record stays until the user has been told
//! the outcome. A later command finds the record, and [`Repeat`] says what it then does.
//!
//! A command locks its record while it runs. Equal commands that run at the same time are
//! therefore separate payments, unless they share an idempotency key.

mod store;

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use mesh30k_api::transactions::TransactionRow;
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::operation::Operation;
use mesh30k_ledger::transaction::Transaction;
use mesh30k_ledger::types::{AccountId, Hash, Height, TxId};

pub use self::store::Claim;
use self::store::{Done, RecordName, Store};
use crate::attempt::{Attempt, Standing};
use crate::wallet::{Wallet, WalletError};
use crate::{ApiClient, ClientError};

/// The name of the directory that holds the journals. No network's name contains a dot.
pub const JOURNALS_DIR: &str = "journal.d";

/// What a command does about earlier commands with the same operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Repeat {
    /// Sign nothing if one of them is pending, or took effect without saying so.
    Refuse,
    /// Like [`Self::Refuse`], but also if one of them still runs. Two presses of a button are one
    /// wish, unlike two processes of a script.
    RefuseEvenRunning,
    /// Execute the operation anyway.
    Again,
    /// Execute the operation once for this idempotency key, and report that result every time.
    Key(String),
}

/// Why [`Journal::execute`] has no successful transaction.
#[derive(Debug, thiserror::Error)]
pub enum JournalError {
    #[error(transparent)]
    Wallet(#[from] WalletError),
    #[error("cannot use the record of your transactions at {}", path.display())]
    File { path: PathBuf, source: io::Error },
    #[error(
        "an equal command is pending as transaction {id}, so nothing was signed; check it with \
         `mesh30k wallet show {id}`, or add --again to do it twice"
    )]
    EqualIsPending { id: TxId },
    #[error(
        "an equal command did not finish, but took effect as transaction {id} in block {height}, \
         so nothing was signed; add --again to do it twice"
    )]
    EqualWasExecuted { id: TxId, height: Height },
    #[error("this idempotency key belongs to a different command; choose a new key for each one")]
    KeyReused,
}

impl From<ClientError> for JournalError {
    fn from(error: ClientError) -> Self {
        Self::Wallet(error.into())
    }
}

/// A successful transaction, whose user has yet to be told.
pub struct Executed {
    pub row: TransactionRow,
    /// Whether an earlier command with the same idempotency key signed it.
    pub is_replayed: bool,
    /// Call [`Claim::release`] after the user has been told.
    pub claim: Claim,
}

/// The commands of one account on one chain.
pub struct Journal {
    store: Store,
}

impl Journal {
    /// Returns the account's journal inside `root`. Its directory is created with the first record.
    pub fn of(root: &Path, genesis: Hash, account: AccountId) -> Self {
        Self {
            store: Store::at(root.join(format!("{:.16}-{account}", genesis.to_string()))),
        }
    }

    /// Like [`Wallet::execute`], but safe to repeat.
    ///
    /// # Errors
    /// As for [`Wallet::execute`]. Also fails, and signs nothing, if `repeat` forbids the command
    /// or the transaction cannot be recorded.
    pub fn execute(
        &self,
        wallet: &Wallet,
        op: Operation,
        repeat: &Repeat,
        timeout: Duration,
    ) -> Result<Executed, JournalError> {
        let intent = intent_of(&op);
        let equal = match repeat {
            Repeat::Key(key) => return self.execute_once(wallet, op, key, timeout),
            Repeat::Refuse | Repeat::RefuseEvenRunning | Repeat::Again => {
                self.store.abandoned(intent)?
            }
        };
        let obstacles = match repeat {
            Repeat::Refuse => equal.clone(),
            Repeat::RefuseEvenRunning => self.store.names()?,
            Repeat::Again | Repeat::Key(_) => Vec::new(),
        };
        for name in obstacles.into_iter().filter(|name| name.intent == intent) {
            self.check_had_no_effect(wallet, name)?;
        }

        let name = RecordName::unique(intent)
            .map_err(|error| WalletError::Randomness(error.to_string()))?;
        let claim = self.store.claim(name)?;

        // A record with a key stays, because only a command with that key may settle it.
        let replaced = equal
            .into_iter()
            .filter(|earlier| !earlier.is_keyed())
            .flat_map(|earlier| self.store.files_of(earlier));

        match self.send(wallet, op, name, timeout) {
            Ok(row) => Ok(Executed {
                row,
                is_replayed: false,
                claim: claim.replacing(replaced),
            }),
            Err(error) if error.pending_id().is_some() => Err(error.into()),
            Err(error) => {
                claim.release()?;
                Err(error.into())
            }
        }
    }

    /// Returns whether a command with this idempotency key has signed a transaction for `op`.
    ///
    /// # Errors
    /// Fails if the journal cannot be read.
    pub fn has_key(&self, key: &str, op: &Operation) -> Result<bool, JournalError> {
        let name = RecordName::keyed(intent_of(op), key);
        Ok(self.store.read(name)?.is_some() || self.store.done(name.owner)?.is_some())
    }

    /// Returns the recorded transactions that may still take effect, by nonce.
    ///
    /// # Errors
    /// Fails if the journal cannot be read, or a request fails.
    pub fn pending(&self, client: &ApiClient) -> Result<Vec<Transaction>, JournalError> {
        let mut pending = Vec::new();
        for name in self.store.names()? {
            if let Some(mut attempt) = self.store.read(name)?
                && matches!(attempt.standing(client)?, Standing::Pending { .. })
            {
                pending.push(attempt.signed.tx);
            }
        }
        pending.sort_by_key(|tx| tx.nonce);
        Ok(pending)
    }

    /// Fails if the transaction of an abandoned record took effect, or still can.
    fn check_had_no_effect(&self, wallet: &Wallet, name: RecordName) -> Result<(), JournalError> {
        let Some(mut attempt) = self.store.read(name)? else {
            return Ok(());
        };
        let id = attempt.signed.id();
        match attempt.standing(wallet.client())? {
            Standing::Final(TransactionRow {
                succeeded: Some(true),
                height: Some(height),
                ..
            }) => Err(JournalError::EqualWasExecuted { id, height }),
            Standing::Final(_) | Standing::Void => Ok(()),
            Standing::Pending { .. } => {
                wallet.resend(&attempt);
                Err(JournalError::EqualIsPending { id })
            }
        }
    }

    fn execute_once(
        &self,
        wallet: &Wallet,
        op: Operation,
        key: &str,
        timeout: Duration,
    ) -> Result<Executed, JournalError> {
        let intent = intent_of(&op);
        let name = RecordName::keyed(intent, key);
        let owner = name.owner;
        let claim = self.store.claim(name)?;

        if let Some(done) = self.store.done(owner)? {
            if done.intent != intent {
                return Err(JournalError::KeyReused);
            }
            return Ok(Executed {
                row: done.row,
                is_replayed: true,
                claim,
            });
        }
        if self.store.record_of(owner)?.is_some_and(|it| it != name) {
            return Err(JournalError::KeyReused);
        }

        let resumed = match self.store.read(name)? {
            Some(attempt) => resume(wallet, attempt, timeout)?,
            None => None,
        };
        let is_replayed = resumed.is_some();
        let row = match resumed.map_or_else(|| self.send(wallet, op, name, timeout), Ok) {
            Ok(row) => row,
            Err(error) => {
                if error.pending_id().is_none() {
                    // The lock file stays, because another command may be waiting for it.
                    self.store.remove(name)?;
                }
                return Err(error.into());
            }
        };

        // The record has the same information, so the command succeeds even if the disk is full.
        let done = Done { intent, row };
        let claim = match self.store.write_done(owner, &done) {
            Ok(()) => claim,
            Err(_) => claim.keeping_record(),
        };
        Ok(Executed {
            row: done.row,
            is_replayed,
            claim,
        })
    }

    fn send(
        &self,
        wallet: &Wallet,
        op: Operation,
        name: RecordName,
        timeout: Duration,
    ) -> Result<TransactionRow, WalletError> {
        wallet.execute_recorded(op, timeout, |attempt| self.store.write(name, attempt))
    }
}

/// Waits for an earlier command's transaction. Returns `None` if it has had no effect, and never
/// will.
fn resume(
    wallet: &Wallet,
    attempt: Attempt,
    timeout: Duration,
) -> Result<Option<TransactionRow>, WalletError> {
    wallet.resend(&attempt);
    match wallet.follow(attempt, timeout) {
        Err(WalletError::Rejected { .. }) => Ok(None),
        followed => followed,
    }
}

/// Returns a hash that is the same for equal commands.
fn intent_of(op: &Operation) -> Hash {
    let mut op = op.clone();
    // `--not-before +14d` gives another time whenever the command is repeated.
    if let Operation::Propose(proposal) = &mut op {
        proposal.not_before = None;
    }
    Hash::of(&encode(&op))
}
