//! The reconciliation loop that keeps the ledger's subscriptions and classes equal to those of the attached agents.
//!
//! The registration file is the source of truth. Detaching therefore works while the ledger is down, and the ledger
//! catches up later, also after a restart.

use std::time::Duration;

use mesh30k_backoff::Backoff;
use mesh30k_chain::WalletError;
use mesh30k_ledger::operation::{MAX_AGENTS_PER_BATCH, Operation, UpdateAgents};
use mesh30k_ledger::types::{AgentId, Capabilities, NetworkKind};
use mesh30k_membership::join::RegistrationError;
use mesh30k_membership::mesh::MeshHandle;
use mesh30k_membership_core::agent_state::AgentState;
use mesh30k_membership_core::registry::{Breadth, Query, Search};
use mesh30k_runtime::clock::{monotonic, monotonic_us};
use mesh30k_runtime::shared_tick;
use mesh30k_runtime::supervise::spawn_restarted;
use mesh30k_tasks_core::attached::reconcile::{Compare, diff};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::service::{AttachError, AttachService};

/// Interval of the comparison while no agent attaches or detaches.
const RESYNC_INTERVAL: Duration = Duration::from_secs(30);
/// Minimum time between two rounds of class updates. It is longer on a public network, where each costs a fee.
const PRIVATE_CLASS_INTERVAL_MS: u64 = 30_000;
const PUBLIC_CLASS_INTERVAL_MS: u64 = 3_600_000;
const RETRY_PAUSE: Duration = Duration::from_millis(500);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(5);
/// The longest that detaching waits for the ledger.
const RECONCILE_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest that attaching waits for the ledger and the registry.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(10);
const PUBLISH_POLL_INTERVAL: Duration = Duration::from_millis(100);

impl AttachService {
    /// Keeps the ledger's records of this node's attached agents up to date until `stop` is cancelled.
    pub fn start_reconciler(&self, stop: &CancellationToken) {
        spawn_restarted("agent-reconciler", (self.clone(), stop.clone()), |(service, stop)| {
            Box::pin(async move {
                stop.run_until_cancelled(service.run_reconciler()).await;
            })
        });
    }

    /// Waits until events can select the subscribers among `agents`, also by name.
    ///
    /// If the ledger or the registry is down, the agents stay attached, and their logs say that events may miss them.
    ///
    /// # Errors
    /// Fails if neither the node nor a sponsor pays for a subscription. The caller must then detach the agents.
    pub async fn await_selectable(&self, mesh: &MeshHandle, agents: &[AgentId]) -> Result<(), AttachError> {
        let attached = self.attached();
        if agents.iter().all(|agent| attached.subscription(*agent).is_none()) {
            return Ok(());
        }
        if self.ledger.stalled().is_none()
            && let Ok(published) = timeout(PUBLISH_TIMEOUT, self.await_published(mesh, agents)).await
        {
            return published;
        }
        let warning = "the subscription is not published yet, so events may miss this agent; see `mesh30k status`";
        attached.with_each(agents, |it| it.note(warning));
        Ok(())
    }

    async fn await_published(&self, mesh: &MeshHandle, agents: &[AgentId]) -> Result<(), AttachError> {
        let unpaid = self.unpaid.subscribe();
        loop {
            // A new id subscribes with its sponsored registration, so the unpaid update may be another agent's.
            let is_unpaid = matches!(unpaid.has_changed(), Ok(true));
            if is_unpaid && self.lacks_subscription(agents)? {
                return Err(AttachError::Registration(unpaid.borrow().clone()));
            }
            let is_settled = is_unpaid || *self.is_reconciled.borrow();
            if is_settled && self.are_published(mesh, agents).await {
                return Ok(());
            }
            // The program cannot poll before it has its token, and must not count as disconnected meanwhile.
            self.attached().with_each(agents, |it| it.worker.on_heard(monotonic_us()));
            tokio::time::sleep(PUBLISH_POLL_INTERVAL).await;
        }
    }

    fn lacks_subscription(&self, agents: &[AgentId]) -> Result<bool, AttachError> {
        Ok(self.records()?.iter().any(|it| !it.capabilities.contains(Capabilities::ACTUATE) && agents.contains(&it.id)))
    }

