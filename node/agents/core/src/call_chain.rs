//! Call context propagation: what travels with a call when agents call agents.

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::types::{AgentId, TimeMs};
use mesh30k_types::caller::CallerKind;
use mesh30k_types::failure::Failure;

/// Maximum number of agents that may wait for one call, directly or through each other.
pub const CALL_DEPTH_MAX: usize = 8;

/// Who waits for a call, and for how long.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct CallChain {
    /// The time until the requester gives up, in milliseconds. It is relative, because the nodes'
    /// clocks may differ.
    pub remaining_ms: Option<u64>,
    /// The agents that wait for this call, outermost first. Empty if a client made the call.
    pub callers: Vec<AgentId>,
    /// True if the call has effects, so that the agent must not start it again after a crash.
    pub at_most_once: bool,
    /// True if the requester treats an accepted order as started. A busy host must then refuse the
    /// order instead of queueing it.
    pub must_not_queue: bool,
    /// Who made the call on the requester's node.
    pub caller: CallerKind,
}

impl CallChain {
    /// Returns whether an agent's call waits for the result.
    pub const fn is_nested(&self) -> bool {
        !self.callers.is_empty()
    }

    /// Checks the number of callers.
    ///
    /// # Errors
    /// Fails if there are more than [`CALL_DEPTH_MAX`].
    pub fn check_depth(&self) -> Result<(), Failure> {
        let depth = self.callers.len();
        if depth > CALL_DEPTH_MAX {
            return Err(Failure::declined(format!(
                "the call has depth {depth}; the limit is {CALL_DEPTH_MAX}, so call the agents one \
                 after another"
            )));
        }
        Ok(())
    }

    /// Returns the time at which the requester gives up, on the clock that `now` comes from.
    pub fn deadline(&self, now: TimeMs) -> Option<TimeMs> {
        self.remaining_ms
            .map(|remaining_ms| TimeMs(now.0.saturating_add(remaining_ms)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chain_has_a_maximum_depth() {
        let chain = |depth| CallChain {
            callers: vec![AgentId(1); depth],
            remaining_ms: None,
            at_most_once: false,
            must_not_queue: false,
            caller: CallerKind::Owner,
        };
        chain(CALL_DEPTH_MAX).check_depth().unwrap();
        chain(CALL_DEPTH_MAX + 1).check_depth().unwrap_err();
    }
}
