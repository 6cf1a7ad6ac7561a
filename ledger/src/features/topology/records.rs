//! Nodes, agents, sectors, clusters.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};

use super::Service;
use crate::keys::PublicKey;
use crate::state::keyspace::key;
use crate::types::{AccountId, AgentClass, AgentId, Capabilities, ClusterId, Hash, NodeId, Region, SectorId};

/// A node.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct NodeRecord {
    pub id: NodeId,
    /// Its peer id in bytes.
    #[serde(with = "crate::types::hex_bytes")]
    pub transport_key: Vec<u8>,
    pub account: AccountId,
    /// Signs host batches and task receipts.
    pub host_key: PublicKey,
    /// Random name of its data directory.
    pub store_id: Hash,
    /// Where to dial it.
    pub addresses: Vec<String>,
    /// Where its electricity comes from.
    pub region: Region,
    /// Attested on-site or contracted renewable share, parts per million.
    pub renewable_ppm: u32,
    /// Its sector, once it hosts agents.
    pub sector: Option<SectorId>,
    /// Sector groups it votes in.
    pub voter_seats: u32,
    /// Its agents.
    pub agents: Vec<AgentRange>,
    /// How it serves, as others say.
    pub service: Service,
}

impl NodeRecord {
    /// Whether it is away and has no agents whose heartbeats would show that it is back: it names its addresses again for that.
    #[must_use]
    pub const fn has_to_report_back(&self) -> bool {
        self.service.is_away() && self.sector.is_none()
    }

    /// Begins the keys of all of them.
    pub(crate) const PREFIX: &'static [u8] = b"tn";

    pub(crate) fn key(id: NodeId) -> Vec<u8> {
        key(Self::PREFIX, &[&id.0.to_be_bytes()])
    }

    /// Whether an agent is one of its own.
    #[must_use]
    pub fn hosts(&self, agent: AgentId) -> bool {
        self.agents.iter().any(|range| agent.0.checked_sub(range.first.0).is_some_and(|at| at < u64::from(range.count)))
    }
}

/// Agents with successive numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct AgentRange {
    /// The first.
    pub first: AgentId,
    pub count: u32,
}

impl AgentRange {
    /// Each of them.
    pub fn iter(self) -> impl Iterator<Item = AgentId> {
        (self.first.0..self.first.0.saturating_add(u64::from(self.count))).map(AgentId)
    }
}

/// An agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct AgentRecord {
    pub id: AgentId,
    /// Signs its receipts.
    pub key: PublicKey,
    pub class: AgentClass,
    /// What it can do.
    pub capabilities: Capabilities,
    /// Its host.
    pub node: NodeId,
    /// Where it was placed.
    pub cluster: ClusterId,
}

impl AgentRecord {
    /// Begins the keys of all of them.
    pub(crate) const PREFIX: &'static [u8] = b"ta";

    pub(crate) fn key(id: AgentId) -> Vec<u8> {
        key(Self::PREFIX, &[&id.0.to_be_bytes()])
    }
}

/// A sector.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct SectorRecord {
    pub id: SectorId,
    /// Agents in it.
    pub agents: u32,
    /// Of them, those whose host is away.
    pub away: u32,
    /// Clusters in it.
    pub clusters: u32,
    /// The lowest that may have room; the next new one, if none has.
    pub first_open: u32,
    /// Nodes placed in it, in order of arrival.
    pub nodes: Vec<NodeId>,
    /// Voters of its group.
    pub voters: Vec<NodeId>,
    /// How many of them took the place of one that went away: the group itself begins with those that were named first.
    pub replaced: u32,
}

impl SectorRecord {
    /// Begins the keys of all of them.
    pub(crate) const PREFIX: &'static [u8] = b"ts";

    pub(crate) fn key(id: SectorId) -> Vec<u8> {
        key(Self::PREFIX, &[&id.0.to_be_bytes()])
    }
}

/// A cluster.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct ClusterRecord {
    /// Its place.
    pub id: ClusterId,
    /// Its agents in order.
    pub agents: Vec<AgentId>,
    /// Of them, those whose host is away.
    pub away: u32,
}

impl ClusterRecord {
    /// Agents whose host is there: those that take a place.
    #[must_use]
    pub fn there(&self) -> usize {
        self.agents.len().saturating_sub(usize::try_from(self.away).unwrap_or(usize::MAX))
    }

    /// Begins the keys of all of them.
    pub(crate) const PREFIX: &'static [u8] = b"tc";

    /// Begins the keys of those that belong together.
    pub(crate) fn keys_of(sector: SectorId) -> Vec<u8> {
        key(Self::PREFIX, &[&sector.0.to_be_bytes()])
    }

    pub(crate) fn key(id: ClusterId) -> Vec<u8> {
        key(Self::PREFIX, &[&id.sector.0.to_be_bytes(), &id.index.to_be_bytes()])
    }
}
