//! Records of nodes, agents, sectors and clusters.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};

use super::{MAX_HUB_SEATS, Service, index};
use crate::keys::PublicKey;
use crate::rejection::Rejection;
use crate::state::keyspace::key;
use crate::types::{
    AccountId, AgentClass, AgentId, Capabilities, ClusterId, Hash, NodeId, Region, SectorId,
};
use crate::working::{ExecError, WorkingState};

/// A registered node.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct NodeRecord {
    pub id: NodeId,
    /// The node's peer id as bytes.
    #[serde(with = "crate::types::hex_bytes")]
    pub transport_key: Vec<u8>,
    pub account: AccountId,
    /// The key that signs heartbeat batches and task receipts.
    pub host_key: PublicKey,
    /// Random id of the node's data directory.
    pub store_id: Hash,
    /// The node's dial addresses.
    pub addresses: Vec<String>,
    /// The region of the node's power grid.
    pub region: Region,
    /// Attested share of energy from on-site or contracted renewables, in parts per million.
    pub renewable_ppm: u32,
    /// The node's sector, or `None` until it hosts agents.
    pub sector: Option<SectorId>,
    /// Number of sector Raft groups in which the node is a voter.
    pub voter_seats: u32,
    /// The node's agents, as id ranges.
    pub agents: Vec<AgentRange>,
    /// The node's liveness and reachability, as reported by other nodes.
    pub service: Service,
}

impl NodeRecord {
    /// Returns whether the node must resubmit its addresses to be marked online again. This applies
    /// to an offline node with no agents, because such a node sends no heartbeats.
    pub const fn must_resubmit_addresses(&self) -> bool {
        self.service.is_away() && self.sector.is_none()
    }

    /// Returns whether the node is a volunteer that can become a voter in another sector.
    pub const fn can_take_seat(&self) -> bool {
        let service = &self.service;
        service.is_volunteer
            && service.is_reachable
            && !service.is_away()
            && self.voter_seats < MAX_HUB_SEATS
    }

    /// Returns whether the node outranks validators as a volunteer. `is_attested` says whether its
    /// account has an attested region. A node without agents cannot earn days of service, so it
    /// needs none.
    pub(crate) const fn is_proven_hub(&self, is_attested: bool) -> bool {
        is_attested && (self.service.is_proven() || self.sector.is_none())
    }

    /// Returns the keys under which the index of volunteers may hold the node.
    pub(super) fn possible_volunteer_keys(&self) -> impl Iterator<Item = Vec<u8>> {
        index::VOLUNTEER_GROUPS
            .into_iter()
            .filter_map(|(is_attested, is_demoted)| self.volunteer_key(is_attested, is_demoted))
    }

    /// Returns the node's key in the index of volunteers, if it belongs there.
    pub(crate) fn volunteer_key(&self, is_attested: bool, is_demoted: bool) -> Option<Vec<u8>> {
        if !self.can_take_seat() {
            return None;
        }
        let seats = self.voter_seats.to_be_bytes();
        let id = self.id.0.to_be_bytes();
        Some(key(
            &index::volunteers(self.is_proven_hub(is_attested), is_demoted),
            &[&seats, &id],
        ))
    }

    /// Key prefix of these records.
    pub(crate) const PREFIX: &'static [u8] = b"tn";

    pub(crate) fn key(id: NodeId) -> Vec<u8> {
        key(Self::PREFIX, &[&id.0.to_be_bytes()])
    }

    pub(super) fn agent_count(&self) -> u64 {
        self.agents
            .iter()
            .fold(0, |sum, range| sum.saturating_add(u64::from(range.count)))
    }

    /// Returns whether this node hosts the agent.
    pub fn hosts(&self, agent: AgentId) -> bool {
        self.agents.iter().any(|range| {
            agent
                .0
                .checked_sub(range.first.0)
                .is_some_and(|at| at < u64::from(range.count))
        })
    }
}

