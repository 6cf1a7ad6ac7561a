//! Host liveness, decided daily by a majority of the sector's voters.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};

use super::{NodeRecord, placement, voters};
use crate::features::grants;
use crate::parameters::Parameter;
use crate::types::{NodeId, PERIOD_MS, SectorId, period_of};
use crate::working::{ExecError, WorkingState};

/// Number of days that a host must be online to count as proven. A proven host is exempt from the
/// agent limit for new hosts. With an attested region, it is also preferred as a sector voter.
pub const PROVEN_DAYS: u32 = 3;

/// Number of days online at which a host has its full voting bonus.
pub const REPUTATION_DAYS: u32 = 100;

/// A host's liveness and reachability, as reported by its sector's voters and its sponsoring
/// validator.
#[derive(
    Debug,
    Clone,
    Copy,
    Default,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
)]
pub struct Service {
    /// Number of days online, capped at [`REPUTATION_DAYS`].
    pub days: u32,
    /// The last day on which the host was online or submitted a registration, in days since 1970.
    pub seen: u64,
    /// The day on which the host went offline, or `None` if it is online. An offline host loses its
    /// cluster capacity to other nodes and may be replaced as a voter.
    pub away_since: Option<u64>,
    /// Whether a validator has dialled the node's addresses. Only reachable nodes become cluster
    /// leads, voters or validators. In a private mesh, every node with addresses counts as
    /// reachable.
    pub is_reachable: bool,
    /// Whether the node volunteers as a hub. Only volunteers and validators become voters.
    pub is_volunteer: bool,
}

impl Service {
    /// Returns the record for a genesis node. Genesis nodes start as proven and reachable.
    pub(crate) const fn vouched(period: u64, is_volunteer: bool) -> Self {
        Self {
            days: PROVEN_DAYS,
            seen: period,
            away_since: None,
            is_reachable: true,
            is_volunteer,
        }
    }

    /// Returns whether the host is offline. Offline hosts are ignored for placement and voting.
    pub const fn is_away(&self) -> bool {
        self.away_since.is_some()
    }

    /// Returns whether the host was seen on day `period` or later. A recorded day after `today`
    /// came from a wrong clock, and is ignored.
    const fn has_seen(&self, period: u64, today: u64) -> bool {
        period <= self.seen && self.seen <= today
    }

    /// Returns whether the host has been online for [`PROVEN_DAYS`] days.
    pub const fn is_proven(&self) -> bool {
        self.days >= PROVEN_DAYS
    }
}

/// The result of recording a host's liveness.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LivenessResult {
    Stays,
    /// The host has been offline long enough to be deregistered.
    Gone,
}

/// Records whether a host was online or offline on a day.
pub(super) fn note(
    working: &mut WorkingState<'_>,
    id: NodeId,
    period: u64,
    is_away: bool,
) -> Result<LivenessResult, ExecError> {
    let mut node: NodeRecord = working.must_read(&NodeRecord::key(id))?;
    if node.service.has_seen(period, period_of(working.now)) {
        // The report is for an earlier day, or for the day on which the host joined.
        return Ok(LivenessResult::Stays);
    }

    if !is_away {
        node.service.days = node.service.days.saturating_add(1).min(REPUTATION_DAYS);
        grants::refill(working, &node.account)?;
        mark_online(working, &mut node, period)?;
        working.write_node(&node)?;
        return Ok(LivenessResult::Stays);
    }

    let since = match node.service.away_since {
        Some(since) => since,
        None => {
            node.service.away_since = Some(period);
            placement::count_away(working, &node)?;
            working.write_node(&node)?;
            period
        }
    };
    if node.voter_seats > 0 {
        voters::replace(working, id)?;
    }

    let away_ms = period.saturating_sub(since).saturating_mul(PERIOD_MS);
    let is_gone =
        away_ms >= working.parameter(Parameter::DeregisterAfterMs) && !is_validator(working, id);
    Ok(if is_gone {
        LivenessResult::Gone
    } else {
        LivenessResult::Stays
    })
}

/// Records that a voter without agents was offline, and replaces it in the reporting sector only.
/// The node cannot become a voter again until it resubmits its addresses.
pub(super) fn note_voter_away(
    working: &mut WorkingState<'_>,
    id: NodeId,
    sector: SectorId,
    period: u64,
) -> Result<(), ExecError> {
    let mut node: NodeRecord = working.must_read(&NodeRecord::key(id))?;
    if node.service.has_seen(period, period_of(working.now)) {
        return Ok(());
    }
    node.service.away_since.get_or_insert(period);
    working.write_node(&node)?;
    voters::replace_in(working, sector, id)
}

/// Marks a host as online on a day, so that its agents count against cluster capacity again. The
/// caller writes the record.
pub(super) fn mark_online(
    working: &mut WorkingState<'_>,
    node: &mut NodeRecord,
    period: u64,
) -> Result<(), ExecError> {
    if !node.service.has_seen(period, period_of(working.now)) {
        node.service.seen = period;
    }
    if node.service.away_since.take().is_some() {
        placement::count_away(working, node)?;
    }
    Ok(())
}

/// Returns whether the node is in the current or the next validator set. Validators stay registered
/// until a vote removes them.
fn is_validator(working: &WorkingState<'_>, id: NodeId) -> bool {
    let chain = &working.chain;
    chain.validators.get(id).is_some()
        || chain
            .next_validators
            .as_ref()
            .is_some_and(|next| next.get(id).is_some())
}
