//! Publishes this member's validator key if the ledger has another one.
//!
//! A node that was restored or has lost a file creates a new key. It therefore cannot vote in a seat whose votes
//! it has forgotten. Once the new key is on the ledger, the leader can seat the member again, in a new epoch.

use std::time::Duration;

use mesh30k_chain::LedgerHandle;
use mesh30k_ledger::operation::Operation;
use mesh30k_ledger::query;
use mesh30k_ledger::state::StateError;
use mesh30k_runtime::shared_tick;

const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Returns whether this node's member record names a validator key that the node does not have.
pub(super) fn is_outdated(ledger: &LedgerHandle) -> Result<bool, StateError> {
    let member = ledger.reader().read(|state| -> Result<_, StateError> {
        let Some(node) = query::node_of_account(state, &ledger.wallet().account())? else { return Ok(None) };
        query::member(state, node)
    });
    Ok(member?.is_some_and(|member| member.validator_key != ledger.wallet().validator_key()))
}

/// Runs until the future is dropped.
pub(super) async fn publish(ledger: &LedgerHandle) {
    loop {
        shared_tick::sleep(POLL_INTERVAL).await;
        let is_outdated = is_outdated(ledger).inspect_err(
            |error| tracing::warn!(rate_limited = true, %error, "cannot read this member's validator key"),
        );
        if is_outdated == Ok(true) {
            let op = Operation::RotateKey(ledger.wallet().validator_key_rotation());
            if let Err(error) = ledger.wallet().execute(op, |_| {}).await {
                tracing::warn!(%error, "cannot publish the new validator key; will retry");
            }
        }
    }
}
