//! Snapshot server: serves certified snapshots to peers.
//!
//! All requesters share one snapshot, which a dedicated thread serves. The thread does not block commits and holds at
//! most one chunk of state in memory.

use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use mesh30k_chain_core::SnapshotView;
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::types::{Epoch, Height, Round, TimeMs};
use mesh30k_p2p::{Permit, Reply};
use mesh30k_runtime::clock::monotonic;
use mesh30k_runtime::supervise;

use super::handle::LedgerHandle;
use super::manifest_parts;
use super::wire::SyncAnswer;

/// Idle time after which a snapshot is released.
const IDLE_TIMEOUT: Duration = Duration::from_secs(600);
/// Maximum lifetime of a snapshot, in ms. An open snapshot stops the database from reclaiming overwritten data.
const LIFETIME_MAX_MS: u64 = 3_600_000;
/// A snapshot is replaced when it is `snapshot_after_blocks / AGE_DIVISOR` blocks old.
const AGE_DIVISOR: u64 = 4;
/// Capacity of each request queue. One queue holds chunk requests, and the other holds requests that wait for a new
/// snapshot.
const WAITING_MAX: usize = 64;

/// A pending request. It holds a rate-limit permit until it is answered.
pub(super) struct PendingRequest {
    pub(super) reply: Reply,
    pub(super) pass: Permit,
}

impl PendingRequest {
    pub(super) fn answer(self, answer: &SyncAnswer) {
        let Self { reply, pass } = self;
        reply.send(Bytes::from(encode(answer)));
        drop(pass);
    }
}

/// A snapshot that is currently being served.
struct ServedSnapshot {
    height: Height,
    /// The epoch and round of the snapshot's certificate.
    place: (Epoch, Round),
    manifest: Vec<u8>,
    /// Queue of chunk requests to the serving thread.
    chunks: SyncSender<(usize, PendingRequest)>,
}

/// The two most recent snapshots. The older one is kept for downloads in progress.
#[derive(Default)]
struct ServedSnapshots {
    last: Option<ServedSnapshot>,
    before: Option<ServedSnapshot>,
    /// Requests waiting for a new snapshot. `None` if no snapshot is being created.
    waiting: Option<Vec<PendingRequest>>,
}

/// Creates and serves snapshots on demand.
pub(super) struct SnapshotServer {
    ledger: LedgerHandle,
    /// Age in blocks at which a snapshot is replaced.
    age_max: u64,
    available: Mutex<ServedSnapshots>,
}

impl SnapshotServer {
    pub(super) fn new(ledger: LedgerHandle, snapshot_after_blocks: u64) -> Arc<Self> {
        let age_max = snapshot_after_blocks.div_euclid(AGE_DIVISOR);
        Arc::new(Self { ledger, age_max, available: Mutex::default() })
    }

    /// Responds with the manifest of a recent snapshot, creating one if necessary. `place` is the current epoch and
    /// round.
    pub(super) fn manifest(self: &Arc<Self>, place: Option<(Epoch, Round)>, asked: PendingRequest) {
        let tip = self.ledger.chain_status().tip.height;
        let mut available = self.available();
        // The requester verifies the snapshot against the current validator set, so a snapshot from an earlier set
        // would be rejected.
        let is_good = |shown: &&ServedSnapshot| {
            shown.height.0 + self.age_max > tip.0 && place.is_none_or(|place| place == shown.place)
        };
        if let Some(shown) = available.last.as_ref().filter(is_good) {
            let answer = manifest_parts::cut(shown.height, &shown.manifest, 0);
            drop(available);
            return asked.answer(&answer);
        }
        match &mut available.waiting {
            Some(waiting) if waiting.len() < WAITING_MAX => waiting.push(asked),
            Some(_) => {
                asked.reply.refuse("too many requests are waiting for a snapshot to be created; try again later")
            }
            None => {
                available.waiting = Some(vec![asked]);
                let server = Arc::clone(self);
                supervise::spawn_blocking("snapshot-server", move || create_and_serve(server));
            }
        }
    }

    /// Returns the part of the manifest at `height` that starts at `offset`, if that snapshot is still available.
    pub(super) fn manifest_from(&self, height: Height, offset: usize) -> SyncAnswer {
        let available = self.available();
        let shown = [&available.last, &available.before].into_iter().flatten().find(|shown| shown.height == height);
        shown.map_or(SyncAnswer::Nothing, |shown| manifest_parts::cut(height, &shown.manifest, offset))
    }

