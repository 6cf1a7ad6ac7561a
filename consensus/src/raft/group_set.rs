//! The set of Raft groups in a process.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures::future::join_all;
use openraft::type_config::AsyncRuntime;
use parking_lot::RwLock;

use crate::app::Application;
use crate::group::{GroupId, MemberId, StoreId};
use crate::raft::frame::{PeerCheck, Sender};
use crate::raft::{Electorate, Group, GroupConfig, GroupError, STEP_DOWN_MAX, serve};
use crate::storage::{KvStore, ScanLimit, StoreError, Table, WriteBatch};
use crate::transport::{RaftLane, Transport};

/// Number of records deleted per batch.
const DELETE_PAGE: ScanLimit = ScanLimit::entries(1_024);

/// The identity and resources shared by all groups of a process.
#[derive(Clone)]
pub struct GroupSetConfig {
    pub me: MemberId,
    pub store_id: StoreId,
    /// The shared database.
    pub store: Arc<dyn KvStore>,
    /// The transport to other members.
    pub transport: Arc<dyn Transport>,
    /// Validates the data directory ids of peers.
    pub check: PeerCheck,
}

/// The Raft groups of a process, indexed by id. Clones share the same set.
pub struct GroupSet<RT: AsyncRuntime> {
    config: Arc<GroupSetConfig>,
    groups: Arc<RwLock<BTreeMap<GroupId, Slot<RT>>>>,
    read_only: Arc<AtomicBool>,
}

/// The state of a group in the set. A group's id is reserved before startup begins, so that two
/// concurrent starts cannot share a log.
enum Slot<RT: AsyncRuntime> {
    Starting,
    Running(Group<RT>),
}

impl<RT: AsyncRuntime> Clone for GroupSet<RT> {
    fn clone(&self) -> Self {
        Self {
            config: Arc::clone(&self.config),
            groups: Arc::clone(&self.groups),
            read_only: Arc::clone(&self.read_only),
        }
    }
}

impl<RT: AsyncRuntime> GroupSet<RT> {
    /// Creates an empty set.
    pub fn new(config: GroupSetConfig) -> Self {
        Self {
            config: Arc::new(config),
            groups: Arc::default(),
            read_only: Arc::default(),
        }
    }

    /// Returns the preset configuration for a group on this node.
    pub fn preset(&self, id: GroupId) -> GroupConfig {
        let me = self.config.me;
        let store_id = self.config.store_id;
        match id.kind {
            crate::group::GroupKind::Global => {
                GroupConfig::global(id.epoch, id.generation, me, store_id)
            }
            crate::group::GroupKind::Sector => GroupConfig::sector(id, me, store_id),
        }
    }

    /// Starts a group. It accepts requests only from the voters of `electorate`.
    ///
    /// # Errors
    /// Returns [`GroupError::Running`] if the group is already running, or any error from
    /// [`Group::start`].
    pub async fn start(
        &self,
        config: GroupConfig,
        electorate: Electorate,
        app: Box<dyn Application>,
    ) -> Result<Group<RT>, GroupError> {
        let group = config.id;

        // Reserve the slot first, so that a concurrent start of the same group fails.
        let is_taken = self.write(|groups| {
            let is_taken = groups.contains_key(&group);
            groups.entry(group).or_insert(Slot::Starting);
            is_taken
        });
        if is_taken {
            return Err(GroupError::Running { group });
        }

        let shared = &self.config;
        let store = Arc::clone(&shared.store);
        let transport = Arc::clone(&shared.transport);
        let started = Group::start(
            config,
            store,
            transport,
            Arc::clone(&shared.check),
            electorate,
            app,
        )
        .await;

        self.write(|groups| match &started {
            Ok(running) => groups.insert(group, Slot::Running(running.clone())),
            Err(_) => groups.remove(&group),
        });
        if let Ok(running) = &started {
            running.set_read_only(self.read_only.load(Ordering::Relaxed));
        }
        started
    }

