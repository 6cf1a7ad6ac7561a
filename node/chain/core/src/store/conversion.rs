//! Storage of a [conversion](mesh30k_ledger::conversion) of the state.
//!
//! A converted store resembles one that has just installed a snapshot: it has the state and the
//! certificate of its last block, but no block. So it serves no old block, and a peer that has
//! stopped earlier downloads a snapshot once the chain has moved on.

use std::sync::Arc;

use mesh30k_consensus::storage::{StoreError, Table, WriteBatch};
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::conversion::Conversion;
use mesh30k_ledger::finality::{Certificate, Commitment};
use mesh30k_ledger::query;
use mesh30k_ledger::records::Tip;
use mesh30k_ledger::state::{ChangeSet, Overlay};

use super::carbon::bad_state;
use super::{LedgerStore, SKIPPED_KEY, corrupt, put_changes};

/// The tip after the conversion, and [`Conversion::certified_roots`].
const CONVERSION_KEY: &[u8] = b"ledger/conversion";

impl LedgerStore {
    /// Writes a conversion of this store's state. `proof` certifies the last block, if the store
    /// does not have it from a snapshot. The writes are not atomic, so use a copy of the database.
    pub fn write_conversion(
        &self,
        conversion: &Conversion,
        proof: Option<(&Certificate, Commitment)>,
    ) -> Result<(), StoreError> {
        let mut batch = WriteBatch::new();
        put_changes(&mut batch, &conversion.changes);
        self.cache
            .change(&conversion.changes, || self.kv.write(&batch))?;

        let tip = query::tip(self).map_err(bad_state)?;
        let mut batch = WriteBatch::new();
        batch.put(Table::Blocks, SKIPPED_KEY.to_vec(), encode(&tip.height));
        batch.put(
            Table::Misc,
            CONVERSION_KEY.to_vec(),
            encode(&(tip, &conversion.certified_roots)),
        );
        self.kv.write(&batch)?;

        match proof {
            Some((certificate, commitment)) => self.store_snapshot_proof(certificate, commitment),
            None => Ok(()),
        }
    }

    /// Returns the state from which to prove the operators and the members under the last
    /// certificate. It differs from the store only between a conversion and the next change.
    pub(crate) fn provable_state(&self) -> Result<Overlay<Self>, StoreError> {
        let mut state = Overlay::new(self.clone());
        let Some(bytes) = self.kv.get(Table::Misc, CONVERSION_KEY)? else {
            return Ok(state);
        };
        let (converted, certified_roots): (Tip, ChangeSet) =
            decode(&bytes, bytes.len()).map_err(|error| corrupt("the conversion", &error))?;
        if converted == query::tip(self).map_err(bad_state)? {
            state.push(Arc::new(certified_roots));
        }
        Ok(state)
    }
}
