//! Restores state from an untrusted snapshot. Derived data is recomputed, so only the certified
//! state root and block history root need to be trusted.

use crate::codec::{decode, encode};
use crate::finality::Header;
use crate::mmr::Peaks;
use crate::records::Tip;
use crate::smt;
use crate::state::{ChangeSet, Entry, MemoryState, StateError, keyspace};
use crate::types::Hash;

/// Maximum size of the stored MMR peaks, in bytes. Enough for 64 peaks.
const PEAKS_BYTES_MAX: usize = 4_096;

/// A state rebuilt from a snapshot, with its recomputed roots.
#[derive(Debug, Clone)]
pub struct Restored {
    /// All entries to write, including the tree nodes and the tip.
    pub changes: ChangeSet,
    /// The recomputed state root. The caller must compare it with the certified one.
    pub state_root: Hash,
    /// The recomputed block MMR root. The caller must compare it with the certified one.
    pub blocks_root: Hash,
}

/// Returns whether an entry belongs in a snapshot. A snapshot contains the records under the state
/// root and the peaks of the block MMR. Everything else is rebuilt.
pub fn belongs_in_snapshot(key: &[u8]) -> bool {
    key.first()
        .is_some_and(|domain| keyspace::COMMITTED.contains(domain))
        || key == keyspace::BLOCK_PEAKS
}

/// Rebuilds the state from a peer's snapshot entries. `header` is the snapshot's last block. The
/// state tree and the tip are recomputed.
pub fn restore(
    entries: impl IntoIterator<Item = Entry>,
    header: &Header,
) -> Result<Restored, StateError> {
    let mut changes = ChangeSet::new();
    let mut peaks = Peaks::default();
    let mut mmr_entries = ChangeSet::new();
    for (key, value) in entries {
        match key.first() {
            Some(domain) if keyspace::COMMITTED.contains(domain) => {
                drop(changes.insert(key, Some(value)))
            }
            _ if key == keyspace::BLOCK_PEAKS => {
                peaks = decode(&value, PEAKS_BYTES_MAX).map_err(|error| StateError::Corrupt {
                    key: hex::encode(&key),
                    reason: error.to_string(),
                })?;
                mmr_entries.insert(key, Some(value));
            }
            _ => {}
        }
    }

    let state_root = smt::update(&MemoryState::new(), &mut changes)?;
    let tip = Tip {
        height: header.height,
        block: header.id(),
        time: header.time,
        state_root,
        round: header.round,
    };

    changes.append(&mut mmr_entries);
    changes.insert(keyspace::TIP.to_vec(), Some(encode(&tip)));
    Ok(Restored {
        changes,
        state_root,
        blocks_root: peaks.root(),
    })
}
