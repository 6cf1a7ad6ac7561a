//! Checks of the database and the sign-log against each other, before the node signs anything.

use std::path::Path;
use std::sync::Arc;

use mesh30k_chain_core::{Fence, LedgerStore};
use mesh30k_consensus::finality::{SignLog, SignLogError, SignLogExpectation};
use mesh30k_consensus::group::GroupId;
use mesh30k_consensus::raft::{Durability, RaftLog};
use mesh30k_consensus::storage::{KvStore, ScanLimit, StoreError, Table};
use mesh30k_home::keys::identity::NodeIdentity;
use mesh30k_ledger::finality::Phase;
use mesh30k_ledger::query;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::Height;

use super::error::DatabaseError;
use crate::start::account_of;

const PAGE_ENTRIES: usize = 2_048;

/// Checks that everything the node needs at startup is readable and consistent. Returns the height
/// of the ledger, or `None` if the database has no ledger.
pub(super) fn verify(kv: &Arc<dyn KvStore>) -> Result<Option<Height>, StoreError> {
    for table in Table::ALL
        .into_iter()
        .filter(|table| *table != Table::Blocks)
    {
        let mut from = Vec::new();
        while let Some((last, _)) = kv
            .scan(table, &from, None, ScanLimit::entries(PAGE_ENTRIES))?
            .pop()
        {
            from = [last.as_slice(), &[0]].concat();
        }
    }

    // The rows are readable, so any further error is in their content.
    let corrupt = |error: StateError| StoreError::Corrupt {
        reason: error.to_string(),
    };
    let store = LedgerStore::new(Arc::clone(kv));
    if !query::is_initialized(&store).map_err(corrupt)? {
        return Ok(None);
    }

    store.prepare().map_err(corrupt)?;
    query::totals(&store).map_err(corrupt)?;
    let height = query::tip(&store).map_err(corrupt)?.height;
    if store.final_tip()?.map_or(Height(0), |tip| tip.height) != height {
        return Err(StoreError::Corrupt {
            reason: format!("its tables disagree on whether block {height} is the last"),
        });
    }
    store.block(height)?;
    Ok(Some(height))
}

/// Returns the sign-log, unless it is missing, damaged, or lacks a vote that the database shows.
pub(super) fn intact_sign_log(
    store: &LedgerStore,
    path: &Path,
    identity: &NodeIdentity,
) -> Result<Option<SignLog>, DatabaseError> {
    if !path.try_exists()? {
        return Ok(None);
    }

    let mut expected = SignLogExpectation::Existing { at_least: None };
    if store.has_signed()?
        && let Some(tip) = store.final_tip()?
        && let Some(me) = query::node_of_account(store, &account_of(identity))?
    {
        expected = store.expected_sign_log(me, &tip)?;
    }
    match SignLog::open(path, identity.validator().public(), expected) {
        Ok(log) => Ok(Some(log)),
        Err(error @ (SignLogError::File(_) | SignLogError::Io(_))) => Err(error.into()),
        Err(error) => {
            tracing::debug!(%error, "the sign-log is not intact");
            Ok(None)
        }
    }
}

/// Returns the fence that this node needs, if its sign-log is damaged or has votes for blocks that
/// the database lacks.
pub(super) fn needed_fence(
    kv: &Arc<dyn KvStore>,
    sign_log: &Path,
    intact: Option<&SignLog>,
) -> Result<Option<Fence>, DatabaseError> {
    let store = LedgerStore::new(Arc::clone(kv));
    if !query::is_initialized(&store)? || !(store.has_signed()? || sign_log.try_exists()?) {
        return Ok(None);
    }
    let Some(log) = intact else {
        return Ok(Some(Fence::Votes));
    };

    let epoch = query::epoch(&store)?;
    let tip = query::tip(&store)?;
    let last = log.last(Phase::First);
    // Losing a whole round causes a fence only if one party runs the validators. Independent
    // validators may all lose their last writes in one power cut, and nobody would be left to
    // register their new keys. Their sign-logs prevent double votes.
    let has_lost_round = last.is_some_and(|vote| (vote.epoch, vote.round) > (epoch, tip.round));
    if log.refused() >= Some(epoch) || (has_lost_round && query::one_party_runs_validators(&store)?)
    {
        return Ok(Some(Fence::Blocks));
    }

    // The remaining check applies only to a sole validator. With several, a validator may vote for
    // a block before it has synced it, because the leader can send the block again.
    let is_alone = query::validator_set(&store)?.len() == 1;
    // A recovery statement closes the round with a vote at the maximum height.
    let is_for_block = |height: Height| height != Height(u64::MAX);
    let in_round = last.filter(|vote| (vote.epoch, vote.round) == (epoch, tip.round));
    let Some(vote) = in_round.filter(|vote| is_alone && is_for_block(vote.height)) else {
        return Ok(None);
    };

    let raft_log = RaftLog::open(
        Arc::clone(kv),
        GroupId::global(epoch.0, tip.round.0),
        Durability::Synced,
    )?;
    let first_unfinal = store
        .final_position()?
        .map_or(0, |position| position.index.saturating_add(1));
    let unfinal_blocks = vote.height.0.saturating_sub(tip.height.0);
    let lacks_blocks =
        unfinal_blocks > 0 && unfinal_blocks > raft_log.entries_from(first_unfinal)?.len() as u64;
    Ok(lacks_blocks.then_some(Fence::Blocks))
}
