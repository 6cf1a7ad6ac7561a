//! The mesh service: clock synchronisation, heartbeats, sector state and freezes.
//!
//! The ledger records which nodes and agents exist. This service tracks their live state: which
//! agents are up, which nodes lead them, and what is frozen.
//!
//! - [`MeshService`] starts the background loops from [`MeshParts`].
//! - [`MeshHandle`] is the entry point for other services: it finds agents, places tasks and looks
//!   up leaders.
//! - [`MeshClock`](crate::control::MeshClock) provides mesh time, synchronised with validators or
//!   hubs.
//! - [`FreezeHandle`] applies and gossips freeze commands before the ledger records them.
//! - [`MeshTransport`](crate::control::MeshTransport) sends and receives messages on the "control"
//!   lane.
//!
//! Heartbeats flow from each host to its assigned cluster lead, then to the sector's coordinator,
//! which commits them through Raft. Hosts sign their heartbeat batches, so a relay cannot forge
//! them. The service reads the ledger only through [`MeshLedger`](crate::mesh_ledger::MeshLedger),
//! at the last final block.

mod arrival;
mod events;
mod failover;
mod freeze;
mod handle;
mod heartbeats;
mod layout;
mod member_reports;
mod query;
mod reports;
mod service;
mod status;
#[cfg(test)]
mod tests;
mod trends;

pub use events::Events;
pub use freeze::{FreezeError, FreezeHandle, FreezeSink};
pub use handle::MeshHandle;
pub use layout::layout;
pub use query::StatisticsBy;
pub use reports::AgentReports;
pub use service::{MeshParts, MeshService};
pub use status::AgentFilter;
