//! How the hosted agents fare, as their host tells the mesh.

use mesh30k_core::heartbeat::AgentReport;

/// Knows how the agents of this host fare. Asked about once a second; must not wait.
pub trait AgentReports: Send + Sync {
    /// One report for each hosted agent.
    fn reports(&self) -> Vec<AgentReport>;
}
