//! The source of the agent status reports that a host sends in its heartbeats.

use mesh30k_membership_core::heartbeat::AgentReport;

/// Provides the status of this host's agents. It is called up to four times per second, and must
/// not block.
pub trait AgentReports: Send + Sync {
    /// Returns one report for each hosted agent.
    fn reports(&self) -> Vec<AgentReport>;
}
