//! Snapshot server: serves certified snapshots to peers.
//!
//! All requesters share one snapshot, which a dedicated thread serves. The thread does not block
//! commits and reads one chunk at a time. Under overload the server answers "busy", and requesters
//! retry.

use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::sync::{Arc, Weak};
use std::time::Duration;

use mesh30k_chain_core::{PER_SOURCE_MAX, SnapshotView};
use mesh30k_ledger::types::{Epoch, Height, Round, TimeMs};
use mesh30k_p2p::{AddressPrefix, PeerId, Permit, Reply};
use mesh30k_runtime::clock::monotonic;
use mesh30k_runtime::request::Request;
use mesh30k_runtime::supervise;
use parking_lot::{Mutex, MutexGuard};

use super::manifest_parts;
use super::poll_server::with_permit;
use crate::handle::LedgerHandle;
use crate::wire::{GetChunk, GetManifest, ManifestPart, SyncRequest};

/// Idle time after which a snapshot is released.
const IDLE_TIMEOUT: Duration = Duration::from_secs(600);
/// Maximum lifetime of a snapshot, in ms. An open snapshot stops the database from reclaiming the
/// data that it held at that time. The lifetime is well below the default retention of blocks,
/// which a node needs after its download.
const LIFETIME_MAX_MS: u64 = 24 * 3_600_000;
/// A snapshot is replaced when it is `snapshot_after_blocks / AGE_DIVISOR` blocks old.
const AGE_DIVISOR: u64 = 4;
/// Capacity of each request queue. One queue holds chunk requests, and the other holds requests
/// that wait for a new snapshot.
const WAITING_MAX: usize = 64;
/// Maximum total size of the chunks that are being sent, in bytes. It is below the network's buffer
/// budget for unregistered peers (24 MiB), so that the server answers "busy" before it reads a
/// chunk.
const SENDING_BYTES_MAX: usize = 20 << 20;
/// Above this total, only a peer's first chunk is sent, so that slow readers leave room for other
/// peers.
const SERVED_PEER_BYTES_MAX: usize = 8 << 20;
/// Above this total, only the first chunk for an address prefix is sent, because peer ids cost
/// nothing.
const SERVED_PREFIX_BYTES_MAX: usize = 12 << 20;
/// A snapshot counts as being downloaded for this many ms after a chunk request.
const IN_USE_MS: u64 = 10_000;
/// Maximum time that downloads may postpone a new snapshot, in ms.
const POSTPONED_MAX_MS: u64 = 600_000;
/// Number of snapshots that are kept for slow downloads, in addition to the two most recent ones.
const RETAINED_MAX: usize = 2;
/// A retained snapshot is kept for this many ms after a chunk request. A requester waits up to 120
/// s for a chunk.
const RETAINED_IDLE_MS: u64 = 180_000;

/// A pending request. It holds a rate-limit permit until it is answered.
pub(super) struct PendingRequest {
    pub(crate) peer: PeerId,
    pub(crate) reply: Reply,
    pub(crate) pass: Permit,
}

impl PendingRequest {
    pub(crate) fn answer<R: Request<SyncRequest>>(self, answer: &R::Answer) {
        let Self { reply, pass, .. } = self;
        reply.send(R::answer(answer));
        drop(pass);
    }
}

/// A snapshot that is currently being served.
struct ServedSnapshot {
    height: Height,
    /// The epoch and round of the snapshot's certificate.
    place: (Epoch, Round),
    manifest: Vec<u8>,
    created_at: TimeMs,
    /// The time of the last chunk request.
    last_request_at: Option<TimeMs>,
    /// Queue of chunk requests to the serving thread.
    chunks: SyncSender<(usize, PendingRequest)>,
}

/// The two most recent snapshots. The older one is kept for downloads in progress.
#[derive(Default)]
struct ServedSnapshots {
    last: Option<ServedSnapshot>,
    before: Option<ServedSnapshot>,
    /// Still older snapshots that were being read at the last replacement, oldest first.
    retained: Vec<ServedSnapshot>,
    /// Requests waiting for a new snapshot. `None` if no snapshot is being created.
    waiting: Option<Vec<PendingRequest>>,
}

