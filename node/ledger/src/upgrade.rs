//! A node's part in an upgrade: a validator says that it is ready, a node that is not says what to do (ADR 0049).

use std::time::Duration;

use mesh30k_ledger::features::upgrades::{Outdated, PendingUpgrade};
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operation::{Operation, SignalVersion};
use mesh30k_ledger::query;
use mesh30k_ledger::types::TimeMs;
use mesh30k_runtime::{clock, pulse};

use super::handle::LedgerHandle;
use super::own::pause_ms;

/// Between two looks at the ledger.
const LOOK_EVERY: Duration = Duration::from_secs(2);
/// How often a node that stayed behind says so.
const REMIND_EVERY: Duration = Duration::from_secs(60);
/// How long an outdated node goes on in its sector: events under way end, and who updates at once is never missed.
const GRACE_MS: u64 = 300_000;

impl LedgerHandle {
    /// The version that is voted and waits for validators.
    #[must_use]
    pub fn pending_upgrade(&self) -> Option<PendingUpgrade> {
        self.read(query::pending_upgrade).ok().flatten()
    }

    /// Why this node follows the chain no further than its last final block, if so.
    #[must_use]
    pub fn outdated(&self) -> Option<Outdated> {
        self.read(query::protocol).ok()?.check(self.supported_version()).err()
    }

    /// Whether it has been outdated for so long that it should host and lead no more.
    #[must_use]
    pub fn is_left_behind(&self) -> bool {
        let last_block = self.finals().borrow().time;
        TimeMs(clock::wall_ms()) >= last_block.plus_ms(GRACE_MS) && self.outdated().is_some()
    }

    /// What to say while there is still time to update.
    #[must_use]
    pub fn upgrade_warning(&self) -> Option<String> {
        let (voted, supported) = (self.pending_upgrade()?.version, self.supported_version());
        (voted > supported).then(|| {
            format!(
                "protocol version {voted} is voted, this node runs up to version {supported} and will stop following the chain once enough \
                 validators are ready; install a newer mesh30k"
            )
        })
    }

    /// What this node has to tell the ledger, if it is a validator.
    fn due_signal(&self) -> Option<SignalVersion> {
        let (pending, version) = (self.pending_upgrade()?, self.supported_version());
        let me = self.validator()?.shared.core().tracker.config().own?;
        pending.awaits_signal(me, version).then_some(SignalVersion { version })
    }
}

/// Answers each voted version: with a signal signed by `key`, that of the node's account, or with a warning. Without a vote it sends nothing.
pub(crate) async fn watch(ledger: &LedgerHandle, key: &SecretKey) {
    let (mut warned, mut tries) = (None, 0_u32);
    loop {
        pulse::sleep(LOOK_EVERY).await;
        let warning = ledger.upgrade_warning();
        if let Some(sentence) = warning.as_ref().filter(|_| warning != warned) {
            tracing::warn!("{sentence}");
        }
        warned = warning;
        let Some(signal) = ledger.due_signal() else {
            tries = 0;
            continue;
        };
        match ledger.submit_own(key, Operation::SignalVersion(signal)) {
            Ok(id) => {
                tracing::info!(version = signal.version, %id, "this validator says which protocol version it runs")
            }
            Err(error) => {
                tracing::warn!(%error, "this validator can't say which protocol version it runs; it tries again")
            }
        }
        pulse::sleep(Duration::from_millis(pause_ms(tries))).await;
        tries = tries.saturating_add(1);
    }
}

/// All that is left to do for the ledger of a node that can't follow.
pub(crate) async fn stay_behind(ledger: LedgerHandle, outdated: Outdated) {
    loop {
        tracing::error!("{outdated}");
        pulse::sleep(REMIND_EVERY).await;
        // What it accepted before is passed on until it expires, and no block comes any more that would say when.
        ledger.pool().expire(TimeMs(clock::wall_ms()));
    }
}
