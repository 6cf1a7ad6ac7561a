//! Tests of metadata corruption. After any bit flip, the group must refuse to start with a clear
//! error and must not panic.

use std::sync::Arc;
use std::time::Duration;

use mesh30k_consensus::group::{GroupId, StoreId};
use mesh30k_consensus::raft::{
    Group, GroupError, GroupSet, GroupSetConfig, LogError, Retention, accept_any_peer,
};
use mesh30k_consensus::storage::{FlushMode, KvStore, MemDisk, ScanLimit, Table};
use mesh30k_raft_sim::SimRuntime;
use openraft::type_config::AsyncRuntime;
use parking_lot::Mutex;

use crate::raft::keys::electorate;
use crate::raft::recorder::{History, Keeps, Recorder};
use crate::raft::sim::net::Net;

const GROUP: GroupId = GroupId::global(0, 0);

async fn start(disk: &MemDisk) -> Result<(GroupSet<SimRuntime>, Group<SimRuntime>), GroupError> {
    let store: Arc<dyn KvStore> = Arc::new(disk.open());
    let app = Recorder::open(
        Arc::clone(&store),
        Keeps::State { lag: 0 },
        Arc::new(Mutex::new(History::default())),
    );
    let transport = Net::new(1).port(1);
    let check = accept_any_peer();
    let set = GroupSet::new(GroupSetConfig {
        me: 1,
        store_id: StoreId([1; 8]),
        store,
        transport,
        check,
    });
    let mut config = set.preset(GROUP);
    config.retention = Retention {
        snapshot_every: 4,
        keep: 2,
        purge_batch: 1,
    };
    let group = set.start(config, electorate(1, [1]), Box::new(app)).await?;
    Ok((set, group))
}

/// Runs the group long enough to write every kind of record: head, vote, committed position,
/// memberships, snapshot head and snapshot pieces.
async fn live(disk: &MemDisk) {
    let (set, group) = start(disk).await.unwrap();
    group.initialize(&[1].into()).await.unwrap();
    while !group.is_ready_leader() {
        SimRuntime::sleep(Duration::from_millis(10)).await;
    }
    for n in 0..20_u8 {
        group.propose(vec![n; 4]).await.unwrap();
    }
    group.snapshot_now().await.unwrap();
    SimRuntime::sleep(Duration::from_secs(1)).await;
    set.stop_all().await;
}

#[test]
fn any_metadata_bit_flip_prevents_start() {
    SimRuntime::with_seed(1).block_on(async {
        let disk = MemDisk::new(FlushMode::Immediate);
        live(&disk).await;
        let records = disk
            .open()
            .scan(Table::RaftMeta, &[], None, ScanLimit::entries(usize::MAX))
            .unwrap();
        let tags: Vec<u8> = records
            .iter()
            .map(|(key, _)| key[GroupId::KEY_BYTES])
            .collect();
        assert_eq!(tags, [b'c', b'h', b'm', b'p', b's', b'v']);
        for (key, record) in &records {
            for bit in 0..record.len() * 8 {
                assert!(disk.flip_bit(Table::RaftMeta, key, bit));
                let refused = start(&disk).await.map(|_| ()).unwrap_err();
                let GroupError::Log { source, .. } = &refused else {
                    panic!("bit {bit} of {key:?}: {refused:?}")
                };
                assert!(
                    matches!(
                        source,
                        LogError::DamagedMeta {
                            table: "raft_meta",
                            ..
                        }
                    ),
                    "{source}"
                );
                assert!(
                    source.to_string().contains("join as a new node"),
                    "{source}"
                );
                assert!(disk.flip_bit(Table::RaftMeta, key, bit));
            }
        }
        start(&disk).await.unwrap();
    });
}