impl ServedSnapshots {
    /// Returns the snapshot to offer, or `None` if a new one is due. Snapshots up to height `stale`
    /// are old.
    ///
    /// A new snapshot can evict the previous one, whose downloads would then start again. On a busy
    /// chain, a slow download would never finish, so an old snapshot is still offered while the
    /// previous one is in use.
    fn current(
        &self,
        now: TimeMs,
        stale: Option<Height>,
        place: Option<(Epoch, Round)>,
    ) -> Option<&ServedSnapshot> {
        let last_request_at = self
            .before
            .as_ref()
            .and_then(|before| before.last_request_at);
        let is_in_use = last_request_at.is_some_and(|at| now.since_ms(at) < IN_USE_MS);

        // The requester verifies the snapshot against the current validator set, so a snapshot from
        // an earlier set would be rejected.
        let last = self
            .last
            .as_ref()
            .filter(|last| place.is_none_or(|place| place == last.place))?;
        let is_postponed = is_in_use && now.since_ms(last.created_at) < POSTPONED_MAX_MS;
        (is_postponed || Some(last.height) > stale).then_some(last)
    }

    /// Makes `snapshot` the latest one. If too many older ones are being read, the longest
    /// downloads keep theirs, so that some always finish.
    fn publish(&mut self, now: TimeMs, snapshot: ServedSnapshot) {
        let replaced = std::mem::replace(&mut self.before, self.last.replace(snapshot));
        self.retained.extend(replaced);
        self.retained.retain(|old| {
            old.last_request_at
                .is_some_and(|at| now.since_ms(at) < RETAINED_IDLE_MS)
        });
        self.retained.truncate(RETAINED_MAX);
    }

    fn at_height(&mut self, height: Height) -> Option<&mut ServedSnapshot> {
        let recent = [&mut self.last, &mut self.before].into_iter().flatten();
        recent
            .chain(&mut self.retained)
            .find(|snapshot| snapshot.height == height)
    }

    /// Records a chunk request for the snapshot at `height`, and returns its queue.
    fn on_chunk_request(
        &mut self,
        now: TimeMs,
        height: Height,
    ) -> Option<SyncSender<(usize, PendingRequest)>> {
        let snapshot = self.at_height(height)?;
        snapshot.last_request_at = Some(now);
        Some(snapshot.chunks.clone())
    }
}

/// Fair-share limit on the chunks that are being sent.
#[derive(Default)]
struct SendingBudget(Mutex<Vec<SentChunk>>);

struct SentChunk {
    peer: PeerId,
    prefix: AddressPrefix,
    bytes: usize,
    permit: Weak<()>,
}

impl SendingBudget {
    /// Reserves `bytes` until the returned permit is dropped. Returns `None` if the total would
    /// exceed the limit that applies to `peer`, or if it already holds as many chunks as an honest
    /// node requests at once.
    fn reserve(&self, peer: PeerId, prefix: AddressPrefix, bytes: usize) -> Option<Arc<()>> {
        let mut held = self.0.lock();
        held.retain(|chunk| chunk.permit.strong_count() > 0);

        let total_bytes = held
            .iter()
            .map(|chunk| chunk.bytes)
            .fold(bytes, usize::saturating_add);
        let of_peer = held.iter().filter(|chunk| chunk.peer == peer).count();
        let limit_bytes = if of_peer > 0 {
            SERVED_PEER_BYTES_MAX
        } else if held.iter().any(|chunk| chunk.prefix == prefix) {
            SERVED_PREFIX_BYTES_MAX
        } else {
            SENDING_BYTES_MAX
        };
        if total_bytes > limit_bytes || of_peer >= PER_SOURCE_MAX {
            return None;
        }

        let permit = Arc::new(());
        held.push(SentChunk {
            peer,
            prefix,
            bytes,
            permit: Arc::downgrade(&permit),
        });
        Some(permit)
    }

