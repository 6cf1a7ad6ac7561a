//! Deterministic placement of nodes in sectors and of agents in clusters. Agents of an offline host
//! do not count against capacity.

use std::collections::BTreeMap;

use super::{AgentRecord, ClusterRecord, NodeRecord, SectorRecord, voters};
use crate::parameters::Parameter;
use crate::types::{AgentId, ClusterId, SectorId};
use crate::working::{ExecError, WorkingState};

/// Maximum number of nodes in a sector. The sector's Raft group stores reports for at most this
/// many nodes.
const MAX_SECTOR_NODES: usize = 1_000;

/// Places a node in the lowest-numbered sector with capacity for `agents`, or in a new sector. The
/// caller writes the node record.
pub(crate) fn place_node(
    working: &mut WorkingState<'_>,
    node: &mut NodeRecord,
    agents: u32,
) -> Result<SectorId, ExecError> {
    let capacity = working.parameter(Parameter::SectorCapacity);
    let sectors = working.globals().counters.next_sector;
    for id in (0..sectors.0).map(SectorId) {
        let mut sector: SectorRecord = working.must_read(&SectorRecord::key(id))?;
        let online_agents = u64::from(sector.agents.saturating_sub(sector.away));
        if online_agents.saturating_add(u64::from(agents)) <= capacity
            && sector.nodes.len() < MAX_SECTOR_NODES
        {
            sector.nodes.push(node.id);
            working.write(SectorRecord::key(id), &sector);
            node.sector = Some(id);
            return Ok(id);
        }
    }

    // Set first, so that the node does not count as a volunteer without agents.
    node.sector = Some(sectors);
    let voters = voters::name(working, node)?;
    let sector = SectorRecord {
        id: sectors,
        agents: 0,
        away: 0,
        clusters: 0,
        first_open: 0,
        nodes: vec![node.id],
        voters,
        replaced: 0,
        generation: 0,
    };

    working.write(SectorRecord::key(sectors), &sector);
    working.globals_mut().counters.next_sector = sectors.next();
    Ok(sectors)
}

/// Assigns agents to the sector's clusters, filling the lowest-numbered first. Returns each agent's
/// cluster.
pub(crate) fn assign_clusters(
    working: &mut WorkingState<'_>,
    sector: SectorId,
    first: AgentId,
    count: u32,
) -> Result<Vec<ClusterId>, ExecError> {
    let size = usize::try_from(working.parameter(Parameter::ClusterSize)).unwrap_or(usize::MAX);
    let key = SectorRecord::key(sector);
    let mut record: SectorRecord = working.must_read(&key)?;

    let mut places = Vec::new();
    let mut agents = (first.0..first.0.saturating_add(u64::from(count)))
        .map(AgentId)
        .peekable();
    while agents.peek().is_some() {
        let id = ClusterId {
            sector,
            index: record.first_open,
        };
        let cluster_key = ClusterRecord::key(id);
        let existing: Option<ClusterRecord> = working.read(&cluster_key)?;
        if existing.is_none() {
            record.clusters = record.clusters.saturating_add(1);
        }
        let mut cluster = existing.unwrap_or_else(|| ClusterRecord {
            id,
            agents: Vec::new(),
            away: 0,
        });

        for agent in agents
            .by_ref()
            .take(size.saturating_sub(cluster.online_agents()))
        {
            cluster.agents.push(agent);
            places.push(id);
        }
        working.write(cluster_key, &cluster);

        if agents.peek().is_some() {
            record.first_open = record.first_open.saturating_add(1);
        }
    }

    record.agents = record.agents.saturating_add(count);
    working.write(key, &record);
    Ok(places)
}

/// Releases a node's sector and cluster capacity when it goes offline, and reclaims the capacity
/// when it returns. A returning node keeps its original clusters, even if they are now full.
pub(super) fn count_away(
    working: &mut WorkingState<'_>,
    node: &NodeRecord,
) -> Result<(), ExecError> {
    let (Some(sector), is_away) = (node.sector, node.service.is_away()) else {
        return Ok(());
    };
    let moved = |of: u32, count: u32| {
        if is_away {
            of.saturating_add(count)
        } else {
            of.saturating_sub(count)
        }
    };

    let key = SectorRecord::key(sector);
    let mut record: SectorRecord = working.must_read(&key)?;
    for (id, count) in clusters_of(working, node)? {
        let mut cluster: ClusterRecord = working.must_read(&ClusterRecord::key(id))?;
        cluster.away = moved(cluster.away, count);
        working.write(ClusterRecord::key(id), &cluster);
        record.away = moved(record.away, count);
        if is_away {
            record.first_open = record.first_open.min(id.index);
        }
    }
    working.write(key, &record);
    Ok(())
}

/// Returns the number of the node's agents in each cluster.
pub(super) fn clusters_of(
    working: &WorkingState<'_>,
    node: &NodeRecord,
) -> Result<BTreeMap<ClusterId, u32>, ExecError> {
    let mut clusters = BTreeMap::new();
    for agent in node.agents.iter().flat_map(|range| range.iter()) {
        let record: AgentRecord = working.must_read(&AgentRecord::key(agent))?;
        let count: &mut u32 = clusters.entry(record.cluster).or_default();
        *count = count.saturating_add(1);
    }
    Ok(clusters)
}
