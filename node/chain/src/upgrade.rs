//! Protocol upgrades on a node (ADR 0049): a validator signals that it is ready, and an outdated
//! node asks its operator to update.

use std::time::Duration;

use mesh30k_ledger::features::upgrades::Outdated;
use mesh30k_ledger::operation::{Operation, SignalVersion};
use mesh30k_ledger::query;
use mesh30k_ledger::types::TimeMs;
use mesh30k_runtime::{clock, shared_tick};

use super::handle::LedgerHandle;
use super::retry_policy::RETRY_BACKOFF;
use super::wallet::Executed;

/// Interval between checks for a pending upgrade.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Interval at which an outdated node logs an error.
const REMIND_EVERY: Duration = Duration::from_secs(60);

/// Returns this node's readiness signal if it still needs to be submitted.
fn due_signal(ledger: &LedgerHandle) -> Option<SignalVersion> {
    let version = ledger.reader().supported_version();
    if ledger.reader().genesis().kind().is_membership_closed() {
        let me = ledger
            .reader()
            .roster()
            .node_of(&ledger.control().local_peer_id())?;
        let record = ledger.reader().read(query::protocol).ok()?;
        return (version >= record.version && version != record.supported_by(me))
            .then_some(SignalVersion { version });
    }

    let pending = ledger.reader().pending_upgrade()?;
    let me = ledger
        .role()
        .validator()?
        .shared
        .core()
        .tracker
        .config()
        .own?;
    pending
        .awaits_signal(me, version)
        .then_some(SignalVersion { version })
}

/// Watches for approved protocol upgrades. If this node does not support the new version, it logs a
/// warning. Otherwise, if it is a validator, it submits a readiness signal.
///
/// A member of a private mesh needs no pending upgrade: it signals whenever its newest version has
/// changed.
pub(crate) async fn watch(ledger: &LedgerHandle) {
    let mut last_warning = None;
    let mut tries = 0_u32;
    loop {
        shared_tick::sleep(CHECK_INTERVAL).await;

        let warning = ledger.reader().upgrade_warning();
        if let Some(sentence) = &warning
            && warning != last_warning
        {
            tracing::warn!("{sentence}");
        }
        last_warning = warning;

        let Some(signal) = due_signal(ledger) else {
            tries = 0;
            continue;
        };
        match ledger
            .wallet()
            .execute(Operation::SignalVersion(signal), |_| ())
            .await
        {
            Ok(Executed { id, outcome, .. }) => {
                tracing::info!(version = signal.version, %id, %outcome, "signalled the supported protocol version")
            }
            Err(error) => {
                tracing::warn!(%error, "cannot signal the supported protocol version; retrying")
            }
        }

        shared_tick::sleep(RETRY_BACKOFF.delay(tries)).await;
        tries = tries.saturating_add(1);
    }
}

/// Replaces the ledger loop on an outdated node. Periodically logs the error and removes expired
/// transactions from the mempool.
pub(crate) async fn run_outdated(ledger: LedgerHandle, outdated: Outdated) {
    loop {
        tracing::error!("{outdated}");
        shared_tick::sleep(REMIND_EVERY).await;
        // Expiry normally runs on each new block. An outdated node applies no blocks, so without
        // this call it would rebroadcast pending transactions forever.
        ledger
            .transactions()
            .pool()
            .expire(TimeMs(clock::wall_ms()));
    }
}
