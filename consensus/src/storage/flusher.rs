//! Group commit: a background thread makes many pending writes durable with one fsync.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::storage::{DurableCallback, FatalHandler, StoreError, SyncTime};

/// Maximum number of writes waiting for an fsync. Further writers block until the queue drains.
const QUEUE_LEN: usize = 4096;
/// Only fsyncs that ended within this time count towards the disk's current speed.
const RECENT: Duration = Duration::from_secs(300);

/// Queues durability callbacks and completes all pending ones with a single sync.
pub(crate) struct Flusher {
    queue: Option<SyncSender<DurableCallback>>,
    thread: Option<JoinHandle<()>>,
    timer: Arc<Mutex<SyncTimer>>,
}

impl Flusher {
    /// Starts the thread. `sync` must make everything written so far durable.
    pub(crate) fn spawn(
        mut sync: impl FnMut() -> Result<(), StoreError> + Send + 'static,
        fatal: FatalHandler,
    ) -> Result<Self, StoreError> {
        let timer = Arc::new(Mutex::new(SyncTimer::default()));
        let timed = Arc::clone(&timer);
        let sync = move || {
            timed.lock().running_since = Some(now());
            let outcome = sync();
            timed.lock().stop(now());
            outcome
        };

        let (queue, callbacks) = sync_channel(QUEUE_LEN);
        let thread = std::thread::Builder::new()
            .name("wal-flusher".into())
            .spawn(move || {
                // A panic must be fatal. Otherwise writers would wait forever or treat unsynced
                // data as durable.
                if catch_unwind(AssertUnwindSafe(|| run(&callbacks, sync, &fatal))).is_err() {
                    fatal(
                        "the write-ahead log sync thread panicked; aborting because the on-disk \
                         state is unknown",
                    );
                }
            })
            .map_err(|e| StoreError::Io {
                action: "start its flusher thread",
                reason: e.to_string(),
            })?;
        Ok(Self {
            queue: Some(queue),
            thread: Some(thread),
            timer,
        })
    }

    pub(crate) fn sync_time(&self) -> SyncTime {
        self.timer.lock().read(now())
    }

    /// Queues a callback. The corresponding write must already have been submitted to the store.
    pub(crate) fn submit(&self, done: DurableCallback) {
        let Some(queue) = &self.queue else {
            done(Err(StoreError::Closed));
            return;
        };
        if let Err(refused) = queue.send(done) {
            (refused.0)(Err(StoreError::Closed));
        }
    }
}

impl Drop for Flusher {
    fn drop(&mut self) {
        self.queue.take();
        if let Some(thread) = self.thread.take() {
            // If a callback drops the last store handle, this code runs on the flusher thread. The
            // thread must not join itself.
            if thread.thread().id() != std::thread::current().id() {
                thread.join().ok();
            }
        }
    }
}

#[derive(Default)]
struct SyncTimer {
    running_since: Option<Instant>,
    /// The start and the end of the last fsyncs.
    last: [Option<(Instant, Instant)>; 3],
}

impl SyncTimer {
    fn stop(&mut self, now: Instant) {
        self.last.rotate_right(1);
        self.last[0] = self.running_since.take().map(|start| (start, now));
    }

