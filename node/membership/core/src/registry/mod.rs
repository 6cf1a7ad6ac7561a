//! The agent registry: a queryable, in-memory index of each agent's state and impedance.
//!
//! [`Impedance`](crate::impedance::Impedance) is the expected time until an agent is ready.
//! Placement and agent searches rank agents by it.
//!
//! The data has two sources. The ledger holds each agent's [`AgentRegistration`] (class, host,
//! cluster, capabilities, region). The hosts' signed heartbeat batches, ordered by the sector's
//! Raft group, hold its current status. A [`Registry`] joins the two into one [`Record`] per agent.
//!
//! After each change, the registry publishes an immutable [`SectorView`] that shares unchanged
//! records with the previous view, so readers never wait for a writer. A [`RegistryView`] combines
//! all sectors that a node follows and answers a [`Query`].
//!
//! No node holds all sectors of a large mesh. A [`Search`] chooses a few by their summaries, and
//! widens by [`Breadth`].
//!
//! [`Summary`] holds statistics that merge from cluster to sector to mesh. [`Trends`] keeps each
//! agent's [`History`].
//!
//! Nodes with the same committed batches and the same ledger state have the same registry. A host
//! can report only on agents that are registered to it.
//!
//! A member of a private mesh gets only the batches that report a change, and [`LiveHosts`] in place
//! of the others.

mod breadth;
mod direct;
mod find;
mod history;
mod live_hosts;
mod membership;
mod name_filter;
mod ranking;
mod rankings;
mod record;
mod row;
mod search;
mod sector;
mod sector_index;
mod sketch;
mod summary;
#[cfg(test)]
mod tests;
mod trends;
mod view;

pub use breadth::{Breadth, Shortage};
pub use direct::DirectReports;
pub use find::{Query, SortKey};
pub use history::{HISTORY_BYTES, HISTORY_STEP_US, History, Period, Resolution, Trend};
pub use live_hosts::LiveHosts;
pub use mesh30k_ledger::types::Capabilities;
pub use name_filter::NameFilter;
pub use record::{AgentRegistration, Record};
pub use search::{FEW_SECTORS, Search, draw};
pub use sector::{Registry, RegistryError};
pub use sketch::{LogSketch, SKETCH_RELATIVE_ERROR_PPM};
pub use summary::{Extreme, SectorSummary, Summary};
pub use trends::{MAX_TRENDS, Trends, minute_of};
pub use view::{AGENT_OFFLINE_AFTER_US, GoneHost, HostHeartbeat, RegistryView, SectorView};
