//! Deregistration of a host and its agents, when it has been offline too long or is removed from a
//! private mesh.

use super::{
    AgentRecord, ClusterRecord, NodeRecord, RetiredHostKeys, SectorRecord, index, placement,
    profile,
};
use crate::features::grants;
use crate::types::{AgentId, NodeId};
use crate::working::{ExecError, WorkingState};

/// Removes a node with its agents, placement and index entries. The account may register a new
/// node.
pub(crate) fn remove(working: &mut WorkingState<'_>, id: NodeId) -> Result<(), ExecError> {
    let node: NodeRecord = working.must_read(&NodeRecord::key(id))?;
    let clusters = placement::clusters_of(working, &node)?;
    let away = |count: u32| if node.service.is_away() { count } else { 0 };

    for (&cluster, &count) in &clusters {
        let mut record: ClusterRecord = working.must_read(&ClusterRecord::key(cluster))?;
        record.agents.retain(|agent| !node.hosts(*agent));
        record.away = record.away.saturating_sub(away(count));
        working.write(ClusterRecord::key(cluster), &record);
    }

    let agents: Vec<AgentId> = node.agents.iter().flat_map(|range| range.iter()).collect();
    if let Some(sector) = node.sector {
        let count = u32::try_from(agents.len()).unwrap_or(u32::MAX);
        let mut record: SectorRecord = working.must_read(&SectorRecord::key(sector))?;
        record.nodes.retain(|other| *other != id);
        record.agents = record.agents.saturating_sub(count);
        record.away = record.away.saturating_sub(away(count));
        // An offline node released its cluster capacity when it went offline.
        if !node.service.is_away()
            && let Some(first) = clusters.keys().next()
        {
            record.first_open = record.first_open.min(first.index);
        }
        working.write(SectorRecord::key(sector), &record);
    }

    for agent in agents {
        working.remove(AgentRecord::key(agent));
    }

    grants::close(working, &node.account)?;
    working.remove(index::node_of_transport(&node.transport_key));
    working.remove(index::node_of_account(&node.account));
    profile::take_profile(working, id)?;
    let node_keys = [
        index::join_time(id),
        index::hardware(id),
        index::zone(id),
        index::demotion(id),
        RetiredHostKeys::key(id),
    ];
    for key in node_keys.into_iter().chain(node.possible_volunteer_keys()) {
        if working.get(&key)?.is_some() {
            working.remove(key);
        }
    }
    working.remove(NodeRecord::key(id));
    Ok(())
}
