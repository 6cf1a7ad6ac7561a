//! Read access to the ledger of a running or stopped node, for backups.

use std::io::Write;
use std::path::Path;
use std::sync::Arc;

use mesh30k_chain_core::LedgerStore;
use mesh30k_consensus::storage::{KvStore, RocksMemory, RocksStore, StoreError};
use mesh30k_home::config::datadir::LEDGER_COPY_FILE;
use mesh30k_ledger::state::StateRead;
use mesh30k_ledger::types::Height;

use super::error::DatabaseError;
use super::{copy, inspect, opening};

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

    /// Loads the ledger of a backup that was extracted to `dir`. The empty directory `scratch` must
    /// outlive the image.
    pub fn of_backup(dir: &Path, scratch: &Path) -> Result<Self, DatabaseError> {
        let (height, store) = opening::load_copy(
            &dir.join(LEDGER_COPY_FILE),
            &scratch.join("db"),
            RocksMemory::default(),
        )?;
        Ok(Self { store, height })
    }

    /// Returns the state after the last final block.
    pub fn state(&self) -> &dyn StateRead {
        &self.store
    }

    /// Writes the state and the history, as the file from which [`open`](super::open) builds a
    /// database.
    pub fn write(&self, out: impl Write) -> Result<(), DatabaseError> {
        copy::write(&self.store, copy::History::Kept, out)
    }
}
