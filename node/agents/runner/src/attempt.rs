//! One attempt to run a call. The worker thread and the lease renewal thread share its state.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::Duration;

use mesh30k_agents_core::{LeaseId, Offer};
use mesh30k_api::routes;
use mesh30k_api::start_barrier::StartWindow;
use mesh30k_api::work::{Accepted, ChunkRequest, DoneRequest, FailRequest};
use mesh30k_client::{ApiClient, ClientError};
use mesh30k_ledger::types::{SpanMs, TimeMs};
use mesh30k_models::upstream::Call;
use mesh30k_models_core::calls::Head;
use mesh30k_platform::launch::QUIET_TIME;
use mesh30k_runtime::clock::monotonic;
use parking_lot::{Mutex, MutexGuard};

use super::gate::{Gate, GateControl, NoStart};

/// Polling interval for cancellation.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Timeout for sending one chunk of an answer. The node holds the request for up to two minutes
/// while the requester is slow or disconnected. A model call's heartbeats use the same timeout,
/// because its requester waits for a suspended node.
pub(super) const CHUNK_TIMEOUT: Duration = Duration::from_secs(150);
/// Maximum log bytes buffered between two heartbeats. The oldest bytes are dropped first.
pub(super) const LOG_BYTES_MAX: usize = 8 << 10;

/// The outcome of an attempt, as the request that reports it to the node.
pub type Answer = Result<DoneRequest, FailRequest>;

/// A backend that executes work outside the node: a program, a model or a person.
pub trait Backend: Send + Sync {
    /// Executes the call. Implementations must return soon after the attempt is over or has reached
    /// its time limit, as `Attempt::wait` does. They must stop all their background work before
    /// returning.
    fn answer(&self, offer: &Offer, attempt: &Attempt) -> Answer;

    /// Executes the call once `gate` opens.
    fn answer_gated(&self, offer: &Offer, attempt: &Attempt, gate: Gate) -> Answer {
        gate.pass()
            .map_err(|why| FailRequest::retryable(why.to_string()))?;
        self.answer(offer, attempt)
    }

    /// Keeps the node informed of the backend's health. It has its own thread, and need not return.
    fn watch(&self, _node: &ApiClient) {}
}

/// A handle to a running attempt. Clones share the same state.
#[derive(Clone)]
pub struct Attempt {
    /// When the time limit began. It is not set while the work waits for T.
    begun: Arc<OnceLock<TimeMs>>,
    control: Arc<OnceLock<Arc<GateControl>>>,
    /// The directory of the agent's shared context.
    context: Option<PathBuf>,
    limit: SpanMs,
    is_over: Arc<AtomicBool>,
    log: Arc<Mutex<Vec<u8>>>,
    state: Arc<Mutex<String>>,
    /// The node that takes parts of the output, and the call's lease there.
    node: Option<(ApiClient, LeaseId)>,
}

/// Appends `bytes` to `tail`, and drops the oldest bytes beyond `bytes_max`.
pub(super) fn keep_tail(tail: &mut Vec<u8>, bytes: &[u8], bytes_max: usize) {
    tail.extend_from_slice(bytes);
    let excess = tail.len().saturating_sub(bytes_max);
    tail.drain(..excess);
}

impl Attempt {
    pub(super) fn begin(limit: SpanMs) -> Self {
        Self {
            begun: Arc::new(monotonic().into()),
            ..Self::paused(limit)
        }
    }

    /// Returns an attempt whose time limit begins in [`Self::release`].
    pub(super) fn paused(limit: SpanMs) -> Self {
        let (begun, control, is_over, log, state) = Default::default();
        Self {
            begun,
            control,
            context: None,
            limit,
            is_over,
            log,
            state,
            node: None,
        }
    }

    /// Makes [`Self::end`] cancel `control`.
    pub(super) fn set_control(&self, control: GateControl) -> Arc<GateControl> {
        Arc::clone(self.control.get_or_init(|| Arc::new(control)))
    }

