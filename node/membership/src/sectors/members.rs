//! Pure queries on the ledger's roster: agent registrations, cluster lead candidates and heartbeat
//! routing.

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_consensus::group::{GroupId, MemberId};
use mesh30k_consensus::raft::{Proof, Stage};
use mesh30k_ledger::features::topology::AgentRecord;
use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::types::{ClusterId, NodeId, SectorId};
use mesh30k_membership_core::fencing::{generation_of, raft_term_of};
use mesh30k_membership_core::heartbeat::Pace;
use mesh30k_membership_core::registry::{AgentRegistration, SectorView};
use mesh30k_runtime::roster::Roster;
use mesh30k_types::time::TimeUs;

use crate::control::{CoordinatorClaim, MeshTransport};

/// In a private mesh of up to this many members, the coordinator's traffic is small, so stable roles
/// and frequent summaries are worth more than a saving.
pub(super) const FEW_MEMBERS: usize = 32;
/// The key of a voter that has been removed from the mesh. It is not a curve point, so it verifies
/// no signature.
const NO_KEY: PublicKey = PublicKey([2; 32]);
/// A host counts as absent for a day if it has been silent this long when the day ends. The limit
/// is a whole day, so that it does not matter at which hours a laptop is switched on.
const HOST_AWAY_AFTER_US: i64 = 24 * 3_600 * 1_000_000;
/// Silence after which a voter counts as absent. It is shorter, because the sector needs its voters
/// at all hours.
const VOTER_AWAY_AFTER_US: i64 = 6 * 3_600 * 1_000_000;

/// Returns the pace of heartbeats and summaries that suits this network.
pub(crate) fn pace(transport: &MeshTransport) -> Pace {
    let is_private = transport.control().is_membership_closed();
    if is_private && transport.roster().load().nodes.len() > FEW_MEMBERS {
        Pace::Sparing
    } else {
        Pace::Prompt
    }
}

/// Maps each cluster of a sector to its hosts and their agent counts in that cluster.
pub type ClusterHosts = BTreeMap<ClusterId, BTreeMap<NodeId, u32>>;

/// Returns a sector's agent registrations from the ledger.
pub fn registrations(roster: &Roster, sector: SectorId) -> Vec<AgentRegistration> {
    let here = roster.clusters_of(sector);
    let agents = here
        .flat_map(|cluster| &cluster.agents)
        .filter_map(|agent| roster.agents.get(agent));
    agents
        .filter_map(|agent| registration(roster, agent))
        .collect()
}

/// Returns an agent's registration, or `None` if its host is not in the roster.
pub(super) fn registration(roster: &Roster, agent: &AgentRecord) -> Option<AgentRegistration> {
    Some(AgentRegistration {
        agent: agent.id,
        class: agent.class,
        host: agent.node,
        cluster: agent.cluster,
        capabilities: agent.capabilities,
        region: roster.nodes.get(&agent.node)?.record.region,
    })
}

/// Returns the candidates for cluster lead. The first value lists each cluster's hosts. The second
/// lists the fallbacks: the sector's nodes and voters.
///
/// Only nodes that every host can connect to are included.
pub(super) fn candidates(roster: &Roster, sector: SectorId) -> (ClusterHosts, BTreeSet<NodeId>) {
    let mut clusters = ClusterHosts::new();
    for registration in registrations(roster, sector) {
        let agents = clusters
            .entry(registration.cluster)
            .or_default()
            .entry(registration.host)
            .or_insert(0);
        *agents = agents.saturating_add(1);
    }
    for hosts in clusters.values_mut() {
        hosts.retain(|host, _| roster.is_connectable(*host));
    }

    let record = roster.sectors.get(&sector);
    let others = record
        .into_iter()
        .flat_map(|record| record.nodes.iter().chain(&record.voters))
        .copied();
    (
        clusters,
        others.filter(|node| roster.is_connectable(*node)).collect(),
    )
}

