//! Majority vote on the records that voters hand over from an earlier conflict log.
//!
//! Old findings cannot be checked again, because host keys rotate and the jobs are gone. Trusting a
//! majority of the voters is safe, because that majority could already elect any coordinator.

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_ledger::types::{Hash, NodeId};

use super::Case;
use super::log::HISTORY_MAX;

/// The records that each voter of a sector has sent to this coordinator.
#[derive(Debug, Default)]
pub struct HandoverTally(BTreeMap<NodeId, BTreeSet<Hash>>);

impl HandoverTally {
    /// Counts the `records` of voter `from`, and returns those that a majority of `voters` has
    /// sent.
    pub fn confirm(
        &mut self,
        voters: &[NodeId],
        from: NodeId,
        mut records: Vec<Case>,
    ) -> Vec<Case> {
        let sent = self.0.entry(from).or_default();
        // Voters repeat their unconfirmed records, so it is safe to forget them.
        if sent.len() > HISTORY_MAX {
            sent.clear();
        }
        sent.extend(records.iter().map(Case::content_hash));
        self.0.retain(|voter, _| voters.contains(voter));
        records.retain(|case| {
            let hash = case.content_hash();
            self.0.values().filter(|sent| sent.contains(&hash)).count() > voters.len().div_euclid(2)
        });
        records
    }
}
