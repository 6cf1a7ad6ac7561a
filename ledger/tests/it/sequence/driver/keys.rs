//! Random sector attestations and key rotations. The client identifies an account by its first key,
//! even after a rotation.

use super::Draft;
use super::client::{Client, one};
use crate::common::{agent_key, id_of, key};
use mesh30k_ledger::features::topology::SectorDigests;
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::{PublicKey, SecretKey};
use mesh30k_ledger::operation::{AttestSector, Operation, RotateKey};
use mesh30k_ledger::types::{AccountId, Hash, NodeId, PERIOD_MS, SectorId};
use rand::RngExt;
use rand_chacha::ChaCha8Rng;

impl Client {
    pub fn rotate(&self, rng: &mut ChaCha8Rng) -> Option<Draft> {
        match rng.random_range(0..6) {
            0 => {
                let agent = one(&self.agents, rng)?;
                let key_ = if rng.random_ratio(1, 4) {
                    agent_key(1).public()
                } else {
                    fresh(rng).public()
                };
                let op = RotateKey::Agent {
                    agent: agent.id,
                    key: key_,
                };
                // The simulated clients do not track new agent keys. Send the rotation from an
                // unauthorised account, so that it is rejected.
                let other = self.people[rng.random_range(0..self.people.len())].clone();
                Some(Draft {
                    from: other,
                    op: Operation::RotateKey(op),
                })
            }
            1 => {
                // The simulated clients do not track new host keys, so the rotation must be
                // rejected. It either names the current key or comes from an account without a
                // node.
                let from = if rng.random() {
                    key(rng.random_range(1..=4))
                } else {
                    self.random_sender(rng)
                };
                let host = RotateKey::Host(from.public());
                Some(Draft {
                    from,
                    op: Operation::RotateKey(host),
                })
            }
            _ => {
                let from = self.people[rng.random_range(0..self.people.len())].clone();
                let keys: Vec<PublicKey> = (0..rng.random_range(1..4))
                    .map(|_| fresh(rng).public())
                    .collect();
                let policy = KeyPolicy::new(rng.random_range(0..3), keys);
                Some(Draft {
                    from,
                    op: Operation::RotateKey(RotateKey::Account(policy)),
                })
            }
        }
    }

    pub fn anchor(&self, rng: &mut ChaCha8Rng) -> Draft {
        let root = Hash::of(&[rng.random_range(0..2)]);
        let heads = SectorDigests {
            registry_root: root,
            conflicts_head: root,
        };
        let period = self.now.0 / PERIOD_MS - rng.random_range(0..3);
        // Report nodes as absent only rarely. A node that is absent for a month is removed.
        let away = (1..=4)
            .map(NodeId)
            .filter(|_| rng.random_ratio(1, 5))
            .collect();
        let op = AttestSector {
            sector: SectorId(rng.random_range(0..2)),
            period,
            heads,
            away,
        };
        Draft {
            from: key(rng.random_range(1..=4)),
            op: Operation::AttestSector(op),
        }
    }

    /// Returns just enough of the account's current keys to meet its threshold, in order.
    pub fn signing_keys(&self, from: &SecretKey) -> Vec<PublicKey> {
        match self.policies.get(&id_of(from)) {
            Some(policy) => policy
                .keys
                .iter()
                .copied()
                .take(usize::from(policy.threshold))
                .collect(),
            None => vec![from.public()],
        }
    }

    pub fn rotated(&mut self, account: AccountId, op: &RotateKey) {
        if let RotateKey::Account(policy) = op {
            self.policies.insert(account, policy.clone());
        }
    }
}

fn fresh(rng: &mut ChaCha8Rng) -> SecretKey {
    SecretKey::from_seed(Hash(rng.random()).0)
}
