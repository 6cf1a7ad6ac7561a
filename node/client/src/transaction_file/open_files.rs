//! A local record of transaction files that may still be collecting signatures.
//!
//! No node knows of a file until it is submitted, so only the machine that created or signed it can
//! warn when its nonce is taken again. The record serves only for warnings, so an unreadable entry
//! is ignored.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use mesh30k_ledger::transaction::Transaction;
use mesh30k_ledger::types::{AccountId, Hash, TimeMs, TxId};
use mesh30k_platform::files::Access;
use serde::{Deserialize, Serialize};

use super::CLOCK_SKEW_MS;
use crate::ApiClient;
use crate::clock::wall_ms;

/// Maximum number of entries to read. Expired entries are deleted, so only a script reaches this
/// limit.
const ENTRIES_MAX: usize = 1_000;

#[derive(Serialize, Deserialize)]
struct Entry {
    id: TxId,
    genesis: Hash,
    account: AccountId,
    nonce: u64,
    valid_until: TimeMs,
    /// The operation and the file's name, for messages.
    label: String,
}

/// The transaction files that were created or signed with one keystore.
#[derive(Clone, Debug)]
pub struct OpenFiles {
    dir: PathBuf,
}

impl OpenFiles {
    /// Returns the record inside the key directory `keys`. Its directory is created with the first
    /// entry.
    pub fn beside(keys: &Path) -> Self {
        Self {
            dir: keys.join("open-files"),
        }
    }

    /// Records that the file `name` holds `tx`. Returns [`Self::conflicts`], and a warning if
    /// recording fails.
    pub fn remember(&self, tx: &Transaction, name: &str) -> Vec<String> {
        let mut warnings = self.conflicts(tx);
        if let Err(error) = self.write(tx, name) {
            let dir = self.dir.display();
            warnings.push(format!(
                "Warning: cannot write to {dir} ({error}), so a reuse of this nonce is not \
                 detected."
            ));
        }
        warnings
    }

    /// Returns a warning for each other unexpired file that has the nonce of `tx`.
    pub fn conflicts(&self, tx: &Transaction) -> Vec<String> {
        let id = tx.id();
        let nonce = tx.nonce;
        let entries = self.unexpired(tx.account);
        let others: Vec<&Entry> = entries
            .iter()
            .filter(|other| other.genesis == tx.genesis && other.id != id)
            .collect();

        let free = (nonce..u64::MAX)
            .find(|free| others.iter().all(|other| other.nonce != *free))
            .unwrap_or(nonce);

        let warning = |other: &&Entry| {
            format!(
                "Warning: this transaction shares nonce {nonce} with {}. Only the one that is \
                 submitted first takes effect. To complete both, create this one again with \
                 --nonce {free}, and submit it after the other.",
                other.label
            )
        };
        others
            .iter()
            .filter(|other| other.nonce == nonce)
            .map(warning)
            .collect()
    }

    /// Returns a warning for each file that the account's next transaction would supersede. Queries
    /// the node only if the account has an unexpired file.
    pub fn superseded_by_next(&self, client: &ApiClient, account: AccountId) -> Vec<String> {
        let entries = self.unexpired(account);
        if entries.is_empty() {
            return Vec::new();
        }
        let next = client.head().ok().and_then(|head| {
            Some((
                head.context.genesis,
                client.account(&account).ok()?.pending_nonce,
            ))
        });

        let warning = |entry: &Entry| {
            format!(
                "Warning: this transaction supersedes {}, which has not been \
                 submitted. That file must then be created and signed again.",
                entry.label
            )
        };
        entries
            .iter()
            .filter(|entry| Some((entry.genesis, entry.nonce)) == next)
            .map(warning)
            .collect()
    }

    fn write(&self, tx: &Transaction, name: &str) -> io::Result<()> {
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&self.dir)?;

        for old in self
            .entries()
            .filter(|old| old.valid_until.plus_ms(CLOCK_SKEW_MS).0 < wall_ms())
        {
            // Another process may have removed the entry already.
            let _ = fs::remove_file(self.path(&old.id));
        }

        let Transaction {
            genesis,
            account,
            nonce,
            valid_until,
            ..
        } = *tx;
        let label = format!("the {} in {name}", tx.op.name());
        let entry = Entry {
            id: tx.id(),
            genesis,
            account,
            nonce,
            valid_until,
            label,
        };
        mesh30k_platform::files::replace(
            &self.path(&entry.id),
            &serde_json::to_vec(&entry)?,
            Access::Owner,
        )
    }

    fn unexpired(&self, account: AccountId) -> Vec<Entry> {
        self.entries()
            .filter(|entry| entry.account == account && entry.valid_until.0 >= wall_ms())
            .collect()
    }

    fn entries(&self) -> impl Iterator<Item = Entry> + use<> {
        let files = fs::read_dir(&self.dir)
            .into_iter()
            .flatten()
            .flatten()
            .take(ENTRIES_MAX);
        files.filter_map(|file| serde_json::from_slice(&fs::read(file.path()).ok()?).ok())
    }

    fn path(&self, id: &TxId) -> PathBuf {
        self.dir.join(format!("{id}.json"))
    }
}
