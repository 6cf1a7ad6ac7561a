//! Anchoring a sector's registry and logs.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

use super::service::Noted;
use super::{AnchorHeads, AnchorRecord, SectorRecord, leave, service, voters};
use crate::features::topology::index;
use crate::rejection::{Rejection, within};
use crate::types::{NodeId, Scope, SectorId, period_of};
use crate::working::{Call, Stop, Working};

/// A voter's word on its sector in a period. More than half of the sector's voters alike anchor it for good.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct Anchor {
    pub sector: SectorId,
    /// The running period or the one before, counted in days of block time from 1970.
    pub period: u64,
    /// What its registry and logs were.
    pub heads: AnchorHeads,
    /// Nodes of the sector, and its voters without agents, that the voter did not hear of at the end of the period. What most say decides
    /// who counts for places and votes, and who leaves the ledger.
    pub away: BTreeSet<NodeId>,
}

/// Nodes that leave the ledger with one word, at most; others wait for the next day.
const MAX_LEAVING: u64 = 8;

/// A sector's registry and logs were told.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    thiserror::Error,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[error(
    "{words} voters of sector {sector} say the same of period {period}{}{}",
    if *anchored { ", which anchors it" } else { "" },
    if *left > 0 { format!("; {left} nodes that were away for too long left the ledger") } else { String::new() }
)]
pub struct Anchored {
    pub sector: SectorId,
    pub period: u64,
    /// Voters who say the same.
    pub words: u64,
    /// Whether that is what is anchored.
    pub anchored: bool,
    /// Nodes that left the ledger, having been away for too long.
    pub left: u64,
}

impl Anchor {
    pub(crate) fn apply(&self, working: &mut Working<'_>, call: &Call<'_>) -> Result<Anchored, Stop> {
        let now = period_of(working.now);
        within("period", self.period, now.saturating_sub(1), now)?;
        let unknown = Rejection::UnknownScope(Scope::Sector(self.sector));
        let sector: SectorRecord = working.read(&SectorRecord::key(self.sector))?.ok_or(unknown)?;
        let node: NodeId =
            working.read(&index::node_of_account(&call.account))?.ok_or(Rejection::NodeMissing(call.account))?;
        if !sector.voters.contains(&node) {
            return Err(Rejection::NotVoter { node, sector: self.sector }.into());
        }
        let agentless = voters::agentless(working, &sector)?;
        within("nodes away", self.away.len() as u64, 0, sector.nodes.len().saturating_add(agentless.len()) as u64)?;
        let key = AnchorRecord::key(self.period, self.sector);
        let mut record: AnchorRecord = working.read(&key)?.unwrap_or_default();
        // Whoever says two things of one period is not believed twice.
        if record.words.contains_key(&node) {
            return Err(Rejection::AlreadyDone("this node anchored the period".into()).into());
        }
        record.words.insert(node, self.heads);
        let alike = record.words.values().filter(|heads| **heads == self.heads).count();
        if record.anchored.is_none() && alike.saturating_mul(2) > sector.voters.len() {
            record.anchored = Some(self.heads);
        }
        let decided = record.hear(&self.away, &sector, &agentless);
        working.write(key, &record);
        let mut left = 0_u64;
        for (node, is_away) in decided {
            if agentless.contains(&node) {
                if is_away {
                    service::note_voter_away(working, node, self.sector, self.period)?;
                }
                continue;
            }
            let noted = service::note(working, node, self.period, is_away)?;
            if noted == Noted::Gone && left < MAX_LEAVING {
                leave::remove(working, node)?;
                left = left.saturating_add(1);
            }
        }
        Ok(Anchored {
            left,
            sector: self.sector,
            period: self.period,
            words: alike as u64,
            anchored: record.anchored == Some(self.heads),
        })
    }
}
