//! Handling of gossip messages from coordinators.

use mesh30k_ledger::types::{NodeId, Scope, SectorId};
use mesh30k_membership_core::health::SectorHealth;
use mesh30k_membership_core::lead::{MemberUpdate, SectorDelta};
use mesh30k_membership_core::registry::RegistryError;
use mesh30k_p2p::ValidationResult;
use mesh30k_runtime::inbound::gossip_verdict;
use mesh30k_types::wire::WireError;

use super::handle::SectorHandle;
use super::replica::{ApplyDeltaError, Trust, Update};
use super::{members, sector_span};
use crate::control::{DecodeError, SectorGossip};

impl SectorHandle {
    /// Handles a gossip message. The validation result determines whether it is relayed.
    ///
    /// If the message reveals a gap, the missing updates are fetched in the background.
    pub(crate) fn on_gossip(&self, data: &[u8]) -> ValidationResult {
        let (message, signer) = match self.transport().decode_gossip(data) {
            Ok(opened) => opened,
            Err(DecodeError::Wire(
                error @ (WireError::Expired { .. } | WireError::UnknownVersion { .. }),
            )) => {
                tracing::debug!(%error, "ignored sector gossip message");
                return ValidationResult::Ignore;
            }
            Err(DecodeError::Body(error)) => return gossip_verdict(&error),
            Err(error) => {
                tracing::debug!(?error, "rejected sector gossip message");
                return ValidationResult::Reject;
            }
        };

        let sector = message.sector();
        let _span = sector_span(sector).entered();
        let coordinator = message.claim().coordinator;
        if !members::voters(&self.transport().roster().load(), sector).contains(&coordinator.node) {
            tracing::debug!(node = %coordinator.node, "ignored sector gossip message: its author is not a voter");
            // Ignore instead of rejecting, because the local ledger may be behind.
            return ValidationResult::Ignore;
        }
        if self.transport().host_key(coordinator.node) != Some(signer) {
            tracing::debug!(node = %coordinator.node, "rejected sector gossip message: not signed by the coordinator");
            return ValidationResult::Reject;
        }
        if !self.coordinators().on_claim(sector, message.claim()) {
            return ValidationResult::Ignore;
        }

        match message {
            SectorGossip::Leads { .. } => {
                self.health()
                    .state()
                    .mesh
                    .on_announcement(self.transport().now(), sector);
                ValidationResult::Accept
            }
            SectorGossip::Summary {
                summary, health, ..
            } => {
                // A private mesh sends no update for routine heartbeats, so a member is often behind.
                // Its next update reveals a real gap.
                let is_ahead = summary.version > self.registry().version(sector)
                    && !self.transport().control().is_membership_closed();
                let accepted = self.coordinators().on_summary(coordinator, summary);
                if accepted {
                    self.on_health(sector, health);
                }
                if accepted && is_ahead && self.registry().kept().contains(&sector) {
                    self.fetcher().refresh_soon(sector);
                }
                relay_if(accepted)
            }
            SectorGossip::Delta { delta, .. } => {
                self.on_update(delta.into());
                ValidationResult::Accept
            }
        }
    }

    /// Records the health report from an accepted summary.
    pub(super) fn on_health(&self, sector: SectorId, health: Option<Box<SectorHealth>>) {
        let Some(mut health) = health else { return };
        let roster = self.transport().roster().load();

        let is_in_sector = |scope| match scope {
            Scope::Global => false,
            Scope::Sector(id) => id == sector,
            Scope::Cluster(id) => id.sector == sector && roster.clusters.contains_key(&id),
            Scope::Agent(id) => roster
                .agents
                .get(&id)
                .is_some_and(|agent| agent.cluster.sector == sector),
        };
        health.confine(is_in_sector, |host| {
            roster
                .nodes
                .get(&host)
                .is_some_and(|node| node.record.sector == Some(sector))
        });

        // Avoid a thundering herd when a coordinator has a new breaker command. Coordinators fetch
        // commands from each other. Other nodes fetch only from their own coordinator, unless it is
        // silent.
        let kept = self.registry().kept();
        let is_orphan = kept.is_subset(&self.health().view().silent);
        let compares_orders =
            kept.contains(&sector) || is_orphan || !self.voter_groups().coordinated().is_empty();
        self.health()
            .on_sector_health(self.transport().now(), sector, *health, compares_orders);
    }

    /// Handles a delta that `from` has sent to this node alone.
    pub(crate) fn on_direct_delta(&self, from: NodeId, delta: SectorDelta) {
        self.on_direct_update(from, delta.into());
    }

    /// Handles a coordinator's update, which also names this node's newest `committed` heartbeat.
    pub(super) fn on_member_update(&self, from: NodeId, update: MemberUpdate, committed: u64) {
        self.on_direct_update(from, Update::of_member(update, committed));
    }

    /// Only a private mesh allows updates without a signature.
    fn on_direct_update(&self, from: NodeId, update: Update) {
        let sector = update.delta.sector;
        let _span = sector_span(sector).entered();
        let is_voter = members::voters(&self.transport().roster().load(), sector).contains(&from);
        if is_voter && self.transport().control().is_membership_closed() {
            self.on_update(update);
        } else {
            tracing::debug!(%from, "ignored sector update: the sender is not a voter of a private mesh");
        }
    }

    fn on_update(&self, update: Update) {
        let sector = update.delta.sector;
        // A healthy voter already gets this update directly from its Raft group.
        if self.fetcher().follows_own_voter(sector) {
            return;
        }

        let host_key = |host| self.transport().host_key(host);
        let trust = Trust::Checked {
            context: self.transport().context(),
            host_key: &host_key,
        };
        match self
            .registry()
            .follow(update, trust, self.transport().now())
        {
            Ok(_) => {}
            Err(ApplyDeltaError::Registry(RegistryError::Gap { .. })) => {
                tracing::debug!("missed a sector update; fetching it");
                self.fetcher().refresh_soon(sector);
            }
            Err(error) => tracing::debug!(%error, "failed to apply gossiped sector update"),
        }
    }
}

const fn relay_if(is_new: bool) -> ValidationResult {
    if is_new {
        ValidationResult::Accept
    } else {
        ValidationResult::Ignore
    }
}
