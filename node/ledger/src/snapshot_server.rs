//! Shows certified snapshots to others. One is made for all who ask, and a thread of its own shows it: commits do not wait, and of the state
//! no more than a chunk is in memory.

use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use mesh30k_chain::SnapshotView;
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::types::{Epoch, Height, Round, TimeMs};
use mesh30k_p2p::{Pass, Reply};
use mesh30k_runtime::clock::monotonic;
use mesh30k_runtime::supervise;

use super::handle::LedgerHandle;
use super::manifest_parts;
use super::wire::SyncAnswer;

/// A snapshot goes when nobody has asked for it for so long,
const QUIET_MAX: Duration = Duration::from_secs(600);
/// and after so long in any case, ms: the database keeps everything of that time that was written over since.
const SHOWN_MAX_MS: u64 = 3_600_000;
/// A snapshot is shown until it is this part as old as one that is behind enough to ask for it.
const AGE_DIVISOR: u64 = 4;
/// Requests for parts of a snapshot that wait, at most, and requests for one that is being made.
const WAITING_MAX: usize = 64;

/// A request with its way back, counted against its quota until it is answered.
pub(super) struct Asked {
    pub(super) reply: Reply,
    pub(super) pass: Pass,
}

impl Asked {
    pub(super) fn answer(self, answer: &SyncAnswer) {
        let Self { reply, pass } = self;
        reply.send(Bytes::from(encode(answer)));
        drop(pass);
    }
}

/// A snapshot that a thread shows.
struct Shown {
    height: Height,
    /// Whose validators certified it.
    place: (Epoch, Round),
    manifest: Vec<u8>,
    /// Numbers of chunks, and who wants them.
    chunks: SyncSender<(usize, Asked)>,
}

/// Snapshots to be had here: the last one, and the one before, for those who are still at it.
#[derive(Default)]
struct Shelf {
    last: Option<Shown>,
    before: Option<Shown>,
    /// Who waits for the one that is being made, if one is.
    waiting: Option<Vec<Asked>>,
}

/// Makes snapshots when somebody asks for one.
pub(super) struct SnapshotServer {
    ledger: LedgerHandle,
    /// Age in blocks at which a snapshot is made anew.
    age_max: u64,
    shelf: Mutex<Shelf>,
}

impl SnapshotServer {
    pub(super) fn new(ledger: LedgerHandle, snapshot_after_blocks: u64) -> Arc<Self> {
        let age_max = snapshot_after_blocks.div_euclid(AGE_DIVISOR);
        Arc::new(Self { ledger, age_max, shelf: Mutex::default() })
    }

    /// Answers with the manifest of a snapshot that is new enough, once there is one. `place`: who certifies now.
    pub(super) fn manifest(self: &Arc<Self>, place: Option<(Epoch, Round)>, asked: Asked) {
        let tip = self.ledger.chain_status().tip.height;
        let mut shelf = self.shelf();
        // One of validators before these would be refused: who takes it is shown who certifies now.
        let is_good =
            |shown: &&Shown| shown.height.0 + self.age_max > tip.0 && place.is_none_or(|place| place == shown.place);
        if let Some(shown) = shelf.last.as_ref().filter(is_good) {
            let answer = manifest_parts::cut(shown.height, &shown.manifest, 0);
            drop(shelf);
            return asked.answer(&answer);
        }
        match &mut shelf.waiting {
            Some(waiting) if waiting.len() < WAITING_MAX => waiting.push(asked),
            Some(_) => asked.reply.refuse("a snapshot is being made, and many wait for it; ask again"),
            None => {
                shelf.waiting = Some(vec![asked]);
                let server = Arc::clone(self);
                supervise::spawn_blocking("snapshot-server", move || make_and_show(server));
            }
        }
    }

    /// More of the manifest at this height, if it is still here.
    pub(super) fn manifest_from(&self, height: Height, offset: usize) -> SyncAnswer {
        let shelf = self.shelf();
        let shown = [&shelf.last, &shelf.before].into_iter().flatten().find(|shown| shown.height == height);
        shown.map_or(SyncAnswer::Nothing, |shown| manifest_parts::cut(height, &shown.manifest, offset))
    }

