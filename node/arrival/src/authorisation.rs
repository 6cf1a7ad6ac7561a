//! Authorisation of incoming messages.
//!
//! Each role runs these checks before passing a message to its state machines. Refused messages are
//! counted.

use mesh30k_arrival_core::event::{DownMessage, EventId, SignedEvent};
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::types::{AgentId, ClusterId, Hash, NodeId, Scope, SectorId};
use mesh30k_membership_core::lead::Tenure;
use tracing::debug;

use super::context::Context;
use super::fifo_cache::{EVENTS_MAX, FifoCache};
use super::refusal::Refusal;
use super::view::Now;
use super::wire::DecodedMessage;

impl Context {
    /// Decodes a frame, provided that its sender is registered on the ledger.
    pub(super) fn open(
        &mut self,
        from: NodeId,
        arrived: &Now,
        frame: &[u8],
    ) -> Result<DecodedMessage, Refusal> {
        if !self.topology.has_node(from) {
            return Err(Refusal::UnregisteredNode { node: from });
        }
        self.transport.open(arrived, frame)
    }

    pub(super) fn refuse(&self, from: NodeId, refusal: &Refusal) {
        debug!(%from, %refusal, "refused message");
        self.shared.count(refusal.name());
    }

    /// Checks that an event is signed by an operator and has not expired.
    ///
    /// The result of the signature check is cached, because a node may receive the same event once
    /// for each cluster that it leads or hosts.
    pub(super) fn check_event(&mut self, signed: &SignedEvent, now: &Now) -> Result<(), Refusal> {
        let event = signed.event.id;
        let late_us = now.mesh.since_us(signed.event.expires());
        if late_us >= 0 {
            return Err(Refusal::EventExpired { event, late_us });
        }
        let digest = Hash::of(&encode(signed));
        if self.verified.get(&event) != Some(&digest) {
            signed
                .verify(&self.chain, &self.rules.operators)
                .map_err(|source| Refusal::Event { event, source })?;
            self.verified.insert_first(event, digest);
        }
        Ok(())
    }

    /// Returns whether a circuit breaker blocks this message to `child`, a sector or cluster. The
    /// agents of a blocked sector or cluster count as missing. Cancellations are never blocked.
    pub(super) fn is_blocked_by_breaker(&self, child: Scope, message: &DownMessage) -> bool {
        let DownMessage::Prepare(prepare) = message else {
            return false;
        };
        let Err(reason) = self
            .view
            .health()
            .route(child, prepare.event.event.id.random_bits())
        else {
            return false;
        };
        let _span = prepare.event.event.id.span().entered();
        debug!(%child, %reason, "event not forwarded: a circuit breaker is open");
        true
    }

    /// Checks that `from` holds the cluster's lease. If `tenure` is newer than the known lease,
    /// that lease must name `from` as the lead or the deputy.
    pub(super) fn check_lead(
        &self,
        from: NodeId,
        cluster: ClusterId,
        tenure: Tenure,
        now: &Now,
    ) -> Result<(), Refusal> {
        if !self.topology.may_lead(from, cluster) {
            return Err(Refusal::NoRight {
                scope: Scope::Cluster(cluster),
            });
        }
        self.view
            .check_lead(cluster, from, tenure, now.mesh)
            .map_err(|source| Refusal::NotLead {
                node: from,
                cluster,
                source,
            })
    }

    /// Checks that `from` is the sector's coordinator or, if none is known yet, one of its voters.
    pub(super) fn check_coordinator(&self, from: NodeId, sector: SectorId) -> Result<(), Refusal> {
        let is_coordinator = match self.view.coordinator(sector) {
            Some(coordinator) => coordinator == from,
            None => self.topology.is_voter(from, sector),
        };
        if is_coordinator {
            Ok(())
        } else {
            Err(Refusal::NotCoordinator { node: from, sector })
        }
    }

    /// Checks that a signed envelope was signed with the sender's own host key.
    pub(super) fn check_signer(
        &self,
        from: NodeId,
        signer: Option<PublicKey>,
    ) -> Result<(), Refusal> {
        match signer {
            Some(key) if self.topology.host_key(from) != Some(key) => {
                Err(Refusal::WrongSigner { node: from, key })
            }
            _ => Ok(()),
        }
    }

    /// Checks that a cluster lead addresses only agents of its own cluster.
    pub(super) fn check_agents(
        &self,
        cluster: ClusterId,
        agents: impl Iterator<Item = AgentId>,
    ) -> Result<(), Refusal> {
        let mut agents = agents;
        match agents.find(|agent| {
            self.topology
                .cluster_of(*agent)
                .is_some_and(|own| own != cluster)
        }) {
            Some(agent) => Err(Refusal::ForeignAgent { agent, cluster }),
            None => Ok(()),
        }
    }
}

/// Maps each (event, subtree) to the node that sent the event.
pub(super) struct Origins(FifoCache<(EventId, Scope), NodeId>);

impl Default for Origins {
    fn default() -> Self {
        Self(FifoCache::new(EVENTS_MAX))
    }
}

impl Origins {
    /// Validates a prepare message or a cancellation. Only the node that sent an event may cancel
    /// it, so the sender is recorded.
    pub(super) fn check(
        &mut self,
        context: &mut Context,
        now: &Now,
        from: NodeId,
        scope: Scope,
        message: &DownMessage,
    ) -> Result<(), Refusal> {
        match message {
            DownMessage::Prepare(prepare) => {
                context.check_event(&prepare.event, now)?;
                self.0.insert_first((prepare.event.event.id, scope), from);
                Ok(())
            }
            DownMessage::Cancel(event) | DownMessage::BelowMinimum(event)
                if self.of(*event, scope) == Some(from) =>
            {
                Ok(())
            }
            DownMessage::Cancel(_) | DownMessage::BelowMinimum(_) => {
                Err(Refusal::NoRight { scope })
            }
        }
    }

    /// Returns the node that sent the event. The event's summary goes back to that node.
    pub(super) fn of(&self, event: EventId, scope: Scope) -> Option<NodeId> {
        self.0.get(&(event, scope)).copied()
    }
}
