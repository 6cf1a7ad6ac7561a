//! The shared contexts of the agents in a search result. They are not in the registry, so their
//! hosts are asked.

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_api::agents::{ContextParams, ContextRow};
use mesh30k_api::routes;
use mesh30k_client::{ApiClient, in_parallel};
use mesh30k_ledger::types::{AgentId, NodeId};
use mesh30k_terminal::or_dash;

/// Maximum number of hosts that one command asks.
const HOSTS_MAX: usize = 64;

/// The contexts that hosts have reported. The context of any other agent is unknown.
pub(super) struct KnownContexts(BTreeMap<AgentId, ContextRow>);

impl KnownContexts {
    /// Asks the hosts through this node. Returns no contexts unless the user is the node's owner,
    /// and skips hosts that do not answer.
    pub(super) fn ask(client: &ApiClient, hosts: BTreeSet<NodeId>) -> Self {
        let Ok(owner) = client.as_owner() else {
            return Self(BTreeMap::new());
        };
        let hosts = Vec::from_iter(hosts.into_iter().take(HOSTS_MAX));
        let answers = in_parallel(&hosts, |host| {
            owner.call(routes::CONTEXTS.query(&ContextParams { node: Some(*host) }))
        });
        Self(
            answers
                .into_iter()
                .flatten()
                .flatten()
                .map(|row| (row.agent, row))
                .collect(),
        )
    }

    pub(super) fn is_any_in_use(&self) -> bool {
        self.0.values().any(|row| row.context.is_some())
    }

    /// Returns an agent's context, with a mark if another agent with its name has a different one.
    pub(super) fn cell(&self, agent: AgentId) -> String {
        let Some(row) = self.0.get(&agent) else {
            return "unknown".to_owned();
        };
        let differs = self
            .0
            .values()
            .any(|other| other.name == row.name && other.context != row.context);
        let short = or_dash(row.context.map(|hash| hash.short()));
        if differs {
            format!("{short} (differs)")
        } else {
            short
        }
    }
}
