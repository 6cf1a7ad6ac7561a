//! Failure detection, circuit breakers and graceful degradation.
//!
//! The mesh isolates failing hosts, clusters and sectors, and sheds mesh-wide events when many
//! agents are unavailable.
//!
//! 1. Each coordinator runs a [`SectorMonitor`]. It detects failed hosts with a φ accrual detector
//!    and indirect probes, finds slow agents, and runs the circuit breakers of its sector and
//!    clusters.
//! 2. The coordinator publishes the result as [`SectorHealth`] in its sector summary.
//! 3. Each validator and hub runs a [`MeshMonitor`]. It combines these reports with operators'
//!    commands ([`BreakerOverrides`]) and the host weights from its own ledger ([`HostWeights`]) to
//!    compute the operating [`Mode`] and the global breaker. An ordinary node gets the result from
//!    its hubs, as a [`HealthBulletin`].
//! 4. The node routes and admits work according to the resulting [`HealthView`].
//!
//! A coordinator's report affects only its own sector and cannot set host weights. Flap damping and
//! hysteresis keep breakers and modes from oscillating.

mod accrual;
mod breaker;
mod bulletin;
mod context_watch;
mod damper;
mod host;
mod mesh;
mod mode;
mod overrides;
mod sector;
mod slowness;
#[cfg(test)]
mod tests;
mod thresholds;
mod view;
mod weights;

pub use breaker::{BreakerCause, BreakerState, BreakerStatus};
pub use bulletin::HealthBulletin;
pub use context_watch::{CONTEXT_GRACE_US, ContextWatch};
pub use host::{ProbeOutcome, WITNESSES_ASKED};
pub use mesh::MeshMonitor;
pub use mode::{Demand, Mode};
pub use overrides::{BreakerCommand, BreakerCommandError, BreakerOverrides, MAX_OPEN_MS};
pub use sector::{SectorHealth, SectorMonitor};
pub use thresholds::{HealthRules, Thresholds};
pub use view::{HealthView, Restricted};
pub use weights::{HostWeights, LedgerHostRecord};
