//! The other nodes: which of them to ask about contexts, who may read one, and the download.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use mesh30k_agents_core::contexts::{PIN_PREFIX, check_size};
use mesh30k_arrival_core::event::{Event, SignedEvent};
use mesh30k_blobs::{BlobError, BlobLease, Blobs, Ticket};
use mesh30k_chain::LedgerHandle;
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::types::{AgentId, Capabilities, Hash, NodeId};
use mesh30k_membership::mesh::MeshHandle;
use mesh30k_membership_core::registry::{Breadth, RegistryView, Search};
use mesh30k_p2p::Control;
use mesh30k_runtime::request::{Request, call};
use mesh30k_runtime::supervise::spawn_blocking;
use mesh30k_tasks_wire::{ContextTicketRequest, Refusable, TaskCall};
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::blob::{TREE_BYTES_MAX, Tree, TreeError};
use mesh30k_types::failure::Failure;
use tokio::time::timeout;

use super::error::ContextError;

/// Maximum number of hosts that one round asks.
const ASKED_MAX: usize = 8;
const SEARCH_TIMEOUT: Duration = Duration::from_secs(2);
const TICKET_LIFETIME: Duration = Duration::from_secs(24 * 3_600);

/// The parts of the node that contexts use to reach other nodes.
pub struct Peers {
    pub ledger: LedgerHandle,
    pub control: Control,
    pub mesh: MeshHandle,
    pub blobs: Blobs,
}

impl Peers {
    /// Checks that a current operator signed an event. A switch stays valid after its event has
    /// expired.
    pub(super) fn verify(&self, signed: &SignedEvent) -> Result<(), Failure> {
        let operators = self.ledger.reader().obeyed_operators()?.keys;
        signed
            .verify(&self.ledger.reader().context(), &operators)
            .map_err(|error| Failure::declined(error.to_string()))
    }

    /// Returns whether `agent` is on `host`, and gets the event's context if it has one of the
    /// event's names.
    pub(super) fn selects(&self, event: &Event, host: NodeId, agent: AgentId) -> bool {
        event.agents.binary_search(&agent).is_ok()
            && self
                .ledger
                .reader()
                .roster()
                .agents
                .get(&agent)
                .is_some_and(|record| record.node == host)
    }

    /// Gives `host` a ticket for a context that this node has sent to one of its agents.
    pub(super) async fn grant(
        &self,
        host: NodeId,
        signed: &SignedEvent,
    ) -> Result<Ticket, Failure> {
        self.verify(signed)?;
        let context = signed
            .event
            .context
            .as_ref()
            .filter(|context| context.source == self.mesh.me());
        let tree = context
            .ok_or_else(|| Failure::declined("it is not the sender"))?
            .tree;

        if !signed
            .event
            .agents
            .iter()
            .any(|agent| self.selects(&signed.event, host, *agent))
        {
            return Err(Failure::declined(format!(
                "the event selects no agent of node {host}"
            )));
        }

        // Without the pin, an operator could read any directory of this node by naming it in an
        // event.
        let blobs = self.blobs.clone();
        let lookup =
            spawn_blocking("context-pin", move || blobs.find(&tree.hash.to_string())).await;
        match lookup.map_err(|error| Failure::internal(error.to_string()))? {
            Ok(info)
                if info
                    .pin
                    .as_ref()
                    .is_some_and(|pin| pin.name.starts_with(PIN_PREFIX)) =>
            {
                Ok(self.blobs.ticket(host, &[], &[tree], TICKET_LIFETIME))
            }
            Ok(_) | Err(BlobError::NotFound(_)) => Err(Failure::declined(
                "they are not pinned; broadcast them again",
            )),
            Err(error) => Err(error.into()),
        }
    }

    /// Downloads the context of an event into the blob store.
    pub(super) async fn fetch(
        &self,
        signed: &SignedEvent,
    ) -> Result<(Tree, Vec<BlobLease>), ContextError> {
        let context = signed
            .event
            .context
            .as_ref()
            .ok_or(ContextError::NoContext)?;

        if context.tree.size > TREE_BYTES_MAX as u64 {
            return Err(BlobError::from(TreeError::Malformed).into());
        }

        let ticket = self.ticket(signed).await?;
        let listing = self.blobs.fetch(&ticket, context.tree, &[]).await?;
        let listing =
            spawn_blocking("context-listing", move || std::fs::read(listing.path())).await??;
        check_size(&Tree::from_bytes(&listing).map_err(BlobError::from)?)?;
        Ok(self.blobs.fetch_tree(&ticket, context.tree, &[]).await?)
    }

