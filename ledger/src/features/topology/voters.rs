//! Selection and replacement of sector voters. On a public network they are volunteers, and
//! validators fill the other seats.

use std::collections::BTreeSet;

use super::{NodeRecord, SectorAttestationRecord, SectorRecord};
use crate::finality::ValidatorSet;
use crate::parameters::Parameter;
use crate::rejection::{Field, within};
use crate::state::{StateError, decode_record};
use crate::types::{NodeId, SectorId, period_of};
use crate::working::{ExecError, WorkingState};

/// Number of voters in a sector's Raft group, if the mesh has enough nodes.
pub const SECTOR_VOTERS: usize = 3;
/// Maximum number of sectors in which a volunteer votes. Validators have no limit.
pub const MAX_HUB_SEATS: u32 = 4;
/// Maximum number of nodes to scan in a private mesh. Far above its expected size.
const MAX_NODES: usize = 100_000;

/// A node's rank as a candidate for a seat, best first. Only attested accounts outrank validators,
/// because Sybil nodes can serve for a few days at almost no cost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Tier {
    ProvenVolunteer,
    Validator,
    /// A demoted validator or proven volunteer. It outranks new volunteers, because a malicious
    /// coordinator can get an honest voter demoted.
    Demoted,
    NewVolunteer,
    DemotedNewVolunteer,
    Unwilling,
}

impl Tier {
    fn of(
        working: &WorkingState<'_>,
        node: &NodeRecord,
        is_willing: bool,
    ) -> Result<Self, StateError> {
        let is_proven = working.parameter(Parameter::NewHostAgents) == 0
            || node.is_proven_hub(working.attested_region(&node.account)?.is_some());
        let is_demoted = working.is_demoted(node.id)?;
        let trusted = |tier| if is_demoted { Self::Demoted } else { tier };

        Ok(
            match (is_willing, working.chain.validators.get(node.id).is_some()) {
                (true, _) if is_proven => trusted(Self::ProvenVolunteer),
                (_, true) => trusted(Self::Validator),
                (true, false) if is_demoted => Self::DemotedNewVolunteer,
                (true, false) => Self::NewVolunteer,
                (false, false) => Self::Unwilling,
            },
        )
    }

    fn of_candidate(working: &WorkingState<'_>, node: &NodeRecord) -> Result<Self, StateError> {
        Self::of(working, node, node.can_take_seat())
    }

    fn of_voter(working: &WorkingState<'_>, node: &NodeRecord) -> Result<Self, StateError> {
        let is_willing = node.service.is_volunteer
            && node.service.is_reachable
            && node.voter_seats <= MAX_HUB_SEATS;
        Self::of(working, node, is_willing)
    }
}

/// Selects the voters of a new sector. `own` is the sector's first node and wins ties. The caller
/// writes that node's record. In a private mesh, the voters are the validators.
pub(super) fn name(
    working: &mut WorkingState<'_>,
    own: &mut NodeRecord,
) -> Result<Vec<NodeId>, ExecError> {
    let mut all = Vec::new();
    if working.kind().is_membership_closed() {
        for seat in &working.chain.validators.0 {
            all.push(working.must_read(&NodeRecord::key(seat.node))?);
        }
    } else {
        all = candidates(working, &[own.id], Some(own))?;
    }

    let mut voters = Vec::new();
    for mut node in all.into_iter().take(SECTOR_VOTERS) {
        voters.push(node.id);
        node.voter_seats = node.voter_seats.saturating_add(1);
        if node.id == own.id {
            own.voter_seats = node.voter_seats;
        } else {
            working.write_node(&node)?;
        }
    }
    Ok(voters)
}

/// Makes `validators` the voters of every sector of a private mesh, and starts the next generation
/// of each sector's Raft group. Does nothing on a public network.
pub(crate) fn follow_validators(
    working: &mut WorkingState<'_>,
    validators: &ValidatorSet,
) -> Result<(), StateError> {
    if !working.kind().is_membership_closed() {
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
        let voter_seats = if validators.get(node.id).is_some() {
            sectors
        } else {
            0
        };
        if node.voter_seats != voter_seats {
            working.write(
                key,
                &NodeRecord {
                    voter_seats,
                    ..node
                },
            );
        }
    }
    Ok(())
}

/// Replaces an offline voter in all its sectors. The node stays a voter in sectors for which no
/// replacement is available.
pub(super) fn replace(working: &mut WorkingState<'_>, gone: NodeId) -> Result<(), ExecError> {
    let sectors = working.globals().counters.next_sector;
    for id in 0..sectors.0 {
        replace_in(working, SectorId(id), gone)?;
    }
    Ok(())
}

