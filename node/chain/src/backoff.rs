//! Exponential backoff for the operations that a node submits automatically.

/// Initial retry delay in ms. It doubles with each attempt.
const RETRY_MS: u64 = 30_000;
/// Maximum retry delay in ms. Also the delay before an account without funds is checked again.
pub const RETRY_MAX_MS: u64 = 600_000;
/// Maximum number of attempts per operation. The count resets when the node restarts.
pub const TRIES_MAX: u32 = 12;

/// Returns the exponential backoff delay in ms, given the number of earlier attempts.
pub fn pause_ms(tries: u32) -> u64 {
    RETRY_MS.saturating_mul(1 << tries.min(10)).min(RETRY_MAX_MS)
}
