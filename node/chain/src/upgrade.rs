//! Protocol upgrades on a node (ADR 0049): a validator signals that it is ready, and an outdated node asks its
//! operator to update.

use std::time::Duration;

use mesh30k_ledger::features::upgrades::{Outdated, PendingUpgrade};
use mesh30k_ledger::operation::{Operation, SignalVersion};
use mesh30k_ledger::query;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::TimeMs;
use mesh30k_runtime::{clock, shared_tick};

use super::handle::{Executed, LedgerHandle};
use super::retry_policy::RETRY_BACKOFF;

/// Interval between checks for a pending upgrade.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Interval at which an outdated node logs an error.
const REMIND_EVERY: Duration = Duration::from_secs(60);
/// Grace period before an outdated node stops working in its sector, in ms. It lets running events finish and gives the
/// operator time to update without an outage.
const GRACE_MS: u64 = 300_000;

impl LedgerHandle {
    /// Returns the pending upgrade, if any. An upgrade is pending after its approval until enough validators signal
    /// readiness.
    #[must_use]
    pub fn pending_upgrade(&self) -> Option<PendingUpgrade> {
        self.read(query::pending_upgrade).ok().flatten()
    }

    /// Returns the version mismatch if this node cannot follow the chain beyond its last final block.
    ///
    /// # Errors
    /// Fails if the state cannot be read. The node must not vote or accept transactions then.
    pub fn outdated(&self) -> Result<Option<Outdated>, StateError> {
        Ok(self.read(query::protocol)?.check(self.supported_version()).err())
    }

    /// Returns whether this node has been outdated for longer than the grace period. It should then stop hosting agents
    /// and give up any leadership role.
    #[must_use]
    pub fn is_left_behind(&self) -> bool {
        let last_block = self.finals().borrow().time;
        TimeMs(clock::wall_ms()) >= last_block.plus_ms(GRACE_MS) && matches!(self.outdated(), Ok(Some(_)))
    }

    /// Returns a warning if a pending upgrade needs a protocol version that this node does not support.
    #[must_use]
    pub fn upgrade_warning(&self) -> Option<String> {
        let voted = self.pending_upgrade()?.version;
        let supported = self.supported_version();
        (voted > supported).then(|| {
            format!(
                "protocol version {voted} has been approved, but this node supports only up to version \
                 {supported} and will stop following the chain once enough validators are ready; install a \
                 newer mesh30k"
            )
        })
    }

    /// Returns this node's readiness signal if it still needs to be submitted.
    fn due_signal(&self) -> Option<SignalVersion> {
        let version = self.supported_version();
        if self.genesis().kind().is_private() {
            let me = self.roster().node_of(&self.control().local_peer_id())?;
            let record = self.read(query::protocol).ok()?;
            return (version >= record.version && version != record.supported_by(me))
                .then_some(SignalVersion { version });
        }
        let pending = self.pending_upgrade()?;
        let me = self.validator()?.shared.core().tracker.config().own?;
        pending.awaits_signal(me, version).then_some(SignalVersion { version })
    }
}

/// Watches for approved protocol upgrades. If this node does not support the new version, it logs a warning. Otherwise,
/// if it is a validator, it submits a readiness signal.
///
/// A member of a private mesh needs no pending upgrade: it signals whenever its newest version has changed.
pub(crate) async fn watch(ledger: &LedgerHandle) {
    let mut warned = None;
    let mut tries = 0_u32;
    loop {
        shared_tick::sleep(CHECK_INTERVAL).await;
        let warning = ledger.upgrade_warning();
        if let Some(sentence) = warning.as_ref().filter(|_| warning != warned) {
            tracing::warn!("{sentence}");
        }
        warned = warning;
        let Some(signal) = ledger.due_signal() else {
            tries = 0;
            continue;
        };
        match ledger.wallet().execute(Operation::SignalVersion(signal), |_| ()).await {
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

/// Replaces the ledger loop on an outdated node. Periodically logs the error and removes expired transactions from the
/// mempool.
pub(crate) async fn run_outdated(ledger: LedgerHandle, outdated: Outdated) {
    loop {
        tracing::error!("{outdated}");
        shared_tick::sleep(REMIND_EVERY).await;
        // Expiry normally runs on each new block. An outdated node applies no blocks, so without this call it would
        // rebroadcast pending transactions forever.
        ledger.pool().expire(TimeMs(clock::wall_ms()));
    }
}
