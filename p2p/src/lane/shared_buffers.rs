//! The buffers that all peers share, and the preemption of slow streams.
//!
//! A peer must not be able to hold buffers without spending bandwidth. When the buffers are
//! exhausted, an address prefix that holds none may therefore preempt slow streams: they are closed
//! and their buffers freed. While there is room, a stream may be as slow as the stall timeout
//! allows.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio_util::sync::CancellationToken;

use crate::clock::Instant;
use crate::peers::address_prefix::AddressPrefix;
use crate::peers::remote::{PeerClass, Remote};
use crate::shares::{Pool, Shares};

/// A stream is slow if it needs more than this many ms to transfer as many bytes as it holds.
const DRAIN_MS: u64 = 10_000;
/// A stream is not slow until it has held buffers for this long.
const GRACE: Duration = Duration::from_secs(2);
/// For this long after a stream has ended with unfinished buffers, its prefix cannot preempt, and
/// all its streams count as slow. Otherwise an attacker could renew its grace period with new
/// streams.
const PENALTY: Duration = Duration::from_secs(60);

/// The state of an inbound stream that preemption needs.
#[derive(Debug, Default)]
pub(crate) struct StreamProgress {
    /// The bytes read and written so far.
    moved_bytes: AtomicU64,
    /// Cancelled when the stream ends, or to end it.
    pub(crate) closed: CancellationToken,
}

impl StreamProgress {
    /// Records that `bytes` were read or written.
    pub(crate) fn advance(&self, bytes: usize) {
        self.moved_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }
}

/// A stream's address in memory, and its peer's class, which can change while the stream is open.
type HolderKey = (usize, PeerClass);

fn key_of(stream: &Arc<StreamProgress>, remote: &Remote) -> HolderKey {
    (Arc::as_ptr(stream).addr(), remote.class)
}

/// A stream that currently holds buffers. Its statistics start again whenever it has released all
/// of them.
#[derive(Debug)]
struct Holder {
    stream: Arc<StreamProgress>,
    remote: Remote,
    bytes: usize,
    since: Instant,
    moved_before_bytes: u64,
}

impl Holder {
    /// Returns how long the bytes transferred so far entitle the stream to hold its buffers.
    fn earned(&self) -> Duration {
        let moved_bytes = self
            .stream
            .moved_bytes
            .load(Ordering::Relaxed)
            .saturating_sub(self.moved_before_bytes);
        Duration::from_millis(moved_bytes.saturating_mul(DRAIN_MS) / self.bytes.max(1) as u64)
    }
}

/// Tracks which streams hold the shared buffers.
#[derive(Debug)]
pub(super) struct SharedBuffers {
    pool: Pool,
    unregistered_bytes_max: usize,
    /// The members of a private mesh are trusted, and often share one prefix.
    is_membership_closed: bool,
    holders: HashMap<HolderKey, Holder>,
    /// Each class has its own penalty, so that an unregistered peer cannot cause one for its
    /// registered neighbours.
    penalised_until: HashMap<(AddressPrefix, PeerClass), Instant>,
}

impl SharedBuffers {
    pub(super) fn new(shares: Shares, is_membership_closed: bool) -> Self {
        Self {
            pool: Pool::new(shares),
            unregistered_bytes_max: shares.of_unregistered,
            is_membership_closed,
            holders: HashMap::new(),
            penalised_until: HashMap::new(),
        }
    }

    /// Reserves `bytes` for a stream, preempting others if necessary. Returns `false` if there is
    /// no room.
    pub(super) fn take(
        &mut self,
        now: Instant,
        stream: &Arc<StreamProgress>,
        remote: &Remote,
        bytes: usize,
    ) -> bool {
        // A preempted stream must not become a holder again, or it would give back its earlier
        // buffers twice.
        if stream.closed.is_cancelled() {
            return false;
        }

        let has_room = if self.is_membership_closed {
            self.pool.take(remote, bytes)
        } else {
            self.pool.take_sparingly(remote, bytes)
                || (self.preempt(now, remote, bytes) && self.pool.take(remote, bytes))
        };

        if has_room {
            let holder = self
                .holders
                .entry(key_of(stream, remote))
                .or_insert_with(|| Holder {
                    stream: Arc::clone(stream),
                    remote: *remote,
                    bytes: 0,
                    since: now,
                    moved_before_bytes: stream.moved_bytes.load(Ordering::Relaxed),
                });
            holder.bytes = holder.bytes.saturating_add(bytes);
        }
        has_room
    }