    fn read(&self, now: Instant) -> SyncTime {
        let durations = self.last.map(|sync| match sync {
            Some((start, end)) if now - end < RECENT => end - start,
            _ => Duration::ZERO,
        });
        SyncTime {
            recent: durations.into_iter().min().unwrap_or_default(),
            running: self
                .running_since
                .map_or(Duration::ZERO, |start| now - start),
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "this thread times a real disk")]
fn now() -> Instant {
    Instant::now()
}

fn run(
    callbacks: &Receiver<DurableCallback>,
    mut sync: impl FnMut() -> Result<(), StoreError>,
    fatal: &FatalHandler,
) {
    let mut waiting = Vec::new();
    while let Ok(first) = callbacks.recv() {
        waiting.push(first);

        // One fsync covers every write that is already waiting.
        while waiting.len() < QUEUE_LEN
            && let Ok(next) = callbacks.try_recv()
        {
            waiting.push(next);
        }

        let outcome = sync();
        if let Err(error) = &outcome {
            fatal(&format!(
                "fsync of the write-ahead log failed ({error}); aborting because the on-disk state \
                 is unknown"
            ));
        }

        let failed = outcome.is_err();
        for done in waiting.drain(..) {
            done(outcome.clone());
        }
        // In production the fatal handler aborts, so only tests get here. A failed fsync is never
        // retried, so close the queue.
        if failed {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;
    use crate::storage::abort_on_fatal;

    #[test]
    fn timer_reports_only_lasting_and_recent_slowness() {
        let second = Duration::from_secs(1);
        let mut timer = SyncTimer::default();
        let mut at = now();
        for (took_s, recent_s) in [(9, 0), (1, 0), (2, 1)] {
            timer.running_since = Some(at);
            at += second * took_s;
            assert_eq!(timer.read(at).running, second * took_s);

            timer.stop(at);
            assert_eq!(timer.read(at).recent, second * recent_s);
        }
        assert_eq!(timer.read(at + RECENT), SyncTime::default());
    }

    #[test]
    fn one_sync_completes_all_pending_writes() {
        let syncs = Arc::new(AtomicUsize::new(0));
        let (gate, wait) = sync_channel::<()>(2);
        let counted = Arc::clone(&syncs);
        let flusher = Flusher::spawn(
            move || {
                wait.recv().ok();
                counted.fetch_add(1, Ordering::SeqCst);
                Ok(())
            },
            abort_on_fatal(),
        )
        .unwrap();
        let (tx, rx) = sync_channel(100);
        for i in 0..100_u32 {
            let tx = tx.clone();
            flusher.submit(Box::new(move |r| tx.send((i, r)).unwrap()));
        }
        // At most two syncs are needed: one for the first batch taken from the queue, and one for
        // the rest.
        gate.send(()).unwrap();
        gate.send(()).unwrap();
        let done: Vec<_> = (0..100).map(|_| rx.recv().unwrap()).collect();
        assert!(
            done.iter()
                .enumerate()
                .all(|(i, (n, r))| i as u32 == *n && r.is_ok()),
            "in order, all well"
        );
        assert!(syncs.load(Ordering::SeqCst) <= 2);
        assert_eq!(flusher.sync_time().running, Duration::ZERO);
    }

    #[test]
    fn failed_sync_is_fatal_and_not_retried() {
        let syncs = Arc::new(AtomicUsize::new(0));
        let told = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&syncs);
        let heard = Arc::clone(&told);
        let flusher = Flusher::spawn(
            move || {
                counted.fetch_add(1, Ordering::SeqCst);
                Err(StoreError::Io {
                    action: "sync",
                    reason: "disk gone".into(),
                })
            },
            Arc::new(move |sentence: &str| {
                assert!(sentence.contains("disk gone"));
                heard.fetch_add(1, Ordering::SeqCst);
            }),
        )
        .unwrap();
        for _ in 0..3 {
            let (tx, rx) = sync_channel(1);
            flusher.submit(Box::new(move |r| tx.send(r).unwrap()));
            // A queued callback either receives the error or is dropped with the queue. It never
            // receives `Ok`.
            assert!(!matches!(rx.recv(), Ok(Ok(()))));
        }
        assert_eq!(
            (syncs.load(Ordering::SeqCst), told.load(Ordering::SeqCst)),
            (1, 1)
        );
    }

    #[test]
    fn flusher_panic_is_fatal() {
        let (tell, told) = sync_channel(1);
        let fatal = Arc::new(move |sentence: &str| tell.send(sentence.to_owned()).unwrap());
        let flusher = Flusher::spawn(|| panic!("a defect"), fatal).unwrap();
        flusher.submit(Box::new(|_| {}));
        assert!(told.recv().unwrap().contains("panicked"));
    }
}