/// Returns the host's assigned cluster in `sector`, which is the cluster of its first agent there.
/// The host sends its heartbeats to that cluster's lead.
pub fn assigned_cluster(roster: &Roster, host: NodeId, sector: SectorId) -> Option<ClusterId> {
    roster
        .hosted_by(host)
        .map(|agent| agent.cluster)
        .find(|cluster| cluster.sector == sector)
}

/// Returns the hosts that send their heartbeats to the lead of `cluster`.
pub fn assigned_hosts(roster: &Roster, cluster: ClusterId) -> BTreeSet<NodeId> {
    let agents = roster
        .clusters
        .get(&cluster)
        .map(|record| record.agents.as_slice())
        .unwrap_or_default();
    let hosts: BTreeSet<NodeId> = agents
        .iter()
        .filter_map(|agent| roster.agents.get(agent))
        .map(|agent| agent.node)
        .collect();
    hosts
        .into_iter()
        .filter(|host| assigned_cluster(roster, *host, cluster.sector) == Some(cluster))
        .collect()
}

/// Returns the sector's nodes that have sent no heartbeat for a day, or for six hours if they are
/// its voters. Voters report them to the ledger once per day.
pub fn away(roster: &Roster, view: &SectorView, now: TimeUs) -> BTreeSet<NodeId> {
    let nodes = roster
        .sectors
        .get(&view.sector())
        .map(|record| record.nodes.as_slice())
        .unwrap_or_default();
    nodes
        .iter()
        .copied()
        .filter(|node| !is_present(roster, view, *node, now))
        .collect()
}

fn is_present(roster: &Roster, view: &SectorView, node: NodeId, now: TimeUs) -> bool {
    let is_voter = voters(roster, view.sector()).contains(&node);
    let limit_us = if is_voter {
        VOTER_AWAY_AFTER_US
    } else {
        HOST_AWAY_AFTER_US
    };
    view.host(node)
        .is_some_and(|heartbeat| now.since_us(heartbeat.last_heartbeat.wall) < limit_us)
}

/// Returns the voters of a sector's Raft group.
pub fn voters(roster: &Roster, sector: SectorId) -> &[NodeId] {
    roster
        .sectors
        .get(&sector)
        .map(|record| record.voters.as_slice())
        .unwrap_or_default()
}

/// Returns a sector's voters with their host keys, which sign their Raft votes.
pub(super) fn voter_keys(roster: &Roster, sector: SectorId) -> BTreeMap<MemberId, PublicKey> {
    let key_of = |voter: &NodeId| {
        roster
            .nodes
            .get(voter)
            .map_or(NO_KEY, |node| node.record.host_key)
    };
    voters(roster, sector)
        .iter()
        .map(|voter| (voter.0, key_of(voter)))
        .collect()
}

/// Returns whether the claimed coordinator is one of `voters`, and a majority of them has voted for
/// it.
pub(super) fn is_elected(
    claim: &CoordinatorClaim,
    sector: SectorId,
    context: &ChainContext,
    voters: &BTreeMap<MemberId, PublicKey>,
) -> bool {
    let term = claim.coordinator.term;
    let candidate = claim.coordinator.node.0;
    let grants = claim
        .votes
        .iter()
        .map(|(voter, signature)| (voter.0, *signature))
        .collect();
    let proof = Proof {
        stage: Stage::Vote,
        term: raft_term_of(term),
        candidate,
        grants,
        resignation: None,
    };
    voters.contains_key(&candidate)
        && proof.grants.len() == claim.votes.len()
        && proof.is_valid(
            context,
            GroupId::sector(sector.0, 0, generation_of(term)),
            voters,
        )
}

/// Returns the id of a sector's current Raft group.
pub fn group_of(roster: &Roster, sector: SectorId) -> GroupId {
    GroupId::sector(
        sector.0,
        0,
        roster
            .sectors
            .get(&sector)
            .map_or(0, |record| record.generation),
    )
}

