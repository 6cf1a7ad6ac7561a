//! One attempt at a piece of work: what the thread that works shares with the one that renews its lease.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use mesh30k_api::work::{DoneRequest, FailRequest};
use mesh30k_core::attached::Offer;
use mesh30k_ledger::types::{SpanMs, TimeMs};
use mesh30k_runtime::clock::monotonic;

/// How soon it is noticed that work is called off.
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// Bytes of log between two beats; the last ones are kept.
const LOG_BYTES_MAX: usize = 8 << 10;

pub(super) type Answer = Result<DoneRequest, FailRequest>;

/// A way to have work done outside the node.
pub(super) trait Door: Send + Sync {
    /// Does the work. It waits only by [`Attempt::wait`], and leaves nothing running.
    fn answer(&self, offer: &Offer, attempt: &Attempt) -> Answer;
}

/// Clones are the same.
#[derive(Clone)]
pub(super) struct Attempt {
    begun: TimeMs,
    limit: SpanMs,
    is_over: Arc<AtomicBool>,
    log: Arc<Mutex<Vec<u8>>>,
    state: Arc<Mutex<String>>,
}

/// A failure of this agent: another may fare better.
pub(super) fn broke(reason: impl Into<String>) -> FailRequest {
    FailRequest { reason: reason.into(), retry: true }
}

/// A failure that the input would bring about anywhere.
pub(super) fn refused(reason: impl Into<String>) -> FailRequest {
    FailRequest { reason: reason.into(), retry: false }
}

impl Attempt {
    pub(super) fn begin(limit: SpanMs) -> Self {
        Self { begun: monotonic(), limit, is_over: Arc::default(), log: Arc::default(), state: Arc::default() }
    }

    /// The agent's state: as the work came with it, until a door changes it.
    pub(super) fn state(&self) -> MutexGuard<'_, String> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn end(&self) {
        self.is_over.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_over(&self) -> bool {
        self.is_over.load(Ordering::Relaxed)
    }

    /// The next message, unless the work is called off or out of time first.
    pub(super) fn wait<T>(&self, messages: &Receiver<T>) -> Result<T, FailRequest> {
        while !self.is_over() {
            match messages.recv_timeout(LOOK_EVERY) {
                Ok(message) => return Ok(message),
                Err(RecvTimeoutError::Disconnected) => return Err(broke("nobody is there to answer")),
                Err(RecvTimeoutError::Timeout) if monotonic().since_ms(self.begun) >= self.limit.0 => {
                    return Err(broke(format!("no answer within {}", self.limit)));
                }
                Err(RecvTimeoutError::Timeout) => {}
            }
        }
        Err(broke("the work was called off"))
    }

    pub(super) fn log(&self, bytes: &[u8]) {
        let mut log = self.log.lock().unwrap_or_else(PoisonError::into_inner);
        log.extend_from_slice(bytes);
        let excess = log.len().saturating_sub(LOG_BYTES_MAX);
        log.drain(..excess);
    }

    pub(super) fn take_log(&self) -> String {
        let log = std::mem::take(&mut *self.log.lock().unwrap_or_else(PoisonError::into_inner));
        String::from_utf8_lossy(&log).into_owned()
    }
}

/// What a door answers to `input`: the output, or the reason and whether to try elsewhere.
#[cfg(test)]
pub(super) fn ask(door: &dyn Door, input: &str, limit_ms: u64) -> Result<String, (String, bool)> {
    let offer =
        Offer::new(mesh30k_core::attached::OfferKind::Task, mesh30k_ledger::types::Hash::ZERO, input.to_owned());
    let answer = door.answer(&offer, &Attempt::begin(SpanMs(limit_ms)));
    answer.map(|done| done.output).map_err(|failed| (failed.reason, failed.retry))
}
