//! The state of one feed: its last valid document, its last error and its backoff. Sans-IO.

use mesh30k_backoff::Backoff;
use mesh30k_ledger::types::{SpanMs, TimeMs};

use super::error::FeedError;

/// Maximum delay between polls of a failing feed.
const BACKOFF_MAX_MS: u64 = 3_600_000;

/// A feed whose documents parse to `T`.
#[derive(Debug)]
pub(crate) struct Feed<T> {
    fresh_ms: u64,
    /// The newest valid document, and the time that it describes.
    last: Option<(TimeMs, T)>,
    /// The error of the last poll.
    error: Option<FeedError>,
    consecutive_failures: u32,
    pub(crate) failures: u64,
}

impl<T> Feed<T> {
    /// Creates a feed whose data stays fresh for `fresh_ms`.
    pub(crate) const fn new(fresh_ms: u64) -> Self {
        Self {
            fresh_ms,
            last: None,
            error: None,
            consecutive_failures: 0,
            failures: 0,
        }
    }

    /// Records the result of a poll. A stale document is a failure, and an older one never replaces
    /// a newer one.
    pub(crate) fn record(&mut self, now: TimeMs, polled: Result<(TimeMs, T), FeedError>) {
        match polled.and_then(|(at, document)| self.check_age(at, now).map(|()| (at, document))) {
            Ok((at, document)) => {
                match self.last {
                    Some((known, _)) if known > at => {
                        tracing::debug!(%at, %known, "ignored an older document")
                    }
                    _ => self.last = Some((at, document)),
                }
                self.error = None;
                self.consecutive_failures = 0;
            }
            Err(error) => {
                self.error = Some(error);
                self.consecutive_failures = self.consecutive_failures.saturating_add(1);
                self.failures = self.failures.saturating_add(1);
            }
        }
    }

    /// Returns the last valid document while it is fresh, even if later polls have failed.
    pub(crate) fn fresh(&self, now: TimeMs) -> Option<&T> {
        self.last
            .as_ref()
            .filter(|(at, _)| self.check_age(*at, now).is_ok())
            .map(|(_, document)| document)
    }

    /// Returns why the last poll failed, or else why there is no fresh document.
    pub(crate) fn error(&self, now: TimeMs) -> Option<FeedError> {
        match (&self.error, &self.last) {
            (Some(error), _) => Some(error.clone()),
            (None, Some((at, _))) => self.check_age(*at, now).err(),
            (None, None) => Some(FeedError::NotYet),
        }
    }

    /// Returns the delay before the next poll. It doubles with each consecutive failure after the
    /// first.
    pub(crate) fn delay_ms(&self, refresh_ms: u64) -> u64 {
        Backoff::from_millis(refresh_ms, BACKOFF_MAX_MS)
            .delay_ms(self.consecutive_failures.saturating_sub(1))
    }

    fn check_age(&self, at: TimeMs, now: TimeMs) -> Result<(), FeedError> {
        let age = SpanMs(now.since_ms(at));
        let max = SpanMs(self.fresh_ms);
        if age > max {
            Err(FeedError::Stale { age, max })
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failing_feed_keeps_last_document_until_stale() {
        let mut feed = Feed::new(100);
        assert_eq!(
            (feed.fresh(TimeMs(0)), feed.error(TimeMs(0))),
            (None, Some(FeedError::NotYet))
        );
        feed.record(TimeMs(10), Ok((TimeMs(10), "new")));
        feed.record(TimeMs(20), Ok((TimeMs(5), "older")));
        assert_eq!(feed.error(TimeMs(110)), None);
        assert_eq!(
            feed.error(TimeMs(111)),
            Some(FeedError::Stale {
                age: SpanMs(101),
                max: SpanMs(100)
            })
        );
        feed.record(TimeMs(30), Err(FeedError::NoValue));
        assert_eq!(
            (feed.fresh(TimeMs(110)), feed.error(TimeMs(110))),
            (Some(&"new"), Some(FeedError::NoValue))
        );
        assert_eq!(feed.fresh(TimeMs(111)), None);
    }

    #[test]
    fn failures_back_off_until_recovery() {
        let mut feed = Feed::new(100);
        let mut fail = || {
            feed.record(TimeMs(0), Err(FeedError::Status(429)));
            feed.delay_ms(300_000) / 60_000
        };
        let minutes: Vec<u64> = (0..100).map(|_| fail()).collect();
        assert_eq!((&minutes[..5], minutes[99]), (&[5, 10, 20, 40, 60][..], 60));
        feed.record(TimeMs(0), Ok((TimeMs(0), ())));
        assert_eq!((feed.delay_ms(300_000), feed.failures), (300_000, 100));
    }
}