/// Replaces an offline or demoted voter in one sector, if a candidate is available.
pub(super) fn replace_in(
    working: &mut WorkingState<'_>,
    id: SectorId,
    gone: NodeId,
) -> Result<(), ExecError> {
    let sector: SectorRecord = working.must_read(&SectorRecord::key(id))?;
    if sector.voters.contains(&gone)
        && let Some(next) = successor(working, &sector)?
    {
        swap(working, sector, gone, next)?;
    }
    Ok(())
}

/// Replaces the lowest-ranked voter with a better candidate, if there is one. Hubs that have
/// withdrawn or are unreachable are replaced first, and then validators. A sector with two voters
/// gets a third instead.
///
/// Call it only when all voters are known to be online, because the Raft group needs a quorum while
/// the new voter catches up.
pub(super) fn hand_over(
    working: &mut WorkingState<'_>,
    sector: SectorRecord,
) -> Result<(), ExecError> {
    if sector.voters.len() == 1 {
        return restart_with_all_seats(working, sector);
    }

    let Some(next) = successor(working, &sector)? else {
        return Ok(());
    };
    if sector.voters.len() < SECTOR_VOTERS {
        return add(working, sector, next);
    }

    let mut weakest = None;
    for voter in &sector.voters {
        let Some(node) = working.read::<NodeRecord>(&NodeRecord::key(*voter))? else {
            continue;
        };
        weakest = weakest.max(Some((
            Tier::of_voter(working, &node)?,
            node.voter_seats,
            node.id,
        )));
    }

    let claim = Tier::of_candidate(working, &next)?;
    if let Some((tier, _, gone)) = weakest
        && claim < tier
        && (tier == Tier::Unwilling || claim == Tier::ProvenVolunteer)
    {
        swap(working, sector, gone, next)?;
    }
    Ok(())
}

/// Fills the free seats of all sectors after the validators have changed. A sector then tolerates a
/// crash as soon as the chain does. The voters of a private mesh already are its validators.
pub(crate) fn fill_free_seats(working: &mut WorkingState<'_>) -> Result<(), ExecError> {
    if working.kind().is_membership_closed() {
        return Ok(());
    }
    let sectors = working.globals().counters.next_sector;
    for id in 0..sectors.0 {
        let sector = working.must_read(&SectorRecord::key(SectorId(id)))?;
        restart_with_all_seats(working, sector)?;
    }
    Ok(())
}

/// Fills all free seats of a sector, and starts the next generation of its Raft group. Unlike
/// [`add`], this needs no quorum of the running group. The new voters can form a majority, so they
/// must be validators or proven volunteers, and must not be demoted.
fn restart_with_all_seats(
    working: &mut WorkingState<'_>,
    sector: SectorRecord,
) -> Result<(), ExecError> {
    // The candidates are sorted, so it is enough to check the last one that would get a seat.
    let Some(last_place) = (SECTOR_VOTERS - 1).checked_sub(sector.voters.len()) else {
        return Ok(());
    };
    let Some(last) = candidates(working, &sector.voters, None)?
        .into_iter()
        .nth(last_place)
    else {
        return Ok(());
    };
    if last.service.is_away() || Tier::of_candidate(working, &last)? > Tier::Validator {
        return Ok(());
    }
    reseat(working, sector, &[], &BTreeSet::new())
}

/// Replaces the `lost` voters of a sector that has no quorum, and starts the next generation of its
/// Raft group.
///
/// The `reporters` go first, because they are known to be online. A volunteer may have failed in
/// the same outage. A lost hub counts as unreachable until a validator has dialled it again. A lost
/// validator keeps its addresses, because the other validators need them.
pub(super) fn reseat(
    working: &mut WorkingState<'_>,
    mut sector: SectorRecord,
    lost: &[NodeId],
    reporters: &BTreeSet<NodeId>,
) -> Result<(), ExecError> {
    let mut others = candidates(working, &sector.voters, None)?;
    others.sort_by_key(|node| !reporters.contains(&node.id));

    sector.voters.retain(|voter| !lost.contains(voter));
    for mut next in others
        .into_iter()
        .take(SECTOR_VOTERS.saturating_sub(sector.voters.len()))
    {
        next.voter_seats = next.voter_seats.saturating_add(1);
        working.write_node(&next)?;
        sector.voters.push(next.id);
    }
    within(
        Field::Voters,
        sector.voters.len() as u64,
        1,
        SECTOR_VOTERS as u64,
    )?;

    for id in lost {
        drop_open_attestations(working, sector.id, *id)?;
        let Some(mut node) = working.read::<NodeRecord>(&NodeRecord::key(*id))? else {
            continue;
        };
        node.voter_seats = node.voter_seats.saturating_sub(1);
        node.service.is_reachable &= working.chain.validators.get(*id).is_some();
        working.write_node(&node)?;
    }

    sector.generation = sector.generation.saturating_add(1);
    sector.replaced = 0;
    working.write(SectorRecord::key(sector.id), &sector);
    Ok(())
}

