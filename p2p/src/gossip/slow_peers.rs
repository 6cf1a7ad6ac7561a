//! Detection of peers that have stopped reading gossip.
//!
//! A peer that has dropped its gossip stream never reads again, and only a new connection gets a new
//! stream. Gossipsub reports such a peer at each heartbeat in which a message did not fit its queue.

use std::collections::HashMap;
use std::time::Duration;

use libp2p::PeerId;

use crate::clock::Instant;

/// Number of reports after which a peer is disconnected. A burst of messages causes fewer.
const REPORTS_MAX: u32 = 10;
/// A peer has recovered if it causes no report for this long.
const RECOVERY_TIME: Duration = Duration::from_secs(60);

/// The recent reports about each peer.
#[derive(Debug, Default)]
pub(crate) struct SlowPeers(HashMap<PeerId, Reports>);

#[derive(Debug)]
struct Reports {
    count: u32,
    last_at: Instant,
}

impl SlowPeers {
    /// Records a report. Returns whether the peer has stayed slow, and should be disconnected.
    pub(crate) fn report(&mut self, now: Instant, peer: PeerId) -> bool {
        self.0
            .retain(|_, reports| now.saturating_duration_since(reports.last_at) < RECOVERY_TIME);

        let earlier = self.0.remove(&peer).map_or(0, |reports| reports.count);
        let count = earlier.saturating_add(1);
        if count >= REPORTS_MAX {
            return true;
        }
        self.0.insert(
            peer,
            Reports {
                count,
                last_at: now,
            },
        );
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock;

    #[test]
    fn only_a_peer_that_stays_slow_is_disconnected() {
        let start = clock::now();
        let peer = PeerId::random();
        let mut slow_peers = SlowPeers::default();
        for now in [start, start + RECOVERY_TIME] {
            for _ in 1..REPORTS_MAX {
                assert!(!slow_peers.report(now, peer));
            }
        }
        assert!(slow_peers.report(start + RECOVERY_TIME, peer));
        assert!(!slow_peers.report(start + RECOVERY_TIME, peer));
    }
}
