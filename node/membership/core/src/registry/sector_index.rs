//! Index from agent to sector, so that a lookup does not have to search every sector.

use super::SectorView;
use mesh30k_ledger::types::{AgentId, SectorId};

/// Sorted `(agent, sector)` pairs.
#[derive(Clone, Debug, Default)]
pub(super) struct SectorIndex(Vec<(AgentId, SectorId)>);

impl SectorIndex {
    /// Returns a copy in which the agents of one sector are replaced by those of `view`.
    pub(super) fn with_sector(&self, view: &SectorView) -> Self {
        let others = self
            .0
            .iter()
            .filter(|(_, sector)| *sector != view.sector())
            .copied();
        let own = view
            .membership
            .agents()
            .iter()
            .map(|agent| (*agent, view.sector()));
        let mut places: Vec<_> = others.chain(own).collect();
        // The input consists of two sorted runs, so the sort only has to merge them.
        places.sort();
        Self(places)
    }

    /// Returns the sectors that contain `agent`. A moved agent is in two sectors until its old
    /// sector learns of the move.
    pub(super) fn of(&self, agent: AgentId) -> impl Iterator<Item = SectorId> {
        let start = self.0.partition_point(|(other, _)| *other < agent);
        let from_here = self.0.get(start..).unwrap_or_default();
        from_here
            .iter()
            .take_while(move |(other, _)| *other == agent)
            .map(|(_, sector)| *sector)
    }
}
