//! The conflicts of the whole mesh, from any node.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{StreamExt as _, stream};
use mesh30k_api::conflicts::{ConflictList, ConflictRow};
use mesh30k_arrival::ArrivalHandle;
use mesh30k_consensus::raft::GroupSet;
use mesh30k_core::conflict::{Case, ConflictCounts, ConflictId, ConflictRecord, ResolveOrder};
use mesh30k_core::order::SignedOrder;
use mesh30k_ledger::types::{AgentId, Hash, NodeId, SectorId, TimeMs};
use mesh30k_ledger_service::LedgerHandle;
use mesh30k_runtime::lanes;
use mesh30k_runtime::raft::RaftRuntime;

use super::wire::{Answer, CaseFilter, ConflictError, Request, SectorRequest};
use crate::mesh::MeshHandle;
use crate::sectors::voters;
use crate::tasks::TaskHandle;

/// How long a host may take to answer, and a coordinator, which may have to ask hosts and its group.
const HOST_TIMEOUT: Duration = Duration::from_secs(4);
const COORDINATOR_TIMEOUT: Duration = Duration::from_secs(10);
/// Nodes that are asked at the same time.
pub(super) const ASKED_AT_ONCE: usize = 16;

/// Clones are the same.
#[derive(Clone)]
pub struct ConflictHandle {
    pub(super) ledger: LedgerHandle,
    pub(super) groups: GroupSet<RaftRuntime>,
    pub(super) mesh: MeshHandle,
    pub(super) arrival: ArrivalHandle,
    pub(super) tasks: TaskHandle,
    /// Until when (monotonic microseconds) no task is run again for a reporter.
    pub(super) resting: Arc<Mutex<BTreeMap<NodeId, u64>>>,
}

impl ConflictHandle {
    /// Of all sectors, as their coordinators last told.
    #[must_use]
    pub fn counts(&self) -> ConflictCounts {
        self.mesh.sectors().conflict_counts()
    }

    /// The first cases of one sector or of all, by [`Case::rank`].
    ///
    /// # Errors
    /// When there is no such sector or agent. Sectors that do not answer are named in the list.
    pub async fn list(&self, sector: Option<SectorId>, filter: CaseFilter) -> Result<ConflictList, ConflictError> {
        let sectors: Vec<SectorId> = match sector.or(filter.agent.map(|agent| self.sector_of(agent)).transpose()?) {
            Some(sector) => vec![sector],
            None => self.mesh.roster().sectors.keys().copied().collect(),
        };
        let ask = |sector| async move { (sector, self.ask_sector(sector, SectorRequest::List(filter)).await) };
        let (mut answers, mut list) = (stream::iter(sectors).map(ask).buffered(ASKED_AT_ONCE), ConflictList::default());
        while let Some((sector, answer)) = answers.next().await {
            match answer {
                Ok(Answer::Cases { matching, first }) => {
                    list.matching = list.matching.saturating_add(matching);
                    list.conflicts.extend(first.into_iter().map(|case| ConflictRow { sector, case }));
                    list.conflicts.sort_by_key(|row| row.case.rank());
                    list.conflicts.truncate(filter.limit.into());
                }
                Err(error @ ConflictError::NoSector(_)) if !self.mesh.roster().sectors.contains_key(&sector) => {
                    return Err(error);
                }
                _ => list.unanswered.push(sector),
            }
        }
        Ok(list)
    }

    /// One case.
    ///
    /// # Errors
    /// [`ConflictError`].
    pub async fn show(&self, id: ConflictId) -> Result<Case, ConflictError> {
        self.ask_case(id.sector, SectorRequest::Show(id.number)).await
    }

    /// Has an operator's verdict logged; gives the case as it is then.
    ///
    /// # Errors
    /// [`ConflictError`].
    pub async fn resolve(&self, signed: SignedOrder<ResolveOrder>) -> Result<Case, ConflictError> {
        self.ask_case(signed.order.conflict.sector, SectorRequest::Resolve(signed)).await
    }

