//! The registry's record of an agent.

use mesh30k_ledger::types::{AgentClass, AgentId, ClusterId, Hash, NodeId, Region};
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::wire::Hlc;
use serde::{Deserialize, Serialize};

use super::Capabilities;
use crate::agent_state::{AgentState, EnergySource};
use crate::heartbeat::{AgentReport, NodeFilter};
use crate::impedance::{DEGRADED_ABOVE_SCORE, Impedance, score};
use crate::reliability::RELIABILITY_PRIOR_PPM;
use crate::work::WorkTotals;

/// An agent's registration on the ledger.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentRegistration {
    pub agent: AgentId,
    pub class: AgentClass,
    pub host: NodeId,
    /// The agent's cluster, which also determines its sector.
    pub cluster: ClusterId,
    /// The kinds of work that the agent supports.
    pub capabilities: Capabilities,
    /// The region of the agent's host.
    pub region: Region,
}

/// An agent's entry in the registry: its ledger registration joined with its host's newest
/// committed report.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Record {
    pub agent: AgentId,
    pub class: AgentClass,
    pub host: NodeId,
    /// The agent's cluster, which also determines its sector.
    pub cluster: ClusterId,
    /// The kinds of work that the agent supports.
    pub capabilities: Capabilities,
    /// Measured delays and load.
    pub impedance: Impedance,
    /// The impedance `Z`, in microseconds.
    pub z_us: u64,
    /// The impedance score, from 0 (instant) to 1000.
    pub score: u16,
    /// Success rate in the last hour, smoothed with a Beta prior, in ppm. `None` without data.
    pub reliability_ppm: Option<u32>,
    /// Drift of the impedance, in ppm. This is the 95th percentile of its relative change between
    /// consecutive reports.
    pub drift_ppm: u32,
    /// The agent's state, derived from its last report and its score. Host timeouts are not
    /// reflected; use `SectorView::state` for that.
    pub state: AgentState,
    pub context: Hash,
    /// Timestamp of the last batch that reported this agent. The host may have sent later
    /// heartbeats; see `SectorView::host`.
    pub last_heartbeat: Hlc,
    /// The region of the agent's host.
    pub region: Region,
    /// The agent's energy source.
    pub energy: EnergySource,
    /// Price per unit of work.
    pub price_uftns: u64,
    /// The name of an attached agent, chosen by its owner.
    pub name: Option<AgentName>,
    /// The members that an attached agent allows, if it is in a private mesh and has an allowlist.
    pub callers: Option<NodeFilter>,
    /// The running totals of the agent's jobs or calls.
    pub work: Option<WorkTotals>,
    /// Sequence number of the last batch that reported this agent. It increases with every change.
    pub version: u64,
}

impl Record {
    /// Returns whether the agent's program was detached, which leaves its id free for reuse.
    pub const fn is_vacant(&self) -> bool {
        self.capabilities.contains(Capabilities::ATTACHED) && self.name.is_none()
    }

    /// Joins a ledger registration with the host's report.
    pub fn new(
        registration: &AgentRegistration,
        report: &AgentReport,
        last_heartbeat: Hlc,
        version: u64,
    ) -> Self {
        let z_us = report.impedance.z_us();

        // People and attached agents are expected to be slow, so they are never marked as degraded.
        let may_be_slow = registration.class == AgentClass::F
            || registration.capabilities.contains(Capabilities::ATTACHED);
        // A full host is not degraded, because it still takes part in events and queues jobs.
        let delay_score = score(report.impedance.delay_us(), registration.class);
        let slow = !may_be_slow && delay_score > DEGRADED_ABOVE_SCORE;
        let state = if slow && report.state == AgentState::Active {
            AgentState::Degraded
        } else {
            report.state
        };

        Self {
            agent: registration.agent,
            class: registration.class,
            host: registration.host,
            cluster: registration.cluster,
            capabilities: registration.capabilities,
            impedance: report.impedance,
            z_us,
            score: score(z_us, registration.class),
            reliability_ppm: report.reliability_ppm,
            drift_ppm: report.drift_ppm,
            state,
            context: report.context,
            last_heartbeat,
            region: registration.region,
            energy: report.energy,
            price_uftns: report.price_uftns,
            name: report.name,
            callers: report.callers,
            work: report.work,
            version,
        }
    }

    /// Returns the reliability by which the agent is ranked: the measured one, or else the prior.
    pub const fn expected_reliability_ppm(&self) -> u32 {
        match self.reliability_ppm {
            Some(ppm) => ppm,
            None => RELIABILITY_PRIOR_PPM,
        }
    }
}
