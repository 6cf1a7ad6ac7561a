//! Finds the weights of past votes in the stored blocks.
//!
//! The state keeps each voter's choice and the final tally, but no voter's weight. The outcome of a
//! vote's transaction has it, so this searches the voters' histories during the voting period.

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_consensus::storage::StoreError;
use mesh30k_ledger::features::governance::Proposal;
use mesh30k_ledger::movement::Step;
use mesh30k_ledger::operation::Effect;
use mesh30k_ledger::outcome::Outcome;
use mesh30k_ledger::types::{AccountId, Height, TimeMs};

use super::LedgerStore;
use super::index::ACCOUNT_PREFIX;

/// Maximum number of a voter's transactions that are searched, from the end of voting backwards.
const TRANSACTIONS_PER_VOTER: usize = 1_024;
/// Maximum number of index entries and transactions that one search reads.
const RECORDS_MAX: usize = 250_000;
/// The cost of reading a block without its transactions, in records.
const RECORDS_PER_BLOCK: usize = 16;

impl LedgerStore {
    /// Returns each voter's own power at the time of its last vote on `proposal`. `tip` is the last
    /// final block. Omits a voter whose block is pruned, or is beyond the limits of the search.
    ///
    /// # Errors
    /// Fails if a block cannot be read.
    pub fn vote_weights(
        &self,
        proposal: &Proposal,
        voters: &[AccountId],
        tip: Height,
    ) -> Result<BTreeMap<AccountId, u64>, StoreError> {
        let end = self.first_block_after(proposal.voting_ends, proposal.snapshot, tip)?;
        let mut records = 0_usize;
        // Each block is read once, for all the votes in it.
        let mut searched = BTreeSet::new();
        let mut found = BTreeMap::new();
        let mut weights = BTreeMap::new();

        for voter in voters {
            let newest = (end, Step::END);
            let places = self.places(ACCOUNT_PREFIX, voter, newest, TRANSACTIONS_PER_VOTER)?;
            records = records.saturating_add(places.len());

            for (height, _) in places {
                if records > RECORDS_MAX {
                    return Ok(weights);
                }
                if height <= proposal.snapshot {
                    break;
                }

                if searched.insert(height) {
                    let executed = self.executed_in(height)?;
                    records = records
                        .saturating_add(executed.len())
                        .saturating_add(RECORDS_PER_BLOCK);
                    for (signed, outcome) in executed {
                        if let Outcome::Executed {
                            effect: Effect::Voted(voted),
                            ..
                        } = outcome
                            && voted.proposal == proposal.id
                        {
                            found.insert((signed.tx.account, height), voted.weight.0);
                        }
                    }
                }

                if let Some(weight) = found.get(&(*voter, height)) {
                    weights.insert(*voter, *weight);
                    break;
                }
            }
        }
        Ok(weights)
    }

    /// Finds the first stored block after `time` by binary search, or else returns `high`.
    fn first_block_after(
        &self,
        time: TimeMs,
        mut low: Height,
        mut high: Height,
    ) -> Result<Height, StoreError> {
        while low < high {
            let middle = Height(u64::midpoint(low.0, high.0));
            match self.block(middle)? {
                Some(stored) if stored.block.header.time > time => high = middle,
                _ => low = middle.next(),
            }
        }
        Ok(high)
    }
}
