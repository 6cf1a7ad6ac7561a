//! Ranks the unsettled proposals by support, so that spam cannot hide a real proposal.
//!
//! The ledger does not limit the number of open proposals, and it counts votes only when voting
//! ends. A ranking therefore counts provisionally, with a fixed budget, on a blocking thread. All
//! requests share one ranking.
//!
//! Support is voting power, which additional accounts or proposals cannot increase: the turnout so
//! far, or the proposer's power divided by the number of its open proposals, whichever is larger.

#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use mesh30k_chain::LedgerReader;
use mesh30k_ledger::features::governance::{Proposal, ProposalStatus, Tally};
use mesh30k_ledger::query;
use mesh30k_ledger::state::{StateError, StateRead};
use mesh30k_ledger::types::{AccountId, Height, ProposalId, TimeMs};
use mesh30k_runtime::clock;
use mesh30k_tasks::gate;
use tokio::sync::Mutex;

use crate::http::problem::ApiError;
use crate::ledger::blocking;

/// Maximum number of proposals in a ranking. Newer ones enter it as older ones settle.
const RANKED_MAX: usize = 50_000;
/// Number of proposals read at a time. Block commits wait during a read.
const BATCH: usize = 200;
/// Number of vote and delegation records that the first count of every proposal may read.
const FIRST_COUNT_RECORDS: usize = 16;
/// Budgets of the recounts, in records. Each round repeats the counts that are still incomplete,
/// best supported first.
const RECOUNT_RECORDS: [usize; 3] = [256, 4_096, 32_768];
/// Total budget of one round of recounts, in records.
const ROUND_RECORDS: usize = 65_536;
/// A ranking is reused for one second per this many records that it may have read. This bounds the
/// share of time that the node spends on rankings. A smaller ranking is replaced after every block.
const RECORDS_PER_SECOND: usize = 20_000;

/// A source of consistent views of the ledger state. Consecutive views may belong to different
/// blocks.
pub(super) trait Views {
    fn view<T>(&self, read: impl FnOnce(&dyn StateRead) -> T) -> T;
}

impl Views for LedgerReader {
    fn view<T>(&self, read: impl FnOnce(&dyn StateRead) -> T) -> T {
        self.read(read)
    }
}

/// An unsettled proposal in a ranking.
pub(super) struct Entry {
    pub(super) id: ProposalId,
    pub(super) is_active: bool,
    pub(super) tally: Tally,
    pub(super) is_tally_complete: bool,
    proposer: Option<AccountId>,
    /// The support that the proposal has before any vote.
    backing: u64,
}

impl Entry {
    fn new(state: &dyn StateRead, proposal: &Proposal) -> Result<Self, StateError> {
        let is_active = proposal.status == ProposalStatus::Active;
        let (tally, is_tally_complete) = if is_active {
            query::tally(state, proposal, FIRST_COUNT_RECORDS)?
        } else {
            (proposal.tally, true)
        };
        let backing = match &proposal.proposer {
            Some(proposer) if is_active => query::voting_power(state, proposal, proposer)?,
            Some(_) => 0,
            // Only the ledger opens elections, so they cannot be spam.
            None => proposal.quorum(),
        };

        Ok(Self {
            id: proposal.id,
            is_active,
            tally,
            is_tally_complete,
            proposer: proposal.proposer,
            backing,
        })
    }

    /// Returns the sort key: best supported first, then oldest first.
    fn sort_key(&self) -> (Reverse<u64>, ProposalId) {
        (Reverse(self.backing.max(self.tally.turnout())), self.id)
    }
}

/// The unsettled proposals, best supported first.
pub(super) struct Ranking {
    pub(super) entries: Vec<Entry>,
    /// An upper bound on the number of records that were read.
    records: usize,
}

