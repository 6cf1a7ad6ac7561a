//! Host weights for operating modes and circuit breakers.
//!
//! The weights resist Sybil attacks: an attacker cannot degrade the mode or trip a breaker by
//! registering agents and then stopping them.

use std::collections::BTreeMap;

use mesh30k_ledger::features::topology::Service;
use mesh30k_ledger::types::{AccountId, NodeId, SectorId, Uftns};

/// Host stake required per agent. An agent is *bonded* if its account's stake covers it.
const BOND_PER_AGENT: Uftns = Uftns::ftns(1);
/// Minimum number of bonded agents in the mesh before unbonded agents stop counting towards host
/// weights.
const BONDED_MIN: u32 = 100;

/// The ledger's record of a host.
#[derive(Clone, Copy, Debug)]
pub struct LedgerHostRecord {
    pub node: NodeId,
    pub sector: SectorId,
    pub agents: u32,
    pub service: Service,
    pub account: AccountId,
    /// The account's total host bond, shared by all its nodes.
    pub bond: Uftns,
}

/// Maps each sector to its hosts' weights. A host's weight is the number of its agents that count
/// towards the operating mode.
#[derive(Clone, Debug, Default)]
pub struct HostWeights(BTreeMap<SectorId, BTreeMap<NodeId, u32>>);

impl HostWeights {
    /// Computes the weights. `unproven_agents_max` is the agent limit for hosts without a service
    /// history on the ledger. Pass 0 if the mesh does not require a service history.
    pub fn take(hosts: &[LedgerHostRecord], unproven_agents_max: u32) -> Self {
        let is_public = unproven_agents_max > 0;
        let mut bonded = Self::default();
        let mut serving = Self::default();
        let mut bonded_agents = 0_u32;
        let mut covered: BTreeMap<AccountId, u64> = BTreeMap::new();
        for host in hosts {
            let serves = !host.service.is_away() && (!is_public || host.service.is_proven());
            let agents = if serves { host.agents } else { 0 };

            // An account's bond covers a number of agents, which its hosts share.
            let left = covered
                .entry(host.account)
                .or_insert(host.bond.0.checked_div(BOND_PER_AGENT.0).unwrap_or(0));
            let host_bonded = agents.min(u32::try_from(*left).unwrap_or(u32::MAX));
            *left = left.saturating_sub(u64::from(host_bonded));
            bonded_agents = bonded_agents.saturating_add(host_bonded);
            bonded
                .0
                .entry(host.sector)
                .or_default()
                .insert(host.node, host_bonded);

            // Agents are cheap to create, so without a bond a host's weight is capped.
            let unbonded = if is_public {
                agents.min(unproven_agents_max)
            } else {
                agents
            };
            serving
                .0
                .entry(host.sector)
                .or_default()
                .insert(host.node, unbonded);
        }

        if bonded_agents >= BONDED_MIN {
            bonded
        } else {
            serving
        }
    }

    /// Returns the sector's hosts that have a non-zero weight, with their weights.
    pub fn hosts(&self, sector: SectorId) -> impl Iterator<Item = (NodeId, u32)> {
        let all = self.0.get(&sector).into_iter().flatten();
        all.map(|(host, agents)| (*host, *agents))
            .filter(|(_, agents)| *agents > 0)
    }

    pub(super) fn sectors(&self) -> impl ExactSizeIterator<Item = SectorId> {
        self.0.keys().copied()
    }
}
