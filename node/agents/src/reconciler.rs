//! The reconciliation loop that keeps the ledger's subscriptions and classes equal to those of the
//! attached agents.
//!
//! The registration file is the source of truth. Detaching therefore works while the ledger is
//! down, and the ledger catches up later, also after a restart. Only the ids come from the ledger,
//! so an agent is detached if a lost fork has undone its id.

use std::collections::BTreeMap;
use std::time::Duration;

use mesh30k_agents_core::reconcile::{Compare, diff};
use mesh30k_backoff::Backoff;
use mesh30k_chain::WalletError;
use mesh30k_ledger::features::topology::AgentRecord;
use mesh30k_ledger::operation::{MAX_AGENTS_PER_BATCH, Operation, UpdateAgents};
use mesh30k_ledger::types::{AgentId, Capabilities, Skill};
use mesh30k_membership::join::RegistrationError;
use mesh30k_membership::mesh::MeshHandle;
use mesh30k_membership_core::agent_state::AgentState;
use mesh30k_membership_core::registry::{Breadth, Query, Search};
use mesh30k_runtime::clock::{monotonic, monotonic_us, wall_ms};
use mesh30k_runtime::shared_tick;
use mesh30k_runtime::supervise::spawn_restarted;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::attachment::AttachedRegistration;
use super::service::{AttachError, AttachService};

/// Interval of the comparison while no agent attaches or detaches.
const RESYNC_INTERVAL: Duration = Duration::from_secs(30);
/// Minimum time between two rounds of class updates. It is longer on a public network, where each
/// costs a fee.
const PRIVATE_CLASS_INTERVAL_MS: u64 = 30_000;
const PUBLIC_CLASS_INTERVAL_MS: u64 = 3_600_000;
const RETRY_PAUSE: Duration = Duration::from_millis(500);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(5);
/// The longest that detaching waits for the ledger.
const RECONCILE_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest that attaching waits for the ledger and the registry.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(20);
const PUBLISH_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A node whose last block is older than this may still be catching up.
const BLOCK_AGE_MS_MAX: u64 = 10_000;

impl AttachService {
    /// Keeps the ledger's records of this node's attached agents up to date until `stop` is
    /// cancelled.
    pub fn start_reconciler(&self, stop: &CancellationToken) {
        spawn_restarted(
            "agent-reconciler",
            (self.clone(), stop.clone()),
            |(service, stop)| {
                Box::pin(async move {
                    stop.run_until_cancelled(service.run_reconciler()).await;
                })
            },
        );
    }

    /// Waits until events can select the subscribers among `agents`, also by name.
    ///
    /// If the ledger or the registry is down, the agents stay attached, and their logs say that
    /// events may miss them.
    ///
    /// # Errors
    /// Fails if neither the node nor a sponsor pays for a subscription. The caller must then detach
    /// the agents.
    pub async fn await_selectable(
        &self,
        mesh: &MeshHandle,
        agents: &[AgentId],
    ) -> Result<(), AttachError> {
        let attached = self.attached();
        if agents
            .iter()
            .all(|agent| attached.subscription(*agent).is_none())
        {
            return Ok(());
        }
        if self.ledger.health().stalled().is_none()
            && let Ok(published) =
                timeout(PUBLISH_TIMEOUT, self.await_published(mesh, agents)).await
        {
            return published;
        }
        let warning = "the subscription is not published yet, so events may miss this agent; see \
            `mesh30k status`";
        attached.with_each(agents, |it| it.note(warning));
        Ok(())
    }

