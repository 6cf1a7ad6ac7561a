//! Hedged requests: ask the next voter when the previous one is slow, so that an unresponsive voter
//! does not cost a full timeout.

use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;

/// Hedging delay: the time to wait for an attempt before also starting the next one.
const HEDGE_AFTER: Duration = Duration::from_millis(500);

/// Runs `attempt` for the candidates in order until one returns true. The next attempt starts when
/// one fails or after [`HEDGE_AFTER`]. Slow attempts keep running until any attempt succeeds.
pub(super) async fn first_success<C, F: Future<Output = bool>>(
    candidates: Vec<C>,
    attempt: impl Fn(C) -> F,
) {
    let mut running = FuturesUnordered::new();
    for candidate in candidates {
        running.push(attempt(candidate));
        if tokio::time::timeout(HEDGE_AFTER, running.next()).await == Ok(Some(true)) {
            return;
        }
    }
    while running.next().await == Some(false) {}
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::future::pending;

    use super::*;

    #[tokio::test]
    async fn unresponsive_candidate_does_not_block_the_next() {
        let asked = RefCell::new(Vec::new());
        let attempt = |candidate| {
            asked.borrow_mut().push(candidate);
            async move {
                if candidate == "suspended" {
                    pending().await
                } else {
                    candidate == "healthy"
                }
            }
        };
        let hedged = first_success(vec!["suspended", "failing", "healthy", "spare"], attempt);
        tokio::time::timeout(Duration::from_secs(60), hedged)
            .await
            .unwrap();
        assert_eq!(asked.into_inner(), ["suspended", "failing", "healthy"]);
    }
}
