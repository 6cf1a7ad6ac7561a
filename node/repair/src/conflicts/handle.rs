//! Client for querying and resolving conflicts in any sector, from any node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{StreamExt as _, stream};
use mesh30k_api::conflicts::{ConflictList, ConflictRow};
use mesh30k_arrival::ArrivalHandle;
use mesh30k_chain::LedgerReader;
use mesh30k_consensus::raft::GroupSet;
use mesh30k_ledger::types::{AgentId, NodeId, SectorId, TimeMs};
use mesh30k_membership::mesh::MeshHandle;
use mesh30k_membership::sectors::voters;
use mesh30k_membership_core::conflict::{
    Case, ConflictCounts, ConflictId, ConflictRecord, HandoverTally, ResolveCommand,
};
use mesh30k_runtime::lanes;
use mesh30k_runtime::raft::RaftRuntime;
use mesh30k_tasks::TaskHandle;
use mesh30k_types::command::SignedCommand;
use parking_lot::Mutex;
use tracing::Instrument as _;

use super::wire::{Answer, CaseFilter, ConflictError, Request, SectorRequest};

/// Timeout for a request to a host. Coordinators get longer, because they may have to query hosts
/// and their Raft group.
const HOST_TIMEOUT: Duration = Duration::from_secs(4);
const COORDINATOR_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of nodes queried concurrently.
pub(super) const CONCURRENT_REQUESTS_MAX: usize = 16;

/// A handle to the conflict service. Clones share the same state.
#[derive(Clone)]
pub struct ConflictHandle {
    pub(super) ledger: LedgerReader,
    pub(super) groups: GroupSet<RaftRuntime>,
    pub(super) mesh: MeshHandle,
    pub(super) arrival: ArrivalHandle,
    pub(super) tasks: TaskHandle,
    /// Maps each reporting node to the end of its re-execution cooldown, in monotonic microseconds.
    pub(super) cooldowns: Arc<Mutex<BTreeMap<NodeId, u64>>>,
    pub(super) tallies: Arc<Mutex<BTreeMap<SectorId, HandoverTally>>>,
}

impl ConflictHandle {
    /// Returns the conflict counts of all sectors, as last reported by their coordinators.
    pub fn counts(&self) -> ConflictCounts {
        self.mesh.sectors().conflict_counts()
    }

    /// Lists the highest-ranked cases of one sector or of all sectors, sorted by [`Case::rank`].
    ///
    /// # Errors
    /// Fails if the sector or agent does not exist. A sector that does not respond is not an error;
    /// it is named in the result.
    pub async fn list(
        &self,
        sector: Option<SectorId>,
        filter: CaseFilter,
    ) -> Result<ConflictList, ConflictError> {
        let sectors: Vec<SectorId> = match sector.or(filter
            .agent
            .map(|agent| self.sector_of(agent))
            .transpose()?)
        {
            Some(sector) => vec![sector],
            None => self.mesh.roster().sectors.keys().copied().collect(),
        };
        let ask = |sector| async move {
            (
                sector,
                self.ask_sector(sector, SectorRequest::List(filter)).await,
            )
        };
        let mut answers = stream::iter(sectors)
            .map(ask)
            .buffered(CONCURRENT_REQUESTS_MAX);
        let mut list = ConflictList::default();
        while let Some((sector, answer)) = answers.next().await {
            match answer {
                Ok(Answer::Cases { matching, first }) => {
                    list.matching = list.matching.saturating_add(matching);
                    list.conflicts
                        .extend(first.into_iter().map(|case| ConflictRow { sector, case }));
                    list.conflicts.sort_by_key(|row| row.case.rank());
                    list.conflicts.truncate(filter.limit.into());
                }
                Err(error @ ConflictError::NoSector(_))
                    if !self.mesh.roster().sectors.contains_key(&sector) =>
                {
                    return Err(error);
                }
                _ => list.unanswered.push(sector),
            }
        }
        Ok(list)
    }

    /// Fetches one case.
    ///
    /// # Errors
    /// Returns [`ConflictError`] if the case does not exist or the coordinator is unreachable.
    pub async fn show(&self, id: ConflictId) -> Result<Case, ConflictError> {
        self.ask_case(id.sector, SectorRequest::Show(id.number))
            .await
    }

    /// Logs an operator's resolution and returns the updated case.
    ///
    /// # Errors
    /// Returns [`ConflictError`] if the command is refused, the case does not exist or the
    /// coordinator is unreachable.
    pub async fn resolve(
        &self,
        signed: SignedCommand<ResolveCommand>,
    ) -> Result<Case, ConflictError> {
        self.ask_case(signed.order.conflict.sector, SectorRequest::Resolve(signed))
            .await
    }

