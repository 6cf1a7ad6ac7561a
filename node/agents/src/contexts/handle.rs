//! The contexts of this node's agents, in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use mesh30k_agents_core::AllowList;
use mesh30k_agents_core::contexts::{Cause, Doubts, Registers, Switch, Version};
use mesh30k_api::agents::{ContextStatus, Declaration};
use mesh30k_arrival_core::event::{EventId, Miss, MissReason, SignedEvent};
use mesh30k_ledger::types::{AgentId, TimeMs};
use mesh30k_runtime::clock::{monotonic, wall_ms, wall_us};
use mesh30k_runtime::private_file::{self, FileError};
use mesh30k_runtime::supervise::spawn_blocking;
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::time::MeshTimeUs;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use super::error::ContextError;
use super::peers::Peers;
use super::store::{Store, Unpacked};

const FILE: &str = "contexts.json";
const DIR: &str = "contexts";
/// A fetch gives up this long before T, so that the report names it as the cause.
const FETCH_MARGIN: Duration = Duration::from_millis(300);
/// An agent that cannot fetch a missed context for this long works with its old one, and keeps
/// trying.
const FAILING_MAX_MS: u64 = 300_000;

/// A handle to the contexts of this node's agents. Clones share the same state.
#[derive(Clone)]
pub struct Contexts(pub(super) Arc<Shared>);

pub(super) struct Shared {
    file: PathBuf,
    store: Store,
    state: Mutex<State>,
    /// The reference is weak because this value must not keep the mesh alive.
    pub(super) peers: OnceLock<Weak<Peers>>,
    pub(super) save_wanted: Notify,
    /// Wakes the programs that wait for a job.
    pub(super) changes: watch::Sender<()>,
}

#[derive(Default)]
pub(super) struct State {
    pub(super) agents: BTreeMap<AgentId, (AgentName, AllowList)>,
    pub(super) registers: Registers<SignedEvent>,
    /// Counts the changes of `registers`.
    revision: u64,
    saved_revision: u64,
    /// The directory of each entry of `registers`.
    directories: BTreeMap<AgentName, Arc<Unpacked>>,
    pub(super) doubts: Doubts,
    pub(super) missed: BTreeMap<AgentName, Missed>,
    /// The names for which a peer had another context in the last round.
    pub(super) differing: BTreeSet<AgentName>,
}

/// A switch that an agent has yet to catch up with.
pub(super) struct Missed {
    pub(super) switch: Arc<Switch<SignedEvent>>,
    /// Time of the first failed fetch, on the monotonic clock.
    pub(super) failing_since: Option<TimeMs>,
    pub(super) failure: Option<String>,
}

/// A context that is verified and on disk. If no agent switches to it, it is deleted after the last
/// clone is dropped.
#[derive(Clone, Debug)]
pub struct PreparedContext {
    switch: Arc<Switch<SignedEvent>>,
    directory: Arc<Unpacked>,
}

impl PreparedContext {
    /// Returns the absolute path of the directory.
    pub fn path(&self) -> &Path {
        &self.directory.path
    }
}

impl Contexts {
    /// Loads the contexts that the agents had when the node last ran. Blocks.
    pub(crate) fn open(folder: &Path) -> Result<Self, FileError> {
        let file = folder.join(FILE);
        let root = folder.join(DIR);
        let store = Store::open(&root).map_err(|error| FileError::unreadable(&root, error))?;
        let mut state = State {
            registers: private_file::load(&file)?,
            ..State::default()
        };

        let mut lost = Vec::new();
        for (name, version) in Vec::from_iter(state.registers.iter()) {
            state.doubts.on_use();
            if let Some(directory) = store.get(version.tree) {
                state.directories.insert(name, directory);
            } else {
                tracing::warn!(%name, context = %version.tree, "the files of an agent's context are missing");
                lost.push(version.tree);

                // This may be the only host that knows the switch, so remember to fetch its files
                // again.
                if let Some(switch) = state
                    .registers
                    .switches()
                    .iter()
                    .find(|it| it.version == version)
                {
                    let switch = Arc::new(switch.clone());
                    state.missed.insert(
                        name,
                        Missed {
                            switch,
                            failing_since: None,
                            failure: None,
                        },
                    );
                }
            }
        }

        for tree in lost {
            state.registers.on_lost(tree);
        }

        Ok(Self(Arc::new(Shared {
            file,
            store,
            state: Mutex::new(state),
            peers: OnceLock::new(),
            save_wanted: Notify::new(),
            changes: watch::Sender::new(()),
        })))
    }