    /// Releases a reservation, unless preemption has already released it.
    pub(super) fn give_back(
        &mut self,
        now: Instant,
        stream: &Arc<StreamProgress>,
        remote: &Remote,
        bytes: usize,
    ) {
        self.release(now, key_of(stream, remote), bytes);
    }

    /// Closes the slowest streams until `bytes` are free for `remote`. Returns `false` if it closes
    /// none.
    pub(super) fn preempt(&mut self, now: Instant, remote: &Remote, bytes: usize) -> bool {
        let holds_some = self
            .holders
            .values()
            .any(|holder| holder.remote.prefix == remote.prefix);
        if self.is_membership_closed || holds_some || self.is_penalised(now, remote) {
            return false;
        }

        let highest_class = self.highest_rival_class(remote, bytes);
        let rivals = self
            .holders
            .iter()
            .filter(|(_, holder)| holder.remote.class <= highest_class);
        let rival_bytes: usize = rivals.clone().map(|(_, holder)| holder.bytes).sum();
        let mut slow: Vec<(Duration, HolderKey, usize)> = rivals
            .filter(|(_, holder)| self.is_slow(now, holder))
            .map(|(key, holder)| (holder.earned(), *key, holder.bytes))
            .collect();
        let slow_bytes: usize = slow.iter().map(|(_, _, held_bytes)| held_bytes).sum();

        // Preempt only if slow streams hold more than half of the buffers. If this node's own link
        // is the bottleneck, all streams are slow, and the more advanced half must still be able to
        // finish.
        if slow_bytes < bytes || slow_bytes <= rival_bytes / 2 {
            return false;
        }

        slow.sort_unstable();
        let mut missing_bytes = bytes;
        for (_, key, held_bytes) in slow {
            if let Some(holder) = self.holders.get(&key) {
                holder.stream.closed.cancel();
            }
            self.release(now, key, held_bytes);
            missing_bytes = missing_bytes.saturating_sub(held_bytes);
            if missing_bytes == 0 {
                break;
            }
        }
        true
    }

    /// Returns the highest peer class whose preemption would make room for `remote`. Validators are
    /// never preempted, because they have their own buffers.
    fn highest_rival_class(&self, remote: &Remote, bytes: usize) -> PeerClass {
        let unregistered = self
            .holders
            .values()
            .filter(|holder| holder.remote.class == PeerClass::Unregistered);
        let unregistered_bytes = unregistered
            .map(|holder| holder.bytes)
            .fold(bytes, usize::saturating_add);
        if remote.class == PeerClass::Unregistered
            && unregistered_bytes > self.unregistered_bytes_max
        {
            PeerClass::Unregistered
        } else {
            PeerClass::Member
        }
    }

    fn is_slow(&self, now: Instant, holder: &Holder) -> bool {
        let held_for = now.saturating_duration_since(holder.since);
        held_for > holder.earned().max(GRACE) || self.is_penalised(now, &holder.remote)
    }

    fn is_penalised(&self, now: Instant, remote: &Remote) -> bool {
        self.penalised_until
            .get(&(remote.prefix, remote.class))
            .is_some_and(|until| now < *until)
    }

    fn release(&mut self, now: Instant, key: HolderKey, bytes: usize) {
        let Some(holder) = self.holders.get_mut(&key) else {
            return;
        };
        self.pool.give_back(&holder.remote, bytes);
        holder.bytes = holder.bytes.saturating_sub(bytes);
        if holder.bytes > 0 {
            return;
        }

        if holder.stream.closed.is_cancelled() {
            self.penalised_until.retain(|_, until| now < *until);
            // Do not extend a running penalty. The penalty itself causes preemptions, so it could
            // otherwise become permanent.
            self.penalised_until
                .entry((holder.remote.prefix, holder.remote.class))
                .or_insert(now + PENALTY);
        }
        self.holders.remove(&key);
    }
}

#[cfg(test)]
mod tests {
    use libp2p::PeerId;

    use super::*;

    const SHARES: Shares = Shares {
        of_peer: 100,
        of_prefix: 100,
        of_unregistered: 400,
        of_all: 1_000,
    };

    fn remote(network: u8) -> Remote {
        Remote {
            peer: PeerId::random(),
            prefix: AddressPrefix::V4([network; 3]),
            class: PeerClass::Unregistered,
        }
    }

