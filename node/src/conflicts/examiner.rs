//! A coordinator believes no reporter: it asks the agent, or runs the task, itself.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::PoisonError;

use futures::future::join_all;
use mesh30k_core::conflict::{Conflict, ContextPoll, Finding, Observation, SignedTestimony, Suspicion, Work};
use mesh30k_ledger::types::{AgentId, NodeId, SectorId};
use mesh30k_runtime::clock::monotonic_us;

use super::handle::{ConflictHandle, fresh_input};
use super::wire::{Answer, BATCH_MAX, Challenge, ConflictError, Request};

/// After a task was run again its reporter waits so many times as long: nobody gets more than a tenth of a core.
const REST_FACTOR: u64 = 9;
/// And so long while it runs.
const RUNNING_US: u64 = 600_000_000;

impl ConflictHandle {
    /// Adds a finding to each suspicion that `reporter` is in a position to have.
    pub(super) async fn examine(
        &self,
        sector: SectorId,
        reporter: NodeId,
        mut suspicions: Vec<Suspicion>,
    ) -> Result<Vec<Conflict>, ConflictError> {
        let told = suspicions.len();
        suspicions.retain(|suspicion| suspicion.is_coherent() && self.is_founded(sector, reporter, suspicion));
        self.mesh.post().metrics().count_drops("conflict-unfounded", (told - suspicions.len()) as u64);
        let is_asked = |it: &Observation| it.receipt().is_none() && !matches!(it, Observation::Failure { .. });
        let asked = suspicions.iter().filter(|it| is_asked(&it.observation)).map(|it| it.agent).collect();
        let (answers, mut conflicts) = (self.challenge(asked, false).await, Vec::new());
        for Suspicion { agent, observation, work } in suspicions {
            let finding = match (&observation, answers.get(&agent).copied(), work) {
                (Observation::Failure { .. }, ..) => Finding::Admitted,
                (Observation::Repeat { .. } | Observation::Output { .. }, _, Some(work)) => {
                    self.run_again(reporter, work).await?
                }
                (Observation::Repeat { .. } | Observation::Output { .. }, ..) | (_, None, _) => Finding::Nothing,
                (Observation::Context { expected, .. }, Some(answer), _) => {
                    let poll = ContextPoll::of(&self.mesh.sectors().view(sector), reporter, *expected, self.mesh.now());
                    Finding::Polled { answer, poll }
                }
                (_, Some(answer), _) => Finding::Asked(answer),
            };
            conflicts.push(Conflict { at: self.now(), agent, reporter, observation, finding });
        }
        Ok(conflicts)
    }

    fn is_founded(&self, sector: SectorId, reporter: NodeId, suspicion: &Suspicion) -> bool {
        let (roster, post) = (self.mesh.roster(), self.mesh.post());
        let Some(agent) = roster.agents.get(&suspicion.agent).filter(|agent| agent.cluster.sector == sector) else {
            return false;
        };
        let leads = self.mesh.lead_of(agent.cluster).is_some_and(|(lead, _)| lead == reporter);
        match &suspicion.observation {
            Observation::Digest { .. } | Observation::Probe { .. } | Observation::Paradox { .. } => leads,
            Observation::Context { expected, .. } => {
                reporter == post.me() && *expected == self.arrival.context_hash(post.context())
            }
            Observation::Failure { .. } => reporter == agent.node,
            Observation::Repeat { receipt, .. } | Observation::Output { receipt, .. } => {
                post.host_key(agent.node).is_some_and(|key| receipt.is_signed_by_host(&key, post.context()))
            }
        }
    }

    /// What these agents answer now, as far as their hosts sign it; a host answers for [`BATCH_MAX`].
    pub(super) async fn challenge(&self, agents: Vec<AgentId>, reloads: bool) -> BTreeMap<AgentId, SignedTestimony> {
        let (roster, mut hosts) = (self.mesh.roster(), BTreeMap::<NodeId, BTreeSet<AgentId>>::new());
        for agent in agents.iter().filter_map(|agent| roster.agents.get(agent)) {
            hosts.entry(agent.node).or_default().insert(agent.id);
        }
        let (input, cause) = (fresh_input(), self.mesh.post().stamp());
        let ask = |(host, agents)| self.challenge_host(host, Challenge { agents, input, cause, reloads });
        let answers = join_all(hosts.into_iter().map(ask)).await;
        answers.into_iter().flatten().map(|signed| (signed.testimony.agent, signed)).collect()
    }

    async fn challenge_host(&self, host: NodeId, challenge: Challenge) -> Vec<SignedTestimony> {
        let (post, answer) = (self.mesh.post(), self.ask(host, Request::Challenge(challenge.clone())).await);
        let (Ok(Answer::Testimonies(answers)), Some(key)) = (answer, post.host_key(host)) else { return Vec::new() };
        let counts = |signed: &SignedTestimony| {
            let said = &signed.testimony;
            challenge.agents.contains(&said.agent)
                && (said.input, said.cause) == (challenge.input, challenge.cause)
                && signed.is_signed_by(&key, post.context())
        };
        answers.into_iter().take(BATCH_MAX).filter(counts).collect()
    }

    async fn run_again(&self, reporter: NodeId, work: Work) -> Result<Finding, ConflictError> {
        let (begun_us, resting) = (monotonic_us(), || self.resting.lock().unwrap_or_else(PoisonError::into_inner));
        {
            let mut resting = resting();
            resting.retain(|_, until_us| *until_us > begun_us);
            if resting.contains_key(&reporter) {
                return Err(ConflictError::refused("a task was run again for this reporter just now"));
            }
            resting.insert(reporter, begun_us + RUNNING_US);
        }
        let (output, ended_us) = (self.tasks.run_again(work).await, monotonic_us());
        resting().insert(reporter, ended_us + (ended_us - begun_us) * REST_FACTOR);
        Ok(output.map_or(Finding::Nothing, Finding::Ran))
    }
}
