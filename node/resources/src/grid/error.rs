//! Errors of a feed, and the checks that all formats share.

use mesh30k_ledger::operation::MAX_INTENSITY_MG_PER_KWH;
use mesh30k_ledger::types::{SpanMs, TimeMs, Zone, is_unprintable};
use serde::de::DeserializeOwned;

/// Maximum document size in bytes. A page of GDACS events has about 140 kB.
pub(crate) const MAX_DOCUMENT_BYTES: u64 = 4 << 20;
/// A plausible intensity is above this. Even wind power emits 11 g/kWh over its life cycle. The
/// plausible range spans a factor of 1,000, so a plausible value in the wrong unit is always
/// outside it.
pub(crate) const MIN_INTENSITY_MG_PER_KWH: u64 = MAX_INTENSITY_MG_PER_KWH / 1_000;
/// Tolerated clock skew between this node and a feed.
pub(crate) const SKEW_MS: u64 = 300_000;
/// The environment variable that holds the API key.
pub(crate) const KEY_VARIABLE: &str = "MESH30K_ELECTRICITY_MAPS_KEY";

/// The reason why a feed has no usable data. No variant contains the API key.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages explain the variants")]
pub enum FeedError {
    #[error("{0}")]
    Read(String),
    #[error(
        "the API key is missing, unreadable or not one word; check carbon.key_file or \
         {KEY_VARIABLE}"
    )]
    Key,
    #[error("refusing to send the API key over plain HTTP; use an https:// URL in carbon.source")]
    PlainHttp,
    #[error("the request failed: {0}")]
    Request(String),
    #[error("the server did not answer within {0}")]
    Timeout(SpanMs),
    #[error("the server answered with HTTP status {0}; {advice}", advice = advice(*.0))]
    Status(u16),
    #[error("the document is malformed: {0}")]
    Format(String),
    #[error(
        "the document is for zone {found:?}, not {expected}; check carbon.zone and carbon.source"
    )]
    WrongZone { found: String, expected: Zone },
    #[error("the document has no intensity value")]
    NoValue,
    #[error(
        "carbonIntensity {0} is outside the plausible range of {min} to {max} g/kWh; check the \
         source's unit",
        min = MIN_INTENSITY_MG_PER_KWH / 1_000, max = MAX_INTENSITY_MG_PER_KWH / 1_000
    )]
    Implausible(String),
    #[error("the data is dated {0} in the future; check this machine's clock")]
    Future(SpanMs),
    #[error("the data is stale: it is {age} old, and carbon.fresh_s allows {max}")]
    Stale { age: SpanMs, max: SpanMs },
    #[error("the feed has not been read yet")]
    NotYet,
}

const fn advice(status: u16) -> &'static str {
    match status {
        300..=399 => "redirects are not followed, so configure the final URL",
        400 | 404 => "check the URL and the zone's name",
        401 | 403 => "check that the API key is valid and covers this zone",
        429 => "the rate limit is exceeded, so raise carbon.refresh_s",
        _ => "the node retries automatically",
    }
}

pub(crate) fn parse_json<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, FeedError> {
    serde_json::from_slice(bytes).map_err(|error| FeedError::Format(short(&error.to_string())))
}

/// Returns `at`, unless it is further in the future than clock skew explains.
pub(crate) fn not_future(at: TimeMs, now: TimeMs) -> Result<TimeMs, FeedError> {
    if at.since_ms(now) > SKEW_MS {
        Err(FeedError::Future(SpanMs(at.since_ms(now))))
    } else {
        Ok(at)
    }
}

/// Makes untrusted text safe for a message: at most 100 characters, and no control characters.
pub(crate) fn short(text: &str) -> String {
    text.chars()
        .filter(|letter| !is_unprintable(*letter))
        .take(100)
        .collect()
}
