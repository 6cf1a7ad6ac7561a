//! Fuzz target for carbon intensity documents from an untrusted server.

#[allow(dead_code, unreachable_pub)]
#[path = "../../../node/grid/src/error.rs"]
mod error;
#[allow(dead_code, unreachable_pub)]
#[path = "../../../node/grid/src/format.rs"]
mod format;
#[allow(dead_code, unreachable_pub)]
#[path = "../../../node/grid/src/instant.rs"]
mod instant;

use mesh30k_ledger::operation::MAX_INTENSITY_MG_PER_KWH;
use mesh30k_ledger::types::TimeMs;

/// Parses a document. An accepted reading must have a plausible intensity and must not be dated in the future.
pub fn grid_document(bytes: &[u8]) {
    let now = TimeMs(1_796_000_000_000);
    let Ok(reading) = format::read_document(bytes, "DE", now) else { return };
    assert!(reading.mg_per_kwh <= MAX_INTENSITY_MG_PER_KWH, "{reading:?}");
    assert!(reading.at <= now.plus_ms(60_000), "{reading:?}");
}
