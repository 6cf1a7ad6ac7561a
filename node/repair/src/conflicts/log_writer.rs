//! Conflict log access on a coordinator. Reads are local, and writes go through the sector's Raft
//! group.

use std::time::Duration;

use futures::future::BoxFuture;
use mesh30k_api::event_log::ChangeKind;
use mesh30k_arrival_core::event::ConflictKind;
use mesh30k_ledger::types::{AgentId, NodeId, Scope, SectorId};
use mesh30k_membership::sectors::{SharedVoterState, group_of, voters};
use mesh30k_membership_core::conflict::{
    Case, Conflict, ConflictDecision, ConflictId, ConflictLog, Decider, Intake, IntakeRefusal,
    Resolution, ResolveCommand, Rule, Suspicion, URGENT,
};
use mesh30k_membership_core::lead::SectorEntry;
use mesh30k_runtime::request::Request as _;
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::command::SignedCommand;
use tracing::Instrument as _;

use super::handle::ConflictHandle;
use super::wire::{
    BATCH_MAX, CaseFilter, Chain, Challenge, ConflictError, ConflictRequest, Inherit, List,
    PAGE_MAX, PassCheck, Refusable, Reload, Report, Resolve, Show,
};

/// After this timeout the outcome of a proposal is unknown, and the requester retries.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);

/// Reads and writes the conflict log of a sector that this node coordinates.
pub(super) struct LogWriter<'a> {
    handle: &'a ConflictHandle,
    sector: SectorId,
    voter_state: SharedVoterState,
}

impl ConflictHandle {
    pub(super) fn log_writer(&self, sector: SectorId) -> Result<LogWriter<'_>, ConflictError> {
        let voter_state = self
            .mesh
            .sectors()
            .voter_groups()
            .state(sector)
            .filter(|voter_state| voter_state.lock().coordinator.term().is_some());
        Ok(LogWriter {
            handle: self,
            sector,
            voter_state: voter_state.ok_or(ConflictError::NoCoordinator(sector))?,
        })
    }

    /// Logs conflicts as given, bypassing verification and rate limits. Only the test harness uses
    /// this.
    pub async fn log_unverified(
        &self,
        sector: SectorId,
        conflicts: Vec<Conflict>,
    ) -> Result<(), ConflictError> {
        self.log_writer(sector)?
            .commit(SectorEntry::Conflicts(conflicts))
            .await
    }

    /// Returns the encoded answer to a request. The future is boxed because a request can cause
    /// another.
    pub(super) fn answer(
        &self,
        from: NodeId,
        request: ConflictRequest,
    ) -> BoxFuture<'_, Refusable<Vec<u8>>> {
        Box::pin(async move {
            let answer = match request {
                ConflictRequest::Challenge(challenge) => {
                    Challenge::answer(&Ok(self.on_challenge(from, &challenge)?))
                }
                ConflictRequest::Report { sector, suspicions } => {
                    let span = tracing::debug_span!("sector", id = %sector);
                    let writer = self.log_writer(sector)?;
                    writer
                        .handle_report(from, suspicions)
                        .instrument(span)
                        .await?;
                    Report::answer(&Ok(()))
                }
                ConflictRequest::List { sector, filter } => {
                    List::answer(&Ok(self.log_writer(sector)?.read(|log| list(log, filter))))
                }
                ConflictRequest::Show { sector, number } => {
                    Show::answer(&Ok(self.log_writer(sector)?.case(number)?))
                }
                ConflictRequest::Chain { sector, after } => {
                    let writer = self.log_writer(sector)?;
                    let page =
                        writer.read(|log| log.chain(after).take(PAGE_MAX).cloned().collect());
                    Chain::answer(&Ok(page))
                }
                ConflictRequest::Resolve { sector, signed } => {
                    Resolve::answer(&Ok(self.log_writer(sector)?.resolve(signed).await?))
                }
                ConflictRequest::Inherit {
                    sector,
                    generation,
                    history,
                } => {
                    let writer = self.log_writer(sector)?;
                    writer.inherit(from, generation, &history).await?;
                    let logged =
                        writer.read(|log| history.iter().map(|case| log.covers(case)).collect());
                    Inherit::answer(&Ok(logged))
                }
                ConflictRequest::Reload { sector, agent } => {
                    let writer = self.log_writer(sector)?;
                    writer.reload(Some(agent)).await?;
                    let is_free = writer.read(|log| !log.quarantine().agents.contains(&agent));
                    Reload::answer(&Ok(is_free))
                }
                ConflictRequest::PassCheck { sector, agent, set } => {
                    let writer = self.log_writer(sector)?;
                    writer.pass_check(from, agent, set).await?;
                    let is_free = writer.read(|log| !log.quarantine().agents.contains(&agent));
                    PassCheck::answer(&Ok(is_free))
                }
            };
            Ok(answer.into())
        })
    }
}

