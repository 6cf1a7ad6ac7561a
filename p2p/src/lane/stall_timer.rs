//! Stall detection for streams.

use std::pin::Pin;
use std::task::Context;
use std::time::Duration;

use tokio::time::{Instant, Sleep};

/// Threshold for detecting a local process pause. If the timer fires more than this after its
/// deadline, this process was paused. The peer is then not blamed, because its data may be waiting
/// unread.
const OWN_STALL: Duration = Duration::from_millis(250);

/// A timer that runs while waiting for the peer.
#[derive(Debug, Default)]
pub(crate) struct StallTimer(Option<Wait>);

#[derive(Debug)]
struct Wait {
    since: Instant,
    sleep: Pin<Box<Sleep>>,
}

impl StallTimer {
    /// Resets the timer after the peer has made progress.
    pub(crate) fn renew(&mut self) {
        self.0 = None;
    }

    /// Returns whether the peer has made no progress for `span`. Otherwise schedules a wakeup for
    /// the deadline.
    pub(crate) fn poll_is_over(&mut self, cx: &mut Context<'_>, span: Duration) -> bool {
        let wait = self.0.get_or_insert_with(|| {
            let since = Instant::now();
            Wait {
                since,
                sleep: Box::pin(tokio::time::sleep_until(since + span)),
            }
        });
        loop {
            // `span` can change once the frame length is known.
            if wait.sleep.deadline() != wait.since + span {
                wait.sleep.as_mut().reset(wait.since + span);
            }
            if wait.sleep.as_mut().poll(cx).is_pending() {
                return false;
            }
            let now = Instant::now();
            if now.saturating_duration_since(wait.sleep.deadline()) <= OWN_STALL {
                return true;
            }
            wait.since = now;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::Poll;

    use super::*;
    use futures::future::poll_fn;

    const SPAN: Duration = Duration::from_millis(20);

    async fn over(stall_timeout: &mut StallTimer) -> Duration {
        let begun = Instant::now();
        poll_fn(|cx| {
            if stall_timeout.poll_is_over(cx, SPAN) {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
        .await;
        begun.elapsed()
    }

    #[tokio::test]
    async fn timer_expires_unless_local_process_stalled() {
        let mut stall_timeout = StallTimer::default();
        assert!(over(&mut stall_timeout).await >= SPAN);
        stall_timeout.renew();
        assert!(!poll_fn(|cx| Poll::Ready(stall_timeout.poll_is_over(cx, SPAN))).await);
        // Block the whole thread, as if the machine were suspended.
        std::thread::sleep(OWN_STALL + 2 * SPAN);
        assert!(
            over(&mut stall_timeout).await >= SPAN,
            "the other side has its time again"
        );
    }
}