    /// Fetches, verifies and unpacks the context of an event that the caller has verified.
    ///
    /// # Errors
    /// Returns [`MissReason::ContextUnavailable`] with the cause, shortly before T at the latest.
    pub async fn prepare(&self, signed: &SignedEvent) -> Result<PreparedContext, Miss> {
        let version = Version::of(&signed.event).ok_or(ContextError::NoContext)?;
        let peers = self
            .0
            .peers
            .get()
            .and_then(Weak::upgrade)
            .ok_or(ContextError::NotRunning)?;

        let ahead_ms = version.at.since_us(peers.mesh.now()).max(0).unsigned_abs() / 1_000;
        for name in &signed.event.names {
            self.state().doubts.raise(
                Cause::Announced(*name, version),
                monotonic().plus_ms(ahead_ms),
            );
        }

        let switch = Arc::new(Switch {
            version,
            certificate: signed.clone(),
        });
        let allowed = Duration::from_millis(ahead_ms).saturating_sub(FETCH_MARGIN);
        let obtained = timeout(allowed, self.obtain(&peers, switch)).await;
        Ok(obtained.map_err(|_| ContextError::TooSlow)??)
    }

    /// Gives the context to all later jobs of an agent, without I/O. Returns a revision for
    /// [`Self::is_saved`].
    ///
    /// # Errors
    /// Fails if the agent was detached, or has made a switch with a later T.
    pub fn switch(&self, agent: AgentId, prepared: &PreparedContext) -> Result<u64, Miss> {
        let PreparedContext { switch, directory } = prepared;
        let mut state = self.state();
        let name = state
            .name_of(agent)
            .filter(|name| switch.certificate.event.names.contains(name));
        let name =
            name.ok_or_else(|| Miss::new(MissReason::NoProgram, "the agent was detached"))?;

        state
            .registers
            .apply(name, switch)
            .map_err(|error| Miss::new(MissReason::Failed, error.to_string()))?;
        state.directories.insert(name, Arc::clone(directory));
        state.differing.remove(&name);
        state.on_decided(name, switch.version);
        Ok(self.on_changed(state))
    }

    /// Returns whether the change with this revision survives a crash.
    pub fn is_saved(&self, revision: u64) -> bool {
        revision <= self.state().saved_revision
    }

    /// Records that the sender, which may be this node, has cancelled a switch. No agent catches up
    /// with it.
    pub(crate) fn cancel(&self, event: EventId) {
        let mut state = self.state();
        state
            .missed
            .retain(|_, missed| missed.switch.certificate.event.id != event);
        if state.registers.cancel(event) {
            self.on_changed(state);
        }
    }

    /// Records that an agent's handler refused a context, so that the agent does not catch up with
    /// it. Returns a revision for [`Self::is_saved`], unless the agent was detached.
    pub fn decline(&self, agent: AgentId, prepared: &PreparedContext) -> Option<u64> {
        let version = prepared.switch.version;
        let mut state = self.state();
        let name = state.name_of(agent)?;
        state.registers.decline(name, version);
        state.on_decided(name, version);
        Some(self.on_changed(state))
    }

    /// Corrects the switches that are in the future by both mesh time and this node's clock.
    pub(super) fn redate(&self, mesh_now: MeshTimeUs) {
        let mut state = self.state();
        if state.registers.redate(mesh_now.max(MeshTimeUs(wall_us()))) {
            self.on_changed(state);
        }
    }

    /// Removes the context of a detached agent. Returns `false` if it had none.
    pub(crate) fn forget(&self, name: AgentName) -> bool {
        let mut state = self.state();
        state.registers.forget(name);
        let had_context = state.directories.remove(&name).is_some();
        self.on_changed(state);
        had_context
    }

    /// Replaces the set of attached agents.
    pub(crate) fn set_agents<'a>(
        &self,
        declared: impl Iterator<Item = (AgentId, &'a Declaration)>,
    ) {
        let agents: BTreeMap<_, _> = declared
            .map(|(agent, it)| (agent, (it.name, it.allow.clone())))
            .collect();
        let mut state = self.state();
        state
            .missed
            .retain(|missed, _| agents.values().any(|(name, _)| name == missed));
        state.agents = agents;
    }

    /// Returns the directory for an agent's next job.
    pub(crate) fn current(&self, name: AgentName) -> Option<Arc<Unpacked>> {
        self.state().directories.get(&name).cloned()
    }

    /// Returns whether an agent takes no work, because it has missed a switch.
    pub fn is_catching_up(&self, agent: AgentId) -> bool {
        let state = self.state();
        state
            .name_of(agent)
            .is_some_and(|name| state.is_catching_up(name))
    }

    /// Returns whether an agent's queued jobs must wait, because its context is or may be out of
    /// date.
    pub(crate) fn delays_jobs(&self, name: AgentName) -> bool {
        let mut state = self.state();
        state.doubts.tick(monotonic(), TimeMs(wall_ms()));
        state.doubts.delays(name, monotonic()) || state.is_catching_up(name)
    }

