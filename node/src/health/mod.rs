//! Failures, breakers and modes in a running node. [`mesh30k_core::health`] decides; here hosts are probed, orders are kept and
//! passed on, and changes are written to the journal.

mod handle;
mod orders;
mod probe;
mod report;
mod service;

pub use handle::HealthHandle;
pub use orders::OrderError;
pub(crate) use probe::witness;
pub(crate) use service::start;
