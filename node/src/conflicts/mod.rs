//! Conflicts in a running node. What is decided, and how, stands in [`mesh30k_core::conflict`].
//!
//! A lead probes its agents and every node reports what it suspects (`reporter`); a coordinator examines that and keeps the log
//! (`examiner`, `clerk`); a host answers for its agents (`witness`); and everybody follows who is in quarantine (`service`).

mod clerk;
mod examiner;
mod handle;
mod reporter;
mod service;
mod wire;
mod witness;

pub use handle::ConflictHandle;
pub use service::start;
pub use wire::{CaseFilter, ConflictError, PAGE_MAX};
