//! Opens the node's database, and rebuilds it if it is damaged.
//!
//! A node that may hold the only ledger keeps a copy of the state in one file outside the database.
//! A backup contains the same file, with the history added. So a restore and a repair are one
//! procedure: [`open`] finds the database unusable or older than the copy, rebuilds it from the
//! copy, and fences the node (ADR 0060). A node of a public network that has no copy downloads the
//! ledger again. The unusable database is set aside once its replacement is verified.
//!
//! [`disk`] watches the free space, and [`export`] copies the ledger out and in.

mod copy;
pub mod disk;
mod error;
pub mod export;
mod image;
mod inspect;
mod opening;

pub use copy::flush_copy;
pub(crate) use copy::keep_current;
pub use error::DatabaseError;
pub use image::LedgerImage;
pub use opening::open;
pub(crate) use opening::retire_sign_log;
