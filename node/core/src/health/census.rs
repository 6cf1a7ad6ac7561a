//! Whose agents count for modes and breakers: nobody forces either by registering agents and switching them off.

use std::collections::BTreeMap;

use mesh30k_ledger::features::topology::Service;
use mesh30k_ledger::types::{AccountId, NodeId, SectorId, Uftns};

/// So much of a host's bond makes one of its agents a bonded one.
const BOND_OF_AN_AGENT: Uftns = Uftns::ftns(1);
/// From so many bonded agents on, only they count.
const BONDED_MIN: u32 = 100;

/// What the ledger has of a host.
#[derive(Clone, Copy, Debug)]
pub struct HostStanding {
    pub node: NodeId,
    pub sector: SectorId,
    pub agents: u32,
    pub service: Service,
    pub account: AccountId,
    /// What that account has bonded as a host, for all its nodes together.
    pub bond: Uftns,
}

/// Every host by its sector, with how many of its agents count.
#[derive(Clone, Debug, Default)]
pub struct Census(BTreeMap<SectorId, BTreeMap<NodeId, u32>>);

impl Census {
    /// `newcomer_agents` is how many a host may have before it has served; 0 where hosts need not prove themselves.
    #[must_use]
    pub fn take(hosts: &[HostStanding], newcomer_agents: u32) -> Self {
        let is_public = newcomer_agents > 0;
        let (mut bonded, mut serving, mut bonded_agents) = (Self::default(), Self::default(), 0_u32);
        let mut covered: BTreeMap<AccountId, u64> = BTreeMap::new();
        for host in hosts {
            let serves = !host.service.is_away() && (!is_public || host.service.is_proven());
            let agents = if serves { host.agents } else { 0 };
            let left = covered.entry(host.account).or_insert(host.bond.0.checked_div(BOND_OF_AN_AGENT.0).unwrap_or(0));
            let own = agents.min(u32::try_from(*left).unwrap_or(u32::MAX));
            *left = left.saturating_sub(u64::from(own));
            bonded_agents = bonded_agents.saturating_add(own);
            bonded.0.entry(host.sector).or_default().insert(host.node, own);
            // Agents are cheap: without a bond no host outweighs the others by their number.
            let unbonded = if is_public { agents.min(newcomer_agents) } else { agents };
            serving.0.entry(host.sector).or_default().insert(host.node, unbonded);
        }
        if bonded_agents >= BONDED_MIN { bonded } else { serving }
    }

    /// The hosts of a sector that count, with their weights.
    pub fn hosts(&self, sector: SectorId) -> impl Iterator<Item = (NodeId, u32)> {
        let all = self.0.get(&sector).into_iter().flatten();
        all.map(|(host, agents)| (*host, *agents)).filter(|(_, agents)| *agents > 0)
    }

    pub(super) fn sectors(&self) -> impl ExactSizeIterator<Item = SectorId> {
        self.0.keys().copied()
    }
}
