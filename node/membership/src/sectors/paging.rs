//! Pagination of large sector updates, so that each page fits in one message.

use mesh30k_membership_core::heartbeat::MAX_BATCH_BYTES;
use mesh30k_membership_core::lead::SectorDelta;

/// Truncates `delta` to the log entries that fit in one page, keeping at least one. Returns whether
/// anything was removed.
pub(super) fn cut(delta: &mut SectorDelta) -> bool {
    let mut kept = 0;
    let mut bytes = 0_usize;
    let mut to = delta.from;
    for entry in delta
        .batches
        .chunk_by(|one, next| one.position == next.position)
    {
        bytes = bytes.saturating_add(borsh::object_length(entry).unwrap_or(usize::MAX));
        if bytes > MAX_BATCH_BYTES && kept > 0 {
            delta.batches.truncate(kept);
            delta.to = to;
            return true;
        }
        kept += entry.len();
        to = entry.first().map_or(to, |batch| batch.position);
    }
    false
}

/// Appends the next page to `delta`. Duplicate leases are harmless.
pub(super) fn append(delta: &mut SectorDelta, page: SectorDelta) {
    delta.to = page.to;
    delta.batches.extend(page.batches);
    delta.leases.extend(page.leases);
    delta.quarantine = page.quarantine.or(delta.quarantine.take());
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::keys::Signature;
    use mesh30k_ledger::types::{AgentId, NodeId, SectorId};
    use mesh30k_membership_core::fencing::FencingToken;
    use mesh30k_membership_core::heartbeat::{
        AgentReport, BatchKind, CommittedBatch, HostBatch, SignedHostBatch,
    };
    use mesh30k_types::wire::{Hlc, MAX_BODY_BYTES};

    use super::*;

    /// Returns the update after `from` for a log of eight entries, each with batches from three
    /// hosts.
    fn news_after(from: FencingToken) -> SectorDelta {
        let committed = |nth: u64| {
            let reports = (0..1_000)
                .map(AgentId)
                .map(AgentReport::unmeasured)
                .collect();
            let batch = HostBatch {
                host: NodeId(nth),
                sequence: 1,
                sent: Hlc::default(),
                kind: BatchKind::Full,
                reports,
            };
            CommittedBatch {
                position: FencingToken::new(1, 1 + nth / 3),
                signed: SignedHostBatch {
                    batch,
                    signature: Signature([0; 64]),
                },
            }
        };
        let batches = (0..24)
            .map(committed)
            .filter(|batch| batch.position > from)
            .collect();
        SectorDelta {
            sector: SectorId(0),
            from,
            to: FencingToken::new(1, 9),
            batches,
            leases: vec![],
            quarantine: None,
        }
    }

    #[test]
    fn pages_fit_in_messages_and_reassemble() {
        let whole = news_after(FencingToken::NONE);
        assert!(whole.encode().len() > MAX_BODY_BYTES);
        let mut delta = whole.clone();
        let mut has_more = cut(&mut delta);
        assert!(delta.encode().len() <= MAX_BODY_BYTES);
        while has_more {
            let mut page = news_after(delta.to);
            has_more = cut(&mut page);
            assert!(page.encode().len() <= MAX_BODY_BYTES && page.to > delta.to);
            append(&mut delta, page);
        }
        assert!(delta == whole);
    }
}
