//! Access control for delegates: the tokens, logins, agents and jobs that use a node's account but
//! are not its owner.

use mesh30k_api::agents::AttachedRow;
use mesh30k_ledger::types::{AccountId, AgentId};
use mesh30k_types::failure::Failure;

use super::handle::Attached;

/// Checks that a delegate of `account` may call `agent`.
///
/// # Errors
/// Fails if the agent has tools, or takes calls only from the owner in person.
pub fn check_delegate(agent: &AttachedRow, account: &AccountId) -> Result<(), Failure> {
    let name = agent.name;
    // A token that could call a tool would not need the owner's approval of a plan.
    if agent.tools > 0 {
        return Err(Failure::forbidden(format!(
            "only the node's owner may call the tools of {name}; propose a plan"
        )));
    }
    if !agent.allow.allows_delegates_of(account) {
        return Err(Failure::forbidden(format!(
            "agent {name} does not allow calls from tokens, logins, jobs or other agents; its \
             owner can attach it with --allow {account}"
        )));
    }
    Ok(())
}

impl Attached {
    /// Returns the agents that this node's tokens, logins, agents and jobs may not call.
    pub fn closed_to_delegates(&self) -> Vec<AgentId> {
        let closed = self
            .rows()
            .into_iter()
            .filter(|row| check_delegate(row, &row.owner).is_err());
        closed.map(|row| row.agent).collect()
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_types::failure::FailureCode;
    use serde_json::json;

    use super::*;

    #[test]
    fn token_of_the_owner_cannot_call_a_private_agent() {
        let owner = AccountId([1; 20]);
        let refusal = |allow: &str| {
            let row = json!({
                "name": "diary", "owner": owner, "allow": [allow], "agent": 1, "skill": "run", "price_uftns": 0,
                "energy": "grid", "slots": 1, "on_event": false, "is_present": true, "queue_depth": 0, "done": 0,
                "failed": 0, "checks": [], "tools": 0, "context": { "differs": false },
            });
            let row: AttachedRow = serde_json::from_value(row).unwrap();
            check_delegate(&row, &owner)
                .err()
                .map(|failure| failure.code)
        };
        assert_eq!(
            refusal("owner"),
            Some(FailureCode::Forbidden),
            "a token has called an agent with --allow owner"
        );
        assert_eq!(
            [refusal("anyone"), refusal(&owner.to_string())],
            [None, None]
        );
    }
}