    fn is_sending_to(&self, prefix: AddressPrefix) -> bool {
        let held = self.0.lock();
        held.iter()
            .any(|chunk| chunk.prefix == prefix && chunk.permit.strong_count() > 0)
    }
}

/// Creates and serves snapshots on demand.
pub(super) struct SnapshotServer {
    ledger: LedgerHandle,
    /// Age in blocks at which a snapshot is replaced.
    age_max: u64,
    available: Mutex<ServedSnapshots>,
    sending: Arc<SendingBudget>,
}

impl SnapshotServer {
    pub(crate) fn new(ledger: LedgerHandle, snapshot_after_blocks: u64) -> Arc<Self> {
        let age_max = snapshot_after_blocks.div_euclid(AGE_DIVISOR);
        Arc::new(Self {
            ledger,
            age_max,
            available: Mutex::default(),
            sending: Arc::default(),
        })
    }

    /// Responds with the manifest of a recent snapshot, creating one if necessary. `place` is the
    /// current epoch and round.
    pub(super) fn manifest(
        self: &Arc<Self>,
        place: Option<(Epoch, Round)>,
        pending: PendingRequest,
    ) {
        let stale = self
            .ledger
            .reader()
            .tip()
            .height
            .0
            .checked_sub(self.age_max)
            .map(Height);

        let mut available = self.available();
        if let Some(snapshot) = available.current(monotonic(), stale, place) {
            let answer = manifest_parts::cut(snapshot.height, &snapshot.manifest, 0);
            drop(available);
            return pending.answer::<GetManifest>(&answer);
        }

        // The first request starts a new snapshot, and later ones wait for it.
        match &mut available.waiting {
            Some(waiting) if waiting.len() < WAITING_MAX => waiting.push(pending),
            Some(_) => pending.reply.busy(),
            None => {
                available.waiting = Some(vec![pending]);
                let server = Arc::clone(self);
                supervise::spawn_blocking("snapshot-server", move || create_and_serve(server));
            }
        }
    }

    /// Returns the part of the manifest at `height` that starts at `offset`, if that snapshot is
    /// still available.
    pub(super) fn manifest_from(&self, height: Height, offset: usize) -> Option<ManifestPart> {
        let mut available = self.available();
        let snapshot = available.at_height(height)?;
        manifest_parts::cut(height, &snapshot.manifest, offset)
    }

    /// Responds with a chunk of the snapshot at `height`, if that snapshot is still available.
    pub(super) fn chunk(&self, height: Height, index: usize, pending: PendingRequest) {
        let Some(chunks) = self.available().on_chunk_request(monotonic(), height) else {
            return pending.answer::<GetChunk>(&None);
        };
        match chunks.try_send((index, pending)) {
            Ok(()) => {}
            Err(TrySendError::Full((_, pending))) => pending.reply.busy(),
            Err(TrySendError::Disconnected((_, pending))) => pending.answer::<GetChunk>(&None),
        }
    }

    fn available(&self) -> MutexGuard<'_, ServedSnapshots> {
        self.available.lock()
    }

    fn remove_snapshot(&self, height: Height) {
        let mut available = self.available();
        let ServedSnapshots {
            last,
            before,
            retained,
            ..
        } = &mut *available;
        retained.retain(|snapshot| snapshot.height != height);
        for slot in [last, before] {
            slot.take_if(|snapshot| snapshot.height == height);
        }
    }
}

/// Guard for the creation of a snapshot. If it is dropped early, the waiting requests are refused
/// and the next request starts a new attempt.
struct CreationGuard(Option<Arc<SnapshotServer>>);

impl CreationGuard {
    /// Publishes the new snapshot, if there is one, and returns the waiting requests.
    fn end(mut self, snapshot: Option<ServedSnapshot>) -> Vec<PendingRequest> {
        let Some(server) = self.0.take() else {
            return Vec::new();
        };
        let mut available = server.available();
        if let Some(snapshot) = snapshot {
            available.publish(monotonic(), snapshot);
        }
        available.waiting.take().unwrap_or_default()
    }
}

