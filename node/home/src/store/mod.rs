//! The node's own state, in a RocksDB database that is separate from the ledger's.
//!
//! A [`Store`] maps the keys of each [`Table`] to values. [`Store::write`] applies a [`Batch`]
//! atomically, and [`Store::sync`] makes all earlier batches durable. A [`Log`] is a numbered
//! sequence of JSON records on top of that.
//!
//! # Damage
//!
//! [`Store::open`] checks that no synced batch is lost, and verifies all checksums.
//! After any damage, it keeps what is readable, records the loss, and begins a new [`Epoch`]. The
//! copy in a backup has a new epoch too.
//!
//! **A value from an earlier epoch may be outdated.** Code that pays, or that must not repeat an
//! effect, stores the epoch with its data and compares it with [`Store::epoch`].
//!
//! # Failed writes
//!
//! After a failed write or sync, such as on a full disk, writes fail and reads continue. The next
//! write reopens the database once the disk has room.

mod batch;
mod database;
mod error;
mod handle;
mod log;
mod repair;
#[cfg(test)]
mod tests;

pub use batch::{Batch, Table};
pub use database::{DIR, Epoch, MARK_FILE};
pub use error::{Damage, StoreError};
pub use handle::Store;
pub use log::{Log, LogReader};
