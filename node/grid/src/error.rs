//! Errors of a carbon intensity source.

use mesh30k_ledger::operation::MAX_INTENSITY_MG_PER_KWH;

use super::format::MAX_DOCUMENT_BYTES;

/// The reason why a source has no usable reading.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum GridError {
    /// The file cannot be read.
    #[error("cannot read the file: {0}")]
    File(String),
    /// The HTTP request failed, timed out or returned an error status.
    #[error("HTTP request failed: {0}")]
    Http(String),
    /// The document exceeds the size limit.
    #[error("the document is larger than {MAX_DOCUMENT_BYTES} bytes")]
    TooLarge,
    /// The document is malformed.
    #[error("the document is not in the Electricity Maps format: {0}")]
    Format(String),
    /// The document is for a different zone.
    #[error("the document is for zone {found}, expected {expected}")]
    WrongZone { found: String, expected: String },
    /// The document has no current or past value.
    #[error("the document has no current or past value")]
    NoValue,
    /// The intensity is negative.
    #[error("carbonIntensity {0} is negative")]
    Negative(String),
    /// The intensity is higher than that of any real grid.
    #[error("carbonIntensity {0} g/kWh exceeds the plausible maximum of {max} g/kWh", max = MAX_INTENSITY_MG_PER_KWH / 1_000)]
    Implausible(String),
    /// The timestamp is invalid.
    #[error("invalid datetime `{0}`; expected a format such as 2026-11-28T20:00:00Z")]
    Time(String),
    /// The latest reading is too old.
    #[error("the latest reading is {age_s} s old; the limit is {max_s} s")]
    Stale { age_s: u64, max_s: u64 },
    /// The source has not been polled yet.
    #[error("the source has not been read yet")]
    NotYet,
}
