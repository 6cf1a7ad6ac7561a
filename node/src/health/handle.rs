//! What the rest of the node asks about health, and tells of it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use mesh30k_api::health::HealthReport;
use mesh30k_core::health::{BreakerOrder, HealthView, MeshMonitor, Mode, SectorHealth};
use mesh30k_core::order::SignedOrder;
use mesh30k_core::time::TimeUs;
use mesh30k_ledger::types::SectorId;
use tokio::sync::{Notify, watch};

use super::orders::{OrderError, OrderStore};

/// How long the answer to an order waits for the breaker to show it.
const SHOWN_WITHIN: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(super) struct Words {
    pub(super) mesh: MeshMonitor,
    /// What this node says of the sectors it coordinates.
    pub(super) own: BTreeMap<SectorId, SectorHealth>,
    /// Sectors whose coordinators' orders are to be compared with this node's.
    pub(super) to_compare: BTreeSet<SectorId>,
}

#[derive(Default)]
pub(super) struct Inner {
    words: Mutex<Words>,
    pub(super) views: watch::Sender<Arc<HealthView>>,
    pub(super) orders: OnceLock<Arc<OrderStore>>,
    /// Has the loop look at once.
    pub(super) wake: Notify,
}

/// The health of the mesh as this node sees it. Clones are the same.
#[derive(Clone, Default)]
pub struct HealthHandle(pub(super) Arc<Inner>);

impl HealthHandle {
    #[must_use]
    pub fn view(&self) -> Arc<HealthView> {
        Arc::clone(&self.0.views.borrow())
    }

    /// Told of every change.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<Arc<HealthView>> {
        self.0.views.subscribe()
    }

    /// None while the mesh forms.
    #[must_use]
    pub fn mode(&self) -> Option<Mode> {
        self.view().mode
    }

    #[must_use]
    pub fn report(&self) -> HealthReport {
        super::report::of(&self.view())
    }

    /// Obeys an operator's order, which is on disk when this returns, and passes it on.
    ///
    /// # Errors
    /// [`OrderError`].
    pub async fn order(&self, signed: SignedOrder<BreakerOrder>, now: TimeUs) -> Result<(), OrderError> {
        let (scope, opens) = (signed.order.scope, signed.order.open_for_ms > 0);
        let orders = self.0.orders.get().ok_or(OrderError::Starting)?;
        orders.submit(signed.clone(), now.to_ms())?;
        self.words().to_compare = orders.ledger.roster().sectors.keys().copied().collect();
        self.0.wake.notify_one();
        let is_shown = |view: &Arc<HealthView>| {
            if opens { view.by_hand.get(&scope) == Some(&signed) } else { !view.tripped().contains(&scope) }
        };
        // What failures opened, its coordinator closes, and that one may be out of reach.
        let _ = tokio::time::timeout(SHOWN_WITHIN, self.watch().wait_for(is_shown)).await;
        Ok(())
    }

    /// Takes in the orders of another node, and gives those of this one.
    pub(crate) fn exchange(
        &self,
        theirs: Vec<SignedOrder<BreakerOrder>>,
        now: TimeUs,
    ) -> Vec<SignedOrder<BreakerOrder>> {
        let Some(orders) = self.0.orders.get() else { return Vec::new() };
        match orders.merge(theirs, now.to_ms()) {
            Ok(true) => self.0.wake.notify_one(),
            Ok(false) => {}
            Err(error @ OrderError::NotSaved(_)) => tracing::warn!(?error, "orders for breakers are not on disk"),
            Err(error) => tracing::debug!(%error, "another node's orders for breakers were refused"),
        }
        orders.book().all()
    }

    /// Takes in what came with a sector's newest summary.
    pub(crate) fn hear(&self, now: TimeUs, sector: SectorId, health: SectorHealth, compares_orders: bool) {
        let mut words = self.words();
        words.mesh.on_health(now, sector, health);
        words.to_compare.extend(compares_orders.then_some(sector));
    }

    /// What goes with the summary of a sector that this node coordinates; none until it has looked.
    pub(crate) fn own(&self, sector: SectorId) -> Option<SectorHealth> {
        self.words().own.get(&sector).cloned()
    }

    pub(super) fn words(&self) -> MutexGuard<'_, Words> {
        self.0.words.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
