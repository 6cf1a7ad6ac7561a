//! Tests backpressure at startup. A group must start even if its application cannot accept entries
//! until the group is running.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mesh30k_consensus::app::{
    AppSnapshot, Application, CapacityCheck, LogPosition, RestoreRefused,
};
use mesh30k_consensus::group::{GroupId, StoreId};
use mesh30k_consensus::raft::{Group, GroupSet, GroupSetConfig, accept_any_peer};
use mesh30k_consensus::storage::{FlushMode, KvStore, MemDisk};
use mesh30k_raft_sim::SimRuntime;
use openraft::type_config::AsyncRuntime;
use parking_lot::Mutex;

use crate::raft::keys::electorate;
use crate::raft::recorder::{History, Keeps, Recorder};
use crate::raft::sim::net::Net;

const GROUP: GroupId = GroupId::global(0, 0);
const START_MAX: Duration = Duration::from_secs(60);
const ENTRIES: usize = 8;

/// A recorder that accepts entries only while the test allows it.
struct Narrow {
    recorder: Recorder,
    has_room: Arc<AtomicBool>,
}

impl Application for Narrow {
    fn capacity_check(&self) -> Option<CapacityCheck> {
        let has_room = Arc::clone(&self.has_room);
        Some(Arc::new(move || has_room.load(Ordering::Relaxed)))
    }

    fn apply(&mut self, position: LogPosition, entry: &[u8]) -> Vec<u8> {
        assert!(
            self.has_room.load(Ordering::Relaxed),
            "an entry came without room for it"
        );
        self.recorder.apply(position, entry)
    }

    fn skip(&mut self, position: LogPosition) {
        self.recorder.skip(position);
    }

    fn durable_position(&self) -> Option<LogPosition> {
        self.recorder.durable_position()
    }

    fn snapshot(&mut self) -> io::Result<AppSnapshot> {
        self.recorder.snapshot()
    }

    fn restore(&mut self, position: LogPosition, bytes: &[u8]) -> Result<(), RestoreRefused> {
        self.recorder.restore(position, bytes)
    }
}

struct Run {
    set: GroupSet<SimRuntime>,
    group: Group<SimRuntime>,
    applied: Arc<Mutex<Vec<Vec<u8>>>>,
    has_room: Arc<AtomicBool>,
}

/// Starts a member that never persists its state, so that a restart replays the whole log.
async fn start(disk: &MemDisk, has_room: bool) -> Run {
    let store: Arc<dyn KvStore> = Arc::new(disk.open());
    let history = Arc::new(Mutex::new(History::default()));
    let recorder = Recorder::open(
        Arc::clone(&store),
        Keeps::State { lag: usize::MAX },
        history,
    );
    let applied = Arc::clone(&recorder.applied);
    let has_room = Arc::new(AtomicBool::new(has_room));
    let app = Narrow {
        recorder,
        has_room: Arc::clone(&has_room),
    };
    let transport = Net::new(1).port(1);
    let check = accept_any_peer();
    let set = GroupSet::new(GroupSetConfig {
        me: 1,
        store_id: StoreId([1; 8]),
        store,
        transport,
        check,
    });
    let started = set.start(set.preset(GROUP), electorate(1, [1]), Box::new(app));
    let group = SimRuntime::timeout(START_MAX, started).await;
    let group = group
        .unwrap_or_else(|_| panic!("the group waits for room before it runs"))
        .unwrap();
    Run {
        set,
        group,
        applied,
        has_room,
    }
}

#[test]
fn starts_under_backpressure_and_replays_later() {
    SimRuntime::with_seed(1).block_on(async {
        let disk = MemDisk::new(FlushMode::Immediate);
        let first = start(&disk, true).await;
        first.group.initialize(&[1].into()).await.unwrap();
        while !first.group.is_ready_leader() {
            SimRuntime::sleep(Duration::from_millis(10)).await;
        }
        for n in 0..ENTRIES {
            first
                .group
                .propose(vec![u8::try_from(n).unwrap(); 4])
                .await
                .unwrap();
        }
        let applied = first.applied.lock().clone();
        assert_eq!(applied.len(), ENTRIES);
        first.set.stop_all().await;

        let second = start(&disk, false).await;
        SimRuntime::sleep(Duration::from_secs(5)).await;
        assert!(
            second.group.is_leader() && second.applied.lock().is_empty(),
            "it leads, and waits"
        );
        second.has_room.store(true, Ordering::Relaxed);
        while !second.group.is_ready_leader() {
            SimRuntime::sleep(Duration::from_millis(10)).await;
        }
        assert_eq!(*second.applied.lock(), applied);
    });
}
