//! Catch-up timer. When the Raft log stops delivering blocks, it tells the validator to request
//! them from peers.

use mesh30k_ledger::types::{Height, TimeMs};

/// Stall timeout in ms. If no new block arrives for this long, the validator requests blocks from
/// peers.
pub(crate) const NO_PROGRESS_MS: u64 = 2_000;
/// Number of blocks per request.
pub(crate) const BLOCKS: u64 = 32;

/// Schedules block requests while the local chain is stalled.
///
/// After a long outage, the log entries that a validator needs may have been purged. The leader
/// then offers only a Raft snapshot. The validator must refuse that snapshot until its block is
/// final locally, so it fetches the blocks from peers.
#[derive(Clone, Copy, Debug)]
pub struct CatchUp {
    height: Height,
    since: TimeMs,
    attempt: u32,
}

/// A range of blocks to request from a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlockRequest {
    pub from: Height,
    pub to: Height,
    /// Attempt number, starting at 0. Used to rotate between peers.
    pub attempt: u32,
}

impl CatchUp {
    /// Starts the timer.
    pub const fn new(now: TimeMs) -> Self {
        Self {
            height: Height(0),
            since: now,
            attempt: 0,
        }
    }

    /// Returns the blocks to request now, if any. `tip` is the height of the last executed block.
    ///
    /// A Raft leader requests blocks too, because a power cut can make it lose the last blocks of
    /// an epoch. It would otherwise keep leading the old Raft group after the other validators have
    /// moved to the next epoch.
    pub fn due(&mut self, now: TimeMs, tip: Height) -> Option<BlockRequest> {
        if tip != self.height || now < self.since {
            self.height = tip;
            self.since = now;
            self.attempt = 0;
            return None;
        }
        if now < self.since.plus_ms(NO_PROGRESS_MS) {
            return None;
        }
        self.since = now;
        let attempt = self.attempt;
        self.attempt = attempt.wrapping_add(1);
        Some(BlockRequest {
            from: tip.next(),
            to: Height(tip.0.saturating_add(BLOCKS)),
            attempt,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_blocks_only_when_chain_stalls() {
        let mut watch = CatchUp::new(TimeMs(0));
        for ms in 0..20_000 {
            let moving = Height(1 + ms / 1_900);
            assert_eq!(watch.due(TimeMs(ms), moving), None, "the chain moves");
        }
        let asked: Vec<(u64, BlockRequest)> = (20_000..27_000)
            .filter_map(|ms| watch.due(TimeMs(ms), Height(11)).map(|wanted| (ms, wanted)))
            .collect();
        assert_eq!(
            asked
                .iter()
                .map(|(_, wanted)| wanted.attempt)
                .collect::<Vec<_>>(),
            [0, 1, 2]
        );
        assert!(
            asked
                .iter()
                .all(|(_, wanted)| (wanted.from, wanted.to) == (Height(12), Height(43)))
        );
        assert_eq!(
            watch.due(TimeMs(10), Height(43)),
            None,
            "a backward clock step restarts the wait"
        );
    }
}
