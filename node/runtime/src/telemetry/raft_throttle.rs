//! Rate limit for openraft's warnings. A node without a quorum would otherwise log several failed votes per second.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};

use mesh30k_ledger::types::TimeMs;
use tracing::callsite::Identifier;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;

use crate::clock;

const INTERVAL_MS: u64 = 60_000;

/// Passes one warning per [`INTERVAL_MS`] from each place in openraft's code, and all other events.
#[derive(Default)]
pub(super) struct RaftThrottle(Mutex<HashMap<Identifier, TimeMs>>);

impl<S: Subscriber> Layer<S> for RaftThrottle {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        let metadata = event.metadata();
        let now = clock::monotonic();
        if *metadata.level() != Level::WARN || !metadata.target().starts_with("openraft") {
            return true;
        }
        let mut next_at = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let next_at = next_at.entry(metadata.callsite()).or_insert(now);
        let is_due = now >= *next_at;
        if is_due {
            *next_at = now.plus_ms(INTERVAL_MS);
        }
        is_due
    }
}
