//! Anchors: what a sector's registry and logs were in a period, as its voters say.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

use super::SectorRecord;
use crate::state::keyspace::key;
use crate::types::{Hash, NodeId, SectorId};

/// What is anchored of a sector.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct AnchorHeads {
    /// Root of its registry.
    pub registry_root: Hash,
    /// Head of its conflict log.
    pub conflicts_head: Hash,
}

/// The words of a sector's voters on one period.
#[derive(Debug, Clone, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct AnchorRecord {
    /// What each voter says; given once.
    pub words: BTreeMap<NodeId, AnchorHeads>,
    /// What more than half of the voters say; never changes again.
    pub anchored: Option<AnchorHeads>,
    /// Nodes of the sector that voters did not hear of, each with how many said so.
    pub away: BTreeMap<NodeId, u32>,
}

impl AnchorRecord {
    /// Begins the keys of all of them.
    pub(crate) const PREFIX: &'static [u8] = b"ch";

    pub(crate) fn key(period: u64, sector: SectorId) -> Vec<u8> {
        key(Self::PREFIX, &[&period.to_be_bytes(), &sector.0.to_be_bytes()])
    }

    /// Takes in whom a voter did not hear of, after its word was. Gives the nodes on which more than half agree with this word for the first
    /// time, and whether they were away. `agentless`: voters that are nodes of no sector.
    pub(super) fn hear(
        &mut self,
        away: &BTreeSet<NodeId>,
        sector: &SectorRecord,
        agentless: &[NodeId],
    ) -> Vec<(NodeId, bool)> {
        let (words, voters) = (self.words.len() as u64, sector.voters.len() as u64);
        // Each word adds one: what it adds to is more than half for the first time when it was not before.
        let is_decided =
            |alike: u64| alike.saturating_mul(2) > voters && alike.saturating_sub(1).saturating_mul(2) <= voters;
        let mut decided = Vec::new();
        for node in sector.nodes.iter().chain(agentless) {
            let is_away = away.contains(node);
            if is_away {
                let count = self.away.entry(*node).or_default();
                *count = count.saturating_add(1);
            }
            let said_away = self.away.get(node).map_or(0, |count| u64::from(*count));
            if is_decided(if is_away { said_away } else { words.saturating_sub(said_away) }) {
                decided.push((*node, is_away));
            }
        }
        decided
    }
}
