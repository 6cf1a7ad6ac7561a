//! The loop that answers the ledger's readiness checks, while this node is a validator or a
//! candidate.

use std::time::Duration;

use mesh30k_chain::LedgerHandle;
use mesh30k_ledger::operation::Operation;
use mesh30k_ledger::query;
use mesh30k_runtime::shared_tick;

use super::service::unreadable;
use crate::private::can_vote;

/// Polling interval. It must be much shorter than a readiness check.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Answers each readiness check that awaits this node, if the node can vote. Never returns.
pub(super) async fn run(ledger: &LedgerHandle) {
    let wallet = ledger.wallet();
    loop {
        shared_tick::sleep(POLL_INTERVAL).await;
        let is_awaited = ledger.reader().read(|state| {
            query::awaits_readiness(state, &wallet.account(), &wallet.validator_key())
        });
        if is_awaited.inspect_err(unreadable) != Ok(true) {
            continue;
        }

        if !can_vote(ledger) {
            tracing::warn!(
                rate_limited = true,
                "this node cannot vote, so it does not answer the readiness check"
            );
            continue;
        }

        match wallet
            .execute(Operation::SignalReady(wallet.readiness_signal()), |_| {})
            .await
        {
            Ok(executed) => {
                tracing::debug!(outcome = %executed.outcome, "answered the readiness check")
            }
            Err(error) => {
                tracing::warn!(rate_limited = true, %error, "cannot answer the readiness check; will retry")
            }
        }
    }
}
