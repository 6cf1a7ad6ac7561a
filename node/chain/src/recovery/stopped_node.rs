//! Offline access to the data directory of a stopped node.

use std::sync::Arc;
use std::sync::mpsc::sync_channel;

use mesh30k_chain_core::LedgerStore;
use mesh30k_consensus::storage::{KvStore, RocksStore, StoreError};
use mesh30k_home::config::datadir::{DataDir, DataDirError};
use mesh30k_home::config::{Config, GenesisFileError};
use mesh30k_ledger::genesis::Genesis;
use mesh30k_runtime::supervise::end_process;

/// An error from opening a stopped node's data directory.
#[derive(Debug, thiserror::Error)]
pub enum StoppedError {
    #[error(transparent)]
    Genesis(#[from] GenesisFileError),
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// The database cannot be opened, for example because the node is still running.
    #[error("cannot open the node's database; make sure that the node is stopped")]
    Store(#[from] StoreError),
}

/// Exclusive access to a stopped node's data directory.
pub(crate) struct Stopped {
    pub(crate) genesis: Genesis,
    pub(crate) data: DataDir,
    pub(crate) kv: Arc<dyn KvStore>,
    pub(crate) store: LedgerStore,
}

impl Stopped {
    pub(crate) fn open(config: &Config) -> Result<Self, StoppedError> {
        let genesis = config.genesis()?;
        let data = DataDir::open(&config.node.data_dir)?;
        let kv: Arc<dyn KvStore> = Arc::new(RocksStore::open_with(
            &data.db(),
            config.ledger.memory(),
            Arc::new(|why| end_process(why)),
        )?);
        let store = LedgerStore::new(Arc::clone(&kv));
        Ok(Self {
            genesis,
            data,
            kv,
            store,
        })
    }

    /// Blocks until all writes are on disk.
    pub(crate) fn sync(&self) -> Result<(), StoreError> {
        let (synced, on_disk) = sync_channel(1);
        // The send cannot fail, because the receiver lives until this function returns.
        self.kv
            .flush(Box::new(move |result| drop(synced.send(result))));
        on_disk.recv().unwrap_or(Err(StoreError::Closed))
    }
}
