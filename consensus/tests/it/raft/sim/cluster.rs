//! A simulated cluster whose disks survive member crashes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mesh30k_consensus::group::{GroupId, MemberId, StoreId};
use mesh30k_consensus::raft::{
    Durability, Group, GroupSet, GroupSetConfig, Retention, accept_any_peer,
};
use mesh30k_consensus::storage::{FlushMode, KvStore, MemDisk};
use mesh30k_raft_sim::SimRuntime;
use openraft::type_config::AsyncRuntime;
use parking_lot::Mutex;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::disk::{DiskLatency, flusher};
use super::net::Net;
use crate::raft::keys::electorate;
use crate::raft::recorder::{History, Keeps, Recorder};

pub const GROUP: GroupId = GroupId::global(0, 0);

/// The crash model and the durability mode.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Faults {
    /// A crash loses a random suffix of the unsynced writes. The group waits for fsync.
    PowerCut,
    /// A crash kills only the process. The group does not wait for fsync.
    Kill,
    /// A crash loses unsynced writes, and the group does not wait for fsync. This combination loses
    /// acknowledged entries, and the invariant checks must detect that.
    PowerCutUnsynced,
}

/// A running process: its group set, the group under test and the applied entries.
type Running = (
    GroupSet<SimRuntime>,
    Group<SimRuntime>,
    Arc<Mutex<Vec<Vec<u8>>>>,
);

struct Member {
    disk: MemDisk,
    incarnation: u64,
    running: Option<Running>,
}

pub struct Cluster {
    pub net: Net,
    pub disk_latency: Arc<Mutex<DiskLatency>>,
    pub faults: Faults,
    keeps: Keeps,
    pub all: BTreeSet<MemberId>,
    members: BTreeMap<MemberId, Member>,
    pub history: Arc<Mutex<History>>,
    /// Maps each term to its leader.
    pub leaders: BTreeMap<u64, MemberId>,
    pub rng: ChaCha8Rng,
}

impl Cluster {
    pub async fn start(seed: u64, members: u64, faults: Faults, keeps: Keeps) -> Self {
        let all: BTreeSet<MemberId> = (1..=members).collect();
        let disk = || Member {
            disk: MemDisk::new(FlushMode::Manual),
            incarnation: 0,
            running: None,
        };
        let mut cluster = Self {
            net: Net::new(seed ^ 0xb05),
            disk_latency: Arc::default(),
            faults,
            keeps,
            members: all.iter().map(|member| (*member, disk())).collect(),
            all,
            history: Arc::default(),
            leaders: BTreeMap::new(),
            rng: ChaCha8Rng::seed_from_u64(seed),
        };
        for member in cluster.all.clone() {
            cluster.restart(member).await;
        }
        cluster
    }

    pub async fn restart(&mut self, me: MemberId) {
        let seed = self.rng.random();
        let member = self.members.get_mut(&me).unwrap();
        if member.running.is_some() {
            return;
        }
        member.incarnation += 1;
        let store: Arc<dyn KvStore> = Arc::new(member.disk.open());
        SimRuntime::spawn(flusher(
            member.disk.clone(),
            Arc::clone(&store),
            Arc::clone(&self.disk_latency),
            seed,
        ));
        let app = Recorder::open(Arc::clone(&store), self.keeps, Arc::clone(&self.history));
        let applied = Arc::clone(&app.applied);
        let transport = self.net.port(me);
        let check = accept_any_peer();
        let set = GroupSet::new(GroupSetConfig {
            me,
            store_id: StoreId([me as u8; 8]),
            store,
            transport,
            check,
        });
        let mut config = set.preset(GROUP);
        config.durability = match self.faults {
            Faults::PowerCut => Durability::Synced,
            Faults::Kill | Faults::PowerCutUnsynced => Durability::Unsynced,
        };
        // Use a short retention, so that restarted members need snapshots.
        config.retention = Retention {
            snapshot_every: 20,
            keep: 4,
            purge_batch: 4,
        };
        let group = set
            .start(config, electorate(me, self.all.clone()), Box::new(app))
            .await
            .unwrap();
        group.initialize(&self.all).await.unwrap();
        self.net.connect(me, member.incarnation, set.clone());
        member.running = Some((set, group, applied));
    }

    /// Crashes a member. Returns the number of lost batches, or `None` if it was already down.
    pub async fn crash(&mut self, me: MemberId) -> Option<usize> {
        let member = self.members.get_mut(&me).unwrap();
        let (set, ..) = member.running.take()?;
        self.net.disconnect(me);
        let keep = match self.faults {
            Faults::PowerCut | Faults::PowerCutUnsynced => {
                self.rng.random_range(0..=member.disk.unsynced_bytes())
            }
            Faults::Kill => usize::MAX,
        };
        let report = member.disk.crash(keep);
        set.end_all().await;
        Some(report.lost_batches)
    }

    /// Stops a member gracefully, with leadership transfer.
    pub async fn stop(&mut self, me: MemberId) {
        let Some((set, ..)) = self.members.get_mut(&me).unwrap().running.take() else {
            return;
        };
        set.stop_all().await;
        self.net.disconnect(me);
    }

    /// Makes all writes to a member's disk fail.
    pub fn fill_disk(&self, member: MemberId) {
        self.members[&member].disk.fill(true);
    }

    pub fn group(&self, member: MemberId) -> Option<Group<SimRuntime>> {
        self.members[&member]
            .running
            .as_ref()
            .map(|(_, group, _)| group.clone())
    }

    pub fn applied(&self, member: MemberId) -> Vec<Vec<u8>> {
        self.members[&member]
            .running
            .as_ref()
            .map(|(.., applied)| applied.lock().clone())
            .unwrap()
    }

    /// Asserts that no term has ever had more than one leader, and that these honest members never
    /// suspend each other.
    pub fn check_leaders(&mut self) {
        for member in &self.all {
            let Some((_, group, _)) = &self.members[member].running else {
                continue;
            };
            assert_eq!(group.offences(), [], "member {member}");
            let now = group.leadership();
            if now.is_leader {
                let first = self.leaders.entry(now.term).or_insert(*member);
                assert_eq!(first, member, "two leaders in term {}", now.term);
            }
        }
    }
}
