//! Name resolution for events. The ledger has agents' ids and capabilities, but only heartbeats
//! carry their names.

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_api::events::Recipient;
use mesh30k_arrival_core::event::{InvalidEvent, MAX_NAMED_AGENTS};
use mesh30k_ledger::features::topology::AgentRecord;
use mesh30k_ledger::types::{AgentId, Capabilities, NodeId};
use mesh30k_runtime::roster::Roster;
use mesh30k_types::agent_name::AgentName;

use super::refusal::EventError;

/// What the last heartbeat said about an attached agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DirectoryEntry {
    /// `None` if the agent was detached. Its id stays on the ledger for reuse.
    pub name: Option<AgentName>,
    pub is_online: bool,
    /// The 95th percentile of a subscriber's time to prepare, or 0 if it is unknown.
    pub work_us: u64,
}

/// A snapshot of the mesh's attached agents and member names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Directory {
    /// The attached agents for which a heartbeat is known.
    pub agents: BTreeMap<AgentId, DirectoryEntry>,
    /// Empty on a public network.
    pub members: BTreeMap<NodeId, String>,
}

impl Directory {
    /// Returns the agents that `recipients` name and that have the `needed` capabilities, in
    /// ascending order.
    ///
    /// # Errors
    /// Fails if a recipient matches no such agent.
    pub(super) fn resolve(
        &self,
        roster: &Roster,
        recipients: &[Recipient],
        needed: Capabilities,
    ) -> Result<Vec<AgentId>, EventError> {
        check_listed(recipients.len())?;

        let mut by_name: BTreeMap<AgentName, Vec<&AgentRecord>> = BTreeMap::new();
        for (name, agent) in self
            .agents
            .iter()
            .filter_map(|(id, entry)| entry.name.zip(roster.agents.get(id)))
        {
            by_name.entry(name).or_default().push(agent);
        }

        let mut resolved = BTreeSet::new();
        for recipient in recipients {
            let mut matches: Vec<&AgentRecord> = match recipient {
                Recipient::Id(id) => {
                    vec![roster.agents.get(id).ok_or(EventError::UnknownAgents {
                        first: *id,
                        unknown: 1,
                    })?]
                }
                Recipient::Name { name, member } => {
                    let namesakes = by_name.get(name).into_iter().flatten().copied();
                    let is_wanted_host = |host| {
                        member
                            .as_ref()
                            .is_none_or(|member| self.is_member(roster, host, member))
                    };
                    namesakes
                        .filter(|agent| is_wanted_host(agent.node))
                        .collect()
                }
            };
            if matches.is_empty() {
                return Err(EventError::UnknownName(recipient.clone()));
            }

            matches.retain(|agent| agent.capabilities.contains(needed));
            if matches.is_empty() {
                let is_action = needed.contains(Capabilities::ACTUATE);
                return Err(if is_action {
                    EventError::NotSubscribed(recipient.clone())
                } else {
                    EventError::NotAttached(recipient.clone())
                });
            }

            resolved.extend(matches.iter().map(|agent| agent.id));
        }
        Ok(resolved.into_iter().collect())
    }

    fn is_member(&self, roster: &Roster, host: NodeId, member: &str) -> bool {
        self.members.get(&host).is_some_and(|name| name == member)
            || roster
                .nodes
                .get(&host)
                .is_some_and(|node| member.parse().ok() == Some(node.record.account))
    }

    pub(super) fn name_of(&self, agent: AgentId) -> Option<AgentName> {
        self.agents.get(&agent)?.name
    }

    pub(super) fn is_detached(&self, agent: AgentId) -> bool {
        self.agents
            .get(&agent)
            .is_some_and(|entry| entry.name.is_none())
    }

    pub(super) fn is_offline(&self, agent: AgentId) -> bool {
        self.agents
            .get(&agent)
            .is_some_and(|entry| !entry.is_online)
    }
}

/// Checks the limit on the agents that a request or an event lists.
pub(super) fn check_listed(count: usize) -> Result<(), InvalidEvent> {
    if count > MAX_NAMED_AGENTS {
        let limit = MAX_NAMED_AGENTS as u64;
        return Err(InvalidEvent::Limit {
            field: "number of named agents",
            value: count as u64,
            limit,
        });
    }
    Ok(())
}
