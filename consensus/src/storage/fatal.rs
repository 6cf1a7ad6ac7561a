//! Handling of fatal storage errors.

use std::io::Write as _;
use std::sync::Arc;

/// Called with an error message when an fsync fails. It is expected to terminate the process.
pub type FatalHandler = Arc<dyn Fn(&str) + Send + Sync>;

/// Returns the production handler, which aborts the process. After a failed fsync the on-disk state
/// is unknown, so it is unsafe to continue.
pub fn abort_on_fatal() -> FatalHandler {
    Arc::new(|sentence| {
        tracing::error!(sentence, "fatal storage error");
        // Also write to stderr, because the log may be buffered or filtered. A failure to write is
        // ignored.
        let _ = writeln!(std::io::stderr(), "mesh30k: {sentence}");
        std::process::abort();
    })
}