/// Returns whether a sector has non-voting nodes. Such nodes receive sector updates by gossip.
pub(super) fn has_followers(roster: &Roster, sector: SectorId) -> bool {
    let record = roster.sectors.get(&sector);
    record.is_some_and(|record| {
        record
            .nodes
            .iter()
            .any(|node| !record.voters.contains(node))
    })
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::features::topology::SectorRecord;
    use mesh30k_ledger::keys::SecretKey;
    use mesh30k_ledger::types::{AgentClass, ChainId, Hash};
    use mesh30k_membership_core::fencing::{FencingToken, sector_term};
    use mesh30k_membership_core::heartbeat::{BatchKind, VerifiedBatch};
    use mesh30k_membership_core::registry::Registry;
    use mesh30k_membership_core::test_support;

    use super::*;
    use crate::control::Coordinator;

    #[test]
    fn laptop_that_is_used_every_day_is_not_away() {
        let [hub, laptop] = [1, 2].map(NodeId);
        let sector = SectorRecord {
            id: SectorId(0),
            agents: 2,
            away: 0,
            clusters: 1,
            first_open: 0,
            nodes: vec![hub, laptop],
            voters: vec![hub],
            replaced: 0,
            generation: 0,
        };
        let mut registry = Registry::new(sector.id);
        let mut roster = Roster::default();
        roster.sectors.insert(sector.id, sector);
        registry.set_registrations(
            [1, 2].map(|host| test_support::registration(host, host, AgentClass::C)),
        );
        let heartbeats = [1, 2].map(|host| {
            let batch = test_support::batch(host, 1, BatchKind::Full, TimeUs(0), Vec::new());
            VerifiedBatch::trusted(batch.sign(&test_support::context(), &test_support::key(1)))
                .unwrap()
        });
        assert!(
            registry
                .apply(FencingToken::new(1, 1), heartbeats)
                .is_empty()
        );
        let after = |hours: i64| {
            Vec::from_iter(away(
                &roster,
                registry.view(),
                TimeUs(hours * 3_600_000_000),
            ))
        };
        assert_eq!(
            [5, 23, 24].map(after),
            [vec![], vec![hub], vec![hub, laptop]]
        );
    }

    #[test]
    fn coordinator_claim_needs_majority_for_its_sector_generation_and_term() {
        let context = ChainContext {
            chain: ChainId::new("test").unwrap(),
            genesis: Hash([7; 32]),
        };
        let key = |voter: u64| SecretKey::from_seed([voter as u8; 32]);
        let voters = BTreeMap::from([(1, key(1).public()), (2, key(2).public()), (3, NO_KEY)]);
        let signed = Stage::Vote.signing_hash(&context, GroupId::sector(4, 0, 1), 9, 1);
        let accepts = |sector, term, signers: &[u64]| {
            let votes = signers
                .iter()
                .map(|voter| (NodeId(*voter), key(*voter).sign(&signed.0)))
                .collect();
            let claim = CoordinatorClaim {
                coordinator: Coordinator {
                    term,
                    node: NodeId(1),
                },
                votes,
            };
            is_elected(&claim, SectorId(sector), &context, &voters)
        };
        assert!(accepts(4, sector_term(1, 9), &[1, 2]) && !NO_KEY.is_valid());
        for signers in [
            &[1][..],
            &[1, 1],
            &[1, 3],
            &[1, 8],
            &[1, 2, 2],
            &[1, 2, 3, 4, 5, 6, 7],
        ] {
            assert!(!accepts(4, sector_term(1, 9), signers), "{signers:?}");
        }
        for (sector, term) in [
            (5, sector_term(1, 9)),
            (4, sector_term(2, 9)),
            (4, sector_term(1, 10)),
        ] {
            assert!(
                !accepts(sector, term, &[1, 2]),
                "sector {sector}, term {term}"
            );
        }
    }
}