/// Returns the sector's voters that have no agents. They send no heartbeats, so only the other
/// voters notice when they fail.
pub(super) fn agentless(
    working: &WorkingState<'_>,
    sector: &SectorRecord,
) -> Result<Vec<NodeId>, ExecError> {
    let mut agentless = Vec::new();
    for voter in &sector.voters {
        let node: Option<NodeRecord> = working.read(&NodeRecord::key(*voter))?;
        agentless.extend(
            node.filter(|node| node.sector.is_none())
                .map(|node| node.id),
        );
    }
    Ok(agentless)
}

/// Returns the best online candidate for a seat in `sector`.
fn successor(
    working: &WorkingState<'_>,
    sector: &SectorRecord,
) -> Result<Option<NodeRecord>, ExecError> {
    Ok(candidates(working, &sector.voters, None)?
        .into_iter()
        .find(|node| !node.service.is_away()))
}

fn swap(
    working: &mut WorkingState<'_>,
    mut sector: SectorRecord,
    gone: NodeId,
    next: NodeRecord,
) -> Result<(), ExecError> {
    // A voter that had no successor may have been deregistered since.
    if let Some(mut left) = working.read::<NodeRecord>(&NodeRecord::key(gone))? {
        left.voter_seats = left.voter_seats.saturating_sub(1);
        working.write_node(&left)?;
    }
    drop_open_attestations(working, sector.id, gone)?;
    sector.voters.retain(|voter| *voter != gone);
    add(working, sector, next)
}

/// Adds a voter to the sector's running Raft group.
fn add(
    working: &mut WorkingState<'_>,
    mut sector: SectorRecord,
    mut next: NodeRecord,
) -> Result<(), ExecError> {
    next.voter_seats = next.voter_seats.saturating_add(1);
    working.write_node(&next)?;
    sector.voters.push(next.id);
    sector.replaced = sector.replaced.saturating_add(1);
    working.write(SectorRecord::key(sector.id), &sector);
    Ok(())
}

/// Drops the attestation records that can still become final and hold a report of the voter that
/// leaves. Otherwise its seat would count twice when its successor attests. The other voters then
/// attest again.
fn drop_open_attestations(
    working: &mut WorkingState<'_>,
    sector: SectorId,
    gone: NodeId,
) -> Result<(), StateError> {
    let today = period_of(working.now);
    for key in
        [today.saturating_sub(1), today].map(|period| SectorAttestationRecord::key(period, sector))
    {
        let record: Option<SectorAttestationRecord> = working.read(&key)?;
        if record
            .is_some_and(|record| record.anchored.is_none() && record.reports.contains_key(&gone))
        {
            working.remove(key);
        }
    }
    Ok(())
}

/// Returns the reachable candidates for a seat, best first, from `own` and the stored nodes that
/// are not in `excluded`. Prefers, in order: online nodes, the better [`Tier`], `own`, nodes that
/// vote in fewer sectors, and lower ids.
///
/// With fewer validators than seats, new volunteers are left out. They would otherwise get the
/// other seats at once, and two Sybil nodes could outvote the only validator.
///
/// It reads only the validators and the first few entries of the index of volunteers.
fn candidates(
    working: &WorkingState<'_>,
    excluded: &[NodeId],
    own: Option<&NodeRecord>,
) -> Result<Vec<NodeRecord>, ExecError> {
    let volunteers =
        working.least_loaded_volunteers(SECTOR_VOTERS.saturating_add(excluded.len()))?;
    let ids: BTreeSet<NodeId> = working
        .chain
        .validators
        .0
        .iter()
        .map(|seat| seat.node)
        .chain(volunteers)
        .collect();

    let mut nodes: Vec<NodeRecord> = own.into_iter().cloned().collect();
    for id in ids.into_iter().filter(|id| !excluded.contains(id)) {
        nodes.extend(working.read::<NodeRecord>(&NodeRecord::key(id))?);
    }

    let mut ranked = Vec::new();
    let own_id = own.map(|own| own.id);
    for node in nodes {
        ranked.push((Tier::of_candidate(working, &node)?, node));
    }

    let weakest = if working.chain.validators.len() < SECTOR_VOTERS {
        Tier::Demoted
    } else {
        Tier::DemotedNewVolunteer
    };
    ranked.retain(|(tier, node)| node.service.is_reachable && *tier <= weakest);
    ranked.sort_by_key(|(tier, node)| {
        (
            node.service.is_away(),
            *tier,
            Some(node.id) != own_id,
            node.voter_seats,
            node.id,
        )
    });
    Ok(ranked.into_iter().map(|(_, node)| node).collect())
}
