//! Freezing and thawing the mesh, or a sector, cluster or agent.
//!
//! Three authorities can freeze a scope: the operators, the guardians and a vote ([`Freezer`]).
//! Each has its own [`FreezeRecord`], and the scope is frozen while any of them exists. One
//! authority therefore cannot shorten the freeze of another. Only a voted thaw lifts all three, and
//! it leaves a [`FreezeBar`] against new freezes.

mod command;
pub(crate) mod operations;
mod record;
mod store;
pub(crate) mod voted;

pub use command::{FreezeCommand, FreezeCommandError, verify_freeze_command};
pub use record::{FreezeBar, FreezeRecord, Freezer, MAX_FREEZE_MS};
pub use voted::{FreezeChange, MAX_VOTED_FREEZE_MS};