    /// Stops a group and removes it from the set. Its log is kept.
    pub async fn stop(&self, id: GroupId) -> Result<(), GroupError> {
        let group = self.get(id).ok_or(GroupError::Unknown { group: id })?;
        group.shutdown().await;
        self.write(|groups| groups.remove(&id));
        Ok(())
    }

    /// Stops the predecessors of a group and deletes their logs. These are the groups of the same
    /// kind and sector with an earlier epoch or generation. The caller must never start them again,
    /// because their votes are lost.
    ///
    /// # Errors
    /// Fails on a storage error. The next call deletes the rest.
    pub async fn delete_before(&self, successor: GroupId) -> Result<(), StoreError> {
        let first = GroupId {
            epoch: 0,
            generation: 0,
            ..successor
        };
        for id in self
            .ids()
            .into_iter()
            .filter(|id| (first..successor).contains(id))
        {
            // Ignore groups that another task has already stopped.
            self.stop(id).await.ok();
        }

        let store = &self.config.store;
        let from = first.key();
        let to = successor.key();
        if from >= to {
            return Ok(());
        }

        for table in [Table::RaftMeta, Table::RaftLog] {
            loop {
                let page = store.scan(table, &from, Some(to.as_slice()), DELETE_PAGE)?;
                if page.is_empty() {
                    break;
                }
                let mut batch = WriteBatch::new();
                for (key, _) in page {
                    batch.delete(table, key);
                }
                store.write(&batch)?;
            }
        }
        Ok(())
    }

    /// Concurrently transfers leadership of all groups that this node leads, waiting at most
    /// [`STEP_DOWN_MAX`]. Returns `true` if the node no longer leads any group.
    pub async fn step_down_all(&self) -> bool {
        let groups = self.ids().into_iter().filter_map(|id| self.get(id));
        let results =
            join_all(groups.map(|group| async move { group.step_down(STEP_DOWN_MAX).await })).await;
        results.into_iter().all(|has_stepped_down| has_stepped_down)
    }

    /// Applies [`Group::set_read_only`] to all groups, including those started later.
    pub fn set_read_only(&self, read_only: bool) {
        self.read_only.store(read_only, Ordering::Relaxed);
        for group in self.ids().into_iter().filter_map(|id| self.get(id)) {
            group.set_read_only(read_only);
        }
    }

    /// Transfers leadership where possible, then stops all groups.
    pub async fn stop_all(&self) {
        self.step_down_all().await;
        self.end_all().await;
    }

    /// Stops all groups without transferring leadership. To peers, this looks like a crash.
    pub async fn end_all(&self) {
        for id in self.ids() {
            // Ignore groups that another task has already stopped.
            self.stop(id).await.ok();
        }
    }

    /// Returns a group if it is running.
    pub fn get(&self, id: GroupId) -> Option<Group<RT>> {
        match self.groups.read().get(&id) {
            Some(Slot::Running(group)) => Some(group.clone()),
            Some(Slot::Starting) | None => None,
        }
    }

    /// Returns the ids of the running groups.
    pub fn ids(&self) -> Vec<GroupId> {
        let groups = self.groups.read();
        let running = groups
            .iter()
            .filter(|(_, slot)| matches!(slot, Slot::Running(_)));
        running.map(|(id, _)| *id).collect()
    }

    /// Handles a request from another member's [`Transport`]. `from` is the sender as authenticated
    /// by the transport, and must match the sender in the frame. Always returns a response; a
    /// refusal includes the reason.
    pub async fn handle(
        &self,
        from: MemberId,
        group: GroupId,
        lane: RaftLane,
        request: &[u8],
    ) -> Bytes {
        match self.get(group) {
            Some(running) => running.handle(from, lane, request).await,
            None => {
                let me = Sender {
                    member: self.config.me,
                    store_id: self.config.store_id,
                };
                serve::refuse(me, GroupError::Unknown { group }.to_string())
            }
        }
    }

    fn write<T>(&self, change: impl FnOnce(&mut BTreeMap<GroupId, Slot<RT>>) -> T) -> T {
        change(&mut self.groups.write())
    }
}
