//! Storage of validator-set changes, which finality proofs and joining nodes need.

use mesh30k_consensus::storage::{ScanLimit, StoreError, Table, WriteBatch};
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::types::{Epoch, Round};
use mesh30k_ledger::validator_set_change::{MAX_SET_CHANGE_BYTES, ValidatorSetChange};

use super::{LedgerStore, corrupt};

/// Key prefix of the validator-set changes. The rest of the key is the new epoch and round.
const SET_CHANGE_PREFIX: &[u8] = b"ledger/handover/";
/// Number of validator-set changes per scan.
const PAGE: usize = 1_024;

impl LedgerStore {
    /// Stores the verified validator-set changes that accompany a downloaded state.
    pub fn store_set_changes(
        &self,
        validator_set_changes: &[ValidatorSetChange],
    ) -> Result<(), StoreError> {
        let mut batch = WriteBatch::new();
        for handover in validator_set_changes {
            put_set_change(&mut batch, handover);
        }
        self.kv.write(&batch)
    }

    /// Returns all validator-set changes known to this node, oldest first.
    pub fn validator_set_changes(&self) -> Result<Vec<ValidatorSetChange>, StoreError> {
        let mut all: Vec<ValidatorSetChange> = Vec::new();
        loop {
            let last = all
                .last()
                .map_or((Epoch(0), Round(0)), ValidatorSetChange::leads_to);
            let next = self.set_changes_after(last, PAGE)?;
            if next.is_empty() {
                return Ok(all);
            }
            all.extend(next);
        }
    }

    /// Returns the validator-set changes after the given epoch and round, oldest first. Returns at
    /// most `limit`, and may return fewer even if more exist.
    pub fn set_changes_after(
        &self,
        place: (Epoch, Round),
        limit: usize,
    ) -> Result<Vec<ValidatorSetChange>, StoreError> {
        let from = [set_change_key(place).as_slice(), &[0]].concat();
        let found = self.kv.scan_prefix(
            Table::Misc,
            SET_CHANGE_PREFIX,
            &from,
            ScanLimit::entries(limit),
        )?;
        found
            .iter()
            .map(|(_, bytes)| read_set_change(bytes))
            .collect()
    }

    /// Returns the last two validator-set changes up to the given epoch and round, oldest first.
    /// They suffice to [resume](mesh30k_ledger::authority::Authority::resume) verification from
    /// there.
    pub fn last_set_changes(
        &self,
        place: (Epoch, Round),
    ) -> Result<Vec<ValidatorSetChange>, StoreError> {
        let mut end = [set_change_key(place).as_slice(), &[0]].concat();
        let mut last = Vec::new();
        while last.len() < 2
            && let Some((key, bytes)) = self.kv.last(Table::Misc, SET_CHANGE_PREFIX, Some(&end))?
        {
            last.insert(0, read_set_change(&bytes)?);
            end = key;
        }
        Ok(last)
    }
}

pub(super) fn put_set_change(batch: &mut WriteBatch, handover: &ValidatorSetChange) {
    batch.put(
        Table::Misc,
        set_change_key(handover.leads_to()),
        encode(handover),
    );
}

fn set_change_key((epoch, round): (Epoch, Round)) -> Vec<u8> {
    [
        SET_CHANGE_PREFIX,
        &epoch.0.to_be_bytes(),
        &round.0.to_be_bytes(),
    ]
    .concat()
}

fn read_set_change(bytes: &[u8]) -> Result<ValidatorSetChange, StoreError> {
    decode(bytes, MAX_SET_CHANGE_BYTES).map_err(|error| corrupt("a validator-set change", &error))
}
