//! Host-side handler that signs the answers to a coordinator's challenge.

use mesh30k_api::harness::Fault;
use mesh30k_ledger::types::{AgentId, Hash, NodeId};
use mesh30k_membership::sectors::voters;
use mesh30k_membership_core::conflict::{ChallengeResponse, SignedChallengeResponse};

use super::handle::ConflictHandle;
use super::wire::{BATCH_MAX, Challenge, ConflictError};

impl ConflictHandle {
    pub(super) fn on_challenge(
        &self,
        from: NodeId,
        challenge: &Challenge,
    ) -> Result<Vec<SignedChallengeResponse>, ConflictError> {
        let roster = self.mesh.roster();
        let transport = self.mesh.transport();
        let harness = self.arrival.harness();

        let named = challenge
            .agents
            .iter()
            .take(BATCH_MAX)
            .filter_map(|agent| roster.agents.get(agent));

        // Only a voter of an agent's sector may challenge it.
        let allowed = named.filter(|agent| {
            agent.node == transport.me() && voters(&roster, agent.cluster.sector).contains(&from)
        });
        let agents: Vec<AgentId> = allowed.map(|agent| agent.id).collect();

        if challenge.reloads && !agents.is_empty() {
            self.arrival
                .reload_context(&agents)
                .map_err(ConflictError::refused)?;
        }

        let input = challenge.input;
        let context = self.arrival.context_hash(transport.context());
        let sign_response = |agent| {
            let digest = harness.distort(agent, Fault::WrongOutput, Hash::of(input.as_bytes()));
            let context = harness.distort(agent, Fault::WrongContext, context);
            ChallengeResponse {
                agent,
                input,
                digest,
                context,
            }
            .sign(transport.context(), &transport.key())
        };
        Ok(agents.into_iter().map(sign_response).collect())
    }
}
