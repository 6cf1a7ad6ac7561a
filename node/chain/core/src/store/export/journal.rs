//! Accounting journal export: all token movements since genesis, derived by replaying the blocks.

use mesh30k_ledger::execute::execute;
use mesh30k_ledger::restart::changes_of;
use mesh30k_ledger::state::{ChangeSet, MemoryState};
use mesh30k_ledger::types::Height;
use mesh30k_ledger::{journal, query};

use super::ExportError;
use crate::store::LedgerStore;

impl LedgerStore {
    /// Replays every final block from `genesis` and passes the journal entries to `each`.
    ///
    /// The result of each block is compared with its certified commitment.
    ///
    /// # Errors
    /// Returns an [`ExportError`] if a block is missing, fails to execute or produces a different
    /// result.
    pub fn journal(
        &self,
        genesis: ChangeSet,
        mut each: impl FnMut(String),
    ) -> Result<Height, ExportError> {
        let last = query::tip(self)?.height;
        let mut state = MemoryState::new();
        state.apply(genesis);
        each(journal::opening(&state)?);

        let validator_set_changes = self.validator_set_changes()?;
        for height in (1..=last.0).map(Height) {
            let stored = self.block(height)?.ok_or(ExportError::NoBlock(height))?;
            // Only chain restarts are applied here. A validator-set change decided by vote takes
            // effect when its block is executed.
            let restarts = validator_set_changes
                .iter()
                .filter(|handover| handover.restart_terms().is_some());
            for handover in restarts.filter(|handover| handover.last().height.next() == height) {
                let changes = changes_of(&state, handover)?;
                state.apply(changes);
            }

            let execution = execute(&state, &stored.block)
                .map_err(|source| ExportError::Block { height, source })?;
            if execution.commitment != stored.commitment {
                return Err(ExportError::Differs(height));
            }

            if let Some(entry) = journal::block(&state, &execution.changes)? {
                each(entry);
            }
            state.apply(execution.changes);
        }
        Ok(last)
    }
}
