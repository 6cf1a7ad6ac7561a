//! Limits and fees for the free text that governance stores.

/// Maximum length of a title, in bytes.
pub const MAX_TITLE_BYTES: usize = 200;
/// Maximum length of a description, in bytes.
pub const MAX_DESCRIPTION_BYTES: usize = 4_096;
/// Maximum length of the reason for a vote, in bytes.
pub const MAX_VOTE_REASON_BYTES: usize = 500;
/// Maximum length of a finding, in bytes.
pub const MAX_FINDING_BYTES: usize = 2_000;

/// Returns the transaction weight of storing this many bytes.
pub(super) const fn weight(bytes: usize) -> u64 {
    (bytes as u64).div_ceil(32)
}
