//! News of a large sector, in pages that each fit a message.

use mesh30k_core::heartbeat::MAX_BATCH_BYTES;
use mesh30k_core::lead::SectorNews;

/// Cuts `news` after the last entry that fits a page, the first at least. Whether anything was cut off.
pub(super) fn cut(news: &mut SectorNews) -> bool {
    let (mut kept, mut bytes, mut to) = (0, 0_usize, news.from);
    for entry in news.batches.chunk_by(|one, next| one.position == next.position) {
        bytes = bytes.saturating_add(borsh::object_length(entry).unwrap_or(usize::MAX));
        if bytes > MAX_BATCH_BYTES && kept > 0 {
            news.batches.truncate(kept);
            news.to = to;
            return true;
        }
        kept += entry.len();
        to = entry.first().map_or(to, |batch| batch.position);
    }
    false
}

/// Adds the page that was asked for after `news`. Leases may come twice, which changes nothing.
pub(super) fn append(news: &mut SectorNews, page: SectorNews) {
    news.to = page.to;
    news.batches.extend(page.batches);
    news.leases.extend(page.leases);
    news.quarantine = page.quarantine.or(news.quarantine.take());
}

#[cfg(test)]
mod tests {
    use mesh30k_core::heartbeat::{AgentReport, BatchKind, CommittedBatch, HostBatch, SignedHostBatch};
    use mesh30k_core::lead::Fencing;
    use mesh30k_core::wire::{Hlc, MAX_BODY_BYTES};
    use mesh30k_ledger::keys::Signature;
    use mesh30k_ledger::types::{AgentId, NodeId, SectorId};

    use super::*;

    /// Of eight entries, each with the batches of three hosts.
    fn news_after(from: Fencing) -> SectorNews {
        let committed = |nth: u64| {
            let reports = (0..600).map(AgentId).map(AgentReport::unmeasured).collect();
            let batch =
                HostBatch { host: NodeId(nth), sequence: 1, sent: Hlc::default(), kind: BatchKind::Full, reports };
            CommittedBatch {
                position: Fencing::new(1, 1 + nth / 3),
                signed: SignedHostBatch { batch, signature: Signature([0; 64]) },
            }
        };
        let batches = (0..24).map(committed).filter(|batch| batch.position > from).collect();
        SectorNews { sector: SectorId(0), from, to: Fencing::new(1, 9), batches, leases: vec![], quarantine: None }
    }

    #[test]
    fn pages_fit_a_message_and_add_up_to_the_whole() {
        let whole = news_after(Fencing::NONE);
        assert!(whole.encode().len() > MAX_BODY_BYTES);
        let mut news = whole.clone();
        let mut has_more = cut(&mut news);
        assert!(news.encode().len() <= MAX_BODY_BYTES);
        while has_more {
            let mut page = news_after(news.to);
            has_more = cut(&mut page);
            assert!(page.encode().len() <= MAX_BODY_BYTES && page.to > news.to);
            append(&mut news, page);
        }
        assert!(news == whole);
    }
}