    async fn await_published(
        &self,
        mesh: &MeshHandle,
        agents: &[AgentId],
    ) -> Result<(), AttachError> {
        let unpaid = self.unpaid.subscribe();
        loop {
            // A new id subscribes with its sponsored registration, so the unpaid update may be
            // another agent's.
            let is_unpaid = matches!(unpaid.has_changed(), Ok(true));
            if is_unpaid && self.lacks_subscription(agents)? {
                return Err(AttachError::Registration(unpaid.borrow().clone()));
            }

            let is_settled = is_unpaid || *self.is_reconciled.borrow();
            if is_settled && self.are_published(mesh, agents).await {
                return Ok(());
            }

            // The program cannot poll before it has its token, and must not count as disconnected
            // meanwhile.
            self.attached()
                .with_each(agents, |it| it.worker.on_heard(monotonic_us()));
            tokio::time::sleep(PUBLISH_POLL_INTERVAL).await;
        }
    }

    fn lacks_subscription(&self, agents: &[AgentId]) -> Result<bool, AttachError> {
        Ok(self
            .records()?
            .iter()
            .any(|it| !it.capabilities.contains(Capabilities::ACTUATE) && agents.contains(&it.id)))
    }

    /// Returns whether the registry has each subscriber's name and capability, and its cluster has
    /// a lead.
    async fn are_published(&self, mesh: &MeshHandle, agents: &[AgentId]) -> bool {
        let query = Query {
            state: None,
            ..Query::default()
        };
        let search = Search {
            query,
            name: None,
            hosts: Some([self.me].into()),
        };
        let registry = mesh.search(&search, &mut Breadth::Narrow, |_| true).await;

        agents.iter().all(|agent| {
            let Some(subscription) = self.attached().subscription(*agent) else {
                return true;
            };
            registry.get(*agent).is_some_and(|record| {
                record.name == Some(subscription.name)
                    && record.state != AgentState::Offline
                    && record.capabilities.contains(Capabilities::ACTUATE)
                    && mesh.lead_of(record.cluster).is_some()
            })
        })
    }

    /// Waits until the ledger has the current subscriptions. Gives up if the ledger is down or too
    /// slow.
    pub(super) async fn await_reconciled(&self) {
        let mut is_reconciled = self.is_reconciled.subscribe();
        if self.ledger.health().stalled().is_some()
            || timeout(RECONCILE_TIMEOUT, is_reconciled.wait_for(|is| *is))
                .await
                .is_err()
        {
            tracing::info!(
                "events select a detached subscriber until the ledger has recorded the change"
            );
        }
    }

    async fn run_reconciler(&self) {
        let class_interval_ms = if self.ledger.reader().genesis().kind().is_work_paid() {
            PUBLIC_CLASS_INTERVAL_MS
        } else {
            PRIVATE_CLASS_INTERVAL_MS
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
                    RegistrationError::Wallet(WalletError::CannotPay { .. })
                        | RegistrationError::SponsorRefused { .. }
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
            // Checked first, so that the records are at least as new as the block that passes the
            // check.
            let is_current = self.is_ledger_current();
            let records = self.records()?;
            if is_current {
                self.detach_unregistered(&records);
            }

            let updates = diff(&records, &self.attached().observed(), compare);
            self.is_reconciled.send_replace(updates.is_empty());
            updates
        };

        for batch in updates.chunks(MAX_AGENTS_PER_BATCH) {
            self.submit(UpdateAgents {
                agents: batch.to_vec(),
            })
            .await?;
        }
        Ok(())
    }

    fn is_ledger_current(&self) -> bool {
        let block_time = self.ledger.reader().tip().time;
        wall_ms().abs_diff(block_time.0) <= BLOCK_AGE_MS_MAX
            && self.ledger.reader().store().fence() == Ok(None)
    }

    /// Detaches the agents that get no work, because the ledger lacks their ids. Their programs
    /// notice that and can attach again, with their state. The caller holds the registrar's lock.
    fn detach_unregistered(&self, records: &[AgentRecord]) {
        let (registered, undone) = split_by_record(self.attached().registrations(), records);
        if undone.is_empty() {
            return;
        }
        if let Err(error) = self.commit(&registered) {
            tracing::warn!(%error, "cannot detach the agents whose ids the ledger lacks; will retry");
            return;
        }
        for registration in undone {
            let name = registration.declared.name;
            tracing::warn!(%name, "detached an agent whose id the ledger lacks, as after a lost \
                fork; attach it again");
        }
    }

