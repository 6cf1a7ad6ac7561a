//! Sector attestations: voters commit their sector's registry and logs to the ledger.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use thiserror::Error;

use super::service::LivenessResult;
use super::{
    NodeRecord, SectorAttestationRecord, SectorDigests, SectorRecord, demotion, leave, service,
    voters,
};
use crate::rejection::{Done, Field, Rejection, within};
use crate::types::{NodeId, Scope, SectorId, period_of};
use crate::working::{Call, ExecError, WorkingState};

/// A voter's attestation of its sector's state for one period. Matching attestations from a
/// majority of the sector's voters make that state final. When all voters have attested, one seat
/// may pass to a volunteer. A voter that misses two consecutive final periods loses its seat.
#[derive(
    Debug,
    Clone,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct AttestSector {
    pub sector: SectorId,
    /// The current or previous period, in days of block time since 1970.
    pub period: u64,
    /// Digests of the sector's registry and logs.
    pub heads: SectorDigests,
    /// The nodes that this voter could not reach at the end of the period. The list may contain the
    /// sector's hosts and its voters without agents. A node is considered offline if a majority of
    /// voters list it. An offline node is ignored for placement and voting, and is eventually
    /// deregistered. A private mesh ignores the list.
    pub away: BTreeSet<NodeId>,
}

/// An attestation stops deregistering nodes once it has removed this many agents. The other nodes
/// are deferred to the next day. It equals the largest sector capacity, so that nodes can leave a
/// sector as fast as they join it.
const MAX_DEREGISTERED_AGENTS: u64 = 10_000;

/// A sector attestation was recorded.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    Error,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[error(
    "{reports} voters of sector {sector} agree on period {period}{}{}",
    if *anchored { ", which makes it final" } else { "" },
    if *left > 0 { format!("; {left} nodes deregistered after being offline too long") } else { String::new() }
)]
pub struct SectorAttested {
    pub sector: SectorId,
    pub period: u64,
    /// Number of voters with a matching attestation.
    pub reports: u64,
    /// Whether a majority of voters attested these digests, which makes them final for the period.
    pub anchored: bool,
    /// Number of nodes deregistered for being offline too long.
    pub left: u64,
}

impl AttestSector {
    pub(crate) fn apply(
        &self,
        working: &mut WorkingState<'_>,
        call: &Call,
    ) -> Result<SectorAttested, ExecError> {
        let now = period_of(working.now);
        within(Field::Period, self.period, now.saturating_sub(1), now)?;
        let unknown = Rejection::UnknownScope(Scope::Sector(self.sector));
        let sector: SectorRecord = working
            .read(&SectorRecord::key(self.sector))?
            .ok_or(unknown)?;
        let node = working.own_node(&call.account)?.id;
        if !sector.voters.contains(&node) {
            return Err(Rejection::NotVoter {
                node,
                sector: self.sector,
            }
            .into());
        }
        let agentless = voters::agentless(working, &sector)?;
        within(
            Field::AbsentNodes,
            self.away.len() as u64,
            0,
            sector.nodes.len().saturating_add(agentless.len()) as u64,
        )?;

        let key = SectorAttestationRecord::key(self.period, self.sector);
        let mut record: SectorAttestationRecord = working.read(&key)?.unwrap_or_default();
        // A voter may attest only once per period.
        if record.reports.contains_key(&node) {
            return Err(Rejection::AlreadyDone(Done::PeriodAttested).into());
        }
        record.reports.insert(node, self.heads);
        record.missing = record.missing_voters(&sector);

        // The heads are anchored once a majority of the voters has reported the same ones.
        let matching = record
            .reports
            .values()
            .filter(|heads| **heads == self.heads)
            .count();
        if record.anchored.is_none() && matching.saturating_mul(2) > sector.voters.len() {
            record.anchored = Some(self.heads);
        }

        let decided = record.count_offline(&self.away, &sector, &agentless);
        working.write(key, &record);

        let mut left = 0;
        // Members of a private mesh are often switched off. They keep their place until they are
        // removed.
        if !working.kind().is_membership_closed() {
            left = self.note_liveness(working, decided, &agentless)?;
            self.review_seats(working, &record)?;
        }

        let anchored = record.anchored == Some(self.heads);
        Ok(SectorAttested {
            sector: self.sector,
            period: self.period,
            reports: matching as u64,
            anchored,
            left,
        })
    }

    /// Changes at most one of the sector's seats, and only if enough of the remaining voters have
    /// attested, which shows that they are online.
    fn review_seats(
        &self,
        working: &mut WorkingState<'_>,
        record: &SectorAttestationRecord,
    ) -> Result<(), ExecError> {
        let sector: SectorRecord = working.must_read(&SectorRecord::key(self.sector))?;
        // A report of a former voter means that a seat has already changed in this period.
        if record
            .reports
            .keys()
            .any(|node| !sector.voters.contains(node))
        {
            return Ok(());
        }

        // Replace at most one voter, and only if the group keeps its quorum without it.
        let missing = record.missing_voters(&sector);
        for &voter in &sector.voters {
            let unavailable = sector
                .voters
                .iter()
                .filter(|node| **node == voter || missing.contains(node))
                .count();
            if unavailable < sector.fatal_losses()
                && demotion::has_missed_two_periods(working, self.sector, voter)?
            {
                working.demote(voter)?;
                return voters::replace_in(working, self.sector, voter);
            }
        }

        if missing.is_empty() {
            working.expire_demotions()?;
            voters::hand_over(working, sector)?;
        }
        Ok(())
    }

    /// Records the nodes whose liveness a majority has just decided. Returns the number of
    /// deregistered nodes.
    fn note_liveness(
        &self,
        working: &mut WorkingState<'_>,
        decided: Vec<(NodeId, bool)>,
        agentless: &[NodeId],
    ) -> Result<u64, ExecError> {
        let mut left = 0_u64;
        let mut removed_agents = 0_u64;
        for (node, is_away) in decided {
            if agentless.contains(&node) {
                if is_away {
                    service::note_voter_away(working, node, self.sector, self.period)?;
                }
                continue;
            }

            let noted = service::note(working, node, self.period, is_away)?;
            if noted == LivenessResult::Gone && removed_agents < MAX_DEREGISTERED_AGENTS {
                let record: NodeRecord = working.must_read(&NodeRecord::key(node))?;
                removed_agents = removed_agents.saturating_add(record.agent_count());
                leave::remove(working, node)?;
                left = left.saturating_add(1);
            }
        }
        Ok(left)
    }
}
