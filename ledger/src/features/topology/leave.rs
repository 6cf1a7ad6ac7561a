//! Deregistration of a host and its agents, when it has been offline too long or is removed from a private mesh.

use std::collections::BTreeMap;

use super::hardware::HardwareRecord;
use super::{AgentRecord, ClusterRecord, NodeRecord, RetiredHostKeys, SectorRecord, index, placement};
use crate::features::grants;
use crate::features::quota;
use crate::types::{AccountId, AgentId, Capabilities, NodeId};
use crate::working::{ExecError, WorkingState};

/// Removes a node with its agents, placement, index entries and quota. The account may register a new node.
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
        if let Some(first) = clusters.keys().next().filter(|_| !node.service.is_away()) {
            record.first_open = record.first_open.min(first.index);
        }
        working.write(SectorRecord::key(sector), &record);
    }
    remove_agents(working, &node.account, agents)?;
    grants::close(working, &node.account)?;
    working.remove(index::node_of_transport(&node.transport_key));
    working.remove(index::node_of_account(&node.account));
    for key in [HardwareRecord::key(id), RetiredHostKeys::key(id)] {
        if working.get(&key)?.is_some() {
            working.remove(key);
        }
    }
    working.remove(NodeRecord::key(id));
    Ok(())
}

/// Removes agents and revokes any unused quota that their host received for them.
fn remove_agents(working: &mut WorkingState<'_>, account: &AccountId, agents: Vec<AgentId>) -> Result<(), ExecError> {
    let mut able: BTreeMap<Capabilities, u64> = BTreeMap::new();
    for agent in agents {
        let record: AgentRecord = working.must_read(&AgentRecord::key(agent))?;
        for capability in record.capabilities.each() {
            let count = able.entry(capability).or_default();
            *count = count.saturating_add(1);
        }
        working.remove(AgentRecord::key(agent));
    }
    for (capability, agents) in able {
        quota::take_back(working, account, capability, agents)?;
    }
    Ok(())
}