impl Drop for CreationGuard {
    fn drop(&mut self) {
        let refused = self
            .0
            .take()
            .and_then(|server| server.available().waiting.take());
        drop(refused);
    }
}

fn create_and_serve(server: Arc<SnapshotServer>) {
    // Hold only a weak reference, so that the serving thread does not keep the server alive.
    let ledger = server.ledger.clone();
    let sending = Arc::clone(&server.sending);
    let weak = Arc::downgrade(&server);
    let creation = CreationGuard(Some(server));

    let result = ledger
        .reader()
        .store()
        .with_snapshot(ledger.reader().context(), |view| {
            let Some(view) = view else {
                for pending in creation.end(None) {
                    pending.answer::<GetManifest>(&None);
                }
                return;
            };

            let (chunks, requests) = sync_channel(WAITING_MAX);
            let manifest = view.manifest.encode();
            let header = view.manifest.header;
            let answer = manifest_parts::cut(header.height, &manifest, 0);
            let height = header.height;
            let place = (header.epoch, header.round);
            let snapshot = ServedSnapshot {
                height,
                place,
                manifest,
                created_at: monotonic(),
                last_request_at: None,
                chunks,
            };
            for pending in creation.end(Some(snapshot)) {
                pending.answer::<GetManifest>(&answer);
            }

            serve_until_idle(&requests, IDLE_TIMEOUT, monotonic, |(index, pending)| {
                send_chunk(view, index, pending, &ledger, &sending)
            });
            if let Some(server) = weak.upgrade() {
                server.remove_snapshot(header.height);
            }
        });
    if let Err(error) = result {
        tracing::warn!(%error, "cannot create a snapshot");
    }
}

fn send_chunk(
    view: &SnapshotView<'_>,
    index: usize,
    pending: PendingRequest,
    ledger: &LedgerHandle,
    sending: &SendingBudget,
) {
    // Check before reading, so that a request that cannot be served costs no disk read.
    let bytes = view
        .manifest
        .chunks
        .get(index)
        .map_or(0, |chunk| chunk.bytes as usize);
    let prefix = ledger.control().prefix_of(&pending.peer);
    let permit = sending.reserve(pending.peer, prefix, bytes);
    let may_send = permit.is_some()
        || (!sending.is_sending_to(prefix) && pending.reply.preempt_slow_peers(bytes));
    if !may_send {
        return pending.reply.busy();
    }

    match view.chunk(index) {
        Ok(Some(bytes)) => {
            ledger.metrics().sync_chunks_served.inc();
            pending
                .reply
                .send(with_permit(GetChunk::answer(&Some(bytes)), permit));
        }
        Ok(None) => pending.answer::<GetChunk>(&None),
        Err(error) => {
            tracing::warn!(%error, index, "cannot read a snapshot chunk");
            pending.reply.refuse("storage error on the serving node");
        }
    }
}

