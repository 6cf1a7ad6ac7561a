//! The models that this node trusts, by name: those of all members in a private mesh, and otherwise
//! its own.

use std::collections::BTreeMap;
use std::sync::Arc;

use mesh30k_ledger::query;
use mesh30k_ledger::state::{StateError, StateRead};
use mesh30k_ledger::types::{Height, TimeMs};
use mesh30k_runtime::clock::monotonic;
use mesh30k_tasks::Services;
use mesh30k_tasks_core::models::{RESTART_WAIT_MS, agent_name_of};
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
    pub(crate) models: BTreeMap<AgentName, ModelListing>,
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
            let height = query::tip(state)?.height;
            if let Some(latest) = cache
                .latest
                .as_ref()
                .filter(|latest| latest.height == height)
            {
                return Ok(Arc::clone(latest));
            }
            let snapshot = Arc::new(Snapshot {
                height,
                models: self.read(state)?,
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

    fn read(&self, state: &dyn StateRead) -> Result<BTreeMap<AgentName, ModelListing>, StateError> {
        let mut models = BTreeMap::new();
        // With a limit, one member's listings could push out the others'. Each member's share of
        // the state bounds them.
        for (id, record) in query::models(state, &self.services.account(), usize::MAX)? {
            let Some(model) = ModelListing::of(id, &record) else {
                continue;
            };
            let Ok(name) = agent_name_of(&model.name) else {
                continue;
            };
            // A member could name a model like the agent of another one, whose own name is too long
            // for an agent.
            let is_impostor = models.contains_key(&name) && model.name == name.as_str();
            // The models of a removed member are no longer trusted.
            if !is_impostor && query::node(state, model.node)?.is_some() {
                models.insert(name, model);
            }
        }
        Ok(models)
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