    /// Chooses the hosts to query in a round. In a small cluster all hosts are queried, which works
    /// without an up-to-date registry. Otherwise each round samples the hosts that run one of
    /// `names`, starting from a different name each time.
    pub(super) async fn choose(&self, names: &BTreeSet<AgentName>, round: usize) -> Vec<NodeId> {
        let Some(first) = round
            .checked_rem(names.len())
            .and_then(|turn| names.iter().nth(turn))
            .copied()
        else {
            return Vec::new();
        };

        let me = self.mesh.me();
        let all = self.other_hosts();
        if all.len() <= ASKED_MAX {
            return all.into_iter().collect();
        }

        let registry = self
            .search(&Search {
                name: Some(first),
                ..Search::default()
            })
            .await;
        let records = registry.sectors().flat_map(|sector| sector.iter());
        let mut namesakes: Vec<_> = records
            .filter(|it| it.host != me && it.name.is_some_and(|name| names.contains(&name)))
            .collect();

        // The hash gives each host and each round another sample.
        namesakes.sort_by_cached_key(|it| {
            (
                it.name != Some(first),
                Hash::of(&encode(&(me, it.host, round as u64))),
            )
        });

        let mut seen = BTreeSet::new();
        namesakes
            .iter()
            .map(|it| it.host)
            .filter(|host| seen.insert(*host))
            .take(ASKED_MAX)
            .collect()
    }

    pub(super) async fn ask<T>(
        &self,
        node: NodeId,
        request: impl Request<TaskCall, Answer = Refusable<T>>,
    ) -> Result<T, Failure> {
        let peer = self
            .ledger
            .reader()
            .roster()
            .peer_of(node)
            .ok_or_else(|| Failure::unavailable("it is not registered"))?;
        call(&self.control, peer, request)
            .await
            .map_err(|error| Failure::unavailable(error.to_string()))?
            .map_err(|refusal| refusal.claimed_by_peer(false))
    }

    /// Asks the sender for a ticket. Another node's ticket also shows that it has not cancelled the
    /// switch.
    pub(super) async fn ticket(&self, signed: &SignedEvent) -> Result<Ticket, ContextError> {
        let source = signed
            .event
            .context
            .as_ref()
            .ok_or(ContextError::NoContext)?
            .source;
        let refused = |failure| ContextError::Sender(source, failure);
        if source == self.mesh.me() {
            return self.grant(source, signed).await.map_err(refused);
        }

        match self
            .ask(source, ContextTicketRequest(signed.clone()))
            .await
            .map_err(refused)?
        {
            Some(ticket) if ticket.owner == source => Ok(ticket),
            Some(_) => Err(refused(Failure::declined("the ticket is not the sender's"))),
            None => Err(ContextError::Cancelled),
        }
    }

    /// Returns the other nodes that have ever attached an agent.
    fn other_hosts(&self) -> BTreeSet<NodeId> {
        let roster = self.ledger.reader().roster();
        let attached = roster
            .agents
            .values()
            .filter(|agent| agent.capabilities.contains(Capabilities::ATTACHED));
        attached
            .map(|agent| agent.node)
            .filter(|node| *node != self.mesh.me() && !roster.is_removed(*node))
            .collect()
    }

    /// Searches the registry for agents of other nodes. Uses its last copy while the sector has no
    /// quorum.
    async fn search(&self, search: &Search) -> Arc<RegistryView> {
        let mesh = &self.mesh;
        let suffices = |view: &RegistryView| {
            search
                .matches(view, mesh.now())
                .iter()
                .any(|it| it.host != mesh.me())
        };
        let mut breadth = Breadth::Narrow;
        let fresh = timeout(SEARCH_TIMEOUT, mesh.search(search, &mut breadth, suffices)).await;
        fresh.unwrap_or_else(|_| mesh.registry())
    }
}
