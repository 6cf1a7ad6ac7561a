//! Ordered key-value storage, shared by all Raft groups and by the node's own state.
//!
//! A process has one store with one write-ahead log. A batch can therefore update several tables
//! atomically, and a single fsync serves the pending writes of all groups (group commit).
//!
//! # Main types
//!
//! - [`KvStore`] is the store interface, and [`Table`] lists its keyspaces.
//! - [`WriteBatch`] groups writes into one atomic update.
//! - `RocksStore` (feature `rocksdb`) is the production implementation. It opens through
//!   `recovery`, which tells a torn write from lost data.
//! - [`MemDisk`] and [`MemStore`] are an in-memory implementation with fault injection, for tests
//!   and simulation.
//!
//! # Invariants
//!
//! - Writes become visible and durable in call order, so a crash leaves a prefix of whole batches.
//! - A failed fsync is never retried. It calls the [`FatalHandler`], which terminates the process.

mod batch;
#[cfg(feature = "tokio")]
pub mod blocking;
mod error;
mod fatal;
#[cfg(any(test, feature = "rocksdb"))]
mod flusher;
#[cfg(feature = "rocksdb")]
mod image;
mod kv;
#[cfg(feature = "rocksdb")]
mod lock;
mod memory;
#[cfg(feature = "rocksdb")]
pub mod recovery;
#[cfg(feature = "rocksdb")]
mod rocks;

pub use batch::{Write, WriteBatch};
pub use error::StoreError;
pub use fatal::{FatalHandler, abort_on_fatal};
pub use kv::{
    DurableCallback, FrozenScan, KeyValue, KvStore, ScanLimit, SyncTime, Table, prefix_end,
};
pub use memory::{CrashReport, FlushMode, MemDisk, MemStore};
#[cfg(feature = "rocksdb")]
pub use rocks::{RocksMemory, RocksStore};
