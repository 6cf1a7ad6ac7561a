//! Retries requests while the node restarts. Tasks and runs survive it, so a command that waits
//! does too.

use std::thread;
use std::time::Duration;

use mesh30k_client::ClientError;
use mesh30k_ledger::types::SpanMs;
use mesh30k_runtime::clock::monotonic;

use crate::output::note;

/// How long the node may be unavailable before the command gives up.
const OUTAGE_MAX: SpanMs = SpanMs(120_000);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Sends an idempotent request, and repeats it for up to [`OUTAGE_MAX`] while the node is
/// unavailable.
pub(crate) fn retrying<T>(
    mut request: impl FnMut() -> Result<T, ClientError>,
) -> Result<T, ClientError> {
    let mut answer = request();
    if is_outage(&answer) {
        note(format_args!(
            "The node is unavailable; waiting up to {OUTAGE_MAX} for it. It keeps the work."
        ));
        let deadline = monotonic().plus_ms(OUTAGE_MAX.0);
        while is_outage(&answer) && monotonic() < deadline {
            thread::sleep(RETRY_INTERVAL);
            answer = request();
        }
    }
    answer
}

pub(super) fn is_outage<T>(answer: &Result<T, ClientError>) -> bool {
    match answer {
        Err(ClientError::Unreachable { .. }) => true,
        Err(ClientError::Refused(problem)) => problem.status == 503,
        _ => false,
    }
}