    /// Answers with a chunk of the snapshot at this height, if it is still here.
    pub(super) fn chunk(&self, height: Height, index: usize, asked: Asked) {
        let chunks = {
            let shelf = self.shelf();
            let mut shown = [&shelf.last, &shelf.before].into_iter().flatten();
            shown.find(|shown| shown.height == height).map(|shown| shown.chunks.clone())
        };
        match chunks {
            // One that can't be sent is refused as it is dropped.
            Some(chunks) => drop(chunks.try_send((index, asked))),
            None => asked.answer(&SyncAnswer::Nothing),
        }
    }

    fn shelf(&self) -> MutexGuard<'_, Shelf> {
        self.shelf.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn take_away(&self, height: Height) {
        let mut shelf = self.shelf();
        let Shelf { last, before, .. } = &mut *shelf;
        for place in [last, before] {
            place.take_if(|shown| shown.height == height);
        }
    }
}

/// The right to make the next snapshot. If it is dropped before that is done, whoever waits is refused, and the next who asks has it tried
/// again.
struct Making(Option<Arc<SnapshotServer>>);

impl Making {
    /// Gives it up with what came of it; gives back who waits.
    fn end(mut self, shown: Option<Shown>) -> Vec<Asked> {
        let Some(server) = self.0.take() else { return Vec::new() };
        let mut shelf = server.shelf();
        if shown.is_some() {
            shelf.before = std::mem::replace(&mut shelf.last, shown);
        }
        shelf.waiting.take().unwrap_or_default()
    }
}

impl Drop for Making {
    fn drop(&mut self) {
        let refused = self.0.take().and_then(|server| server.shelf().waiting.take());
        drop(refused);
    }
}

fn make_and_show(server: Arc<SnapshotServer>) {
    // Only who can ask for a snapshot keeps it here, and not who shows it.
    let (ledger, weak) = (server.ledger.clone(), Arc::downgrade(&server));
    let making = Making(Some(server));
    let made = ledger.store().show_snapshot(ledger.context(), |view| {
        let Some(view) = view else {
            making.end(None).into_iter().for_each(|asked| asked.answer(&SyncAnswer::Nothing));
            return;
        };
        let (chunks, asked) = sync_channel(WAITING_MAX);
        let (manifest, header) = (view.manifest.encode(), view.manifest.header);
        let answer = manifest_parts::cut(header.height, &manifest, 0);
        let shown = Shown { height: header.height, place: (header.epoch, header.round), manifest, chunks };
        making.end(Some(shown)).into_iter().for_each(|asked| asked.answer(&answer));
        show(view, &asked, &ledger);
        if let Some(server) = weak.upgrade() {
            server.take_away(header.height);
        }
    });
    if let Err(error) = made {
        tracing::warn!(%error, "a snapshot could not be made");
    }
}

fn show(view: &SnapshotView<'_>, asked: &Receiver<(usize, Asked)>, ledger: &LedgerHandle) {
    until_quiet(asked, QUIET_MAX, monotonic, |(index, asked)| match view.chunk(index) {
        Ok(Some(bytes)) => {
            ledger.metrics().sync_chunks_served.inc();
            asked.answer(&SyncAnswer::Chunk(bytes));
        }
        Ok(None) => asked.answer(&SyncAnswer::Nothing),
        Err(error) => {
            tracing::warn!(%error, index, "a chunk of a snapshot could not be read");
            asked.reply.refuse("storage failed here");
        }
    });
}

/// Serves what is asked until nobody has for `quiet`, nobody can any more, or it has been long enough.
fn until_quiet<T>(asked: &Receiver<T>, quiet: Duration, now: impl Fn() -> TimeMs, mut serve: impl FnMut(T)) {
    let begun = now();
    while now().since_ms(begun) < SHOWN_MAX_MS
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
    fn a_snapshot_goes_when_nobody_has_asked_for_long_or_can_or_it_is_old() {
        let (sender, asked) = sync_channel(8);
        let (now, served) = (Cell::new(0), Cell::new(0));
        let run = |quiet_ms| {
            let quiet = Duration::from_millis(quiet_ms);
            until_quiet(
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
        assert_eq!(run(1), 3, "nobody asks any more");
        (0..3).for_each(|_| sender.send(SHOWN_MAX_MS / 2).unwrap());
        assert_eq!(run(600_000), 2, "it was shown long enough");
        drop(sender);
        assert_eq!(run(600_000), 1, "nobody can ask any more");
    }
}
