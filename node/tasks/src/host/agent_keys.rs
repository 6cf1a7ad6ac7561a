//! Looks up the secret keys of hosted agents by public key.

use std::collections::BTreeMap;
use std::sync::Arc;

use mesh30k_home::keys::identity::NodeIdentity;
use mesh30k_ledger::keys::{PublicKey, SecretKey};
use parking_lot::Mutex;

/// Finds the secret key of a hosted agent, given the agent's public key on the ledger.
///
/// Each agent's key is derived from the host's keys and the agent's index on the host. Each key
/// rotation starts a new generation of host keys. Agents are registered in index order, so only
/// indices below the agent count need to be searched. Derived public keys are cached.
pub(super) struct AgentKeys {
    identity: Arc<NodeIdentity>,
    derived: Mutex<Derived>,
}

#[derive(Default)]
struct Derived {
    /// Maps each public key to its generation and agent index.
    positions: BTreeMap<PublicKey, (u32, u32)>,
    /// Maps each generation to the number of keys derived from it so far.
    counts: BTreeMap<u32, u32>,
}

impl AgentKeys {
    pub(super) fn new(identity: Arc<NodeIdentity>) -> Self {
        Self {
            identity,
            derived: Mutex::default(),
        }
    }

    /// Returns the secret key for `public`, searching the first `agents` indices of each
    /// generation.
    pub(super) fn find(&self, public: &PublicKey, agents: u32) -> Option<SecretKey> {
        let generations = self.identity.host_keys().all();
        let mut derived = self.derived.lock();
        let Derived { positions, counts } = &mut *derived;

        // Keys are derived on demand, and each search continues where the last one stopped.
        for generation in &generations {
            let count = counts.entry(generation.number()).or_default();
            while *count < agents && !positions.contains_key(public) {
                positions.insert(
                    generation.agent(*count).public(),
                    (generation.number(), *count),
                );
                *count = count.saturating_add(1);
            }
        }

        let (number, index) = *positions.get(public)?;
        generations
            .iter()
            .find(|generation| generation.number() == number)
            .map(|generation| generation.agent(index))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_only_keys_of_registered_agents() {
        let dir = tempfile::tempdir().unwrap();
        let identity = Arc::new(NodeIdentity::load_or_create(dir.path()).unwrap());
        let keys = AgentKeys::new(Arc::clone(&identity));
        let first = identity.host_keys().newest();
        for index in [3, 0, 7, 7] {
            let public = first.agent(index).public();
            assert_eq!(keys.find(&public, 8).unwrap().public(), public);
        }
        assert!(keys.find(&first.agent(8).public(), 8).is_none());
        // In the middle of a key rotation, only some agents have their new keys on the ledger.
        let second = identity.host_keys().renew().unwrap();
        for public in [
            second.agent(1),
            first.agent(2),
            second.agent(7),
            first.agent(0),
        ]
        .map(|key| key.public())
        {
            assert_eq!(keys.find(&public, 8).unwrap().public(), public);
        }
        assert!(keys.find(&second.agent(8).public(), 8).is_none());
        assert!(keys.find(&first.agent(8).public(), 9).is_some());
    }
}
