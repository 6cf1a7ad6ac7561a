//! The retry policy of the operations that a node submits automatically.

use mesh30k_backoff::Backoff;

/// The delay between attempts.
pub const RETRY_BACKOFF: Backoff = Backoff::from_millis(30_000, RETRY_MAX_MS);
/// Maximum retry delay in ms. Also the delay before an account without funds is checked again.
pub const RETRY_MAX_MS: u64 = 600_000;
/// Maximum number of attempts per operation. The count resets when the node restarts.
pub const TRIES_MAX: u32 = 12;
