//! Temporary bans for misbehaving peers. Each protocol violation counts as one strike, and too many
//! strikes cause a ban.

use std::collections::BTreeMap;
use std::time::Duration;

use libp2p::PeerId;

use crate::clock::Instant;

/// Number of strikes (protocol violations) within [`STRIKE_WINDOW`] that causes a temporary ban.
pub const MAX_STRIKES: u32 = 3;
/// Time after which a peer's strikes (protocol violations) expire.
pub const STRIKE_WINDOW: Duration = Duration::from_secs(60);
/// A truncated frame counts as a strike only if the connection stays open for this long afterwards.
const TRUNCATION_GRACE: Duration = Duration::from_secs(1);
/// Maximum number of tracked peers. At the limit, the oldest record is evicted.
const MAX_PEERS: usize = 1024;

#[derive(Clone, Copy, Debug)]
struct StrikeCount {
    strikes: u32,
    since: Instant,
}

/// Tracks strikes and bans. Also tracks truncated frames during their grace period.
#[derive(Debug)]
pub(crate) struct Strikes {
    refusal: Duration,
    records: BTreeMap<PeerId, StrikeCount>,
    refused_until: BTreeMap<PeerId, Instant>,
    under_review: BTreeMap<PeerId, Instant>,
}

impl Strikes {
    pub(crate) fn new(refusal: Duration) -> Self {
        Self {
            refusal,
            records: BTreeMap::new(),
            refused_until: BTreeMap::new(),
            under_review: BTreeMap::new(),
        }
    }

    /// Records a strike. Returns the current count and whether it has reached the ban threshold.
    pub(crate) fn strike(&mut self, now: Instant, peer: PeerId) -> (u32, bool) {
        self.records
            .retain(|_, r| now.saturating_duration_since(r.since) < STRIKE_WINDOW);
        if self.records.len() >= MAX_PEERS
            && let Some(oldest) = self
                .records
                .iter()
                .min_by_key(|(_, r)| r.since)
                .map(|(p, _)| *p)
        {
            self.records.remove(&oldest);
        }
        let record = self.records.entry(peer).or_insert(StrikeCount {
            strikes: 0,
            since: now,
        });
        record.strikes = record.strikes.saturating_add(1);
        (record.strikes, record.strikes >= MAX_STRIKES)
    }

    /// Bans a peer for the configured duration and clears its strikes.
    pub(crate) fn refuse(&mut self, now: Instant, peer: PeerId) {
        self.records.remove(&peer);
        self.under_review.remove(&peer);
        tracing::debug!(duration = ?self.refusal, "ban started");
        self.refused_until.insert(peer, now + self.refusal);
    }

    /// Records a strike for an unresponsive peer and bans it for `pause`. Once the peer reaches
    /// `MAX_STRIKES`, it is banned for the full duration instead. The first bans are short because
    /// the usual cause is overload, not an attack.
    pub(crate) fn refuse_silent(&mut self, now: Instant, peer: PeerId, pause: Duration) {
        let (_, enough) = self.strike(now, peer);
        if enough {
            return self.refuse(now, peer);
        }
        self.under_review.remove(&peer);
        tracing::debug!(duration = ?pause, "ban started");
        self.refused_until.insert(peer, now + pause);
    }

    /// Records a truncated frame. It becomes a strike if the peer is still connected after the
    /// grace period.
    pub(crate) fn review(&mut self, now: Instant, peer: PeerId) {
        if self.under_review.len() < MAX_PEERS {
            self.under_review
                .entry(peer)
                .or_insert(now + TRUNCATION_GRACE);
        }
    }

    /// Discards the peer's pending truncated-frame report. A lost connection is not a violation.
    pub(crate) fn disconnected(&mut self, peer: &PeerId) {
        self.under_review.remove(peer);
    }

    /// Returns whether a peer is currently banned.
    pub(crate) fn is_refused(&self, peer: &PeerId) -> bool {
        self.refused_until.contains_key(peer)
    }

    /// Removes and returns the peers whose ban has expired.
    pub(crate) fn expired_bans(&mut self, now: Instant) -> Vec<PeerId> {
        take_due(&mut self.refused_until, now)
    }

    /// Removes and returns the peers whose truncated frame now counts as a strike. They stayed
    /// connected for the whole grace period.
    pub(crate) fn truncated(&mut self, now: Instant) -> Vec<PeerId> {
        take_due(&mut self.under_review, now)
    }

    pub(crate) fn next_wakeup(&self) -> Option<Instant> {
        self.refused_until
            .values()
            .chain(self.under_review.values())
            .min()
            .copied()
    }
}

fn take_due(deadlines: &mut BTreeMap<PeerId, Instant>, now: Instant) -> Vec<PeerId> {
    let due: Vec<_> = deadlines
        .iter()
        .filter(|(_, at)| **at <= now)
        .map(|(peer, _)| *peer)
        .collect();
    for peer in &due {
        deadlines.remove(peer);
    }
    due
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock;

    #[test]
    fn three_strikes_within_window_reach_threshold() {
        let t = clock::now();
        let peer = PeerId::random();
        let mut strikes = Strikes::new(Duration::from_secs(60));
        assert_eq!(strikes.strike(t, peer), (1, false));
        assert_eq!(strikes.strike(t, peer), (2, false));
        assert_eq!(strikes.strike(t + STRIKE_WINDOW, peer), (1, false));
        assert_eq!(strikes.strike(t + STRIKE_WINDOW, peer), (2, false));
        assert_eq!(strikes.strike(t + STRIKE_WINDOW, peer), (3, true));
    }

    #[test]
    fn unresponsive_peer_gets_short_then_full_ban() {
        let t = clock::now();
        let peer = PeerId::random();
        let pause = Duration::from_secs(5);
        let mut strikes = Strikes::new(Duration::from_secs(60));
        let refused = [0, 10, 20].map(|second| {
            let at = t + Duration::from_secs(second);
            strikes.refuse_silent(at, peer, pause);
            let until = strikes.next_wakeup().unwrap();
            assert_eq!(strikes.expired_bans(until), vec![peer]);
            (until - at).as_secs()
        });
        assert_eq!(refused, [5, 5, 60]);
        assert_eq!(
            strikes.strike(t + Duration::from_secs(21), peer),
            (1, false),
            "a refusal is served in full"
        );
    }

    #[test]
    fn ban_expires() {
        let t = clock::now();
        let peer = PeerId::random();
        let mut strikes = Strikes::new(Duration::from_secs(60));
        strikes.refuse(t, peer);
        assert_eq!(strikes.next_wakeup(), Some(t + Duration::from_secs(60)));
        assert!(strikes.expired_bans(t + Duration::from_secs(59)).is_empty());
        assert_eq!(
            strikes.expired_bans(t + Duration::from_secs(60)),
            vec![peer]
        );
        assert_eq!(strikes.next_wakeup(), None);
    }

    #[test]
    fn truncation_counts_only_if_connection_stays_open() {
        let t = clock::now();
        let stayed = PeerId::random();
        let left = PeerId::random();
        let mut strikes = Strikes::new(Duration::from_secs(60));
        strikes.review(t, stayed);
        strikes.review(t, left);
        strikes.disconnected(&left);
        assert_eq!(strikes.truncated(t + TRUNCATION_GRACE), vec![stayed]);
    }
}
