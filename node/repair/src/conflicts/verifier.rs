//! Verification of conflict reports.
//!
//! The coordinator does not trust the reporter. It challenges the agent, or re-executes the task
//! itself.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use mesh30k_ledger::query;
use mesh30k_ledger::types::{AgentId, Hash, NodeId, SectorId};
use mesh30k_membership_core::conflict::{
    Conflict, ContextPoll, Finding, OPINIONS_VERSION, Observation, SignedChallengeResponse,
    Suspicion, Work,
};
use mesh30k_runtime::clock::monotonic_us;

use super::handle::ConflictHandle;
use super::wire::{BATCH_MAX, Challenge, ConflictError};

/// Cooldown after a re-execution, as a multiple of its run time. The reporter cannot trigger
/// another re-execution during the cooldown. This limits each reporter to 10 % of a CPU core.
const COOLDOWN_FACTOR: u64 = 9;
/// Provisional cooldown for a reporter while its task is being re-executed. It is replaced when the
/// run ends.
const RUNNING_US: u64 = 600_000_000;

impl ConflictHandle {
    /// Verifies the suspicions and returns the resulting conflicts with their findings. Drops any
    /// suspicion that `reporter` is not authorised to report.
    pub(super) async fn verify_suspicions(
        &self,
        sector: SectorId,
        reporter: NodeId,
        mut suspicions: Vec<Suspicion>,
    ) -> Result<Vec<Conflict>, ConflictError> {
        let reported_count = suspicions.len();
        suspicions.retain(|suspicion| {
            suspicion.is_coherent() && self.is_founded(sector, reporter, suspicion)
        });
        self.mesh.transport().metrics().count_drops(
            "conflict-unfounded",
            (reported_count - suspicions.len()) as u64,
        );
        if suspicions.len() < reported_count {
            tracing::debug!(%reporter, reported = reported_count, kept = suspicions.len(), "dropped unfounded suspicions");
        }

        // Challenge the agents that are accused of a wrong digest or context.
        let needs_challenge = |it: &Observation| {
            matches!(it, Observation::Digest { .. } | Observation::Context { .. })
        };
        let asked = suspicions
            .iter()
            .filter(|it| needs_challenge(&it.observation))
            .map(|it| it.agent)
            .collect();
        let answers = self.challenge(asked, false).await;

        let mut conflicts = Vec::new();
        for Suspicion {
            agent,
            observation,
            work,
        } in suspicions
        {
            let finding = match (&observation, answers.get(&agent).copied(), work) {
                (Observation::Failure { .. } | Observation::Stated { .. }, ..) => Finding::Admitted,
                (Observation::Disagreement(_) | Observation::Outvoted { .. }, ..) => {
                    Finding::Nothing
                }
                (Observation::WorseScore { .. } | Observation::NoAnswers { .. }, ..) => {
                    Finding::ByOperator
                }
                (Observation::Repeat { .. } | Observation::Output { .. }, _, Some(work)) => {
                    self.re_execute(reporter, work).await?
                }
                (Observation::Repeat { .. } | Observation::Output { .. }, ..) | (_, None, _) => {
                    Finding::Nothing
                }
                (Observation::Context { expected, .. }, Some(answer), _) => {
                    let poll = ContextPoll::of(
                        &self.mesh.sectors().registry().view(sector),
                        reporter,
                        *expected,
                        self.mesh.now(),
                    );
                    Finding::Polled { answer, poll }
                }
                (_, Some(answer), _) => Finding::Asked(answer),
            };

            conflicts.push(Conflict {
                at: self.now(),
                agent,
                reporter,
                observation,
                finding,
            });
        }
        Ok(conflicts)
    }

