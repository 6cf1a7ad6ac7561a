//! Who votes in the groups of sectors.

use super::{NodeRecord, SectorRecord};
use crate::parameters::Parameter;
use crate::state::decode_record;
use crate::types::{NodeId, SectorId};
use crate::working::{Stop, Working};

/// Voters of a sector's group, where the mesh has as many nodes.
pub const SECTOR_VOTERS: usize = 3;
/// Nodes looked at when voters are borrowed; far above the nodes a mesh has.
const MAX_NODES: usize = 100_000;

/// The voters of a new sector. Its own node comes first among equals; the caller writes that one.
pub(super) fn name(working: &mut Working<'_>, own: &mut NodeRecord) -> Result<Vec<NodeId>, Stop> {
    let mut all = candidates(working, Some(own.id))?;
    all.extend(own.service.is_reachable.then(|| own.clone()));
    rank(working, &mut all, own.id);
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

/// Gives the seats of a node that is away to others that are there; where there is nobody, it keeps them.
pub(super) fn replace(working: &mut Working<'_>, gone: NodeId) -> Result<(), Stop> {
    let sectors = working.globals().counters.next_sector;
    (0..sectors.0).try_for_each(|id| replace_in(working, SectorId(id), gone))
}

/// The same for its seat in one sector.
pub(super) fn replace_in(working: &mut Working<'_>, id: SectorId, gone: NodeId) -> Result<(), Stop> {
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

/// The voters of a sector that send no heartbeats anywhere: only their fellows can miss them.
pub(super) fn agentless(working: &Working<'_>, sector: &SectorRecord) -> Result<Vec<NodeId>, Stop> {
    let mut found = Vec::new();
    for voter in &sector.voters {
        let node: Option<NodeRecord> = working.read(&NodeRecord::key(*voter))?;
        found.extend(node.filter(|node| node.sector.is_none()).map(|node| node.id));
    }
    Ok(found)
}

/// Those who are there come first, then those who have shown that they serve, so that idle nodes of one person never make a majority;
/// then `first`, then those with the fewest seats, the lowest number first.
fn rank(working: &Working<'_>, nodes: &mut [NodeRecord], first: NodeId) {
    let must_serve = working.parameter(Parameter::NewHostAgents) > 0;
    let is_idle = |node: &NodeRecord| must_serve && !node.service.is_proven();
    nodes.sort_by_key(|node| (node.service.is_away(), is_idle(node), node.id != first, node.voter_seats, node.id));
}

fn candidates(working: &Working<'_>, but: Option<NodeId>) -> Result<Vec<NodeRecord>, Stop> {
    let mut nodes: Vec<NodeRecord> = Vec::new();
    for (key, value) in working.scan(NodeRecord::PREFIX, MAX_NODES)? {
        nodes.push(decode_record(&key, &value)?);
    }
    nodes.retain(|node| node.service.is_reachable && Some(node.id) != but);
    Ok(nodes)
}
