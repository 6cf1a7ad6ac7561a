//! Updates of attached agents: their class, and whether they subscribe to events.
//!
//! An update cannot change an agent's id or skill, so it cannot evade a freeze or the safety
//! policy.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::register_host::MAX_AGENTS_PER_BATCH;
use super::{AgentRecord, sponsorship};
use crate::rejection::{Field, Rejection, within};
use crate::types::{AgentClass, AgentId, Capabilities, NodeId};
use crate::working::{Call, ExecError, WorkingState};

/// Updates attached agents of the account's node.
#[derive(
    Debug,
    Clone,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct UpdateAgents {
    /// At most [`MAX_AGENTS_PER_BATCH`] updates. They are applied in order.
    pub agents: Vec<AgentUpdate>,
}

/// The new class and subscription of an attached agent.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct AgentUpdate {
    pub agent: AgentId,
    pub class: AgentClass,
    /// Whether the agent acts on events, which is the `actuate` capability.
    pub is_subscriber: bool,
}

/// A host updated its attached agents.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    Error,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[error("node {node} updated {agents} of its agents")]
pub struct AgentsUpdated {
    pub node: NodeId,
    /// Number of updates.
    pub agents: u64,
}

impl UpdateAgents {
    pub(crate) fn apply(
        &self,
        working: &mut WorkingState<'_>,
        call: &Call,
    ) -> Result<AgentsUpdated, ExecError> {
        let agents = self.agents.len() as u64;
        within(Field::Agents, agents, 1, MAX_AGENTS_PER_BATCH as u64)?;
        if let Some(sponsor) = call.sponsor {
            sponsorship::count(working, &sponsor)?;
        }

        let node = working.own_node(&call.account)?.id;
        for &AgentUpdate {
            agent,
            class,
            is_subscriber,
        } in &self.agents
        {
            let key = AgentRecord::key(agent);
            let record: AgentRecord = working.read(&key)?.ok_or(Rejection::UnknownAgent(agent))?;
            if record.node != node {
                return Err(Rejection::WrongHost {
                    agent,
                    host: record.node,
                    found: node,
                }
                .into());
            }
            if !record.capabilities.contains(Capabilities::ATTACHED) {
                return Err(Rejection::NotCapable { agent }.into());
            }

            let capabilities = record
                .capabilities
                .with(Capabilities::ACTUATE, is_subscriber);
            working.write(
                key,
                &AgentRecord {
                    class,
                    capabilities,
                    ..record
                },
            );
        }
        Ok(AgentsUpdated { node, agents })
    }
}
