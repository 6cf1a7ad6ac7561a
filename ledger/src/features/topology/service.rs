//! Whether hosts serve: what most voters of their sector say of them, day by day.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};

use super::{NodeRecord, placement, voters};
use crate::features::grants;
use crate::parameters::Parameter;
use crate::types::{NodeId, PERIOD_MS, SectorId};
use crate::working::{Stop, Working};

/// Days of service after which a host counts as proven: it may have any number of agents, and votes in sectors.
pub const PROVEN_DAYS: u32 = 3;

/// How a host serves, by the word of others: most voters of its sector, and the validator who sponsored it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct Service {
    /// Days on which it was there; counted up to [`PROVEN_DAYS`].
    pub days: u32,
    /// The last day on which it was there, or on which it registered something, counted from 1970.
    pub seen: u64,
    /// The first day on which it was away, if it has not been seen since: its places and votes are others' until it is back.
    pub away_since: Option<u64>,
    /// Whether a validator dialled it at its addresses. Only such nodes are made leads, voters or validators.
    pub is_reachable: bool,
}

impl Service {
    /// That of a node of the genesis, whose makers answer for it.
    pub(crate) const fn vouched(period: u64) -> Self {
        Self { days: PROVEN_DAYS, seen: period, away_since: None, is_reachable: true }
    }

    /// Whether it counts for places and votes.
    #[must_use]
    pub const fn is_away(&self) -> bool {
        self.away_since.is_some()
    }

    /// Whether others have seen it serve.
    #[must_use]
    pub const fn is_proven(&self) -> bool {
        self.days >= PROVEN_DAYS
    }
}

/// What came of a word on a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Noted {
    Stays,
    /// It has been away for so long that it is to leave.
    Gone,
}

/// Takes down that a host was there on a day, or away.
pub(super) fn note(working: &mut Working<'_>, id: NodeId, period: u64, is_away: bool) -> Result<Noted, Stop> {
    let mut node: NodeRecord = working.must_read(&NodeRecord::key(id))?;
    if period <= node.service.seen {
        // An older day, or that on which it came.
        return Ok(Noted::Stays);
    }
    if !is_away {
        node.service.days = node.service.days.saturating_add(1).min(PROVEN_DAYS);
        grants::refill(working, &node.account)?;
        came_back(working, &mut node, period)?;
        working.write(NodeRecord::key(id), &node);
        return Ok(Noted::Stays);
    }
    let since = match node.service.away_since {
        Some(since) => since,
        None => {
            node.service.away_since = Some(period);
            placement::count_away(working, &node)?;
            working.write(NodeRecord::key(id), &node);
            period
        }
    };
    if node.voter_seats > 0 {
        voters::replace(working, id)?;
    }
    let away_ms = period.saturating_sub(since).saturating_mul(PERIOD_MS);
    let is_gone = away_ms >= working.parameter(Parameter::GoneMs) && !is_validator(working, id);
    Ok(if is_gone { Noted::Gone } else { Noted::Stays })
}

/// A voter without agents was away. It loses its seat only in the sector that says so, and gets no other until it says that it is back.
pub(super) fn note_voter_away(
    working: &mut Working<'_>,
    id: NodeId,
    sector: SectorId,
    period: u64,
) -> Result<(), Stop> {
    let mut node: NodeRecord = working.must_read(&NodeRecord::key(id))?;
    if period <= node.service.seen {
        return Ok(());
    }
    node.service.away_since.get_or_insert(period);
    working.write(NodeRecord::key(id), &node);
    voters::replace_in(working, sector, id)
}

/// A host was there on a day, or signed something: its places are its own again. The caller writes the record.
pub(super) fn came_back(working: &mut Working<'_>, node: &mut NodeRecord, period: u64) -> Result<(), Stop> {
    node.service.seen = node.service.seen.max(period);
    if node.service.away_since.take().is_some() {
        placement::count_away(working, node)?;
    }
    Ok(())
}

/// Whoever has a seat among the validators stays until a vote takes it.
fn is_validator(working: &Working<'_>, id: NodeId) -> bool {
    let chain = &working.chain;
    chain.validators.get(id).is_some() || chain.next_validators.as_ref().is_some_and(|next| next.get(id).is_some())
}
