//! The handle through which other services read and update mesh health.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use mesh30k_api::health::HealthReport;
use mesh30k_ledger::types::{Hash, SectorId};
use mesh30k_membership_core::health::{
    BreakerCommand, HealthBulletin, HealthView, MeshMonitor, Mode, SectorHealth,
};
use mesh30k_types::command::SignedCommand;
use mesh30k_types::time::TimeUs;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, watch};

use super::commands::{ApplyBreakerError, BreakerCommandStore};
use crate::control::BULLETIN_LONG_POLL;

/// Maximum time to wait for a breaker command to take effect before responding.
const VISIBLE_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(crate) struct HealthState {
    /// The bulletin that this node's hubs agree on. Used only on an ordinary node.
    pub(crate) followed: HealthBulletin,
    pub(crate) mesh: MeshMonitor,
    /// This node's health reports for the sectors that it coordinates.
    pub(crate) own: BTreeMap<SectorId, SectorHealth>,
    /// Sectors queued for an anti-entropy exchange of breaker commands with their coordinator.
    pub(crate) to_compare: BTreeSet<SectorId>,
}

#[derive(Default)]
pub(crate) struct Inner {
    state: Mutex<HealthState>,
    pub(crate) views: watch::Sender<Arc<HealthView>>,
    /// The bulletin that this node serves as a hub, with its hash. `None` before the first health
    /// check.
    pub(crate) bulletins: watch::Sender<Option<(Hash, HealthBulletin)>>,
    pub(crate) orders: OnceLock<Arc<BreakerCommandStore>>,
    /// Wakes the health loop immediately.
    pub(crate) wake: Notify,
}

/// A handle to this node's view of mesh health. Clones share the same state.
#[derive(Clone, Default)]
pub struct HealthHandle(pub(crate) Arc<Inner>);

impl HealthHandle {
    pub fn view(&self) -> Arc<HealthView> {
        Arc::clone(&self.0.views.borrow())
    }

    /// Subscribes to changes of the health view.
    pub fn watch(&self) -> watch::Receiver<Arc<HealthView>> {
        self.0.views.subscribe()
    }

    /// Returns the operating mode, or `None` while the mesh is forming.
    pub fn mode(&self) -> Option<Mode> {
        self.view().mode
    }

    pub fn report(&self) -> HealthReport {
        super::report::of(&self.view())
    }

    /// Applies an operator's breaker command and propagates it to other nodes. The command is on
    /// disk when this returns.
    ///
    /// # Errors
    /// Returns [`ApplyBreakerError`] if the command is rejected or cannot be saved.
    pub async fn order(
        &self,
        signed: SignedCommand<BreakerCommand>,
        now: TimeUs,
    ) -> Result<(), ApplyBreakerError> {
        let scope = signed.order.scope;
        let opens = signed.order.open_for_ms > 0;
        let orders = self.0.orders.get().ok_or(ApplyBreakerError::Starting)?;
        orders.submit(signed.clone(), now.to_ms())?;

        self.state().to_compare = orders.ledger.roster().sectors.keys().copied().collect();
        self.0.wake.notify_one();

        // Wait for the command to take effect, so that the caller's next read shows it.
        let is_shown = |view: &Arc<HealthView>| {
            if opens {
                view.manual_overrides.get(&scope) == Some(&signed)
            } else {
                !view.tripped().contains(&scope)
            }
        };
        // Ignore a timeout. A breaker that tripped automatically can be closed only by its
        // coordinator, which may be unreachable.
        let _ = tokio::time::timeout(VISIBLE_TIMEOUT, self.watch().wait_for(is_shown)).await;
        Ok(())
    }

    /// Merges another node's breaker commands and returns this node's.
    pub(crate) fn exchange(
        &self,
        theirs: Vec<SignedCommand<BreakerCommand>>,
        now: TimeUs,
    ) -> Vec<SignedCommand<BreakerCommand>> {
        let Some(orders) = self.0.orders.get() else {
            return Vec::new();
        };
        match orders.merge(theirs, now.to_ms()) {
            Ok(true) => self.0.wake.notify_one(),
            Ok(false) => {}
            Err(error @ ApplyBreakerError::NotSaved(_)) => {
                tracing::warn!(?error, "failed to save breaker commands")
            }
            Err(error) => tracing::debug!(%error, "rejected breaker commands from another node"),
        }
        orders.overrides().all()
    }

    /// Returns the digest of this node's breaker commands.
    pub(crate) fn orders_digest(&self) -> Option<Hash> {
        self.0.orders.get()?.overrides().digest()
    }

    /// Returns this node's bulletin unless its hash is `known`. With `waits`, waits up to
    /// [`BULLETIN_LONG_POLL`] for a change.
    pub(crate) async fn bulletin(
        &self,
        known: Option<Hash>,
        waits: bool,
    ) -> Option<Box<HealthBulletin>> {
        let mut bulletins = self.0.bulletins.subscribe();
        let is_new = |bulletin: &Option<(Hash, HealthBulletin)>| {
            bulletin
                .as_ref()
                .is_some_and(|(hash, _)| Some(*hash) != known)
        };
        let wait = if waits {
            BULLETIN_LONG_POLL
        } else {
            Duration::ZERO
        };
        let newest = tokio::time::timeout(wait, bulletins.wait_for(is_new))
            .await
            .ok()?
            .ok()?;
        newest
            .as_ref()
            .map(|(_, bulletin)| Box::new(bulletin.clone()))
    }

    /// Records what an ordinary node's hubs agree on.
    pub(crate) fn follow(&self, agreed: HealthBulletin) {
        self.state().followed = agreed;
        self.0.wake.notify_one();
    }

    /// Records the health report from a sector's latest summary.
    pub(crate) fn on_sector_health(
        &self,
        now: TimeUs,
        sector: SectorId,
        health: SectorHealth,
        compares_orders: bool,
    ) {
        let mut state = self.state();
        state.mesh.on_health(now, sector, health);
        if compares_orders {
            state.to_compare.insert(sector);
        }
    }

    /// Returns this node's health report for a sector that it coordinates. Returns `None` before
    /// the first check.
    pub(crate) fn own(&self, sector: SectorId) -> Option<SectorHealth> {
        self.state().own.get(&sector).cloned()
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, HealthState> {
        self.0.state.lock()
    }
}