    /// Submits `update` to the ledger. The node pays the fee itself if it can, because the
    /// validators sponsor only a few transactions per minute.
    async fn submit(&self, update: UpdateAgents) -> Result<(), RegistrationError> {
        let executed = match self
            .ledger
            .wallet()
            .execute(Operation::UpdateAgents(update.clone()), |_| {})
            .await
        {
            Err(WalletError::CannotPay { .. }) if self.may_get_sponsor() => {
                return self.registrar.lock().await.update_agents(update).await;
            }
            executed => executed?,
        };
        executed
            .outcome
            .rejection()
            .map_or(Ok(()), |rejection| Err((*rejection).into()))
    }

    /// Returns whether to ask the validators to sponsor a transaction. A stalled ledger is
    /// excluded: waiting for it would hold the registrar's lock, which detaching also needs.
    fn may_get_sponsor(&self) -> bool {
        let pays_itself = !self.ledger.reader().genesis().kind().is_work_paid()
            || self.ledger.health().chain_status().is_validator;
        !pays_itself && self.ledger.health().stalled().is_none()
    }
}

/// Returns the registrations whose id has a record with their skill, and the others.
fn split_by_record(
    registrations: Vec<AttachedRegistration>,
    records: &[AgentRecord],
) -> (Vec<AttachedRegistration>, Vec<AttachedRegistration>) {
    let skills: BTreeMap<AgentId, Option<Skill>> = records
        .iter()
        .map(|record| (record.id, Skill::of(record.capabilities)))
        .collect();
    registrations.into_iter().partition(|registration| {
        let skill = registration
            .declared
            .takes_calls()
            .then_some(registration.declared.skill);
        skills.get(&registration.agent) == Some(&skill)
    })
}

#[cfg(test)]
mod tests {
    use mesh30k_home::tokens::id_of;
    use mesh30k_ledger::keys::PublicKey;
    use mesh30k_ledger::types::{AgentClass, ClusterId, NodeId, SectorId, Uftns};
    use serde_json::json;

    use super::*;

    fn registration(agent: AgentId, slots: u16) -> AttachedRegistration {
        let declared = json!({
            "name": "poet",
            "skill": Skill::Run,
            "price_uftns": Uftns::ZERO,
            "slots": slots,
            "lease_ms": 3_000,
            "energy": "grid",
        });
        AttachedRegistration {
            agent,
            token: id_of("token"),
            declared: serde_json::from_value(declared).unwrap(),
        }
    }

    fn record(id: AgentId, capabilities: Capabilities) -> AgentRecord {
        let cluster = ClusterId {
            sector: SectorId(0),
            index: 0,
        };
        AgentRecord {
            id,
            key: PublicKey([0; 32]),
            class: AgentClass::C,
            capabilities,
            node: NodeId(1),
            cluster,
        }
    }

    #[test]
    fn agent_is_detached_if_a_fork_has_undone_or_reassigned_its_id() {
        let records = [
            record(AgentId(1), Skill::Run.capabilities()),
            record(AgentId(2), Capabilities::ATTACHED),
            record(AgentId(3), Skill::Infer.capabilities()),
        ];
        let slots = [(1, 1), (2, 0), (3, 1), (4, 1)];
        let registrations = slots.map(|(agent, slots)| registration(AgentId(agent), slots));
        let (kept, undone) = split_by_record(Vec::from(registrations), &records);
        assert_eq!(
            kept.iter().map(|it| it.agent).collect::<Vec<_>>(),
            [AgentId(1), AgentId(2)]
        );
        assert_eq!(
            undone.iter().map(|it| it.agent).collect::<Vec<_>>(),
            [AgentId(3), AgentId(4)]
        );
    }
}