    /// Returns whether `reporter` is in a position to have made this observation.
    fn is_founded(&self, sector: SectorId, reporter: NodeId, suspicion: &Suspicion) -> bool {
        let roster = self.mesh.roster();
        let transport = self.mesh.transport();
        let Some(agent) = roster
            .agents
            .get(&suspicion.agent)
            .filter(|agent| agent.cluster.sector == sector)
        else {
            return false;
        };

        let leads = self
            .mesh
            .lead_of(agent.cluster)
            .is_some_and(|(lead, _)| lead == reporter);
        match &suspicion.observation {
            Observation::Digest { .. } => leads,
            Observation::Context { expected, .. } => {
                reporter == transport.me()
                    && *expected == self.arrival.context_hash(transport.context())
            }
            Observation::Failure { .. } => reporter == agent.node,
            Observation::Stated { .. } => self.logs_opinions() && reporter == agent.node,
            Observation::Disagreement(disagreement) => {
                let mut members = disagreement.dissenters_first();
                self.logs_opinions() && members.any(|member| member.host == agent.node)
            }
            Observation::Outvoted { .. } => self.logs_opinions(),
            Observation::WorseScore { .. } | Observation::NoAnswers { .. } => {
                self.is_operator(reporter) == Ok(true)
            }
            Observation::Repeat { receipt, .. } | Observation::Output { receipt, .. } => transport
                .host_key(agent.node)
                .is_some_and(|key| receipt.is_signed_by_host(&key, transport.context())),
        }
    }

    /// Returns whether every voter can decode an opinion. One that cannot would refuse the entry,
    /// and stop following its sector.
    fn logs_opinions(&self) -> bool {
        let protocol = self.ledger.read(query::protocol);
        protocol.is_ok_and(|protocol| protocol.version >= OPINIONS_VERSION)
    }

    /// Challenges `agents` and returns the answers with a valid host signature, at most
    /// [`BATCH_MAX`] per host.
    pub(super) async fn challenge(
        &self,
        agents: Vec<AgentId>,
        reloads: bool,
    ) -> BTreeMap<AgentId, SignedChallengeResponse> {
        let roster = self.mesh.roster();
        let mut hosts = BTreeMap::<NodeId, BTreeSet<AgentId>>::new();
        for agent in agents.iter().filter_map(|agent| roster.agents.get(agent)) {
            hosts.entry(agent.node).or_default().insert(agent.id);
        }

        // The random input is all that prevents the replay of an earlier answer.
        let mut input = Hash::ZERO;
        if let Err(error) = getrandom::fill(&mut input.0) {
            tracing::warn!(%error, "cannot challenge agents without a random input");
            return BTreeMap::new();
        }

        let ask = |(host, agents)| {
            self.challenge_host(
                host,
                Challenge {
                    agents,
                    input,
                    reloads,
                },
            )
        };
        let answers = join_all(hosts.into_iter().map(ask)).await;
        answers
            .into_iter()
            .flatten()
            .map(|signed| (signed.response.agent, signed))
            .collect()
    }

    async fn challenge_host(
        &self,
        host: NodeId,
        challenge: Challenge,
    ) -> Vec<SignedChallengeResponse> {
        let transport = self.mesh.transport();
        let answer = self.ask(host, challenge.clone()).await;
        if let Err(error) = &answer {
            tracing::debug!(node = %host, reason = error.excerpt(), "a host did not answer a challenge");
        }

        let (Ok(answers), Some(key)) = (answer, transport.host_key(host)) else {
            return Vec::new();
        };
        let is_valid = |signed: &SignedChallengeResponse| {
            let response = &signed.response;
            challenge.agents.contains(&response.agent)
                && response.input == challenge.input
                && signed.is_signed_by(&key, transport.context())
        };
        answers
            .into_iter()
            .take(BATCH_MAX)
            .filter(is_valid)
            .collect()
    }

    async fn re_execute(&self, reporter: NodeId, work: Work) -> Result<Finding, ConflictError> {
        let begun_us = monotonic_us();

        // A re-execution is expensive, so its reporter must wait in proportion to the time it took.
        let cooldowns = || self.cooldowns.lock();
        {
            let mut cooldowns = cooldowns();
            cooldowns.retain(|_, until_us| *until_us > begun_us);
            if cooldowns.contains_key(&reporter) {
                return Err(ConflictError::refused(
                    "rate limited: a task was recently re-executed for this reporter",
                ));
            }
            cooldowns.insert(reporter, begun_us + RUNNING_US);
        }

        let output = self.tasks.re_execute(reporter, work).await;
        let ended_us = monotonic_us();
        cooldowns().insert(reporter, ended_us + (ended_us - begun_us) * COOLDOWN_FACTOR);
        Ok(output.map_or(Finding::Nothing, Finding::Ran))
    }
}
