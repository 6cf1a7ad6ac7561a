//! The mesh as this node lives it: time, heartbeats, sectors, freezes, and one handle to ask about all of it.

mod arrival;
mod clock;
mod freeze;
mod handle;
mod heartbeats;
mod layout;
mod ledger;
mod post;
mod query;
mod reports;
mod service;
mod status;
mod succession;
#[cfg(test)]
mod tests;
mod trends;

pub use clock::{ClockReading, MeshClock};
pub use freeze::{FreezeError, FreezeHandle, FreezeSink};
pub use handle::MeshHandle;
pub use layout::layout;
pub use ledger::MeshLedger;
pub use post::{AskError, OpenError, Postbox};
pub use query::StatisticsBy;
pub use reports::AgentReports;
pub use service::{MeshParts, MeshService};
pub use status::AgentFilter;