    /// Returns whether the registry has each subscriber's name and capability, and its cluster has a lead.
    async fn are_published(&self, mesh: &MeshHandle, agents: &[AgentId]) -> bool {
        let query = Query { state: None, ..Query::default() };
        let search = Search { query, name: None, hosts: Some([self.me].into()) };
        let registry = mesh.search(&search, &mut Breadth::Narrow, |_| true).await;
        agents.iter().all(|agent| {
            let Some(subscription) = self.attached().subscription(*agent) else { return true };
            registry.get(*agent).is_some_and(|record| {
                record.name == Some(subscription.name)
                    && record.state != AgentState::Offline
                    && record.capabilities.contains(Capabilities::ACTUATE)
                    && mesh.lead_of(record.cluster).is_some()
            })
        })
    }

    /// Waits until the ledger has the current subscriptions. Gives up if the ledger is down or too slow.
    pub(super) async fn await_reconciled(&self) {
        let mut is_reconciled = self.is_reconciled.subscribe();
        if self.ledger.stalled().is_some()
            || timeout(RECONCILE_TIMEOUT, is_reconciled.wait_for(|is| *is)).await.is_err()
        {
            tracing::info!("events select a detached subscriber until the ledger has recorded the change");
        }
    }

    async fn run_reconciler(&self) {
        let class_interval_ms = match self.ledger.genesis().kind() {
            NetworkKind::Private => PRIVATE_CLASS_INTERVAL_MS,
            NetworkKind::Public => PUBLIC_CLASS_INTERVAL_MS,
        };
        let mut is_reconciled = self.is_reconciled.subscribe();
        let mut backoff = Backoff::new(RETRY_PAUSE, RETRY_PAUSE_MAX).with_jitter(self.me.0);
        let mut classified_at = monotonic();
        loop {
            let compare = if monotonic().since_ms(classified_at) >= class_interval_ms {
                classified_at = monotonic();
                Compare::SubscriptionsAndClasses
            } else {
                Compare::Subscriptions
            };
            if let Err(error) = self.reconcile(compare).await {
                tracing::warn!(rate_limited = true, %error, "cannot update attached agents on the ledger; will retry");
                if matches!(
                    error,
                    RegistrationError::Wallet(WalletError::CannotPay { .. }) | RegistrationError::SponsorRefused { .. }
                ) {
                    self.unpaid.send_replace(error.to_string());
                }
                tokio::time::sleep(backoff.next_delay()).await;
                continue;
            }
            backoff.reset();
            tokio::select! {
                _ = is_reconciled.wait_for(|is| !*is) => {}
                () = shared_tick::sleep(RESYNC_INTERVAL) => {}
            }
        }
    }

    async fn reconcile(&self, compare: Compare) -> Result<(), RegistrationError> {
        let updates = {
            // Without the lock, the ids that an attach has just registered would look detached.
            let _one_at_a_time = self.registrar.lock().await;
            let updates = diff(&self.records()?, &self.attached().observed(), compare);
            self.is_reconciled.send_replace(updates.is_empty());
            updates
        };
        for batch in updates.chunks(MAX_AGENTS_PER_BATCH) {
            self.submit(UpdateAgents { agents: batch.to_vec() }).await?;
        }
        Ok(())
    }

    /// Pays the fee if the node can, because the validators sponsor only a few transactions per minute.
    async fn submit(&self, update: UpdateAgents) -> Result<(), RegistrationError> {
        let executed = match self.ledger.wallet().execute(Operation::UpdateAgents(update.clone()), |_| {}).await {
            Err(WalletError::CannotPay { .. }) if self.may_get_sponsor() => {
                return self.registrar.lock().await.update_agents(update).await;
            }
            executed => executed?,
        };
        executed.outcome.rejection().map_or(Ok(()), |rejection| Err((*rejection).into()))
    }

    /// Detaching needs the registrar's lock too, so it must not be held for a ledger that has stalled.
    fn may_get_sponsor(&self) -> bool {
        let pays_itself = self.ledger.genesis().kind().is_private() || self.ledger.chain_status().is_validator;
        !pays_itself && self.ledger.stalled().is_none()
    }
}
