//! Selection and replacement of sector voters.

use super::{NodeRecord, SectorRecord};
use crate::finality::ValidatorSet;
use crate::parameters::Parameter;
use crate::state::{StateError, decode_record};
use crate::types::{NodeId, SectorId};
use crate::working::{ExecError, WorkingState};

/// Number of voters in a sector's Raft group, if the mesh has enough nodes.
pub const SECTOR_VOTERS: usize = 3;
/// Maximum number of nodes to scan for voter candidates. Far above the expected size of a mesh.
const MAX_NODES: usize = 100_000;

/// Selects the voters of a new sector. `own` is the sector's first node and wins ties. The caller writes that node's
/// record. In a private mesh, the voters are the validators.
pub(super) fn name(working: &mut WorkingState<'_>, own: &mut NodeRecord) -> Result<Vec<NodeId>, ExecError> {
    let mut all = Vec::new();
    if working.kind().is_private() {
        for seat in &working.chain.validators.0 {
            all.push(working.must_read(&NodeRecord::key(seat.node))?);
        }
    } else {
        all = candidates(working, Some(own.id))?;
        all.extend(own.service.is_reachable.then(|| own.clone()));
        rank(working, &mut all, own.id);
    }
    let mut voters = Vec::new();
    for mut node in all.into_iter().take(SECTOR_VOTERS) {
        voters.push(node.id);
        node.voter_seats = node.voter_seats.saturating_add(1);
        if node.id == own.id {
            own.voter_seats = node.voter_seats;
        } else {
            working.write(NodeRecord::key(node.id), &node);
        }
    }
    Ok(voters)
}

/// Makes `validators` the voters of every sector of a private mesh, and starts the next generation of each sector's Raft
/// group. Does nothing on a public network.
pub(crate) fn follow_validators(working: &mut WorkingState<'_>, validators: &ValidatorSet) -> Result<(), StateError> {
    if !working.kind().is_private() {
        return Ok(());
    }
    let sectors = working.globals().counters.next_sector.0;
    for key in (0..sectors).map(SectorId).map(SectorRecord::key) {
        let mut sector: SectorRecord = working.must_read(&key)?;
        sector.voters = validators.0.iter().map(|seat| seat.node).collect();
        sector.generation = sector.generation.saturating_add(1);
        working.write(key, &sector);
    }
    for (key, value) in working.scan(NodeRecord::PREFIX, MAX_NODES)? {
        let node: NodeRecord = decode_record(&key, &value)?;
        let voter_seats = validators.get(node.id).map_or(0, |_| sectors);
        if node.voter_seats != voter_seats {
            working.write(key, &NodeRecord { voter_seats, ..node });
        }
    }
    Ok(())
}

/// Replaces an offline voter in all its sectors. The node stays a voter in sectors for which no replacement is
/// available.
pub(super) fn replace(working: &mut WorkingState<'_>, gone: NodeId) -> Result<(), ExecError> {
    let sectors = working.globals().counters.next_sector;
    (0..sectors.0).try_for_each(|id| replace_in(working, SectorId(id), gone))
}

/// Replaces an offline voter in one sector.
pub(super) fn replace_in(working: &mut WorkingState<'_>, id: SectorId, gone: NodeId) -> Result<(), ExecError> {
    let mut sector: SectorRecord = working.must_read(&SectorRecord::key(id))?;
    if !sector.voters.contains(&gone) {
        return Ok(());
    }
    let mut others = candidates(working, None)?;
    others.retain(|node| !node.service.is_away() && !sector.voters.contains(&node.id));
    rank(working, &mut others, gone);
    let Some(mut next) = others.into_iter().next() else { return Ok(()) };
    next.voter_seats = next.voter_seats.saturating_add(1);
    working.write(NodeRecord::key(next.id), &next);
    let mut left: NodeRecord = working.must_read(&NodeRecord::key(gone))?;
    left.voter_seats = left.voter_seats.saturating_sub(1);
    working.write(NodeRecord::key(gone), &left);
    sector.voters.retain(|voter| *voter != gone);
    sector.voters.push(next.id);
    sector.replaced = sector.replaced.saturating_add(1);
    working.write(SectorRecord::key(id), &sector);
    Ok(())
}

/// Returns the sector's voters that have no agents. They send no heartbeats, so only the other voters notice when they
/// fail.
pub(super) fn agentless(working: &WorkingState<'_>, sector: &SectorRecord) -> Result<Vec<NodeId>, ExecError> {
    let mut found = Vec::new();
    for voter in &sector.voters {
        let node: Option<NodeRecord> = working.read(&NodeRecord::key(*voter))?;
        found.extend(node.filter(|node| node.sector.is_none()).map(|node| node.id));
    }
    Ok(found)
}

/// Sorts voter candidates, best first. Prefers, in order: online nodes, proven nodes, the node `first`, nodes that vote
/// in fewer sectors, and lower ids. Preferring proven nodes keeps new Sybil nodes from forming a majority.
fn rank(working: &WorkingState<'_>, nodes: &mut [NodeRecord], first: NodeId) {
    let must_serve = working.parameter(Parameter::NewHostAgents) > 0;
    let is_idle = |node: &NodeRecord| must_serve && !node.service.is_proven();
    nodes.sort_by_key(|node| (node.service.is_away(), is_idle(node), node.id != first, node.voter_seats, node.id));
}

fn candidates(working: &WorkingState<'_>, but: Option<NodeId>) -> Result<Vec<NodeRecord>, ExecError> {
    let mut nodes: Vec<NodeRecord> = Vec::new();
    for (key, value) in working.scan(NodeRecord::PREFIX, MAX_NODES)? {
        nodes.push(decode_record(&key, &value)?);
    }
    nodes.retain(|node| node.service.is_reachable && Some(node.id) != but);
    Ok(nodes)
}
