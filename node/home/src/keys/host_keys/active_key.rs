//! The host's active signing key.

use std::sync::Arc;

use arc_swap::ArcSwap;
use mesh30k_ledger::keys::{PublicKey, SecretKey};

use super::HostKeys;

/// Shared handle to the host key that is currently registered on the ledger. Clones see the same
/// key.
#[derive(Clone)]
pub struct ActiveHostKey(Arc<ArcSwap<SecretKey>>);

impl From<SecretKey> for ActiveHostKey {
    fn from(key: SecretKey) -> Self {
        Self(Arc::new(ArcSwap::from_pointee(key)))
    }
}

impl ActiveHostKey {
    /// Returns the active key. Do not cache it, because the key can be rotated.
    pub fn get(&self) -> Arc<SecretKey> {
        self.0.load_full()
    }

    /// Activates the key that matches `public`. If `keys` has no match, returns `false` and keeps
    /// the current key.
    pub fn take(&self, keys: &HostKeys, public: &PublicKey) -> bool {
        let found = keys.host(public).or_else(|| {
            // Another process may have created the key and registered it on the ledger.
            keys.reload()
                .inspect_err(|error| tracing::error!(%error, "failed to reload host keys"))
                .ok()?;
            keys.host(public)
        });
        let Some(key) = found else { return false };
        self.0.store(Arc::new(key));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::identity::NodeIdentity;

    #[test]
    fn only_keys_found_on_disk_are_activated() {
        let dir = tempfile::tempdir().unwrap();
        let node = NodeIdentity::load_or_create(dir.path()).unwrap();
        let other = NodeIdentity::load_or_create(dir.path())
            .unwrap()
            .host_keys()
            .renew()
            .unwrap()
            .host()
            .public();
        let key = ActiveHostKey::from(node.account());
        let signs = key.clone();
        assert!(key.take(node.host_keys(), &other));
        assert_eq!(signs.get().public(), other);
        assert!(!key.take(node.host_keys(), &SecretKey::from_seed([9; 32]).public()));
        assert_eq!(signs.get().public(), other);
        assert!(
            key.take(node.host_keys(), &node.account().public()),
            "the ledger may go back to the first"
        );
    }
}
