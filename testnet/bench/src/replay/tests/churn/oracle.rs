//! Checks the ledger against the trace. The limits come from the trace alone, not from the ledger's
//! view of liveness.

use super::network::Network;
use super::{DEREGISTER_AFTER_DAYS, FUNDS, VALIDATORS};
use mesh30k_ledger::features::topology::{MAX_HUB_SEATS, SECTOR_VOTERS, SectorRecord};
use mesh30k_ledger::types::NodeId;
use mesh30k_ledger::{invariants, query};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// Number of days from a host's last day online until the ledger must know that it is offline. The
/// day on which it registers does not count, and voters attest a day after its end.
const DETECTION_DAYS: u64 = 2;
const MAX_SECTOR_NODES: u64 = 1_000;

#[derive(Default)]
pub(super) struct Oracle {
    sector_capacity: u64,
    node_hours: u64,
    /// The node-hours that began without a quorum. Each such outage lasts until the validators
    /// report it.
    node_hours_without_quorum: u64,
    sectors: u64,
    sectors_limit: u64,
    /// The number of seats that the validators hold together.
    validator_seats: u32,
    max_validator_seats: u32,
}

fn has_quorum(network: &Network, sector: &SectorRecord) -> bool {
    2 * sector
        .voters
        .iter()
        .filter(|voter| network.is_online(**voter))
        .count()
        > sector.voters.len()
}

fn online_nodes(network: &Network, sector: &SectorRecord) -> u64 {
    sector
        .nodes
        .iter()
        .filter(|node| network.is_online(**node))
        .count() as u64
}

/// Counts the hosts that were online today or on one of the `days` days before.
fn recent_hosts(network: &Network, days: u64) -> u64 {
    let last_hours = network
        .hosts
        .iter()
        .filter_map(|host| host.last_online_hour);
    last_hours
        .filter(|last| last / 24 + days >= network.hour / 24)
        .count() as u64
}

impl Oracle {
    pub(super) fn new(sector_capacity: u64) -> Self {
        Self {
            sector_capacity,
            ..Self::default()
        }
    }

    /// Counts the online nodes whose sector has no quorum. Call it before the validators report
    /// those sectors.
    pub(super) fn count_outages(&mut self, network: &Network) {
        for sector in network
            .sectors()
            .iter()
            .filter(|sector| !has_quorum(network, sector))
        {
            self.node_hours_without_quorum += online_nodes(network, sector);
        }
    }

    /// Checks the state at the end of an hour.
    pub(super) fn check(&mut self, network: &Network) {
        let hour = network.hour;
        let sectors = network.sectors();
        let mut seats: BTreeMap<NodeId, u32> = BTreeMap::new();
        for sector in &sectors {
            assert_eq!(
                sector.voters.iter().collect::<BTreeSet<_>>().len(),
                SECTOR_VOTERS,
                "hour {hour}: {sector:?}"
            );
            assert!(
                has_quorum(network, sector),
                "hour {hour}: no quorum in {sector:?}"
            );
            for voter in &sector.voters {
                *seats.entry(*voter).or_default() += 1;
            }
        }
        let online = network
            .hosts
            .iter()
            .filter(|host| host.last_online_hour == Some(hour))
            .count() as u64;
        let placed: u64 = sectors
            .iter()
            .map(|sector| online_nodes(network, sector))
            .sum();
        assert_eq!(
            placed, online,
            "hour {hour}: each online host is in one sector"
        );
        self.node_hours += online;

        let kept_days = DETECTION_DAYS + DEREGISTER_AFTER_DAYS;
        for host in network.hosts.iter().filter(|host| host.node.is_some()) {
            let last = host.last_online_hour.unwrap();
            assert!(
                hour / 24 < last / 24 + kept_days,
                "hour {hour}: {:?} was last online in hour {last}",
                host.node
            );
        }
        // A sector opens only if each other sector is full, either of recently online hosts or of
        // registered ones.
        let full = recent_hosts(network, DETECTION_DAYS) / self.sector_capacity
            + recent_hosts(network, kept_days) / MAX_SECTOR_NODES;
        self.sectors = sectors.len() as u64;
        self.sectors_limit = self.sectors_limit.max(full + 1);
        assert!(self.sectors <= self.sectors_limit, "hour {hour}: {self}");

        self.validator_seats = seats
            .range(..=NodeId(VALIDATORS))
            .map(|(_, count)| *count)
            .sum();
        self.max_validator_seats = self.max_validator_seats.max(self.validator_seats);
        if hour.is_multiple_of(24) {
            audit(network, &seats);
        }
    }
}

/// Checks the supply, each host's balance and each node's seats.
fn audit(network: &Network, seats: &BTreeMap<NodeId, u32>) {
    let hour = network.hour;
    let state = &network.chain.state;
    invariants::check(state).unwrap();
    for host in &network.hosts {
        let account = host.signer.id;
        assert_eq!(
            network.balance(&account).0,
            FUNDS.0 - host.attestation_fees_uftns,
            "hour {hour}: account {account}"
        );
    }
    for node in query::nodes(state).unwrap() {
        assert_eq!(
            node.voter_seats,
            seats.get(&node.id).copied().unwrap_or(0),
            "hour {hour}: {node:?}"
        );
        let limit = if node.service.is_volunteer {
            MAX_HUB_SEATS
        } else {
            0
        };
        assert!(
            node.id.0 <= VALIDATORS || node.voter_seats <= limit,
            "hour {hour}: {node:?}"
        );
    }
}

impl fmt::Display for Oracle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let without = self.node_hours_without_quorum;
        let all = self.node_hours;
        let percent = 100.0 * without as f64 / all as f64;
        writeln!(
            f,
            "node-hours that began without a quorum: {without} of {all} ({percent:.4} %)"
        )?;
        writeln!(
            f,
            "seats of validators: at most {}, finally {}",
            self.max_validator_seats, self.validator_seats
        )?;
        write!(
            f,
            "sectors: {} (limit {})",
            self.sectors, self.sectors_limit
        )
    }
}
