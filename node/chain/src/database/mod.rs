//! Opens the node's database, and rebuilds a private mesh's database if it is damaged.
//!
//! A member keeps a copy of the ledger state in one file outside the database. A backup contains the same file, with
//! the history added. So a restore and a repair are one procedure: [`open`] finds the database unusable or older than
//! the copy, rebuilds it from the copy, and fences the node (ADR 0060).

mod copy;
mod error;
mod image;
mod inspect;
mod opening;

pub use copy::flush_copy;
pub(crate) use copy::keep_current;
pub use error::DatabaseError;
pub use image::LedgerImage;
pub use opening::open;