    /// Fills the share of unregistered peers with four streams of 100 bytes, from networks 1 to 4.
    fn exhausted(
        now: Instant,
        moved_bytes: [usize; 4],
    ) -> (SharedBuffers, Vec<Arc<StreamProgress>>) {
        let mut buffers = SharedBuffers::new(SHARES, false);
        let mut streams = Vec::new();
        for (network, moved_bytes) in (1_u8..).zip(moved_bytes) {
            let stream = Arc::new(StreamProgress::default());
            assert!(buffers.take(now, &stream, &remote(network), 100));
            stream.advance(moved_bytes);
            streams.push(stream);
        }
        (buffers, streams)
    }

    fn is_served(buffers: &mut SharedBuffers, now: Instant, network: u8) -> bool {
        buffers.take(now, &Arc::default(), &remote(network), 100)
    }

    fn closed(streams: &[Arc<StreamProgress>]) -> Vec<bool> {
        streams
            .iter()
            .map(|stream| stream.closed.is_cancelled())
            .collect()
    }

    #[test]
    fn new_prefix_preempts_the_slowest_streams_up_to_half() {
        let start = crate::clock::now();
        let later = start + 2 * GRACE;
        let (mut buffers, streams) = exhausted(start, [20, 0, 30, 10]);
        assert!(
            !is_served(&mut buffers, start + GRACE, 5),
            "within the grace period"
        );
        assert!(
            !is_served(&mut buffers, later, 1),
            "the prefix holds a buffer"
        );
        assert!(is_served(&mut buffers, later, 5));
        assert_eq!(closed(&streams), [false, true, false, false]);
        buffers.give_back(later, &streams[1], &remote(2), 100);
        assert!(
            !is_served(&mut buffers, later, 2),
            "a preempted prefix cannot take its buffer back"
        );
        assert!(is_served(&mut buffers, later, 6) && !is_served(&mut buffers, later, 7));
        assert_eq!(closed(&streams), [false, true, false, true]);
    }

    #[test]
    fn fast_streams_and_uncontended_slow_streams_keep_their_buffers() {
        let start = crate::clock::now();
        let (mut buffers, streams) = exhausted(start, [50; 4]);
        assert!(!is_served(&mut buffers, start + Duration::from_secs(4), 5));
        buffers.give_back(start, &streams[0], &remote(1), 100);
        assert!(is_served(
            &mut buffers,
            start + Duration::from_secs(3_600),
            5
        ));
        assert_eq!(closed(&streams), [false; 4]);
    }

    #[test]
    fn reopening_a_stream_does_not_renew_the_grace_period() {
        let now = crate::clock::now();
        let (mut buffers, streams) = exhausted(now, [0; 4]);
        for (network, stream) in (1_u8..).zip(&streams) {
            stream.closed.cancel();
            buffers.give_back(now, stream, &remote(network), 100);
            assert!(is_served(&mut buffers, now, network));
        }
        assert!(is_served(&mut buffers, now, 5));
    }

    /// Ends a stream of network 1 with an unfinished buffer.
    fn abandon_stream(buffers: &mut SharedBuffers, now: Instant) {
        let stream = Arc::new(StreamProgress::default());
        assert!(buffers.take(now, &stream, &remote(1), 100));
        stream.closed.cancel();
        buffers.give_back(now, &stream, &remote(1), 100);
    }

    #[test]
    fn unregistered_peer_causes_no_penalty_for_registered_neighbours() {
        let now = crate::clock::now();
        let mut buffers = SharedBuffers::new(SHARES, false);
        abandon_stream(&mut buffers, now);
        assert!(buffers.is_penalised(now, &remote(1)));
        assert!(!buffers.is_penalised(
            now,
            &Remote {
                class: PeerClass::Member,
                ..remote(1)
            }
        ));
    }

    #[test]
    fn stream_that_ends_during_a_penalty_does_not_extend_it() {
        let start = crate::clock::now();
        let end = start + PENALTY;
        let mut buffers = SharedBuffers::new(SHARES, false);
        abandon_stream(&mut buffers, start);
        abandon_stream(&mut buffers, start + GRACE);
        assert!(!buffers.is_penalised(end, &remote(1)));
        abandon_stream(&mut buffers, end);
        assert!(buffers.is_penalised(end, &remote(1)));
    }
}
