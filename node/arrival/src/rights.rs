//! Who may say what. Each role asks here before its machines hear of a message; what is refused is counted.

use mesh30k_core::event::{DownMessage, EventId, SignedEvent};
use mesh30k_core::lead::Tenure;
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::types::{AgentId, ClusterId, Hash, NodeId, Scope, SectorId};

use super::book::{Book, EVENTS_MAX};
use super::context::Context;
use super::refusal::Refusal;
use super::view::Now;
use super::wire::Opened;

impl Context {
    /// Opens a frame of a node that is on the ledger.
    pub(super) fn open(&mut self, from: NodeId, arrived: &Now, frame: &[u8]) -> Result<Opened, Refusal> {
        if !self.topology.has_node(from) {
            return Err(Refusal::Stranger { node: from });
        }
        self.transport.open(arrived, frame)
    }

    pub(super) fn refuse(&self, from: NodeId, refusal: &Refusal) {
        tracing::debug!(%from, %refusal, "a message was refused");
        self.shared.count(refusal.name());
    }

    /// An event must be signed by an operator and not be over. The same one reaches a node up to once per cluster it leads and
    /// once per cluster it hosts: one check of the signature serves all.
    pub(super) fn check_event(&mut self, signed: &SignedEvent, now: &Now) -> Result<(), Refusal> {
        let event = signed.event.id;
        let late_us = now.mesh.since_us(signed.event.expires());
        if late_us >= 0 {
            return Err(Refusal::EventExpired { event, late_us });
        }
        let digest = Hash::of(&encode(signed));
        if self.verified.get(&event) != Some(&digest) {
            signed.verify(&self.chain, &self.rules.operators).map_err(|source| Refusal::Event { event, source })?;
            self.verified.insert_first(event, digest);
        }
        Ok(())
    }

    /// Whether a breaker keeps an event from a child, whose agents then count as missing. A call-off always passes.
    pub(super) fn is_barred(&self, child: Scope, message: &DownMessage) -> bool {
        let DownMessage::Prepare(prepare) = message else { return false };
        self.view.health().route(child, prepare.event.event.id.lot()).is_err()
    }

    /// By the leases known here. A newer one than those is believed, but only of a node that could have been appointed.
    pub(super) fn check_lead(
        &self,
        from: NodeId,
        cluster: ClusterId,
        tenure: Tenure,
        now: &Now,
    ) -> Result<(), Refusal> {
        if !self.topology.may_lead(from, cluster) {
            return Err(Refusal::NoRight { scope: Scope::Cluster(cluster) });
        }
        self.view.check_lead(cluster, from, tenure, now.mesh).map_err(|source| Refusal::NotLead {
            node: from,
            cluster,
            source,
        })
    }

    /// The known coordinator; before any is known, a voter of the sector.
    pub(super) fn check_coordinator(&self, from: NodeId, sector: SectorId) -> Result<(), Refusal> {
        let is_it = match self.view.coordinator(sector) {
            Some(coordinator) => coordinator == from,
            None => self.topology.is_voter(from, sector),
        };
        if is_it { Ok(()) } else { Err(Refusal::NotCoordinator { node: from, sector }) }
    }

    /// Whoever signed an envelope must have signed it with its own key.
    pub(super) fn check_signer(&self, from: NodeId, signer: Option<PublicKey>) -> Result<(), Refusal> {
        match signer {
            Some(key) if self.topology.host_key(from) != Some(key) => Err(Refusal::WrongSigner { node: from, key }),
            _ => Ok(()),
        }
    }

    /// A lead speaks only to agents of its cluster.
    pub(super) fn check_agents(
        &self,
        cluster: ClusterId,
        agents: impl Iterator<Item = AgentId>,
    ) -> Result<(), Refusal> {
        let mut agents = agents;
        match agents.find(|agent| self.topology.cluster_of(*agent).is_some_and(|own| own != cluster)) {
            Some(agent) => Err(Refusal::ForeignAgent { agent, cluster }),
            None => Ok(()),
        }
    }
}

/// From which node each event came to a part of the tree that this node answers for.
pub(super) struct Origins(Book<(EventId, Scope), NodeId>);

impl Default for Origins {
    fn default() -> Self {
        Self(Book::new(EVENTS_MAX))
    }
}

impl Origins {
    /// An event must be good, and is called off only by whom it came from.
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
            DownMessage::Cancel(event) if self.of(*event, scope) == Some(from) => Ok(()),
            DownMessage::Cancel(_) => Err(Refusal::NoRight { scope }),
        }
    }

    /// To whom the summary goes.
    pub(super) fn of(&self, event: EventId, scope: Scope) -> Option<NodeId> {
        self.0.get(&(event, scope)).copied()
    }
}
