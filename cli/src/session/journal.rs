//! Sends a command's transaction through the user's journal, so that the command is safe to repeat.

use std::path::PathBuf;

use anyhow::{Context as _, Result};
use mesh30k_api::transactions::TransactionRow;
use mesh30k_client::journal::{JOURNALS_DIR, Journal, Repeat};
use mesh30k_client::wallet::{FINAL_TIMEOUT, Wallet};
use mesh30k_home::config::running::data_home;
use mesh30k_ledger::operation::Operation;
use mesh30k_ledger::transaction::Transaction;
use mesh30k_ledger::types::{AccountId, Hash};

use super::Session;
use crate::output::note;

impl Session {
    /// Executes `op`, and waits until it is final.
    pub(super) fn send(&self, wallet: &Wallet, op: Operation) -> Result<TransactionRow> {
        // Only a command's first transaction needs the journal. Later ones, such as a guardian's
        // signal, can take effect only once.
        let mut claim = self.claim.lock();
        let (Some(repeat), None) = (&self.repeat, &*claim) else {
            return Ok(wallet.execute(op, FINAL_TIMEOUT)?);
        };

        let journal = journal(wallet.context().genesis, wallet.account())?;
        let executed = journal.execute(wallet, op, repeat, FINAL_TIMEOUT)?;
        if executed.is_replayed {
            note("An earlier command with this idempotency key did this, so nothing was signed.");
        }
        *claim = Some(executed.claim);
        Ok(executed.row)
    }

    /// Records that the user has seen the command succeed, so that an equal command runs again.
    pub(crate) fn acknowledge(&self) {
        let claim = self.claim.lock().take();
        // The command has succeeded, and a failure would invite the user to repeat it.
        if let Some(Err(error)) = claim.map(|claim| claim.release()) {
            note(format_args!("Warning: {:#}", anyhow::Error::new(error)));
        }
    }

    /// Returns whether the command repeats one with the same idempotency key.
    pub(super) fn is_repetition(&self, key: &str, op: &Operation) -> Result<bool> {
        let Some(Repeat::Key(idempotency_key)) = &self.repeat else {
            return Ok(false);
        };
        let genesis = self.client()?.head()?.context.genesis;
        Ok(journal(genesis, self.sender(key)?.0)?.has_key(idempotency_key, op)?)
    }

    /// Returns the account's transactions that this user has sent, and that may still take effect.
    pub(crate) fn pending(&self, account: AccountId) -> Result<Vec<Transaction>> {
        if !journals_dir().is_ok_and(|dir| dir.exists()) {
            return Ok(Vec::new());
        }
        let client = self.client()?;
        Ok(journal(client.head()?.context.genesis, account)?.pending(&client)?)
    }
}

/// Returns the directory of the user's journals.
pub(crate) fn journals_dir() -> Result<PathBuf> {
    let home = data_home().context("there is no directory to record the transaction in")?;
    Ok(home.join(JOURNALS_DIR))
}

fn journal(genesis: Hash, account: AccountId) -> Result<Journal> {
    Ok(Journal::of(&journals_dir()?, genesis, account))
}
