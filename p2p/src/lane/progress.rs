//! Request deadlines that move with the progress of their stream.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::Lane;
use crate::clock::Instant;

/// A request's timeout starts again whenever its stream has received this much more. Its response
/// is then arriving, or is queued behind others.
const STEP_BYTES: usize = 16 << 10;
/// The slowest supported uplink, 200 kbit/s. Buffers hide the progress of sending, so a request
/// gets the time that its bytes need at this rate.
const UPLOAD_BYTES_PER_MS_MIN: usize = 25;
/// A request lasts at most this many timeouts, even if its peer keeps sending data slowly.
const TIMEOUTS_MAX: u32 = 8;
/// The corresponding limit on a bulk stream, where megabytes of responses may be queued ahead.
const BULK_TIMEOUTS_MAX: u32 = 64;

/// Written by the worker of one (peer, lane), and read by its requests.
pub(crate) type SharedProgress = Arc<Mutex<Progress>>;

/// The progress of an outbound stream.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    /// Whether the worker is connecting to a peer that is probably online, or is opening a
    /// bulk connection.
    pub(super) is_connecting: bool,
    advanced_at: Option<Instant>,
    /// The bytes received since `advanced_at`.
    received_bytes: usize,
    /// The size of all requests that await a response.
    unanswered_bytes: usize,
}

impl Progress {
    /// Restarts the timeouts of all requests.
    pub(super) fn advance(&mut self, now: Instant) {
        self.advanced_at = Some(now);
        self.received_bytes = 0;
    }

    pub(super) fn on_received(&mut self, now: Instant, bytes: usize) {
        self.received_bytes = self.received_bytes.saturating_add(bytes);
        if self.received_bytes >= STEP_BYTES {
            self.advance(now);
        }
    }
}

/// The timer of one request.
pub(super) struct RequestTimer {
    progress: SharedProgress,
    started: Instant,
    bytes: usize,
    /// The time for sending this request and the unanswered ones before it.
    upload_time: Duration,
    timeouts_max: u32,
}

impl RequestTimer {
    pub(super) fn start(progress: SharedProgress, now: Instant, lane: Lane, bytes: usize) -> Self {
        let upload_ms = {
            let mut progress = progress.lock();
            progress.unanswered_bytes = progress.unanswered_bytes.saturating_add(bytes);
            progress.unanswered_bytes / UPLOAD_BYTES_PER_MS_MIN
        };
        Self {
            progress,
            started: now,
            bytes,
            upload_time: Duration::from_millis(upload_ms as u64),
            timeouts_max: if lane.is_bulk() {
                BULK_TIMEOUTS_MAX
            } else {
                TIMEOUTS_MAX
            },
        }
    }

    pub(super) fn is_connecting(&self) -> bool {
        self.progress.lock().is_connecting
    }

    /// Returns the time that the request has left, unless there is further progress.
    pub(super) fn remaining(&self, now: Instant, timeout: Duration) -> Duration {
        let progress = self.progress.lock();
        let age = now.saturating_duration_since(self.started);
        let silence = match progress.advanced_at {
            _ if progress.is_connecting => Duration::ZERO,
            Some(advanced_at) => age.min(now.saturating_duration_since(advanced_at)),
            None => age,
        };

        let until_silent = timeout
            .saturating_add(self.upload_time)
            .saturating_sub(silence);
        until_silent.min(
            timeout
                .saturating_mul(self.timeouts_max)
                .saturating_sub(age),
        )
    }
}

impl Drop for RequestTimer {
    fn drop(&mut self) {
        let mut progress = self.progress.lock();
        progress.unanswered_bytes = progress.unanswered_bytes.saturating_sub(self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock;

    const TIMEOUT: Duration = Duration::from_secs(2);

    /// Returns the second in which a small request times out. `step` runs once a second.
    fn lifetime_s(step: impl Fn(&mut Progress, u64, Instant)) -> Option<u64> {
        let timer = RequestTimer::start(SharedProgress::default(), clock::now(), Lane::TASK, 0);
        (1..100).find(|second| {
            let now = timer.started + Duration::from_secs(*second);
            step(&mut timer.progress.lock(), *second, now);
            timer.remaining(now, TIMEOUT).is_zero()
        })
    }

    #[test]
    fn arriving_response_extends_the_timeout_up_to_a_limit() {
        let receive = |bytes, until_s| {
            lifetime_s(|progress, second, now| {
                if second <= until_s {
                    progress.on_received(now, bytes);
                }
            })
        };
        assert_eq!(receive(1, u64::MAX), Some(2));
        assert_eq!(receive(STEP_BYTES, 9), Some(11));
        assert_eq!(receive(STEP_BYTES, u64::MAX), Some(16));
    }

    #[test]
    fn timeout_starts_once_the_peer_is_connected() {
        let lifetime_s = lifetime_s(|progress, second, now| {
            progress.is_connecting = second < 5;
            if second == 5 {
                progress.advance(now);
            }
        });
        assert_eq!(lifetime_s, Some(7));
    }

    #[test]
    fn request_waits_for_the_uploads_before_it() {
        let progress = SharedProgress::default();
        let now = clock::now();
        let start = |bytes| RequestTimer::start(Arc::clone(&progress), now, Lane::TASK, bytes);

        let upload = start(100_000);
        assert_eq!(start(0).remaining(now, TIMEOUT), Duration::from_secs(6));
        drop(upload);
        assert_eq!(start(0).remaining(now, TIMEOUT), TIMEOUT);
    }
}
