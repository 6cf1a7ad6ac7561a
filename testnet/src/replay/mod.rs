//! Carbon accounting replay: runs one day of recorded workloads and grid data through the production ledger.
//!
//! [`run`] loads the traces for the date in [`ReplayOptions`] and assigns each request and job to a synthetic requester
//! and host. It then executes the escrows, receipts and payments on an in-memory chain. An independent auditor
//! recomputes every charge and balance, and [`ReplaySummary`] lists any mismatch.
//!
//! The same date and seed always give the same state root.

mod audit;
mod chain;
mod data;
mod day;
mod participants;
mod plan;
mod random;

pub use day::{ReplayError, ReplayOptions, ReplaySummary, run};
