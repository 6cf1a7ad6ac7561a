//! Batching of agent registrations.

use mesh30k_home::keys::identity::NodeIdentity;
use mesh30k_ledger::features::topology::AgentRegistration;
use mesh30k_ledger::operation::MAX_AGENTS_PER_BATCH;
use mesh30k_ledger::types::{AgentClass, Capabilities};

/// Caches the agents of the last registration attempt, so that their keys are derived only once.
///
/// Key derivation is expensive. On a local testnet, a hundred nodes deriving keys on every retry
/// would starve the validators of CPU.
#[derive(Debug, Default)]
pub(super) struct AgentBatch {
    registered: usize,
    agents: Vec<AgentRegistration>,
}

impl AgentBatch {
    /// Returns the next batch of agents to register. `registered` is the number of agents already
    /// on the ledger.
    ///
    /// `attached` is the number of attached agents. They use the same key sequence, so key indices
    /// are offset by that number.
    pub(super) fn after(
        &mut self,
        registered: usize,
        attached: usize,
        identity: &NodeIdentity,
        kinds: &[(AgentClass, Capabilities)],
    ) -> Vec<AgentRegistration> {
        let hosted = registered.saturating_add(attached);
        if self.registered != hosted || self.agents.is_empty() {
            let keys = identity.host_keys().newest();
            let rest = (hosted..)
                .zip(kinds.iter().skip(registered))
                .take(MAX_AGENTS_PER_BATCH);
            self.registered = hosted;
            self.agents = rest
                .map(|(index, &(class, capabilities))| AgentRegistration {
                    key: keys
                        .agent(u32::try_from(index).unwrap_or(u32::MAX))
                        .public(),
                    class,
                    capabilities,
                })
                .collect();
        }
        self.agents.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batch_is_cached_until_registration_progresses() {
        let dir = tempfile::tempdir().unwrap();
        let identity = NodeIdentity::load_or_create(dir.path()).unwrap();
        let classes = vec![(AgentClass::A, Capabilities::RELAY); MAX_AGENTS_PER_BATCH + 3];
        let agent = |index| identity.host_keys().newest().agent(index).public();
        let mut batch = AgentBatch::default();
        let first = batch.after(0, 0, &identity, &classes);
        assert_eq!(first.len(), MAX_AGENTS_PER_BATCH);
        assert_eq!(first.first().map(|agent| agent.key), Some(agent(0)));
        let kept = batch.agents.as_ptr();
        assert_eq!(batch.after(0, 0, &identity, &classes), first);
        assert_eq!(batch.agents.as_ptr(), kept, "a second try makes no keys");
        let rest = batch.after(MAX_AGENTS_PER_BATCH, 0, &identity, &classes);
        let number = u32::try_from(MAX_AGENTS_PER_BATCH).unwrap();
        assert_eq!(
            (rest.len(), rest.first().map(|agent| agent.key)),
            (3, Some(agent(number)))
        );
        let rest = batch.after(MAX_AGENTS_PER_BATCH, 2, &identity, &classes);
        assert_eq!(
            (rest.len(), rest.first().map(|agent| agent.key)),
            (3, Some(agent(number + 2)))
        );
    }
}
