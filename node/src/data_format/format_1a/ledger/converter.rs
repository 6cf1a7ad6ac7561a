//! Writes the converted state and history to a store. A database, a backup and an export all pass
//! through here.

use std::io::{self, ErrorKind};

use mesh30k_chain_core::{ArchivedAmount, ArchivedStep, LedgerStore, StoredBlock};
use mesh30k_ledger::finality::{Certificate, Commitment};
use mesh30k_ledger::movement::Step;
use mesh30k_ledger::{conversion, invariants, query};

use super::block::OldBlock;
use super::history;
use super::state::Plan;

/// The number of blocks whose carbon totals are written at once.
const CARBON_BATCH: usize = 256;

/// Converts the state of `store`, which has layout 1a, and audits the result. `proof` certifies the
/// last block. Returns sentences for the owner about the settled funds.
pub(super) fn convert_state(
    store: &LedgerStore,
    proof: Option<(&Certificate, Commitment)>,
) -> io::Result<Vec<String>> {
    store.prepare().map_err(inconsistent)?;
    let plan = Plan::of(store)?;
    let converted =
        conversion::convert(store, plan.rewritten, &plan.settlements).map_err(inconsistent)?;
    store
        .write_conversion(&converted, proof)
        .map_err(io::Error::other)?;
    invariants::check(store).map_err(inconsistent)?;

    // Show the settlements in the history, after everything else in the last block.
    let amounts = converted.movements.iter().map(|movement| ArchivedAmount {
        account: movement.account,
        reason: movement.reason,
        uftns: i128::from(movement.after.0) - i128::from(movement.before.0),
    });
    let settled = ArchivedStep {
        transaction: None,
        amounts: amounts.collect(),
    };
    let height = query::tip(store).map_err(inconsistent)?.height;
    store
        .archive(height, &[(Step::END, settled)])
        .map_err(io::Error::other)?;
    Ok(plan.notices)
}

/// Adds old blocks to the archive and the carbon totals of a store whose state is converted.
pub(super) struct Archiver<'a> {
    store: &'a LedgerStore,
    uncounted: Vec<StoredBlock>,
}

impl<'a> Archiver<'a> {
    pub(super) const fn new(store: &'a LedgerStore) -> Self {
        Self {
            store,
            uncounted: Vec::new(),
        }
    }

    /// Adds the next block.
    pub(super) fn add(&mut self, block: OldBlock) -> io::Result<()> {
        let steps = history::steps_of(&block);
        if !steps.is_empty() {
            self.store
                .archive(block.header.height, &steps)
                .map_err(io::Error::other)?;
        }

        self.uncounted.push(history::for_carbon_totals(block));
        if self.uncounted.len() == CARBON_BATCH {
            self.flush()?;
        }
        Ok(())
    }

    /// Call this after the last block.
    pub(super) fn flush(&mut self) -> io::Result<()> {
        let blocks = std::mem::take(&mut self.uncounted);
        self.store.keep_carbon_of(&blocks).map_err(io::Error::other)
    }
}

fn inconsistent(error: impl std::error::Error + Send + Sync + 'static) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, error)
}
