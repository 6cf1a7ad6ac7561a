//! Topology deltas: the node, agent, sector and cluster records that a block changed. They let an
//! in-memory cache avoid a full reload after every registration.

use super::{AgentRecord, ClusterRecord, NodeRecord, SectorRecord};
use crate::state::{ChangeSet, StateError, decode_record, keyspace};
use crate::types::{AgentId, NodeId};

/// The topology records written by a change set. Each list is ordered by id.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopologyChanges {
    /// Nodes, new or changed.
    pub nodes: Vec<NodeRecord>,
    /// Agents, new or changed.
    pub agents: Vec<AgentRecord>,
    /// Sectors, new or changed.
    pub sectors: Vec<SectorRecord>,
    /// Clusters, new or changed.
    pub clusters: Vec<ClusterRecord>,
    /// Deregistered nodes. Sectors and clusters are never removed.
    pub removed_nodes: Vec<NodeId>,
    /// The agents of those nodes.
    pub removed_agents: Vec<AgentId>,
}

impl TopologyChanges {
    /// Returns whether the topology is unchanged.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Extracts the topology records from `changes`.
    ///
    /// # Errors
    /// Returns [`StateError::Corrupt`] if a record does not decode as the type that its key
    /// implies.
    pub fn of(changes: &ChangeSet) -> Result<Self, StateError> {
        let mut topology = Self::default();
        let prefix = [keyspace::TOPOLOGY];
        for (key, value) in changes
            .range(prefix.to_vec()..)
            .take_while(|(key, _)| key.starts_with(&prefix))
        {
            topology.note(key, value.as_deref())?;
        }
        Ok(topology)
    }

    fn note(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), StateError> {
        let kinds = [
            NodeRecord::PREFIX,
            AgentRecord::PREFIX,
            SectorRecord::PREFIX,
            ClusterRecord::PREFIX,
        ];
        let Some(kind) = kinds.into_iter().find(|kind| key.starts_with(kind)) else {
            return Ok(());
        };

        let Some(bytes) = value else {
            // The key of a node or an agent ends with its id.
            let id = key.last_chunk().copied().map(u64::from_be_bytes);
            match kind {
                NodeRecord::PREFIX => self.removed_nodes.extend(id.map(NodeId)),
                AgentRecord::PREFIX => self.removed_agents.extend(id.map(AgentId)),
                _ => {}
            }
            return Ok(());
        };

        match kind {
            NodeRecord::PREFIX => self.nodes.push(decode_record(key, bytes)?),
            AgentRecord::PREFIX => self.agents.push(decode_record(key, bytes)?),
            SectorRecord::PREFIX => self.sectors.push(decode_record(key, bytes)?),
            _ => self.clusters.push(decode_record(key, bytes)?),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::encode;
    use crate::features::topology::index;
    use crate::types::{ClusterId, SectorId};

    fn sector(id: u32) -> SectorRecord {
        let nodes = vec![NodeId(1)];
        SectorRecord {
            id: SectorId(id),
            agents: 3,
            away: 0,
            clusters: 1,
            first_open: 0,
            nodes,
            voters: vec![NodeId(1)],
            replaced: 0,
            generation: 0,
        }
    }

    #[test]
    fn extracts_topology_records_and_detects_removals() {
        let cluster = ClusterRecord {
            id: ClusterId {
                sector: SectorId(2),
                index: 1,
            },
            agents: Vec::new(),
            away: 0,
        };
        let mut changes = ChangeSet::from([
            (SectorRecord::key(SectorId(2)), Some(encode(&sector(2)))),
            (SectorRecord::key(SectorId(1)), Some(encode(&sector(1)))),
            (ClusterRecord::key(cluster.id), Some(encode(&cluster))),
            (index::node_of_transport(&[7; 32]), Some(vec![1])),
            (b"aa".to_vec(), Some(vec![2])),
            (b"zz".to_vec(), None),
        ]);
        let found = TopologyChanges::of(&changes).unwrap();
        let expected = TopologyChanges {
            sectors: vec![sector(1), sector(2)],
            clusters: vec![cluster],
            ..Default::default()
        };
        assert_eq!(found, expected);
        changes.insert(NodeRecord::key(NodeId(4)), None);
        changes.insert(AgentRecord::key(AgentId(300)), None);
        let found = TopologyChanges::of(&changes).unwrap();
        assert_eq!(
            (found.removed_nodes, found.removed_agents),
            (vec![NodeId(4)], vec![AgentId(300)])
        );
        changes.insert(NodeRecord::key(NodeId(4)), Some(vec![1, 2]));
        assert!(TopologyChanges::of(&changes).is_err());
        assert!(TopologyChanges::of(&ChangeSet::new()).unwrap().is_empty());
    }
}
