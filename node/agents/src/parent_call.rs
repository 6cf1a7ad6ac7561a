//! The parent of nested calls.

use mesh30k_agents_core::{LeaseId, WorkError};
use mesh30k_ledger::types::{AgentId, Hash, TimeMs};
use tokio::sync::watch;

use super::handle::Attached;

/// The call on whose behalf an agent makes a nested call. While this value exists, the parent
/// counts as waiting.
pub struct ParentCall {
    /// Stays the same when the call is retried. `None` for a trial, which always starts afresh.
    pub key: Option<Hash>,
    /// The time at which the call's requester gives up, on the system clock.
    pub deadline: Option<TimeMs>,
    /// The agents that wait for the nested call, outermost first. The parent's own agent is the
    /// last.
    pub callers: Vec<AgentId>,
    /// Closes when the call ends.
    pub(super) open: watch::Receiver<()>,
}

impl ParentCall {
    /// Waits until the call is done, has failed, or is cancelled.
    pub async fn ended(&mut self) {
        while self.open.changed().await.is_ok() {}
    }
}

impl Attached {
    /// Returns the call that `agent` holds under `lease`.
    ///
    /// # Errors
    /// Returns [`WorkError::NoLease`] if the call has ended or belongs to another agent.
    pub fn parent_call(&self, agent: AgentId, lease: LeaseId) -> Result<ParentCall, WorkError> {
        self.with(agent, |it| it.parent_call(lease))
            .flatten()
            .ok_or(WorkError::NoLease)
    }

    /// Returns whether all slots of an agent wait for calls. Waiting for such an agent can be a
    /// deadlock.
    pub fn is_blocked(&self, agent: AgentId) -> bool {
        self.with(agent, |it| it.is_blocked()).unwrap_or(false)
    }
}
