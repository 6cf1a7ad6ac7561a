//! Read access to the ledger of a running or stopped node, for backups.

use std::io::Write;
use std::path::Path;
use std::sync::Arc;

use mesh30k_chain_core::LedgerStore;
use mesh30k_consensus::storage::{KvStore, RocksStore, StoreError};
use mesh30k_ledger::query;
use mesh30k_ledger::types::{AccountId, Height, NodeId};

use super::error::DatabaseError;
use super::{copy, inspect};

/// A node's ledger at one moment.
pub struct LedgerImage {
    store: LedgerStore,
    /// The last final block.
    pub height: Height,
}

impl LedgerImage {
    /// Takes and verifies an image of the database in the data directory `dir`. The empty directory
    /// `scratch` must outlive the image, and should be on the same file system.
    pub fn take(dir: &Path, scratch: &Path) -> Result<Self, DatabaseError> {
        let kv: Arc<dyn KvStore> = Arc::new(RocksStore::open_image(
            &dir.join("db"),
            &scratch.join("db"),
        )?);
        let height = inspect::verify(&kv)?.ok_or_else(|| StoreError::Corrupt {
            reason: "it is empty".to_owned(),
        })?;
        Ok(Self {
            store: LedgerStore::new(kv),
            height,
        })
    }

    /// Returns the node that is registered with `account`.
    pub fn node_of(&self, account: &AccountId) -> Result<Option<NodeId>, DatabaseError> {
        Ok(query::node_of_account(&self.store, account)?)
    }

    /// Writes the state and the history, as the file from which [`open`](super::open) builds a
    /// database.
    pub fn write(&self, out: impl Write) -> Result<(), DatabaseError> {
        copy::write(&self.store, copy::History::Kept, out)
    }
}
