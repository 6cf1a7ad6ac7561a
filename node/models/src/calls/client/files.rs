//! Tells the rule for short names which servers of a model have the same file.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::{BoxFuture, join_all};
use mesh30k_agents_core::names::ModelFile;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{AgentId, Hash};
use mesh30k_tasks::engine::{ModelFiles, Namesake};
use mesh30k_types::agent_name::AgentName;
use parking_lot::Mutex;

use super::directory::{Directory, LISTED_MAX};
use crate::files::Catalog;

/// Maximum number of servers whose files are remembered.
const KNOWN_MAX: usize = 4_096;

/// Asks the hosts for their files.
pub(super) struct ServerFiles {
    directory: Arc<Directory>,
    catalog: Arc<Catalog>,
    /// The last answer for each server. It stands in while the host is slow or restarts.
    known: Mutex<BTreeMap<(AgentName, AgentId), Option<Hash>>>,
}

impl ServerFiles {
    pub(super) fn new(directory: Arc<Directory>, catalog: Arc<Catalog>) -> Self {
        Self {
            directory,
            catalog,
            known: Mutex::default(),
        }
    }

    async fn update(&self, name: AgentName, server: &Namesake) {
        let key = (name, server.agent);
        let is_known = self.known.lock().contains_key(&key);
        let Some(model) = self.directory.model_of(name, server, is_known).await else {
            return;
        };

        let mut known = self.known.lock();
        if known.len() >= KNOWN_MAX && !is_known {
            known.pop_first();
        }
        known.insert(key, model.file);
    }

    async fn ask(
        &self,
        name: AgentName,
        servers: &[Namesake],
    ) -> Result<BTreeMap<AgentId, ModelFile>, StateError> {
        let mut updates = Vec::new();
        for server in servers.iter().take(LISTED_MAX) {
            updates.push(self.update(name, server));
        }
        join_all(updates).await;

        // The hosts of a listed model switch to its new file at different times, and remain one
        // pool meanwhile.
        let catalog = self.catalog.current()?;
        let listed = catalog.models.get(&name).map(|model| model.blob.hash);

        let known = self.known.lock();
        let mut files = BTreeMap::new();
        for server in servers {
            let file = match known.get(&(name, server.agent)) {
                Some(Some(hash)) => ModelFile::Hashed(listed.unwrap_or(*hash)),
                Some(None) => ModelFile::None,
                None => continue,
            };
            files.insert(server.agent, file);
        }
        Ok(files)
    }
}

impl ModelFiles for ServerFiles {
    fn files<'a>(
        &'a self,
        name: AgentName,
        servers: &'a [Namesake],
    ) -> BoxFuture<'a, Result<BTreeMap<AgentId, ModelFile>, StateError>> {
        self.ask(name, servers).boxed()
    }
}
