//! Polling helpers for conditions that have no notification.

use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Returns whether `holds` becomes true within `at_most`.
pub(crate) async fn holds_within(at_most: Duration, mut holds: impl FnMut() -> bool) -> bool {
    let wait = async {
        while !holds() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    tokio::time::timeout(at_most, wait).await.is_ok()
}

/// Waits until `holds` is true, and fails the test on timeout.
pub(crate) async fn until(what: &str, at_most: Duration, holds: impl FnMut() -> bool) {
    assert!(
        holds_within(at_most, holds).await,
        "not within {at_most:?}: {what}"
    );
}
