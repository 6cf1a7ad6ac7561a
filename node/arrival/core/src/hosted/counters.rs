//! Counters of messages dropped or rejected by a host.

/// Counters of dropped messages at a host, by reason.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HostedCounters {
    /// Number of messages for agents that do not run on this host.
    pub foreign: u64,
    /// Number of prepare messages for an unknown event.
    pub unstaged: u64,
    /// Number of duplicate prepare messages.
    pub repeated: u64,
    /// Number of prepare messages and releases skipped because the agent was frozen.
    pub frozen: u64,
    /// Number of timers or events dropped because a limit was reached.
    pub overflow: u64,
    /// Number of times an agent's time service overrode the target time sent by the cluster lead.
    pub target_refused: u64,
}

impl HostedCounters {
    /// Returns every counter with its name.
    pub const fn rows(&self) -> [(&'static str, u64); 6] {
        [
            ("agent_foreign", self.foreign),
            ("agent_unstaged", self.unstaged),
            ("agent_repeated", self.repeated),
            ("agent_frozen", self.frozen),
            ("agent_overflow", self.overflow),
            ("agent_target_refused", self.target_refused),
        ]
    }
}
