//! The stored state answers a scan like the state in memory, however large the result is.

use std::sync::Arc;

use mesh30k_chain_core::LedgerStore;
use mesh30k_consensus::storage::{FlushMode, MemDisk, ScanLimit};
use mesh30k_ledger::state::StateRead;

use crate::export::genesis;

#[test]
fn scan_is_not_cut_at_the_default_byte_limit() {
    let mut changes = genesis("scan").initial_changes().unwrap();
    let records =
        (0..20_u8).map(|id| (vec![b'z', id], Some(vec![id; ScanLimit::DEFAULT_BYTES / 8])));
    changes.extend(records);
    let store = LedgerStore::new(Arc::new(MemDisk::new(FlushMode::Immediate).open()));
    store.replace_state(&changes, None).unwrap();
    assert_eq!(
        [19, 100].map(|limit| store.scan(b"z", &[], limit).unwrap().len()),
        [19, 20]
    );
}
