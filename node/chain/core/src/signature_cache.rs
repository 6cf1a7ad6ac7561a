//! Cache of verified signatures, which avoids verifying a signature twice in one process.

use hashlink::LinkedHashSet;
use mesh30k_ledger::execute::{SignatureOracle, Zip215};
use mesh30k_ledger::keys::{PublicKey, Signature};
use mesh30k_ledger::types::Hash;
use parking_lot::Mutex;

/// Cache capacity, enough for two full mempools.
const CAPACITY: usize = 40_000;

/// A FIFO cache of valid signatures, keyed by a hash of public key, message and signature.
#[derive(Debug, Default)]
pub struct SignatureCache {
    valid: Mutex<LinkedHashSet<Hash>>,
}

impl SignatureCache {
    fn cache_key(key: &PublicKey, message: &Hash, signature: &Signature) -> Hash {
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

    fn contains(&self, cache_key: &Hash) -> bool {
        self.valid.lock().contains(cache_key)
    }

    fn remember(&self, cache_keys: impl IntoIterator<Item = Hash>) {
        let mut valid = self.valid.lock();
        valid.extend(cache_keys);
        while valid.len() > CAPACITY {
            valid.pop_front();
        }
    }
}

impl SignatureOracle for SignatureCache {
    fn verify(&self, key: &PublicKey, message: &Hash, signature: &Signature) -> bool {
        let cache_key = Self::cache_key(key, message, signature);
        if self.contains(&cache_key) {
            return true;
        }
        let valid = Zip215.verify(key, message, signature);
        if valid {
            self.remember([cache_key]);
        }
        valid
    }

    fn first_invalid(&self, items: &[(PublicKey, Hash, Signature)]) -> Option<usize> {
        let cache_keys: Vec<Hash> = items
            .iter()
            .map(|(key, message, sig)| Self::cache_key(key, message, sig))
            .collect();
        let unknown: Vec<usize> = (0..items.len())
            .filter(|index| !cache_keys.get(*index).is_some_and(|n| self.contains(n)))
            .collect();

        let fresh: Vec<_> = unknown
            .iter()
            .filter_map(|index| items.get(*index).copied())
            .collect();
        if let Some(bad) = Zip215.first_invalid(&fresh) {
            return unknown.get(bad).copied();
        }

        self.remember(
            unknown
                .iter()
                .filter_map(|index| cache_keys.get(*index).copied()),
        );
        None
    }
}
