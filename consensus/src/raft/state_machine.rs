//! Adapter from an application to openraft's state machine traits.
//!
//! A snapshot contains the application's durable state (for the ledger, the last final block), so
//! it may lag behind the applied position. openraft allows this (`snapshot <= applied`, see
//! `RaftState::io_state`). It purges only up to `snapshot.last_log_id`
//! (`LogHandler::calc_purge_upto`), and a member that installs the snapshot receives the later
//! entries. All entries needed for replay after a restart are therefore still in the log.

use std::io;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::type_config::{AsyncRuntime, TypeConfigExt};
use openraft::{OptionalSend, RaftSnapshotBuilder};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::app::{Application, CapacityCheck, LogPosition, RestoreRefused};
use crate::group::GroupId;
use crate::raft::format::{Entry, Payload, SnapshotMeta, StoredMembership};
use crate::raft::meta::MetaTable;
use crate::raft::type_config::{self, LogId, RaftConfig, Snapshot, log_id, position};
use crate::raft::{LogError, Opaque};
use crate::storage::{KvStore, Table, WriteBatch};
use crate::transport::MAX_SNAPSHOT_BYTES;

/// Interval at which the application's capacity check is polled during backpressure.
const CAPACITY_POLL: Duration = Duration::from_millis(5);
/// A snapshot is split into database values of this size, in bytes.
const PIECE_BYTES: usize = 1 << 20;

const MEMBERSHIPS: &[u8] = b"m";
const SNAPSHOT: &[u8] = b"s";
const PIECE: u8 = b'p';
const MEMBERSHIPS_NAME: &str = "membership";
const SNAPSHOT_NAME: &str = "snapshot head";

/// Drives an [`Application`] and builds its snapshots. Clones share the application.
pub struct StateMachine<RT> {
    core: Arc<Mutex<Core>>,
    capacity_check: Option<CapacityCheck>,
    runtime: PhantomData<fn() -> RT>,
}

struct Core {
    group: GroupId,
    kv: Arc<dyn KvStore>,
    meta: MetaTable,
    app: Box<dyn Application>,
    /// Position of the last applied entry. At startup, this is the application's durable position.
    applied: Option<LogPosition>,
    /// Applied membership configurations, oldest first. The list starts with the one in effect at
    /// the last snapshot.
    memberships: Vec<StoredMembership>,
}

/// Stored metadata of the current snapshot.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct SnapshotHead {
    meta: SnapshotMeta,
    bytes: u64,
    hash: [u8; blake3::OUT_LEN],
}

impl<RT> Clone for StateMachine<RT> {
    fn clone(&self) -> Self {
        Self {
            core: Arc::clone(&self.core),
            capacity_check: self.capacity_check.clone(),
            runtime: PhantomData,
        }
    }
}

impl<RT> StateMachine<RT> {
    /// Wraps an application and loads the stored memberships of its group.
    pub fn open(
        kv: Arc<dyn KvStore>,
        group: GroupId,
        app: Box<dyn Application>,
    ) -> Result<Self, LogError> {
        let meta = MetaTable::new(Arc::clone(&kv), group);
        let memberships = meta
            .read(MEMBERSHIPS, MEMBERSHIPS_NAME)?
            .unwrap_or_default();
        let capacity_check = app.capacity_check();
        let core = Core {
            group,
            kv,
            meta,
            applied: app.durable_position(),
            app,
            memberships,
        };
        core.current()?;
        Ok(Self {
            core: Arc::new(Mutex::new(core)),
            capacity_check,
            runtime: PhantomData,
        })
    }

    /// Returns whether the application has a backpressure check.
    pub(crate) const fn may_wait(&self) -> bool {
        self.capacity_check.is_some()
    }

    /// Checks whether the application would accept a snapshot.
    pub(crate) fn admits(&self, position: LogPosition, bytes: &[u8]) -> Result<(), RestoreRefused> {
        self.core.lock().app.admits(position, bytes)
    }
}

impl Core {
    fn apply(&mut self, entry: Entry) -> io::Result<Opaque> {
        let at = entry.log_id;
        let response = match entry.payload {
            Payload::Normal(entry) => Opaque(self.app.apply(at, &entry.0).into()),
            Payload::Blank => {
                self.app.skip(at);
                Opaque::default()
            }
            Payload::Membership(membership) => {
                self.memberships.retain(|known| known.log_id < Some(at));
                self.memberships.push(StoredMembership {
                    log_id: Some(at),
                    membership,
                });
                let mut batch = WriteBatch::new();
                self.meta
                    .put(&mut batch, MEMBERSHIPS, MEMBERSHIPS_NAME, &self.memberships)?;
                self.kv.write(&batch)?;
                self.app.skip(at);
                Opaque::default()
            }
        };
        self.applied = Some(at);
        Ok(response)
    }

    /// Returns the membership in effect at a position.
    fn membership_at(&self, at: Option<LogPosition>) -> StoredMembership {
        let in_force = |known: &&StoredMembership| known.log_id <= at;
        self.memberships
            .iter()
            .rev()
            .find(in_force)
            .cloned()
            .unwrap_or_default()
    }

    fn build(&mut self) -> io::Result<Snapshot> {
        let taken = self.app.snapshot()?;
        let Some(at) = taken.position else {
            return Ok(Snapshot {
                meta: SnapshotMeta::default().into(),
                snapshot: Bytes::new(),
            });
        };
        if let Some(current) = self.current()?
            && current.meta.last_log_id.map(position) >= Some(at)
        {
            return Ok(current);
        }
        let meta = SnapshotMeta {
            last_log_id: Some(at),
            last_membership: self.membership_at(Some(at)),
            reserved: 0,
        };
        self.store(meta.clone(), &taken.bytes, at)?;
        Ok(Snapshot {
            meta: meta.into(),
            snapshot: taken.bytes.into(),
        })
    }

