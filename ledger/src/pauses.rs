//! The first block after each long pause, recorded in the state so that a snapshot reveals a fork.
//!
//! A validator that is restored from a disk snapshot forks the chain after a pause as long as that
//! snapshot's age. So the two branches differ in these records, even after all nodes have pruned
//! the blocks. Kafka's leader epoch cache and PostgreSQL's timeline history serve the same purpose.

use crate::finality::Header;
use crate::query;
use crate::state::{ChangeSet, Entry, StateError, StateRead, keyspace};
use crate::types::{Height, TimeMs};
use crate::working::WorkingState;

/// Shortest recorded pause, in ms. It must exceed the interval of idle blocks, because the records
/// are never deleted.
pub const PAUSE_MIN_MS: u64 = 120_000;

/// Returns whether a block with this `time` follows a pause.
pub fn is_pause(parent_time: TimeMs, time: TimeMs) -> bool {
    time.since_ms(parent_time) >= PAUSE_MIN_MS
}

/// Records the block's id if it follows a pause.
pub(crate) fn record(working: &mut WorkingState<'_>, header: &Header) {
    if is_pause(working.tip.time, header.time) {
        working.write(key(header.height), &header.id());
    }
}

/// Returns whether a later state is on a different branch from this node's state `own`. `later`
/// must hold all entries of that state.
pub fn shows_fork(own: &dyn StateRead, later: &ChangeSet) -> Result<bool, StateError> {
    // A block's id covers its ancestors, so the last pause up to this node's tip is enough.
    let theirs: Option<Entry> = later
        .range(key(Height(0))..=key(query::tip(own)?.height))
        .rev()
        .find_map(|(key, block)| Some((key.clone(), block.clone()?)));
    let from = theirs.as_ref().map_or(&[][..], |(key, _)| key.as_slice());
    Ok(own.scan(keyspace::PAUSES, from, 2)? != theirs.as_slice())
}

fn key(height: Height) -> Vec<u8> {
    keyspace::key(keyspace::PAUSES, &[&height.0.to_be_bytes()])
}
