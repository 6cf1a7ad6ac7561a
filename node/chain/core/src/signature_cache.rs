//! Cache of verified signatures, which avoids verifying a signature twice in one process.

use hashlink::LinkedHashSet;
use mesh30k_ledger::execute::SignatureOracle;
use mesh30k_ledger::key_points::KeyPointCache;
use mesh30k_ledger::keys::{PublicKey, Signature};
use mesh30k_ledger::types::Hash;
use parking_lot::Mutex;

/// Cache capacity, enough for two full mempools.
const CAPACITY: usize = 40_000;

/// A FIFO cache of valid signatures, keyed by a hash of public key, message and signature.
#[derive(Debug, Default)]
pub struct SignatureCache {
    valid: Mutex<LinkedHashSet<Hash>>,
    keys: KeyPointCache,
}

impl SignatureCache {
    fn name(key: &PublicKey, message: &Hash, signature: &Signature) -> Hash {
        // This hash never leaves the process, so it needs no domain separation.
        let mut bytes = [0; 128];
        for (to, from) in bytes
            .iter_mut()
            .zip(key.0.iter().chain(message.as_bytes()).chain(&signature.0))
        {
            *to = *from;
        }
        Hash::of(&bytes)
    }

    fn knows(&self, name: &Hash) -> bool {
        self.valid.lock().contains(name)
    }

    fn remember(&self, names: impl IntoIterator<Item = Hash>) {
        let mut valid = self.valid.lock();
        valid.extend(names);
        while valid.len() > CAPACITY {
            valid.pop_front();
        }
    }
}

impl SignatureOracle for SignatureCache {
    fn verify(&self, key: &PublicKey, message: &Hash, signature: &Signature) -> bool {
        let name = Self::name(key, message, signature);
        if self.knows(&name) {
            return true;
        }
        let valid = self.keys.verify(key, message, signature);
        if valid {
            self.remember([name]);
        }
        valid
    }

    fn first_invalid(&self, items: &[(PublicKey, Hash, Signature)]) -> Option<usize> {
        let names: Vec<Hash> = items
            .iter()
            .map(|(key, message, sig)| Self::name(key, message, sig))
            .collect();
        let unknown: Vec<usize> = (0..items.len())
            .filter(|index| !names.get(*index).is_some_and(|n| self.knows(n)))
            .collect();

        let fresh: Vec<_> = unknown
            .iter()
            .filter_map(|index| items.get(*index).copied())
            .collect();
        if let Some(bad) = self.keys.first_invalid(&fresh) {
            return unknown.get(bad).copied();
        }

        self.remember(
            unknown
                .iter()
                .filter_map(|index| names.get(*index).copied()),
        );
        None
    }
}
