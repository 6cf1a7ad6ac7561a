//! Access control for delegates: the tokens, logins and agents that use a node's account but are not its owner.

use mesh30k_api::agents::AttachedRow;
use mesh30k_ledger::types::{AccountId, AgentId};
use mesh30k_types::failure::Failure;

use super::handle::Attached;

/// Checks that a delegate of `account` may call `agent`.
pub(crate) fn check_delegate(agent: &AttachedRow, account: &AccountId) -> Result<(), Failure> {
    let name = agent.name;
    // A token that could call a tool would not need the owner's approval of a plan.
    if agent.tools > 0 {
        return Err(Failure::forbidden(format!("only the node's owner may call the tools of {name}; propose a plan")));
    }
    if !agent.allow.allows_delegates_of(account) {
        return Err(Failure::forbidden(format!(
            "agent {name} does not allow calls from tokens, logins or other agents; its owner can attach it with \
             --allow {account}"
        )));
    }
    Ok(())
}

impl Attached {
    /// Returns the agents that this node's tokens, logins and agents may not call.
    #[must_use]
    pub fn closed_to_delegates(&self) -> Vec<AgentId> {
        let closed = self.rows().into_iter().filter(|row| check_delegate(row, &row.owner).is_err());
        closed.map(|row| row.agent).collect()
    }
}
