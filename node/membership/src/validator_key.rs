//! Publishes this node's validator key if the ledger has another one.
//!
//! A node that was restored or has lost a file creates a new key. This prevents it from voting
//! again under a key whose earlier votes it has forgotten. Once the new key is on the ledger, the
//! node becomes a validator again in a new epoch.

use std::time::Duration;

use mesh30k_chain::{LedgerHandle, key_rotation};
use mesh30k_ledger::operation::Operation;
use mesh30k_ledger::query;
use mesh30k_ledger::state::{StateError, StateRead};
use mesh30k_runtime::shared_tick;

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Pause after the ledger has rejected the key. Each attempt costs a fee.
const REJECTED_PAUSE: Duration = Duration::from_secs(60);

/// Returns whether this node's member record, seat or candidacy names a validator key that the node
/// does not have.
pub(crate) fn is_outdated(ledger: &LedgerHandle) -> Result<bool, StateError> {
    let account = ledger.wallet().account();
    let own_key = ledger.wallet().validator_key();
    ledger.reader().read(|state: &dyn StateRead| {
        if query::network_kind(state)?.is_membership_closed() {
            let Some(node) = query::node_of_account(state, &account)? else {
                return Ok(false);
            };
            return Ok(
                query::member(state, node)?.is_some_and(|member| member.validator_key != own_key)
            );
        }

        let mut seats = query::pending_seats(state)?
            .unwrap_or_default()
            .requested(&query::next_validator_set(state)?);
        seats.retain(|seat| seat.account == account);
        Ok(!seats.is_empty() && seats.iter().all(|seat| seat.key != own_key))
    })
}

/// Runs until the future is dropped.
pub(crate) async fn publish(ledger: &LedgerHandle) {
    loop {
        shared_tick::sleep(POLL_INTERVAL).await;
        // The other key on the ledger may be that of a rotation, which must not be undone.
        let is_outdated = is_outdated(ledger)
            .and_then(|was_outdated| {
                key_rotation::adopt(ledger)?;
                Ok(was_outdated && is_outdated(ledger)?)
            })
            .inspect_err(|error| tracing::warn!(rate_limited = true, %error, "cannot read this node's validator key"));
        // A fenced node still has its old key.
        if is_outdated != Ok(true) || ledger.reader().store().fence() != Ok(None) {
            continue;
        }

        let op = Operation::RotateKey(ledger.wallet().validator_key_rotation());
        match ledger.wallet().execute(op, |_| {}).await {
            Ok(executed) if executed.outcome.is_executed() => {
                tracing::info!("published the new validator key")
            }
            Ok(executed) => {
                tracing::warn!(outcome = %executed.outcome, "the ledger rejected the new validator key; will retry");
                shared_tick::sleep(REJECTED_PAUSE).await;
            }
            Err(error) => {
                tracing::warn!(rate_limited = true, %error, "cannot publish the new validator key; will retry")
            }
        }
    }
}
