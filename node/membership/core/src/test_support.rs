//! Test fixtures for this crate and the crates that depend on it.
#![allow(clippy::unwrap_used)]

use mesh30k_ledger::types::{AgentClass, AgentId, ClusterId, Hash, NodeId, Region, SectorId};
pub use mesh30k_types::test_support::{context, key};
use mesh30k_types::time::MeshTimeUs;
use mesh30k_types::wire::Hlc;

use crate::agent_state::{AgentState, EnergySource};
use crate::heartbeat::{AgentReport, BatchKind, HostBatch};
use crate::impedance::Impedance;
use crate::registry::{AgentRegistration, Capabilities};

/// Returns the registration of an agent in the first cluster of sector 0.
pub fn registration(agent: u64, host: u64, class: AgentClass) -> AgentRegistration {
    AgentRegistration {
        agent: AgentId(agent),
        class,
        host: NodeId(host),
        cluster: ClusterId {
            sector: SectorId(0),
            index: 0,
        },
        capabilities: Capabilities(1),
        region: Region::new(*b"KE").unwrap(),
    }
}

/// Returns the report of an active agent with a one-way latency of `z_us`.
pub fn report(agent: u64, z_us: u64) -> AgentReport {
    AgentReport {
        agent: AgentId(agent),
        impedance: Impedance {
            one_way_p50_us: z_us,
            one_way_p95_us: z_us,
            ..Impedance::default()
        },
        reliability_ppm: Some(900_000),
        drift_ppm: 0,
        state: AgentState::Active,
        context: Hash([0; 32]),
        energy: EnergySource::Grid,
        price_uftns: 100,
        name: None,
        callers: None,
        work: None,
    }
}

/// Returns an unsigned heartbeat batch.
pub fn batch(
    host: u64,
    sequence: u64,
    kind: BatchKind,
    sent: MeshTimeUs,
    reports: Vec<AgentReport>,
) -> HostBatch {
    HostBatch {
        host: NodeId(host),
        sequence,
        sent: Hlc {
            wall: sent,
            logical: 0,
        },
        kind,
        reports,
    }
}
