//! Schedule of the heartbeats that an ordinary node also sends to a hub.
//!
//! A malicious hub could hide a new cluster lead from the node that polls it, and report false
//! commits. Sending copies through a second hub keeps the host online in that case.

use mesh30k_types::time::MeshTimeUs;

/// Minimum interval between regular copies. It selects every second heartbeat.
const COPY_GAP_US: u64 = 9_000_000;

/// Decides which batches are copied.
#[derive(Clone, Copy, Debug, Default)]
pub struct CopyTimer {
    copied: Option<MeshTimeUs>,
}

impl CopyTimer {
    /// Returns whether the batch that is sent at `now` must be copied, and if so records the copy.
    pub fn begin_copy_if_due(&mut self, now: MeshTimeUs) -> bool {
        let is_due = self
            .copied
            .is_none_or(|at| now.since_us(at).unsigned_abs() >= COPY_GAP_US);
        if is_due {
            self.copied = Some(now);
        }
        is_due
    }

    /// Makes the next batch due for a copy, because the Raft group refused the last one.
    pub const fn on_full_requested(&mut self) {
        self.copied = None;
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::keys::Signature;
    use mesh30k_ledger::types::{AgentId, NodeId};
    use mesh30k_types::wire::Hlc;

    use super::*;
    use crate::fencing::FencingToken;
    use crate::heartbeat::{
        AgentReport, BatchStore, HeartbeatSender, SignedHostBatch, VerifiedBatch,
    };
    use crate::registry::AGENT_OFFLINE_AFTER_US;

    #[test]
    fn host_stays_online_if_its_lead_drops_and_confirms_every_batch() {
        let mut sender = HeartbeatSender::new(NodeId(1), 0);
        let mut timer = CopyTimer::default();
        let mut store = BatchStore::default();
        let mut committed = MeshTimeUs(0);
        sender.observe(AgentReport::unmeasured(AgentId(1))).unwrap();
        for now in (0..300).map(|second| MeshTimeUs(second * 1_000_000)) {
            assert!(
                now.since_us(committed) < AGENT_OFFLINE_AFTER_US / 2,
                "no commit since {committed:?}"
            );
            let Some(batch) = sender.poll(now, Hlc::default()) else {
                continue;
            };
            let position = FencingToken::new(1, batch.sequence);
            sender.on_committed(batch.sequence);
            if !timer.begin_copy_if_due(now) {
                continue;
            }
            let batch = VerifiedBatch::trusted(SignedHostBatch {
                batch,
                signature: Signature([0; 64]),
            })
            .unwrap();
            if let Err(error) = store.put(position, batch) {
                assert!(error.needs_full());
                sender.on_full_requested();
                timer.on_full_requested();
            } else {
                committed = now;
            }
        }
    }
}