impl WorkingState<'_> {
    /// Reads an account's node, and rejects an account that has none.
    pub(crate) fn own_node(&self, account: &AccountId) -> Result<NodeRecord, ExecError> {
        let node = self
            .read(&index::node_of_account(account))?
            .ok_or(Rejection::NodeMissing(*account))?;
        Ok(self.must_read(&NodeRecord::key(node))?)
    }
}

/// A range of consecutive agent ids.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize,
)]
pub struct AgentRange {
    /// The first id in the range.
    pub first: AgentId,
    pub count: u32,
}

impl AgentRange {
    /// Iterates over the agent ids.
    pub fn iter(self) -> impl Iterator<Item = AgentId> {
        (self.first.0..self.first.0.saturating_add(u64::from(self.count))).map(AgentId)
    }
}

/// A registered agent.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize,
)]
pub struct AgentRecord {
    pub id: AgentId,
    /// The key that signs the agent's receipts.
    pub key: PublicKey,
    pub class: AgentClass,
    /// The agent's capabilities.
    pub capabilities: Capabilities,
    /// The node that hosts the agent.
    pub node: NodeId,
    /// The agent's cluster.
    pub cluster: ClusterId,
}

impl AgentRecord {
    /// Key prefix of these records.
    pub(crate) const PREFIX: &'static [u8] = b"ta";

    pub(crate) fn key(id: AgentId) -> Vec<u8> {
        key(Self::PREFIX, &[&id.0.to_be_bytes()])
    }
}

/// A sector and its members.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct SectorRecord {
    pub id: SectorId,
    /// Number of agents in the sector.
    pub agents: u32,
    /// Number of the sector's agents on offline hosts.
    pub away: u32,
    /// Number of clusters in the sector.
    pub clusters: u32,
    /// Index of the first cluster that may have free capacity. If all are full, the index of the
    /// next cluster to create.
    pub first_open: u32,
    /// The sector's nodes, in order of placement.
    pub nodes: Vec<NodeId>,
    /// The voters of the sector's Raft group.
    pub voters: Vec<NodeId>,
    /// Number of voter replacements in this generation. The Raft group is bootstrapped with the
    /// original voters, not with their replacements.
    pub replaced: u32,
    /// Number of times that the sector has started a new Raft group. A private mesh does so when
    /// its validators change, and a public network when the sector has lost its quorum or grows
    /// from one voter.
    pub generation: u32,
}

impl SectorRecord {
    /// Returns the smallest number of lost voters that leaves the sector without a quorum.
    pub fn fatal_losses(&self) -> usize {
        self.voters.len().div_ceil(2)
    }

    /// Key prefix of these records.
    pub(crate) const PREFIX: &'static [u8] = b"ts";

    pub(crate) fn key(id: SectorId) -> Vec<u8> {
        key(Self::PREFIX, &[&id.0.to_be_bytes()])
    }
}

/// A cluster and its agents.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct ClusterRecord {
    /// The cluster's sector and index.
    pub id: ClusterId,
    /// The cluster's agents, in order.
    pub agents: Vec<AgentId>,
    /// Number of the cluster's agents on offline hosts.
    pub away: u32,
}

impl ClusterRecord {
    /// Returns the number of agents whose host is online. Only these count against capacity.
    pub fn online_agents(&self) -> usize {
        self.agents
            .len()
            .saturating_sub(usize::try_from(self.away).unwrap_or(usize::MAX))
    }

    /// Key prefix of these records.
    pub(crate) const PREFIX: &'static [u8] = b"tc";

    /// Returns the key prefix of all clusters in a sector.
    pub(crate) fn keys_of(sector: SectorId) -> Vec<u8> {
        key(Self::PREFIX, &[&sector.0.to_be_bytes()])
    }

    pub(crate) fn key(id: ClusterId) -> Vec<u8> {
        key(
            Self::PREFIX,
            &[&id.sector.0.to_be_bytes(), &id.index.to_be_bytes()],
        )
    }
}
