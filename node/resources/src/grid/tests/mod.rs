//! Tests of the feeds with recorded grid data and hand-written alerts.

mod alerts;
mod fixtures;
mod intensity;

use mesh30k_ledger::types::TimeMs;

/// The start of an hour.
const NOW: TimeMs = TimeMs(1_795_896_000_000);