    /// Calls [`GateControl::release`], and ends the attempt if the work must not run. After a
    /// start, it sleeps briefly, so that the report does not compete for the CPU with other
    /// programs that start at T.
    pub(super) fn release(
        &self,
        control: &GateControl,
        await_go: impl FnOnce() -> Option<StartWindow>,
    ) -> Result<i64, NoStart> {
        let start = control.release(await_go);
        self.begun.get_or_init(monotonic);
        match start {
            Ok(_) => thread::sleep(QUIET_TIME),
            Err(NoStart::Ended) => {}
            Err(_) => self.end(),
        }
        start
    }

    pub(super) fn with_context(self, context: Option<PathBuf>) -> Self {
        Self { context, ..self }
    }

    pub(super) fn context(&self) -> Option<&Path> {
        self.context.as_deref()
    }

    pub(super) fn with_node(self, client: ApiClient, lease: LeaseId) -> Self {
        Self {
            node: Some((client, lease)),
            ..self
        }
    }

    pub(super) const fn limit(&self) -> SpanMs {
        self.limit
    }

    /// Locks the agent's saved state. The node sends the initial value with the call, and the
    /// backend may change it.
    pub(super) fn state(&self) -> MutexGuard<'_, String> {
        self.state.lock()
    }

    pub(super) fn end(&self) {
        self.is_over.store(true, Ordering::Relaxed);
        if let Some(control) = self.control.get() {
            control.cancel();
        }
    }

    fn has_timed_out(&self) -> bool {
        self.begun
            .get()
            .is_some_and(|begun| monotonic().since_ms(*begun) >= self.limit.0)
    }

    pub(super) fn is_over(&self) -> bool {
        self.is_over.load(Ordering::Relaxed)
    }

    /// Waits for the next message. Fails if the work is cancelled or times out first.
    pub(super) fn wait<T>(&self, messages: &Receiver<T>) -> Result<T, FailRequest> {
        while !self.is_over() {
            match messages.recv_timeout(POLL_INTERVAL) {
                Ok(message) => return Ok(message),
                Err(RecvTimeoutError::Disconnected) => {
                    return Err(FailRequest::retryable(
                        "the agent stopped without answering",
                    ));
                }
                Err(RecvTimeoutError::Timeout) if self.has_timed_out() => {
                    return Err(FailRequest::retryable(format!(
                        "timed out after {}",
                        self.limit
                    )));
                }
                Err(RecvTimeoutError::Timeout) => {}
            }
        }
        Err(FailRequest::cancelled())
    }

    pub(super) fn log(&self, bytes: &[u8]) {
        keep_tail(&mut self.log.lock(), bytes, LOG_BYTES_MAX);
    }

    pub(super) fn take_log(&self) -> String {
        let log = std::mem::take(&mut *self.log.lock());
        String::from_utf8_lossy(&log).into_owned()
    }
}

impl Call for Attempt {
    fn limit(&self) -> SpanMs {
        self.limit
    }

    fn is_over(&self) -> bool {
        Self::is_over(self)
    }

    /// Sends one chunk without retries, because the node may already have received it. A failure is
    /// permanent, because a requester can cause it by not reading.
    fn send(&self, head: Option<Head>, bytes: &[u8]) -> Result<(), FailRequest> {
        let Some((client, lease)) = &self.node else {
            return Ok(());
        };
        let chunk = ChunkRequest::new(head, bytes.to_vec());
        match client.call_within(routes::WORK_CHUNK.at(lease).with(&chunk), CHUNK_TIMEOUT) {
            Ok(Accepted {}) => Ok(()),
            Err(ClientError::Refused(problem)) => Err(FailRequest::permanent(problem.detail)),
            Err(_) => Err(FailRequest::permanent(
                "the agent's node did not take the next part of the answer",
            )),
        }
    }
}

/// Runs `input` on a backend and returns the output. On failure, returns `(reason, is_retryable)`.
#[cfg(test)]
pub(super) fn ask(
    backend: &dyn Backend,
    input: &str,
    limit_ms: u64,
) -> Result<String, (String, bool)> {
    let offer = Offer::new(
        mesh30k_agents_core::OfferKind::Task,
        mesh30k_ledger::types::Hash::ZERO,
        input.into(),
    );
    let answer = backend.answer(&offer, &Attempt::begin(SpanMs(limit_ms)));
    answer
        .map(|done| String::from_utf8(done.output).unwrap())
        .map_err(|failed| (failed.reason, failed.retry))
}