    fn install(&mut self, meta: SnapshotMeta, bytes: &[u8]) -> io::Result<()> {
        let Some(at) = meta.last_log_id else {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "the snapshot has no log position",
            ));
        };
        self.app.admits(at, bytes).map_err(io::Error::other)?;

        // Store the snapshot before the application restores it. If the process crashes between the
        // two steps, startup finds the newer snapshot and installs it again. In the opposite order,
        // such a crash would lose the snapshot's membership.
        self.memberships = vec![meta.last_membership.clone()];
        self.store(meta, bytes, at)?;

        self.app.restore(at, bytes).map_err(io::Error::other)?;
        self.applied = Some(at);
        Ok(())
    }

    /// Replaces the stored snapshot and drops the memberships that it supersedes.
    fn store(&mut self, meta: SnapshotMeta, snapshot: &[u8], at: LogPosition) -> io::Result<()> {
        let group = self.group;
        let bytes = snapshot.len();
        let limit = MAX_SNAPSHOT_BYTES;
        if bytes > limit {
            return Err(LogError::SnapshotTooLarge {
                group,
                position: at,
                bytes,
                limit,
            }
            .into());
        }

        let old = self.meta.read::<SnapshotHead>(SNAPSHOT, SNAPSHOT_NAME)?;
        let old_pieces = old.map_or(0, |old| pieces(usize::try_from(old.bytes).unwrap_or(0)));
        let hash = *blake3::hash(snapshot).as_bytes();
        let head = SnapshotHead {
            meta,
            bytes: bytes as u64,
            hash,
        };

        let in_force = self.membership_at(Some(at));
        let mut memberships = vec![in_force];
        let newer = |known: &&StoredMembership| known.log_id > Some(at);
        memberships.extend(self.memberships.iter().filter(newer).cloned());

        let mut batch = WriteBatch::new();
        self.meta.put(&mut batch, SNAPSHOT, SNAPSHOT_NAME, &head)?;
        self.meta
            .put(&mut batch, MEMBERSHIPS, MEMBERSHIPS_NAME, &memberships)?;
        for (number, piece) in snapshot.chunks(PIECE_BYTES).enumerate() {
            batch.put(Table::RaftMeta, self.meta.key(&piece_tag(number)), piece);
        }
        for number in pieces(bytes)..old_pieces {
            batch.delete(Table::RaftMeta, self.meta.key(&piece_tag(number)));
        }
        self.kv.write(&batch)?;
        self.memberships = memberships;
        Ok(())
    }

    fn current(&self) -> Result<Option<Snapshot>, LogError> {
        let Some(head) = self.meta.read::<SnapshotHead>(SNAPSHOT, SNAPSHOT_NAME)? else {
            return Ok(None);
        };

        let mut bytes = Vec::new();
        for number in 0..pieces(usize::try_from(head.bytes).unwrap_or(0)) {
            if let Some(piece) = self
                .kv
                .get(Table::RaftMeta, &self.meta.key(&piece_tag(number)))?
            {
                bytes.extend_from_slice(&piece);
            }
        }

        if blake3::hash(&bytes) != head.hash {
            return Err(self.meta.damaged(
                "snapshot",
                "its contents do not match the stored hash".to_owned(),
            ));
        }
        Ok(Some(Snapshot {
            meta: head.meta.into(),
            snapshot: bytes.into(),
        }))
    }
}

const fn pieces(bytes: usize) -> usize {
    bytes.div_ceil(PIECE_BYTES)
}

fn piece_tag(number: usize) -> Vec<u8> {
    let number = u32::try_from(number).unwrap_or(u32::MAX);
    [&[PIECE], &number.to_be_bytes()[..]].concat()
}

impl<RT: AsyncRuntime> RaftStateMachine<RaftConfig<RT>> for StateMachine<RT> {
    type SnapshotData = Bytes;
    type SnapshotBuilder = Self;

    async fn applied_state(
        &mut self,
    ) -> Result<(Option<LogId>, type_config::StoredMembership), io::Error> {
        let core = self.core.lock();
        Ok((
            core.applied.map(log_id),
            core.membership_at(core.applied).into(),
        ))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm:
            Stream<Item = Result<EntryResponder<RaftConfig<RT>>, io::Error>> + Unpin + OptionalSend,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            while self
                .capacity_check
                .as_ref()
                .is_some_and(|has_room| !has_room())
            {
                RaftConfig::<RT>::sleep(CAPACITY_POLL).await;
            }
            let response = self.core.lock().apply(entry.into())?;
            if let Some(responder) = responder {
                responder.send(response);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self::SnapshotBuilder {
        self.clone()
    }

    async fn install_snapshot(
        &mut self,
        meta: &type_config::SnapshotMeta,
        snapshot: Bytes,
    ) -> Result<(), io::Error> {
        self.core.lock().install(meta.into(), &snapshot)
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, io::Error> {
        Ok(self.core.lock().current()?)
    }
}

impl<RT: AsyncRuntime> RaftSnapshotBuilder<RaftConfig<RT>> for StateMachine<RT> {
    type SnapshotData = Bytes;

    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        self.core.lock().build()
    }
}
