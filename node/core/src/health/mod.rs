//! What fails is isolated, and the mesh goes on with less.
//!
//! A coordinator judges its sector ([`SectorMonitor`]): which hosts are down, which agents slow, which breakers open. It says so
//! with its summary ([`SectorHealth`]). Every node joins these words, the operators' orders ([`OrderBook`]) and its own ledger's
//! [`Census`] into the mode and the mesh's breaker ([`MeshMonitor`]), and routes by the result ([`HealthView`]).

mod accrual;
mod breaker;
mod census;
mod damper;
mod host;
mod mesh;
mod mode;
mod orders;
mod sector;
mod slowness;
#[cfg(test)]
mod tests;
mod thresholds;
mod view;

pub use breaker::{BreakerCause, BreakerState, BreakerStatus};
pub use census::{Census, HostStanding};
pub use host::{ProbeOutcome, WITNESSES_ASKED};
pub use mesh::MeshMonitor;
pub use mode::{Demand, Mode};
pub use orders::{BreakerOrder, BreakerOrderError, MAX_OPEN_MS, OrderBook};
pub use sector::{SectorHealth, SectorMonitor};
pub use thresholds::{HealthRules, Thresholds};
pub use view::{HealthView, Restricted};