impl LogWriter<'_> {
    async fn handle_report(
        &self,
        reporter: NodeId,
        mut suspicions: Vec<Suspicion>,
    ) -> Result<(), ConflictError> {
        suspicions.truncate(BATCH_MAX);
        // Skip tasks that were already re-executed. If a re-execution takes long, the reporter
        // times out and resends the report.
        suspicions.retain(|suspicion| {
            suspicion.work.is_none() || !self.read(|log| log.has_run(&suspicion.observation))
        });

        let mut conflicts = Box::pin(self.handle.verify_suspicions(
            self.sector,
            reporter,
            suspicions,
        ))
        .await?;
        if conflicts.is_empty() {
            return Ok(());
        }

        let _turn = self.voter_state.turn().await;
        let mut intake = self.read(|log| Intake::new(log, self.handle.now()));
        conflicts.retain(|conflict| {
            let Err(refusal) = intake.admit(conflict) else { return true };
            tracing::debug!(%reporter, agent = %conflict.agent, reason = ?refusal, "did not record a conflict");
            match refusal {
                IntakeRefusal::Known => self.handle.count_drop("conflict-known"),
                IntakeRefusal::OverBudget => self.handle.count_drop("conflict-over-budget"),
            }
            false
        });

        let Some(worst) = conflicts
            .iter()
            .max_by_key(|conflict| conflict.severity())
            .cloned()
        else {
            return Ok(());
        };
        let reason = format!(
            "{}, reported by node {reporter} (1 of {})",
            worst.observation,
            conflicts.len()
        );
        self.commit(SectorEntry::Conflicts(conflicts)).await?;

        let journal = self.handle.mesh.journal();
        let subject = Scope::Agent(worst.agent);
        match worst.ruling() {
            Some((ConflictDecision::Dismissed, _)) => {
                journal.info(ChangeKind::Conflict, subject, "dismissed", reason)
            }
            _ if worst.observation.priority() == URGENT => {
                journal.warn(ChangeKind::Conflict, subject, "urgent", reason)
            }
            Some((_, Rule::Opinion)) => {
                journal.info(ChangeKind::Conflict, subject, "logged", reason)
            }
            Some(_) => journal.info(ChangeKind::Conflict, subject, "upheld", reason),
            None => journal.info(ChangeKind::Conflict, subject, "open", reason),
        }
        Ok(())
    }

    /// Commits the new records of a voter if it is trusted, or once a majority of the voters has
    /// sent them.
    async fn inherit(
        &self,
        from: NodeId,
        generation: u32,
        history: &[Case],
    ) -> Result<(), ConflictError> {
        let roster = self.handle.mesh.roster();
        let sector = self.sector;
        let is_successor = generation > 0 && generation == group_of(&roster, sector).generation;
        if !is_successor || !voters(&roster, sector).contains(&from) {
            let reason = format!(
                "node {from} cannot hand a log to generation {generation} of sector {sector}"
            );
            return Err(ConflictError::Refused(reason));
        }

        let _turn = self.voter_state.turn().await;
        let mut records: Vec<Case> = self.read(|log| {
            history
                .iter()
                .filter(|case| !log.covers(case))
                .cloned()
                .collect()
        });

        if !self.is_trusted(from)? {
            let mut tallies = self.handle.tallies.lock();
            records =
                tallies
                    .entry(sector)
                    .or_default()
                    .confirm(voters(&roster, sector), from, records);
        }

        if records.is_empty() {
            Ok(())
        } else {
            self.commit(SectorEntry::Inherited(records)).await
        }
    }

    /// Returns whether `node` is the coordinator or an operator of a private mesh. Both can already
    /// decide conflicts, so their records need no confirmation.
    fn is_trusted(&self, node: NodeId) -> Result<bool, ConflictError> {
        Ok(node == self.handle.mesh.me() || self.handle.is_operator(node)?)
    }

    async fn resolve(&self, signed: SignedCommand<ResolveCommand>) -> Result<Case, ConflictError> {
        let ledger = &self.handle.ledger;
        let id = signed.order.conflict;
        let operators = ledger.obeyed_operators().map_err(ConflictError::refused)?;
        signed
            .check(&ledger.context(), &operators.keys, self.handle.now())
            .map_err(ConflictError::refused)?;
        if id.sector != self.sector {
            return Err(ConflictError::NoConflict(id));
        }

        let reason = format!(
            "conflict {id} resolved by an operator: {:?}",
            signed.order.reason
        );
        let resolution = Resolution::from(signed);

        let _turn = self.voter_state.turn().await;
        self.case(id.number)?
            .admits(&resolution)
            .map_err(ConflictError::refused)?;
        self.commit(SectorEntry::Resolutions(vec![(id.number, resolution)]))
            .await?;

        let case = self.case(id.number)?;
        self.handle.mesh.journal().info(
            ChangeKind::Conflict,
            Scope::Agent(case.conflict.agent),
            case.state(),
            reason,
        );
        Ok(case)
    }

    /// Requests a context reload from each agent quarantined for a wrong context hash. Releases an
    /// agent if its hash then matches. `only` restricts this to one agent.
    pub(super) async fn reload(&self, only: Option<AgentId>) -> Result<(), ConflictError> {
        let is_reloadable = |case: &&Case| {
            case.quarantines()
                && case.conflict.observation.kind() == ConflictKind::ContextDivergence
                && only.is_none_or(|agent| agent == case.conflict.agent)
        };
        let mut quarantined: Vec<(u64, AgentId)> = self.read(|log| {
            log.cases()
                .filter(is_reloadable)
                .map(|case| (case.number, case.conflict.agent))
                .collect()
        });
        if quarantined.is_empty() {
            return Ok(());
        }

        let intake = self.read(|log| Intake::new(log, self.handle.now()));
        quarantined.retain(|(_, agent)| intake.may_reload(*agent));
        let answers = self
            .handle
            .challenge(quarantined.iter().map(|(_, agent)| *agent).collect(), true)
            .await;

        let expected = self
            .handle
            .arrival
            .context_hash(self.handle.mesh.transport().context());
        quarantined.retain(|(_, agent)| {
            answers
                .get(agent)
                .is_some_and(|answer| answer.response.context == expected)
        });

        let cases = quarantined.into_iter().map(|(number, _)| number).collect();
        self.release(cases, Rule::Reload).await
    }

    /// Closes the cases that checks of `set` have opened against an agent.
    async fn pass_check(
        &self,
        from: NodeId,
        agent: AgentId,
        set: AgentName,
    ) -> Result<(), ConflictError> {
        if !self.handle.is_operator(from)? {
            return Err(ConflictError::Refused(format!(
                "node {from} is not an operator, so its checks end no quarantine"
            )));
        }

        let _turn = self.voter_state.turn().await;
        let cases: Vec<u64> = self.read(|log| {
            log.cases()
                .filter(|case| case.quarantines() && case.conflict.agent == agent)
                .filter(|case| case.conflict.observation.checked_set() == Some(set))
                .map(|case| case.number)
                .collect()
        });
        self.release(cases, Rule::ModelCheck).await
    }

    async fn release(&self, cases: Vec<u64>, rule: Rule) -> Result<(), ConflictError> {
        if cases.is_empty() {
            return Ok(());
        }
        let release = Resolution {
            at: self.handle.now(),
            decision: ConflictDecision::Released,
            by: Decider::Rule(rule),
        };
        let releases = cases
            .into_iter()
            .map(|number| (number, release.clone()))
            .collect();
        self.commit(SectorEntry::Resolutions(releases)).await
    }

    /// Proposes an entry and waits until a majority of voters has persisted it and this node has
    /// applied it.
    async fn commit(&self, entry: SectorEntry) -> Result<(), ConflictError> {
        let failed = || ConflictError::NoCoordinator(self.sector);
        let group = self
            .handle
            .groups
            .get(group_of(&self.handle.mesh.roster(), self.sector))
            .ok_or_else(failed)?;
        match tokio::time::timeout(COMMIT_TIMEOUT, group.propose(entry.encode())).await {
            Ok(Ok(_)) => return Ok(()),
            Ok(Err(error)) => tracing::debug!(%error, "conflict log proposal failed"),
            Err(_) => tracing::debug!("conflict log proposal was not committed in time"),
        }
        Err(failed())
    }

    fn case(&self, number: u64) -> Result<Case, ConflictError> {
        let unknown = ConflictError::NoConflict(ConflictId {
            sector: self.sector,
            number,
        });
        self.read(|log| log.case(number).cloned()).ok_or(unknown)
    }

    fn read<T>(&self, look: impl FnOnce(&ConflictLog) -> T) -> T {
        look(self.voter_state.lock().state.conflicts())
    }
}

fn list(log: &ConflictLog, CaseFilter { all, agent, limit }: CaseFilter) -> (u64, Vec<Case>) {
    let is_wanted = |case: &&Case| {
        (all || !case.is_closed()) && agent.is_none_or(|agent| agent == case.conflict.agent)
    };
    let mut cases: Vec<&Case> = log.cases().filter(is_wanted).collect();
    cases.sort_by_cached_key(|case| case.rank());
    let matching = cases.len() as u64;
    let first = cases.into_iter().take(PAGE_MAX.min(limit.into()));
    (matching, first.cloned().collect())
}
