//! Freezing and thawing the mesh, or a sector, cluster or agent.
//!
//! Three authorities can freeze a scope: the operators, the guardians and a vote ([`Freezer`]).
//! Each has its own [`FreezeRecord`], and the scope is frozen while any of them exists. One
//! authority therefore cannot shorten the freeze of another. Only a voted thaw lifts all three, and
//! it leaves a [`FreezeBar`] against new freezes.
//!
//! Of the operators' commands for one scope, the one with the highest nonce applies. Each scope has
//! its own account ([`AccountId::of_scope`](crate::types::AccountId::of_scope)), whose nonces may
//! have gaps. A freeze takes the time in ms as its nonce, and a thaw the nonce after the freeze
//! that it ends. A later freeze therefore outranks an old thaw, even if a partition or a recovery
//! has hidden that thaw from the ledger.

mod command;
pub(crate) mod operations;
mod record;
mod store;
pub(crate) mod voted;

pub use command::{
    FreezeCommand, FreezeCommandError, highest_command_nonce, verify_freeze_command,
};
pub use record::{FreezeBar, FreezeRecord, Freezer, MAX_FREEZE_MS};
pub use voted::{FreezeChange, MAX_VOTED_FREEZE_MS};