/// Serves requests until none arrives for `quiet`, the channel closes, or the maximum lifetime is
/// reached.
fn serve_until_idle<T>(
    requests: &Receiver<T>,
    quiet: Duration,
    now: impl Fn() -> TimeMs,
    mut serve: impl FnMut(T),
) {
    let begun = now();
    while now().since_ms(begun) < LIFETIME_MAX_MS
        && let Ok(request) = requests.recv_timeout(quiet)
    {
        serve(request);
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    fn served(height: u64) -> Option<ServedSnapshot> {
        let height = Height(height);
        let place = (Epoch(0), Round(0));
        let chunks = sync_channel(1).0;
        Some(ServedSnapshot {
            height,
            place,
            manifest: Vec::new(),
            created_at: TimeMs(0),
            last_request_at: None,
            chunks,
        })
    }

    #[test]
    fn download_of_previous_snapshot_postpones_replacement_for_limited_time() {
        let mut available = ServedSnapshots {
            last: served(200),
            before: served(100),
            ..ServedSnapshots::default()
        };
        let is_kept = |available: &ServedSnapshots, now_ms, stale, epoch| {
            available
                .current(
                    TimeMs(now_ms),
                    Some(Height(stale)),
                    Some((Epoch(epoch), Round(0))),
                )
                .is_some()
        };
        assert!(is_kept(&available, 0, 199, 0) && !is_kept(&available, 0, 200, 0));
        available.on_chunk_request(TimeMs(0), Height(200)).unwrap();
        assert!(
            !is_kept(&available, 0, 900, 0),
            "the last snapshot survives one replacement"
        );
        available.on_chunk_request(TimeMs(0), Height(100)).unwrap();
        assert!(
            is_kept(&available, IN_USE_MS - 1, 900, 0) && !is_kept(&available, IN_USE_MS, 900, 0)
        );
        assert!(
            !is_kept(&available, 0, 900, 1),
            "the validator set has changed"
        );
        available
            .on_chunk_request(TimeMs(POSTPONED_MAX_MS), Height(100))
            .unwrap();
        assert!(
            !is_kept(&available, POSTPONED_MAX_MS, 900, 0),
            "one peer cannot keep the snapshot old"
        );
    }

    #[test]
    fn snapshots_that_are_being_read_survive_replacements_up_to_a_limit() {
        const STEP_MS: u64 = 120_000;
        let mut available = ServedSnapshots::default();
        let mut replace_and_read = |step: u64, heights: &[u64]| -> Vec<u64> {
            let now = TimeMs(step * STEP_MS);
            available.publish(now, served(step).unwrap());
            heights
                .iter()
                .copied()
                .filter(|height| available.on_chunk_request(now, Height(*height)).is_some())
                .collect()
        };
        let all: Vec<u64> = (0..100).collect();
        for step in 0..99 {
            assert!(
                replace_and_read(step, &all).contains(&0),
                "the first download goes on for hours"
            );
        }
        assert_eq!(
            replace_and_read(99, &all),
            [0, 1, 98, 99],
            "readers cannot pin more"
        );
        assert_eq!(replace_and_read(100, &[1, 99]), [1, 99]);
        assert_eq!(
            replace_and_read(101, &all),
            [1, 99],
            "a snapshot without readers makes room"
        );
    }

    #[test]
    fn slow_readers_hold_only_their_share_of_the_sending_budget() {
        let budget = SendingBudget::default();
        let hold_all = |network: u8| {
            let peer = PeerId::random();
            (0..99)
                .filter_map(|_| budget.reserve(peer, AddressPrefix::V4([network; 3]), 1 << 20))
                .collect::<Vec<_>>()
        };
        let mut held: Vec<_> = (0..7).map(|_| hold_all(0)).collect();
        assert_eq!(
            held.iter().map(Vec::len).collect::<Vec<_>>(),
            [4, 4, 1, 1, 1, 1, 0]
        );
        let of_other_networks: Vec<_> = (1..99).flat_map(hold_all).collect();
        assert_eq!(of_other_networks.len(), 8);
        held[0].pop();
        assert_eq!(hold_all(99).len(), 1);
    }

    #[test]
    fn snapshot_is_released_when_idle_closed_or_old() {
        let (sender, asked) = sync_channel(8);
        let now = Cell::new(0);
        let served = Cell::new(0);
        let run = |quiet_ms| {
            let quiet = Duration::from_millis(quiet_ms);
            serve_until_idle(
                &asked,
                quiet,
                || TimeMs(now.get()),
                |step_ms: u64| {
                    served.set(served.get() + 1);
                    now.set(now.get() + step_ms);
                },
            );
            served.take()
        };
        for _ in 0..3 {
            sender.send(1).unwrap();
        }
        assert_eq!(run(1), 3, "no peer requests it any more");
        for _ in 0..3 {
            sender.send(LIFETIME_MAX_MS / 2).unwrap();
        }
        assert_eq!(run(600_000), 2, "it was shown long enough");
        drop(sender);
        assert_eq!(run(600_000), 1, "no peer can request it any more");
    }
}