    /// The next records of a sector's log.
    ///
    /// # Errors
    /// [`ConflictError`].
    pub async fn chain(&self, sector: SectorId, after: u64) -> Result<Vec<ConflictRecord>, ConflictError> {
        match self.ask_sector(sector, SectorRequest::Chain { after }).await? {
            Answer::Chain(records) => Ok(records),
            _ => Err(ConflictError::Unexpected),
        }
    }

    /// Has an agent that is in quarantine for its context load it anew, and frees it if it is right then. True when the agent is
    /// free; a liar stays where it is.
    ///
    /// # Errors
    /// [`ConflictError`].
    pub async fn reload(&self, agent: AgentId) -> Result<bool, ConflictError> {
        match self.ask_sector(self.sector_of(agent)?, SectorRequest::Reload(agent)).await? {
            Answer::Reloaded { is_free } => Ok(is_free),
            _ => Err(ConflictError::Unexpected),
        }
    }

    async fn ask_case(&self, sector: SectorId, request: SectorRequest) -> Result<Case, ConflictError> {
        match self.ask_sector(sector, request).await? {
            Answer::Case(case) => Ok(*case),
            _ => Err(ConflictError::Unexpected),
        }
    }

    /// Asks the coordinator; where none is known, the voters until one is it.
    pub(super) async fn ask_sector(&self, sector: SectorId, request: SectorRequest) -> Result<Answer, ConflictError> {
        let known = self.mesh.coordinator_of(sector).map(|coordinator| vec![coordinator.node]);
        let mut answer = Err(ConflictError::NoSector(sector));
        for node in known.unwrap_or_else(|| voters(&self.mesh.roster(), sector).to_vec()) {
            answer = self.ask(node, Request::Sector(sector, request.clone())).await;
            if !matches!(answer, Err(ConflictError::NoCoordinator(_) | ConflictError::Unanswered { .. })) {
                break;
            }
        }
        answer
    }

    /// Asks a node, which may be this one. Boxed, for an answer may take further questions.
    pub(super) fn ask(&self, node: NodeId, request: Request) -> BoxFuture<'_, Result<Answer, ConflictError>> {
        Box::pin(async move {
            if node == self.mesh.me() {
                return self.answer(node, request).await;
            }
            let (post, unanswered) = (self.mesh.post(), |reason: String| ConflictError::Unanswered { node, reason });
            let peer = self.mesh.roster().peer_of(node).ok_or_else(|| unanswered("it is not on the ledger".into()))?;
            let timeout = if matches!(request, Request::Sector(..)) { COORDINATOR_TIMEOUT } else { HOST_TIMEOUT };
            let body = post.seal_exchange(&request).ok_or_else(|| unanswered("the question is too large".into()))?;
            let bytes = post.control().request(peer, lanes::CONFLICT, body, timeout).await;
            let bytes = bytes.map_err(|error| unanswered(error.to_string()))?;
            post.open_as(&bytes).unwrap_or(Err(ConflictError::Unexpected))
        })
    }

    pub(super) async fn answer(&self, from: NodeId, request: Request) -> Result<Answer, ConflictError> {
        match request {
            Request::Probe { input, clusters } => self.on_probe(input, &clusters),
            Request::Challenge(challenge) => self.on_challenge(from, &challenge),
            Request::Sector(sector, request) => self.clerk(sector)?.answer(from, request).await,
        }
    }

    pub(super) fn sector_of(&self, agent: AgentId) -> Result<SectorId, ConflictError> {
        self.mesh.roster().agents.get(&agent).map(|record| record.cluster.sector).ok_or(ConflictError::NoAgent(agent))
    }

    pub(super) fn now(&self) -> TimeMs {
        self.mesh.now().to_ms()
    }

    pub(super) fn count_drop(&self, why: &'static str) {
        self.mesh.post().metrics().count_drops(why, 1);
    }
}

/// A question that was never put before.
pub(super) fn fresh_input() -> Hash {
    let mut input = [0; 32];
    // Without randomness it is a question all the same.
    let _ = getrandom::fill(&mut input);
    Hash(input)
}
