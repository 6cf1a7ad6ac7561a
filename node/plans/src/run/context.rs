//! What all runs of a node share.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::sync::Arc;

use mesh30k_blobs::BlobLease;
use mesh30k_ledger::features::freeze::FreezeRecord;
use mesh30k_ledger::types::{Hash, Scope};
use mesh30k_plans_core::value::Value;
use mesh30k_tasks_core::placement::PlacementError;
use mesh30k_types::failure::Failure;
use parking_lot::Mutex;

use super::cache::Cache;
use super::stored_run::StoredRun;
use crate::actions::Output;
use crate::services::Services;

/// The shared state of all runs. The methods that use blobs block.
pub(super) struct Context {
    pub(super) services: Arc<Services>,
    /// The write lock. It is held from reading a file until the outcome of its write is in the
    /// journal. Recovery compares hashes, so no other write may come in between. One lock serves
    /// all runs, because their folders may overlap.
    pub(super) writing: Arc<tokio::sync::Mutex<()>>,
    cache: Mutex<Cache>,
}

impl Context {
    pub(super) fn new(services: Arc<Services>) -> Self {
        let cache = Mutex::new(Cache::new(services.store.clone()));
        Self {
            services,
            writing: Arc::default(),
            cache,
        }
    }

    pub(super) fn stored(&self, id: Hash) -> StoredRun {
        StoredRun {
            store: self.services.store.clone(),
            id,
        }
    }

    /// Adds the leases of a value's blobs to `leases`. Returns `false` if a blob is missing.
    pub(super) fn lease(&self, value: &Value, leases: &mut Vec<BlobLease>) -> bool {
        let blobs = &self.services.blobs;
        let me = self.services.mesh.me();
        let mut is_complete = true;
        value.for_each_leaf(&mut |leaf| {
            let acquired = match leaf {
                Value::File(blob) => blobs.get(me, blob).map(|lease| vec![lease]),
                Value::Directory(root) => blobs.tree(me, root).ok().map(|(_, leases)| leases),
                _ => return,
            };
            is_complete &= acquired.is_some();
            leases.extend(acquired.into_iter().flatten());
        });
        is_complete
    }

    /// Makes blobs durable. `Blobs::sync` also syncs a blob's directory, so it is called only for
    /// the first blob in each.
    pub(super) fn sync(&self, leases: &[BlobLease]) -> Result<(), Failure> {
        let mut directories = BTreeSet::new();
        let files: BTreeMap<_, _> = leases.iter().map(|lease| (lease.path(), lease)).collect();
        for (path, lease) in files {
            if directories.insert(path.parent()) {
                self.services.blobs.sync(lease)?;
            } else {
                File::open(path)?.sync_all()?;
            }
        }
        Ok(())
    }

    /// Makes a call's result durable, and offers it to later runs if it has a reuse key.
    pub(super) fn persist_and_cache(
        &self,
        key: Option<Hash>,
        output: Output,
    ) -> Result<Output, Failure> {
        self.sync(&output.leases)?;
        if let Some(key) = key {
            self.cache.lock().insert(key, &output.value);
        }
        Ok(output)
    }

    /// Returns the result that was kept under `key`, if its blobs still exist.
    pub(super) fn reuse(&self, key: Hash) -> Option<Output> {
        let mut leases = Vec::new();
        let value = self.cache.lock().get(key)?;
        if !self.lease(&value, &mut leases) {
            return None;
        }
        Some(Output {
            value,
            leases,
            ..Output::default()
        })
    }

    /// Returns a blob with a text as it is, or with any other value as JSON.
    pub(super) fn content(&self, value: &Value) -> Result<BlobLease, Failure> {
        let mut stored = Output::default();
        self.services.lease(stored.blob(&self.services, value)?)
    }

    pub(super) fn freezes(&self) -> Vec<FreezeRecord> {
        self.services
            .mesh
            .freezes()
            .view()
            .list(self.services.mesh.now())
    }

    /// Describes the freeze that covers the whole mesh or all agents of this node, if there is one.
    pub(super) fn freeze(&self) -> Option<Failure> {
        let mesh = &self.services.mesh;
        let view = mesh.freezes().view();
        let roster = mesh.roster();
        let at = mesh.now();
        let own = || {
            let freezes = roster
                .hosted_by(mesh.me())
                .map(|agent| view.active().why(agent.id, agent.cluster, at));
            freezes.collect::<Option<Vec<_>>>()?.pop()
        };

        view.active()
            .scope(Scope::Global, at)
            .or_else(own)
            .map(|freeze| PlacementError::Frozen(freeze).into())
    }
}
