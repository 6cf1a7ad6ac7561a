//! Rate limit for warnings that repeat as long as their cause lasts.
//!
//! It covers openraft's warnings, because most of them repeat with each message from a peer. A loop
//! in the node opts in with the field `rate_limited`, as in
//! `warn!(rate_limited = true, %error, "cannot read the ledger")`.

use std::collections::HashMap;

use mesh30k_ledger::types::TimeMs;
use parking_lot::Mutex;
use tracing::callsite::Identifier;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;

use crate::clock;

const INTERVAL_MS: u64 = 60_000;

/// Passes one warning per [`INTERVAL_MS`] from each rate-limited call site, and all other events.
#[derive(Default)]
pub(super) struct LogThrottle(Mutex<HashMap<Identifier, TimeMs>>);

impl<S: Subscriber> Layer<S> for LogThrottle {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        let metadata = event.metadata();
        let now = clock::monotonic();
        let is_limited = metadata.target().starts_with("openraft")
            || metadata.fields().field("rate_limited").is_some();
        if *metadata.level() != Level::WARN || !is_limited {
            return true;
        }
        let mut next_at = self.0.lock();
        let next_at = next_at.entry(metadata.callsite()).or_insert(now);
        let is_due = now >= *next_at;
        if is_due {
            *next_at = now.plus_ms(INTERVAL_MS);
        }
        is_due
    }
}