    /// Fetches the page of a sector's conflict log that follows record `after`.
    ///
    /// # Errors
    /// Returns [`ConflictError`] if the sector does not exist or its coordinator is unreachable.
    pub async fn chain(
        &self,
        sector: SectorId,
        after: u64,
    ) -> Result<Vec<ConflictRecord>, ConflictError> {
        match self
            .ask_sector(sector, SectorRequest::Chain { after })
            .await?
        {
            Answer::Chain(records) => Ok(records),
            _ => Err(ConflictError::Unexpected),
        }
    }

    /// Tells a quarantined agent to reload its context, and releases the agent if its context hash
    /// then matches.
    ///
    /// Returns `true` if the agent is no longer quarantined. This lifts only a quarantine for
    /// context divergence, not one for false answers.
    ///
    /// # Errors
    /// Returns [`ConflictError`] if the agent does not exist or its coordinator is unreachable.
    pub async fn reload(&self, agent: AgentId) -> Result<bool, ConflictError> {
        match self
            .ask_sector(self.sector_of(agent)?, SectorRequest::Reload(agent))
            .await?
        {
            Answer::Reloaded { is_free } => Ok(is_free),
            _ => Err(ConflictError::Unexpected),
        }
    }

    async fn ask_case(
        &self,
        sector: SectorId,
        request: SectorRequest,
    ) -> Result<Case, ConflictError> {
        match self.ask_sector(sector, request).await? {
            Answer::Case(case) => Ok(*case),
            _ => Err(ConflictError::Unexpected),
        }
    }

    /// Sends a request to the sector's coordinator. If the coordinator is unknown, tries each voter
    /// in turn.
    pub(super) async fn ask_sector(
        &self,
        sector: SectorId,
        request: SectorRequest,
    ) -> Result<Answer, ConflictError> {
        let known = self
            .mesh
            .sectors()
            .coordinators()
            .look_up(sector)
            .await
            .map(|coordinator| vec![coordinator.node]);
        let mut answer = Err(ConflictError::NoSector(sector));
        for node in known.unwrap_or_else(|| voters(&self.mesh.roster(), sector).to_vec()) {
            answer = self
                .ask(node, Request::Sector(sector, request.clone()))
                .await;
            if !matches!(
                answer,
                Err(ConflictError::NoCoordinator(_) | ConflictError::Unanswered { .. })
            ) {
                break;
            }
        }
        answer
    }

    /// Sends a request to a node, which may be this one. The future is boxed because handling a
    /// request can recurse.
    pub(super) fn ask(
        &self,
        node: NodeId,
        request: Request,
    ) -> BoxFuture<'_, Result<Answer, ConflictError>> {
        Box::pin(async move {
            if node == self.mesh.me() {
                return self.answer(node, request).await;
            }
            let post = self.mesh.post();
            let unanswered = |reason: String| ConflictError::Unanswered { node, reason };
            let peer = self
                .mesh
                .roster()
                .peer_of(node)
                .ok_or_else(|| unanswered("the node is not registered on the ledger".into()))?;
            let timeout = if matches!(request, Request::Sector(..)) {
                COORDINATOR_TIMEOUT
            } else {
                HOST_TIMEOUT
            };
            let body = post
                .encode_exchange(&request)
                .ok_or_else(|| unanswered("the request is too large".into()))?;
            let bytes = post
                .control()
                .request(peer, lanes::CONFLICT, body, timeout)
                .await;
            let bytes = bytes.map_err(|error| unanswered(error.to_string()))?;
            post.decode_as(&bytes)
                .unwrap_or(Err(ConflictError::Unexpected))
        })
    }

    pub(super) async fn answer(
        &self,
        from: NodeId,
        request: Request,
    ) -> Result<Answer, ConflictError> {
        match request {
            Request::Challenge(challenge) => self.on_challenge(from, &challenge),
            Request::Sector(sector, request) => {
                let span = tracing::debug_span!("sector", id = %sector);
                self.log_writer(sector)?
                    .answer(from, request)
                    .instrument(span)
                    .await
            }
        }
    }

    pub(super) fn sector_of(&self, agent: AgentId) -> Result<SectorId, ConflictError> {
        self.mesh
            .roster()
            .agents
            .get(&agent)
            .map(|record| record.cluster.sector)
            .ok_or(ConflictError::NoAgent(agent))
    }

    pub(super) fn now(&self) -> TimeMs {
        self.mesh.now().to_ms()
    }

    pub(super) fn count_drop(&self, why: &'static str) {
        self.mesh.post().metrics().count_drops(why, 1);
    }
}
