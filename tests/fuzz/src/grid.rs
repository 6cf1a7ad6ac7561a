//! Fuzz target for carbon intensity documents from an untrusted server.

#[allow(dead_code, unreachable_pub)]
#[path = "../../../node/resources/src/grid/error.rs"]
mod error;
#[allow(dead_code, unreachable_pub)]
#[path = "../../../node/resources/src/grid/format.rs"]
mod format;
#[allow(dead_code, unreachable_pub)]
#[path = "../../../node/resources/src/grid/instant.rs"]
mod instant;

use mesh30k_ledger::operation::MAX_INTENSITY_MG_PER_KWH;
use mesh30k_ledger::types::TimeMs;

/// Parses a document. An accepted reading must have a plausible intensity and must not be dated in
/// the future.
pub fn grid_document(bytes: &[u8]) {
    let now = TimeMs(1_796_000_000_000);
    let Ok(read) = format::read_intensities(bytes, "DE".parse().unwrap(), now) else {
        return;
    };
    let plausible = error::MIN_INTENSITY_MG_PER_KWH..=MAX_INTENSITY_MG_PER_KWH;
    assert!(plausible.contains(&read.latest.mg_per_kwh), "{read:?}");
    assert!(
        read.history.len() <= 25
            && read
                .history
                .iter()
                .all(|hour| plausible.contains(&hour.mg_per_kwh))
    );
    assert!(read.latest.at <= now.plus_ms(error::SKEW_MS), "{read:?}");
}
