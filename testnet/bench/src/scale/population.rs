//! The nodes of the benchmark's network: their ids, their keys, and the order in which they
//! register their agents.

use std::ops::Range;

use anyhow::Result;
use mesh30k_ledger::features::topology::NodeRegistration;
use mesh30k_ledger::genesis::GenesisNode;
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::types::{Hash, NodeId};
use mesh30k_testnet::genesis::region;

/// The ids of the real nodes. The hubs and the ordinary nodes are in sector 0, and the validators
/// host no agents.
pub(super) const VALIDATORS: Range<u64> = 1..5;
pub(super) const REAL_HUBS: Range<u64> = 5..8;
pub(super) const REAL_ORDINARY: Range<u64> = 8..11;
/// The default of the ledger parameter `sector_capacity`. Each node has one agent.
const SECTOR_NODES: u64 = 300;
const HUBS_PER_SECTOR: u64 = 3;
/// An address on which no node listens.
pub(super) const NO_ADDRESS: &str = "/ip4/127.0.0.1/tcp/1";

/// The node ids of a network with this many hosts. All ids after the real nodes belong to generated
/// nodes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Population(pub(super) u32);

impl Population {
    /// Returns the ids of the generated nodes.
    pub(super) fn generated(self) -> Range<u64> {
        REAL_ORDINARY.end..REAL_HUBS.start + u64::from(self.0)
    }

    /// Returns the ids of the ordinary nodes of sector 0, real and generated.
    pub(super) fn real_sector_ordinary(self) -> Range<u64> {
        self.clip(REAL_ORDINARY.start..REAL_HUBS.start + SECTOR_NODES)
    }

    /// Returns the ids of the generated volunteers: three for every sector but the first.
    pub(super) fn generated_hubs(self) -> Range<u64> {
        let first = REAL_HUBS.start + SECTOR_NODES + 1;
        let sectors = u64::from(self.0).div_ceil(SECTOR_NODES);
        self.clip(first..first + HUBS_PER_SECTOR * (sectors - 1))
    }

    /// Returns the groups of hosts in the order in which they must register their agents.
    ///
    /// A volunteer that opens a sector becomes its voter, even if it already has a seat. So an
    /// ordinary node opens sector 1, and the generated volunteers follow it.
    pub(super) fn registration_order(self) -> [Range<u64>; 6] {
        let sector = self.real_sector_ordinary();
        let hubs = self.generated_hubs();
        let opener = sector.end..hubs.start;
        let rest = hubs.end..self.generated().end;
        [
            REAL_HUBS.start..REAL_HUBS.start + 1,
            REAL_HUBS.start + 1..REAL_HUBS.end,
            sector,
            opener,
            hubs,
            rest,
        ]
    }

    fn clip(self, ids: Range<u64>) -> Range<u64> {
        ids.start.min(self.generated().end)..ids.end.min(self.generated().end)
    }
}

/// Returns whether a node runs as a real process.
pub(super) const fn is_real(node: NodeId) -> bool {
    node.0 < REAL_ORDINARY.end
}

/// Returns the only key of a generated node. It serves as the account, host and transport key.
pub(super) fn key_of(node: NodeId) -> SecretKey {
    SecretKey::from_seed(Hash::derive("mesh30k bench node v1", &[&node.0.to_be_bytes()]).0)
}

/// Returns the genesis entry of a generated node.
pub(super) fn genesis_node(
    node: NodeId,
    address: Option<String>,
    is_volunteer: bool,
) -> Result<GenesisNode> {
    let host_key = key_of(node).public();
    let registration = NodeRegistration {
        transport_key: host_key.0.to_vec(),
        host_key,
        store_id: Hash::of(&host_key.0),
        addresses: address.into_iter().collect(),
        region: region("DE")?,
        is_volunteer,
    };
    Ok(GenesisNode {
        account: KeyPolicy::single(host_key).account(),
        registration,
        renewable_ppm: 0,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_host_registers_once_in_id_order() {
        for (hosts, hubs) in [
            (10, 0),
            (100, 0),
            (300, 0),
            (1_000, 9),
            (10_000, 99),
            (30_000, 297),
        ] {
            let ids: Vec<u64> = Population(hosts)
                .registration_order()
                .into_iter()
                .flatten()
                .collect();
            assert_eq!(ids, (5..5 + u64::from(hosts)).collect::<Vec<_>>());
            assert_eq!(Population(hosts).generated_hubs().count(), hubs);
        }
    }
}