impl Ranking {
    pub(super) fn compute(ledger: &impl Views) -> Result<Self, StateError> {
        let mut entries = first_counts(ledger)?;
        share_backing(&mut entries);
        entries.sort_by_key(Entry::sort_key);
        let mut records = entries.len() * FIRST_COUNT_RECORDS;
        for budget in RECOUNT_RECORDS {
            for entry in entries
                .iter_mut()
                .filter(|entry| !entry.is_tally_complete)
                .take(ROUND_RECORDS / budget)
            {
                records += budget;
                ledger.view(|state| recount(state, entry, budget))?;
            }
            entries.sort_by_key(Entry::sort_key);
        }
        Ok(Self { entries, records })
    }

    pub(super) fn entry(&self, id: ProposalId) -> Option<&Entry> {
        self.entries.iter().find(|entry| entry.id == id)
    }
}

fn first_counts(ledger: &impl Views) -> Result<Vec<Entry>, StateError> {
    let mut entries: Vec<Entry> = Vec::new();
    loop {
        let after = entries.last().map(|entry| entry.id);
        let batch: Vec<Entry> = ledger.view(|state| {
            let proposals = query::unsettled_proposals(state, after, BATCH)?;
            proposals
                .iter()
                .map(|proposal| Entry::new(state, proposal))
                .collect::<Result<_, StateError>>()
        })?;
        let is_last = batch.len() < BATCH;
        entries.extend(batch);
        if is_last || entries.len() >= RANKED_MAX {
            return Ok(entries);
        }
    }
}

/// Divides each proposer's power among its open proposals.
fn share_backing(entries: &mut [Entry]) {
    let mut open = BTreeMap::<AccountId, u64>::new();
    for proposer in entries
        .iter()
        .filter(|entry| entry.is_active)
        .filter_map(|entry| entry.proposer)
    {
        *open.entry(proposer).or_default() += 1;
    }
    for entry in entries {
        entry.backing /= entry
            .proposer
            .and_then(|proposer| open.get(&proposer).copied())
            .unwrap_or(1);
    }
}

fn recount(state: &dyn StateRead, entry: &mut Entry, budget: usize) -> Result<(), StateError> {
    if let Some(proposal) = query::proposal(state, entry.id)?
        .filter(|proposal| proposal.status == ProposalStatus::Active)
    {
        (entry.tally, entry.is_tally_complete) = query::tally(state, &proposal, budget)?;
    }
    Ok(())
}

struct Cached {
    ranking: Arc<Ranking>,
    height: Height,
    /// Monotonic time until which the ranking is reused, even after new blocks.
    reuse_until: TimeMs,
}

/// The latest ranking. Clones share the same state.
#[derive(Clone, Default)]
pub(crate) struct RankingCache(Arc<Mutex<Option<Cached>>>);

impl RankingCache {
    /// Returns the latest ranking, after replacing it if it is outdated. Only one ranking is
    /// computed at a time.
    pub(super) async fn read(&self, ledger: &LedgerReader) -> Result<Arc<Ranking>, ApiError> {
        let ledger = ledger.clone();
        let mut slot = Arc::clone(&self.0).lock_owned().await;
        let ranking = blocking(move || {
            let height = ledger.read(|state| query::tip(state))?.height;
            let is_usable = |cached: &&Cached| {
                cached.height == height || clock::monotonic() < cached.reuse_until
            };
            if let Some(cached) = slot.as_ref().filter(is_usable) {
                return Ok(Arc::clone(&cached.ranking));
            }

            let ranking = Arc::new(Ranking::compute(&ledger)?);

            // The longer a ranking takes to compute, the longer it is reused.
            let reuse_until =
                clock::monotonic().plus_ms((ranking.records / RECORDS_PER_SECOND) as u64 * 1_000);
            *slot = Some(Cached {
                ranking: Arc::clone(&ranking),
                height,
                reuse_until,
            });
            Ok::<_, StateError>(ranking)
        });

        // Skip the gate. Waiting there while holding the lock would block every other caller.
        gate::exempt(ranking)
            .await?
            .map_err(|error| ApiError::internal(&error))
    }
}
