//! Revokes the open invitations of a one-machine mesh after a restore.
//!
//! No other member can tell the node which of them were revoked or used after the backup. The node admits nobody while
//! the marker file exists, and deletes it once the revocations are final. A restart therefore cannot skip them.

use std::path::Path;
use std::time::Duration;

use futures::future::join_all;
use mesh30k_chain::LedgerHandle;
use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::operation::{Operation, RevokeInvitation};
use mesh30k_ledger::query;
use mesh30k_ledger::state::StateError;
use mesh30k_runtime::shared_tick;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Returns whether the revocations may be unfinished.
pub(super) fn is_pending(marker: &Path) -> bool {
    !matches!(marker.try_exists(), Ok(false))
}

/// Revokes the invitations if `marker` exists, and then deletes it. Runs until the future is dropped.
pub(super) async fn revoke_invitations(ledger: &LedgerHandle, marker: &Path) {
    while is_pending(marker) {
        if let Err(error) = revoke_open(ledger).await {
            tracing::warn!(rate_limited = true, %error, "cannot read the restored invitations; will retry");
        } else if let Err(error) = std::fs::remove_file(marker) {
            tracing::warn!(rate_limited = true, %error, path = %marker.display(), "cannot delete a file; will retry");
        }
        shared_tick::sleep(POLL_INTERVAL).await;
    }
    std::future::pending::<()>().await;
}

/// Returns once the invitations that are open now are revoked, or another member has supplied the later blocks.
async fn revoke_open(ledger: &LedgerHandle) -> Result<(), StateError> {
    let mut revived = open_invitations(ledger)?;
    while !revived.is_empty() && !matches!(ledger.store().fence(), Ok(None)) {
        shared_tick::sleep(POLL_INTERVAL).await;
    }
    let members = ledger.read(query::members)?;
    if members.iter().filter(|member| !member.is_temporary).count() > 1 {
        return Ok(());
    }
    loop {
        let open = open_invitations(ledger)?;
        revived.retain(|key| open.contains(key));
        if revived.is_empty() {
            return Ok(());
        }
        let mut revocations = Vec::new();
        for key in &revived {
            revocations.push(revoke(ledger, *key));
        }
        join_all(revocations).await;
        shared_tick::sleep(POLL_INTERVAL).await;
    }
}

/// Returns the invitations that have uses left. Includes expired ones, so that the result does not depend on a clock.
fn open_invitations(ledger: &LedgerHandle) -> Result<Vec<PublicKey>, StateError> {
    let invitations = ledger.read(query::invitations)?;
    Ok(invitations.iter().filter(|invitation| invitation.uses_left > 0).map(|invitation| invitation.key).collect())
}

async fn revoke(ledger: &LedgerHandle, key: PublicKey) {
    let op = Operation::RevokeInvitation(RevokeInvitation { key });
    if let Err(error) = ledger.wallet().execute(op, |_| {}).await {
        tracing::warn!(rate_limited = true, %error, "cannot revoke a restored invitation; will retry");
    }
}
