//! Plans and starts events with the names and work times in the registry. The API and plans share
//! this code.

use std::time::Duration;

use mesh30k_api::events::{PlanAnswer, PlanRequest};
use mesh30k_arrival::{Admission, ArrivalHandle, Directory, DirectoryEntry, EventError};
use mesh30k_arrival_core::event::{EventId, SignedEvent};
use mesh30k_chain::LedgerReader;
use mesh30k_ledger::features::topology::AgentRecord;
use mesh30k_ledger::query;
use mesh30k_ledger::types::{Capabilities, Scope};
use mesh30k_membership_core::agent_state::AgentState;
use mesh30k_membership_core::registry::{Breadth, Query, Search};
use tokio::time::{Instant, sleep};

use super::handle::MeshHandle;

/// How long a request waits for an agent that has just attached to appear in the registry.
const ATTACH_WAIT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The services that an event needs on the requester's node.
pub struct Events<'a> {
    pub mesh: &'a MeshHandle,
    pub arrival: &'a ArrivalHandle,
    pub ledger: &'a LedgerReader,
}

impl Events<'_> {
    /// Selects the agents and T. It waits briefly for a failover, and for agents that have just
    /// attached.
    ///
    /// # Errors
    /// See [`ArrivalHandle::plan`].
    pub async fn plan(&self, request: &PlanRequest) -> Result<PlanAnswer, EventError> {
        use EventError::{MinimumTooHigh, NoSubscriber, NotReady, NotSubscribed, UnknownName};
        self.mesh.await_failover(request).await;

        // Retry while a refusal may come from a registry that is a heartbeat behind.
        let deadline = Instant::now() + ATTACH_WAIT;
        loop {
            let directory = self.directory().await?;
            if Instant::now() >= deadline {
                return self.arrival.plan(request, directory).await;
            }
            if !self.has_newcomer(&directory) {
                match self.arrival.plan(request, directory).await {
                    Err(
                        NoSubscriber | UnknownName(_) | NotSubscribed(_) | MinimumTooHigh { .. },
                    ) => {}
                    // A new mesh is ready shortly before its coordinator first reports lead times.
                    Err(NotReady { .. }) => {}
                    result => return result,
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Starts an event, and records the names that its agents have now.
    ///
    /// # Errors
    /// See [`ArrivalHandle::start`].
    pub async fn start(
        &self,
        event: SignedEvent,
        admission: Admission,
    ) -> Result<EventId, EventError> {
        let id = self.arrival.start(event, admission).await?;
        // Look up the names after the start, so that the search uses none of the lead time.
        match self.directory().await {
            Ok(directory) => self.arrival.name_agents(id, &directory),
            Err(error) => {
                tracing::warn!(%id, %error, "the event's report will have ids instead of names")
            }
        }
        Ok(id)
    }

    /// Returns whether a program of a connected host in this node's sectors lacks a current
    /// heartbeat or a lead.
    fn has_newcomer(&self, directory: &Directory) -> bool {
        let mesh = self.mesh;
        let roster = mesh.roster();
        let sectors = roster.sectors_replicated_by(mesh.me());
        let attached = roster
            .agents
            .values()
            .filter(|agent| agent.capabilities.contains(Capabilities::ATTACHED));

        // A subscriber without a name has just reused its id, or has just been detached.
        let is_stale = |agent: &AgentRecord| {
            let subscribes = agent.capabilities.contains(Capabilities::ACTUATE);
            directory
                .agents
                .get(&agent.id)
                .is_none_or(|entry| subscribes && entry.name.is_none())
        };

        attached
            .filter(|agent| sectors.contains(&agent.cluster.sector))
            .filter(|agent| {
                is_stale(agent) || mesh.holder_of(Scope::Cluster(agent.cluster)).is_none()
            })
            .any(|agent| agent.node == mesh.me() || mesh.transport().reaches(agent.node))
    }

    async fn directory(&self) -> Result<Directory, EventError> {
        let members = self.ledger.read(query::members)?;
        let members = members
            .into_iter()
            .map(|member| (member.node, member.name.to_string()))
            .collect();
        let mut directory = Directory {
            members,
            ..Directory::default()
        };

        let capabilities = Capabilities::ATTACHED;
        let has_attached = self
            .mesh
            .roster()
            .agents
            .values()
            .any(|agent| agent.capabilities.contains(capabilities));
        if !has_attached {
            return Ok(directory);
        }

        let search = Search {
            query: Query {
                capabilities,
                state: None,
                ..Query::default()
            },
            ..Search::default()
        };
        let registry = self
            .mesh
            .search(&search, &mut Breadth::Exhaustive, |_| true)
            .await;

        let now = self.mesh.now();
        for record in search.matches(&registry, now) {
            let is_online = registry.state(record.agent, now) != Some(AgentState::Offline);
            let entry = DirectoryEntry {
                name: record.name,
                is_online,
                work_us: record.impedance.prepare_p95_us.into(),
            };
            directory.agents.insert(record.agent, entry);
        }
        Ok(directory)
    }
}