    pub(crate) fn status(&self, name: AgentName) -> ContextStatus {
        let state = self.state();
        let missed = state.missed.get(&name);
        ContextStatus {
            current: state.registers.current(name).map(|version| version.tree),
            differs: state.differing.contains(&name),
            missed: missed.map(|missed| missed.switch.version.tree),
            failure: missed.and_then(|missed| missed.failure.clone()),
        }
    }

    /// Returns the channel that signals when a delayed job may start.
    pub(crate) fn changes(&self) -> watch::Sender<()> {
        self.0.changes.clone()
    }

    /// Like [`Self::prepare`], without a time limit. The next call resumes an interrupted download.
    pub(super) async fn obtain(
        &self,
        peers: &Peers,
        switch: Arc<Switch<SignedEvent>>,
    ) -> Result<PreparedContext, ContextError> {
        let hash = switch.version.tree;
        if let Some(directory) = self.0.store.get(hash) {
            return Ok(PreparedContext { switch, directory });
        }

        let (tree, leases) = Box::pin(peers.fetch(&switch.certificate)).await?;
        let shared = Arc::clone(&self.0);
        let reserve_bytes = peers.ledger.disk().limits().resume_bytes;
        let unpacking = spawn_blocking("context-unpack", move || {
            let sources = leases
                .iter()
                .map(|lease| (lease.blob(), lease.path()))
                .collect();
            shared.store.unpack(hash, &tree, &sources, reserve_bytes)
        });

        Ok(PreparedContext {
            switch,
            directory: unpacking.await??,
        })
    }

    /// Saves the registers if they have changed, then deletes unused context directories. This
    /// order ensures that the saved file never refers to a deleted directory. Calls must not
    /// overlap.
    pub(super) async fn save_and_collect(
        &self,
        on_saved: impl FnOnce() + Send,
    ) -> Result<(), ContextError> {
        let (unsaved, unused) = {
            let state = self.state();
            let unsaved = (state.saved_revision < state.revision)
                .then(|| (state.revision, state.registers.clone()));
            (unsaved, self.0.store.unused())
        };

        if let Some((revision, registers)) = unsaved {
            let file = self.0.file.clone();
            spawn_blocking("context-save", move || {
                private_file::save(&file, &registers)
            })
            .await??;
            self.state().saved_revision = revision;
            on_saved();
        }

        for hash in unused {
            let shared = Arc::clone(&self.0);
            spawn_blocking("context-delete", move || shared.store.delete(hash)).await??;
        }
        Ok(())
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock()
    }

    fn on_changed(&self, mut state: MutexGuard<'_, State>) -> u64 {
        let revision = state.revision.saturating_add(1);
        state.revision = revision;
        drop(state);
        self.0.save_wanted.notify_one();
        self.0.changes.send_replace(());
        revision
    }
}

impl State {
    fn name_of(&self, agent: AgentId) -> Option<AgentName> {
        self.agents.get(&agent).map(|(name, _)| *name)
    }

    /// Returns the latest switch that an agent has made, refused or is catching up with.
    pub(super) fn latest_version(&self, name: AgentName) -> Option<Version> {
        self.registers
            .decided(name)
            .max(self.missed.get(&name).map(|missed| missed.switch.version))
    }

    fn is_catching_up(&self, name: AgentName) -> bool {
        let is_recent = |since| monotonic().since_ms(since) < FAILING_MAX_MS;
        self.missed
            .get(&name)
            .is_some_and(|missed| missed.failing_since.is_none_or(is_recent))
    }

    fn on_decided(&mut self, name: AgentName, version: Version) {
        self.doubts.settle(Cause::Announced(name, version));
        if self
            .missed
            .get(&name)
            .is_some_and(|missed| missed.switch.version <= version)
        {
            self.missed.remove(&name);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn change_counts_as_saved_only_once_it_survives_a_restart() {
        let home = tempfile::tempdir().unwrap();
        let contexts = Contexts::open(home.path()).unwrap();
        let event = EventId([1; 16]);
        contexts.cancel(event);
        let revision = contexts.state().revision;
        let obstacle = home.path().join(FILE);
        std::fs::create_dir(&obstacle).unwrap();
        assert!(contexts.save_and_collect(|| {}).await.is_err());
        assert!(!contexts.is_saved(revision));

        std::fs::remove_dir(&obstacle).unwrap();
        contexts.save_and_collect(|| {}).await.unwrap();
        assert!(contexts.is_saved(revision));
        assert!(
            Contexts::open(home.path())
                .unwrap()
                .state()
                .registers
                .is_cancelled(event)
        );
    }
}
