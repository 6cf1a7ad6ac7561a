//! The models that this node trusts, by name: those of all members in a private mesh, and otherwise
//! its own.

use std::collections::BTreeMap;
use std::sync::Arc;

use mesh30k_ledger::query;
use mesh30k_ledger::state::{StateError, StateRead};
use mesh30k_ledger::types::{AccountId, Hash, Height, TimeMs};
use mesh30k_models_core::calls::{RESTART_WAIT_MS, agent_name_of};
use mesh30k_runtime::clock::monotonic;
use mesh30k_tasks::Services;
use mesh30k_types::agent_name::AgentName;
use parking_lot::Mutex;

use super::ModelListing;

/// A change is remembered for as long as a call would wait for the model's agent to appear or to
/// return.
const CHANGE_MS: u64 = 3 * RESTART_WAIT_MS;

/// A cache of the ledger's model listings. It is never older than the last final block.
pub(crate) struct Catalog {
    services: Arc<Services>,
    cache: Mutex<Cache>,
}

/// The listings at one block.
pub(crate) struct Snapshot {
    pub(crate) height: Height,
    /// Includes the candidate files, under their temporary names.
    pub(crate) models: BTreeMap<AgentName, ModelListing>,
    /// The file that each model had before its last replacement.
    pub(crate) previous: Vec<ModelListing>,
}

/// What has recently happened to a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    Added,
    Removed,
}

#[derive(Default)]
struct Cache {
    latest: Option<Arc<Snapshot>>,
    changes: BTreeMap<AgentName, (Change, TimeMs)>,
}

impl Catalog {
    pub(crate) fn new(services: Arc<Services>) -> Self {
        Self {
            services,
            cache: Mutex::default(),
        }
    }

    pub(crate) fn current(&self) -> Result<Arc<Snapshot>, StateError> {
        let mut cache = self.cache.lock();
        self.services.ledger.reader().read(|state| {
            let tip = query::tip(state)?;
            if let Some(latest) = cache
                .latest
                .as_ref()
                .filter(|latest| latest.height == tip.height)
            {
                return Ok(Arc::clone(latest));
            }

            let models = self.read(state, tip.time)?;
            let snapshot = Arc::new(Snapshot {
                height: tip.height,
                previous: previous_files(state, &models)?,
                models,
            });
            cache.replace(Arc::clone(&snapshot), monotonic());
            Ok(snapshot)
        })
    }

    pub(crate) fn last_change(&self, name: AgentName) -> Result<Option<Change>, StateError> {
        self.current()?;
        let change = self.cache.lock().changes.get(&name).copied();
        Ok(change
            .filter(|(_, at)| monotonic().since_ms(*at) < CHANGE_MS)
            .map(|(change, _)| change))
    }

    fn read(
        &self,
        state: &dyn StateRead,
        now: TimeMs,
    ) -> Result<BTreeMap<AgentName, ModelListing>, StateError> {
        let mut models = BTreeMap::new();
        // The query has no limit, because one member's listings could otherwise push out the
        // others'. Each member's quota of ledger state bounds the total.
        for (id, record) in query::models(state, &self.services.account(), usize::MAX)? {
            let Some(model) = ModelListing::of(id, &record).filter(|it| !it.is_expired(now)) else {
                continue;
            };
            let Ok(name) = agent_name_of(&model.name) else {
                continue;
            };

            // A long model name maps to a shortened agent name. A member could list a model under
            // exactly that short name to impersonate the original.
            let is_impostor = models.contains_key(&name) && model.name == name.as_str();
            // The models of a removed member are no longer trusted.
            if !is_impostor && query::node(state, model.node)?.is_some() {
                models.insert(name, model);
            }
        }

        // A host that serves a model by name also loads its candidates. So drop any candidate whose
        // seller may not replace that model.
        let mut untrusted = Vec::new();
        for (name, candidate) in models.iter().filter(|(_, model)| model.is_candidate()) {
            let holder = agent_name_of(candidate.final_name())
                .ok()
                .and_then(|name| models.get(&name));
            if let Some(holder) = holder
                && !may_replace(state, candidate.seller, holder)?
            {
                untrusted.push(*name);
            }
        }
        models.retain(|name, _| !untrusted.contains(name));
        Ok(models)
    }
}

/// Returns whether `account` has added a model, or is an operator of a private mesh.
fn may_replace(
    state: &dyn StateRead,
    account: AccountId,
    model: &ModelListing,
) -> Result<bool, StateError> {
    if account == model.seller {
        return Ok(true);
    }
    let operators = query::operators(state)?;
    Ok(query::members(state)?
        .iter()
        .any(|member| member.account == account && operators.keys.contains(&member.account_key)))
}

fn previous_files(
    state: &dyn StateRead,
    models: &BTreeMap<AgentName, ModelListing>,
) -> Result<Vec<ModelListing>, StateError> {
    let mut files = Vec::new();
    for id in models.values().filter_map(ModelListing::previous) {
        let record = query::listing(state, &id)?;
        files.extend(record.and_then(|record| ModelListing::even_if_closed(id, &record)));
    }
    Ok(files)
}

impl Snapshot {
    /// Returns whether a model or a candidate has the blob `hash`.
    pub(crate) fn has_file(&self, hash: Hash) -> bool {
        self.models.values().any(|model| model.blob.hash == hash)
    }
}

impl Cache {
    fn replace(&mut self, snapshot: Arc<Snapshot>, now: TimeMs) {
        if let Some(before) = &self.latest {
            let added = snapshot
                .models
                .keys()
                .filter(|name| !before.models.contains_key(name));
            let removed = before
                .models
                .keys()
                .filter(|name| !snapshot.models.contains_key(name));
            self.changes
                .retain(|_, (_, at)| now.since_ms(*at) < CHANGE_MS);
            self.changes
                .extend(added.map(|name| (*name, (Change::Added, now))));
            self.changes
                .extend(removed.map(|name| (*name, (Change::Removed, now))));
        }
        self.latest = Some(snapshot);
    }
}