    /// Responds with a chunk of the snapshot at `height`, if that snapshot is still available.
    pub(super) fn chunk(&self, height: Height, index: usize, asked: PendingRequest) {
        let chunks = {
            let available = self.available();
            let mut shown = [&available.last, &available.before].into_iter().flatten();
            shown.find(|shown| shown.height == height).map(|shown| shown.chunks.clone())
        };
        match chunks {
            // If the queue is full, the request is dropped, which the requester sees as a refusal.
            Some(chunks) => drop(chunks.try_send((index, asked))),
            None => asked.answer(&SyncAnswer::Nothing),
        }
    }

    fn available(&self) -> MutexGuard<'_, ServedSnapshots> {
        self.available.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn remove_snapshot(&self, height: Height) {
        let mut available = self.available();
        let ServedSnapshots { last, before, .. } = &mut *available;
        for place in [last, before] {
            place.take_if(|shown| shown.height == height);
        }
    }
}

/// Guard for the creation of a snapshot. If it is dropped early, the waiting requests are refused and the next request
/// starts a new attempt.
struct CreationGuard(Option<Arc<SnapshotServer>>);

impl CreationGuard {
    /// Publishes the new snapshot, if there is one, and returns the waiting requests.
    fn end(mut self, shown: Option<ServedSnapshot>) -> Vec<PendingRequest> {
        let Some(server) = self.0.take() else { return Vec::new() };
        let mut available = server.available();
        if shown.is_some() {
            available.before = std::mem::replace(&mut available.last, shown);
        }
        available.waiting.take().unwrap_or_default()
    }
}

impl Drop for CreationGuard {
    fn drop(&mut self) {
        let refused = self.0.take().and_then(|server| server.available().waiting.take());
        drop(refused);
    }
}

fn create_and_serve(server: Arc<SnapshotServer>) {
    // Hold only a weak reference, so that the serving thread does not keep the server alive.
    let (ledger, weak) = (server.ledger.clone(), Arc::downgrade(&server));
    let making = CreationGuard(Some(server));
    let made = ledger.store().with_snapshot(ledger.context(), |view| {
        let Some(view) = view else {
            making.end(None).into_iter().for_each(|asked| asked.answer(&SyncAnswer::Nothing));
            return;
        };
        let (chunks, asked) = sync_channel(WAITING_MAX);
        let (manifest, header) = (view.manifest.encode(), view.manifest.header);
        let answer = manifest_parts::cut(header.height, &manifest, 0);
        let shown = ServedSnapshot { height: header.height, place: (header.epoch, header.round), manifest, chunks };
        making.end(Some(shown)).into_iter().for_each(|asked| asked.answer(&answer));
        show(view, &asked, &ledger);
        if let Some(server) = weak.upgrade() {
            server.remove_snapshot(header.height);
        }
    });
    if let Err(error) = made {
        tracing::warn!(%error, "cannot create a snapshot");
    }
}

fn show(view: &SnapshotView<'_>, asked: &Receiver<(usize, PendingRequest)>, ledger: &LedgerHandle) {
    serve_until_idle(asked, IDLE_TIMEOUT, monotonic, |(index, asked)| match view.chunk(index) {
        Ok(Some(bytes)) => {
            ledger.metrics().sync_chunks_served.inc();
            asked.answer(&SyncAnswer::Chunk(bytes));
        }
        Ok(None) => asked.answer(&SyncAnswer::Nothing),
        Err(error) => {
            tracing::warn!(%error, index, "cannot read a snapshot chunk");
            asked.reply.refuse("storage error on the serving node");
        }
    });
}

/// Serves requests until none arrives for `quiet`, the channel closes, or the maximum lifetime is reached.
fn serve_until_idle<T>(asked: &Receiver<T>, quiet: Duration, now: impl Fn() -> TimeMs, mut serve: impl FnMut(T)) {
    let begun = now();
    while now().since_ms(begun) < LIFETIME_MAX_MS
        && let Ok(one) = asked.recv_timeout(quiet)
    {
        serve(one);
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn snapshot_is_released_when_idle_closed_or_old() {
        let (sender, asked) = sync_channel(8);
        let (now, served) = (Cell::new(0), Cell::new(0));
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
        (0..3).for_each(|_| sender.send(1).unwrap());
        assert_eq!(run(1), 3, "no peer requests it any more");
        (0..3).for_each(|_| sender.send(LIFETIME_MAX_MS / 2).unwrap());
        assert_eq!(run(600_000), 2, "it was shown long enough");
        drop(sender);
        assert_eq!(run(600_000), 1, "no peer can request it any more");
    }
}
