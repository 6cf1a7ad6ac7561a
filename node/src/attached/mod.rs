//! Programs, models and people attached to this node, and the tokens that programs hold in the place of keys.
//!
//! [`mesh30k_core::attached`] decides about offers and leases. Here they are waited for, and agents get their seats on the ledger.

mod attachment;
mod events;
mod handle;
mod seating;
pub(crate) mod store;
mod supervision;
mod tokens;

pub use attachment::one_line;
pub use handle::{Attached, Pending};
pub use seating::{AttachError, Seating};
pub use store::FileError;
pub(crate) use supervision::Absence;
pub use tokens::{TokenError, TokenId, Tokens};
