//! Client for querying and resolving conflicts in any sector, from any node.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::{StreamExt as _, stream};
use mesh30k_api::conflicts::{ConflictList, ConflictRow};
use mesh30k_arrival::ArrivalHandle;
use mesh30k_chain::LedgerReader;
use mesh30k_consensus::raft::GroupSet;
use mesh30k_ledger::types::{AgentId, NodeId, SectorId, TimeMs};
use mesh30k_membership::mesh::MeshHandle;
use mesh30k_membership::sectors::voters;
use mesh30k_membership_core::conflict::{
    Case, ConflictCounts, ConflictId, ConflictRecord, HandoverTally, Observation, ResolveCommand,
    Suspicion,
};
use mesh30k_runtime::raft::RaftRuntime;
use mesh30k_runtime::request::Request;
use mesh30k_tasks::TaskHandle;
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::command::SignedCommand;
use parking_lot::Mutex;

use super::wire::{
    CaseFilter, Chain, ConflictError, ConflictRequest, List, PassCheck, Refusable, Reload, Report,
    Resolve, Show,
};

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
                self.ask_sector(sector, List { sector, filter }).await,
            )
        };
        let mut answers = stream::iter(sectors)
            .map(ask)
            .buffered(CONCURRENT_REQUESTS_MAX);

        let mut list = ConflictList::default();
        while let Some((sector, answer)) = answers.next().await {
            match answer {
                Ok((matching, cases)) => {
                    list.matching = list.matching.saturating_add(matching);
                    list.conflicts
                        .extend(cases.into_iter().map(|case| ConflictRow::new(sector, case)));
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
        let ConflictId { sector, number } = id;
        self.ask_sector(sector, Show { sector, number }).await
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
        let sector = signed.order.conflict.sector;
        self.ask_sector(sector, Resolve { sector, signed }).await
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
        self.ask_sector(sector, Chain { sector, after }).await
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
        let sector = self.sector_of(agent)?;
        self.ask_sector(sector, Reload { sector, agent }).await
    }

    /// Quarantines a model's server after this node's checks. Only an operator's report counts.
    ///
    /// # Errors
    /// Returns [`ConflictError`] if the agent does not exist or its coordinator is unreachable.
    pub async fn report_check(
        &self,
        agent: AgentId,
        observation: Observation,
    ) -> Result<(), ConflictError> {
        let sector = self.sector_of(agent)?;
        let suspicions = vec![Suspicion::new(agent, observation)];
        self.ask_sector(sector, Report { sector, suspicions }).await
    }

    /// Ends the quarantine that a check of `set` has caused.
    ///
    /// Returns `true` if the agent is no longer quarantined for any reason.
    ///
    /// # Errors
    /// As for [`Self::report_check`]. Also fails if this node is not an operator.
    pub async fn pass_check(&self, agent: AgentId, set: AgentName) -> Result<bool, ConflictError> {
        let sector = self.sector_of(agent)?;
        self.ask_sector(sector, PassCheck { sector, agent, set })
            .await
    }

    /// Returns whether `node` is an operator of this private mesh.
    pub(super) fn is_operator(&self, node: NodeId) -> Result<bool, ConflictError> {
        let operators = self.ledger.operator_nodes();
        Ok(operators.map_err(ConflictError::refused)?.contains(&node))
    }

    /// Sends a request to the sector's coordinator. If the coordinator is unknown, tries each voter
    /// in turn.
    pub(super) async fn ask_sector<T>(
        &self,
        sector: SectorId,
        request: impl Request<ConflictRequest, Answer = Refusable<T>> + Clone,
    ) -> Refusable<T> {
        let coordinator = self
            .mesh
            .sectors()
            .coordinators()
            .look_up(sector)
            .await
            .map(|coordinator| vec![coordinator.node]);
        let mut answer = Err(ConflictError::NoSector(sector));
        for node in coordinator.unwrap_or_else(|| voters(&self.mesh.roster(), sector).to_vec()) {
            answer = self.ask(node, request.clone()).await;
            if !matches!(
                answer,
                Err(ConflictError::NoCoordinator(_) | ConflictError::Unanswered { .. })
            ) {
                break;
            }
        }
        answer
    }

    /// Sends a request to a node, which may be this one.
    pub(super) async fn ask<T, R>(&self, node: NodeId, request: R) -> Refusable<T>
    where
        R: Request<ConflictRequest, Answer = Refusable<T>>,
    {
        if node == self.mesh.me() {
            let answer = self.answer(node, request.into()).await?;
            return R::decode_answer(&answer).map_err(ConflictError::refused)?;
        }

        let answer = self.mesh.transport().ask(node, request).await;
        answer.map_err(|error| ConflictError::Unanswered {
            node,
            reason: error.to_string(),
        })?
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
        self.mesh.transport().metrics().count_drops(why, 1);
    }
}
