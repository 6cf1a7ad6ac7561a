//! Host-side handlers that answer probes and challenges for the host's agents.

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_api::harness::Fault;
use mesh30k_ledger::types::{AgentId, ClusterId, Hash, NodeId};
use mesh30k_membership::sectors::voters;
use mesh30k_membership_core::conflict::ChallengeResponse;
use mesh30k_types::wire::Hlc;

use super::handle::ConflictHandle;
use super::wire::{Answer, BATCH_MAX, Challenge, ConflictError};

impl ConflictHandle {
    pub(super) fn on_probe(&self, input: Hash, clusters: &BTreeSet<ClusterId>) -> Result<Answer, ConflictError> {
        let roster = self.mesh.roster();
        let truth = Hash::of(input.as_bytes());
        let mut digests: BTreeMap<Hash, Vec<AgentId>> = BTreeMap::new();
        for agent in roster.hosted_by(self.mesh.me()).filter(|agent| clusters.contains(&agent.cluster)) {
            digests
                .entry(self.arrival.harness().distort(agent.id, Fault::WrongOutput, truth))
                .or_default()
                .push(agent.id);
        }
        Ok(Answer::Probed { effect: self.stamp()?, digests })
    }

    pub(super) fn on_challenge(&self, from: NodeId, challenge: &Challenge) -> Result<Answer, ConflictError> {
        let roster = self.mesh.roster();
        let post = self.mesh.post();
        let harness = self.arrival.harness();
        let named = challenge.agents.iter().take(BATCH_MAX).filter_map(|agent| roster.agents.get(agent));
        let meant =
            named.filter(|agent| agent.node == post.me() && voters(&roster, agent.cluster.sector).contains(&from));
        let agents: Vec<AgentId> = meant.map(|agent| agent.id).collect();
        if challenge.reloads && !agents.is_empty() {
            self.arrival.reload_context(&agents).map_err(ConflictError::refused)?;
        }
        let Challenge { input, cause, .. } = *challenge;
        let effect = self.stamp()?;
        let context = self.arrival.context_hash(post.context());
        let testify = |agent| {
            let digest = harness.distort(agent, Fault::WrongOutput, Hash::of(input.as_bytes()));
            let context = harness.distort(agent, Fault::WrongContext, context);
            ChallengeResponse { agent, input, digest, context, cause, effect }.sign(post.context(), &post.key())
        };
        Ok(Answer::ChallengeResponses(agents.into_iter().map(testify).collect()))
    }

    /// Returns the hybrid logical clock timestamp for a response.
    ///
    /// The result is later than the request's timestamp, unless this node's clock is far behind.
    fn stamp(&self) -> Result<Hlc, ConflictError> {
        if !self.mesh.clock().is_synced() {
            return Err(ConflictError::refused("this node's clock is not synchronised yet"));
        }
        Ok(if self.arrival.harness().has_any(Fault::Paradox) { Hlc::default() } else { self.mesh.post().stamp() })
    }
}
