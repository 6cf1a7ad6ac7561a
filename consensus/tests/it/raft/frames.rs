//! Tests of how a group responds to untrusted peers, on a network without delay.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mesh30k_consensus::group::{GroupId, MemberId, StoreId};
use mesh30k_consensus::raft::{
    Group, GroupError, GroupSet, GroupSetConfig, PeerCheck, PeerRejected, ProposeError,
};
use mesh30k_consensus::storage::{FlushMode, MemDisk};
use mesh30k_consensus::transport::{MAX_ENTRY_BYTES, RaftLane};
use mesh30k_raft_sim::SimRuntime;
use openraft::type_config::AsyncRuntime;
use parking_lot::Mutex;

use crate::raft::keys::electorate;
use crate::raft::recorder::{Keeps, Recorder};
use crate::raft::wire::Wire;

const GROUP: GroupId = GroupId::sector(2, 0, 0);

type Sets = crate::raft::wire::Sets<SimRuntime>;

fn store_id(member: MemberId) -> StoreId {
    StoreId([member as u8; 8])
}

/// Starts three members. The member `wiped` has an unregistered data directory id, as if its disk
/// had been replaced.
async fn three(
    wiped: Option<MemberId>,
) -> (Vec<Group<SimRuntime>>, Sets, Arc<Mutex<Option<Bytes>>>) {
    let sets: Sets = Arc::default();
    let last = Arc::default();
    let mut all = Vec::new();
    let mut groups = Vec::new();
    let check: PeerCheck = Arc::new(|member, store| {
        if *store == store_id(member) {
            Ok(())
        } else {
            Err(PeerRejected::WrongStore { member })
        }
    });
    for me in 1..=3 {
        let disk = if wiped == Some(me) {
            StoreId([99; 8])
        } else {
            store_id(me)
        };
        let transport = Arc::new(Wire {
            sets: Arc::clone(&sets),
            me,
            last: Arc::clone(&last),
        });
        let store = Arc::new(MemDisk::new(FlushMode::Immediate).open());
        all.push(GroupSet::new(GroupSetConfig {
            me,
            store_id: disk,
            store,
            transport,
            check: Arc::clone(&check),
        }));
    }
    sets.lock().clone_from(&all);
    for set in &all {
        let store = Arc::new(MemDisk::new(FlushMode::Immediate).open());
        let app = Recorder::open(store, Keeps::Nothing, Arc::default());
        let mut config = set.preset(GROUP);
        config.retention.snapshot_every = 10;
        groups.push(
            set.start(config, electorate(config.me, 1..=3), Box::new(app))
                .await
                .unwrap(),
        );
    }
    (groups, sets, last)
}

fn simulate<T>(future: impl Future<Output = T>) -> T {
    SimRuntime::with_seed(7).block_on(future)
}

async fn leader(groups: &[Group<SimRuntime>]) -> Group<SimRuntime> {
    for _ in 0..200 {
        SimRuntime::sleep(Duration::from_millis(100)).await;
        if let Some(leader) = groups.iter().find(|group| group.is_ready_leader()) {
            return leader.clone();
        }
    }
    panic!("no leader was elected");
}

#[test]
fn wiped_member_does_not_count_towards_majority() {
    simulate(async {
        let (groups, ..) = three(Some(3)).await;
        let members = BTreeSet::from([1, 2, 3]);
        for group in &groups {
            group.initialize(&members).await.unwrap();
            group.initialize(&members).await.unwrap();
        }
        let leader = leader(&groups[..2]).await;
        leader.propose(&b"with two of three"[..]).await.unwrap();
        assert!(!groups[2].is_leader());
        // Without the other intact member there is no majority, because the wiped member's
        // acknowledgement is ignored.
        let other = groups[..2].iter().find(|group| !group.is_leader()).unwrap();
        other.shutdown().await;
        let alone =
            SimRuntime::timeout(Duration::from_secs(30), leader.propose(&b"alone"[..])).await;
        assert!(alone.is_err() || alone.unwrap().is_err());
    });
}

#[test]
fn invalid_requests_are_refused_with_reason() {
    simulate(async {
        let (groups, sets, last) = three(None).await;
        groups[0]
            .initialize(&BTreeSet::from([1, 2, 3]))
            .await
            .unwrap();
        leader(&groups).await;
        let set = sets.lock()[1].clone();
        let genuine = last.lock().clone().unwrap();
        let says = async |from, group, lane, bytes: &[u8]| {
            String::from_utf8_lossy(&set.handle(from, group, lane, bytes).await).into_owned()
        };
        let another = MemberId::from(genuine[1]) % 3 + 1;
        let expected = format!("node {another} claims to be node {}", genuine[1]);
        assert!(
            says(another, GROUP, RaftLane::Vote, &genuine)
                .await
                .contains(&expected)
        );
        assert!(
            says(9, GROUP, RaftLane::Vote, &genuine)
                .await
                .contains("node 9 is not a voter in this group")
        );
        let elsewhere = GroupId::sector(3, 0, 0);
        assert!(
            says(1, elsewhere, RaftLane::Vote, &genuine)
                .await
                .contains("sector-3.e0.g0 is not running on this node")
        );
        for cut in 0..genuine.len() {
            let from = MemberId::from(genuine[1]);
            let answer = says(from, GROUP, RaftLane::Vote, &genuine[..cut]).await;
            assert!(answer.contains("frame"), "{cut} bytes: {answer}");
        }
        let from = MemberId::from(genuine[1]);
        let longer = [&genuine[..], &[0]].concat();
        assert!(
            says(from, GROUP, RaftLane::Vote, &longer)
                .await
                .contains("1 trailing bytes")
        );
        assert!(
            says(from, GROUP, RaftLane::Snapshot, &genuine)
                .await
                .contains("lane")
        );
        let huge = vec![0; RaftLane::Vote.max_request_bytes() + 1];
        assert!(
            says(from, GROUP, RaftLane::Vote, &huge)
                .await
                .contains("the limit on this lane")
        );
        let mut other_version = genuine.to_vec();
        other_version[0] = 2;
        assert!(
            says(from, GROUP, RaftLane::Vote, &other_version)
                .await
                .contains("frame version 2")
        );
    });
}

/// Builds a raw frame for an empty append from member `from`. The frame claims that `leader` is the
/// leader of `term`.
fn claim(from: u8, term: u64, leader: u8) -> Vec<u8> {
    let mut frame = vec![1, from];
    frame.extend([from; 8]);
    frame.push(2);
    let mut rest = term;
    while rest > 0x7f {
        frame.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    frame.extend([rest as u8, 1, leader, 1, 0, 0, 0, 0]);
    frame
}

#[test]
fn ignores_non_voters_and_forged_leader_claims() {
    simulate(async {
        let (groups, sets, _) = three(None).await;
        groups[0]
            .initialize(&BTreeSet::from([1, 2, 3]))
            .await
            .unwrap();
        let leads = leader(&groups).await.leader().unwrap();
        let others: Vec<u8> = (1..=3)
            .filter(|one| MemberId::from(*one) != leads)
            .collect();
        let at = usize::from(others[0]) - 1;
        let voter = others[1];
        let node_on_the_ledger = 5;
        let set = sets.lock()[at].clone();
        let follower = groups[at].clone();
        let term = follower.term();
        for (from, term, named, because) in [
            (
                node_on_the_ledger,
                u64::MAX,
                node_on_the_ledger,
                "node 5 is not a voter in this group",
            ),
            (
                node_on_the_ledger,
                term + 1,
                voter,
                "node 5 is not a voter in this group",
            ),
            (voter, term + 1, voter, "without the 2 valid signatures"),
            (voter, u64::MAX, voter, "without the 2 valid signatures"),
            (
                voter,
                term + 1,
                node_on_the_ledger,
                "sent a request with a vote for node 5",
            ),
        ] {
            let answer = set
                .handle(
                    from.into(),
                    GROUP,
                    RaftLane::Vote,
                    &claim(from, term, named),
                )
                .await;
            let answer = String::from_utf8_lossy(&answer).into_owned();
            assert!(answer.contains(because), "{answer}");
        }
        SimRuntime::sleep(Duration::from_secs(5)).await;
        assert_eq!((follower.leader(), follower.term()), (Some(leads), term));
    });
}

#[test]
fn invalid_proposals_and_starts_return_specific_errors() {
    simulate(async {
        let (groups, sets, _) = three(None).await;
        let refused = groups[0].initialize(&BTreeSet::from([2, 3])).await;
        assert_eq!(
            refused,
            Err(GroupError::NotAMember {
                group: GROUP,
                me: 1
            })
        );
        groups[0]
            .initialize(&BTreeSet::from([1, 2, 3]))
            .await
            .unwrap();
        let leader = leader(&groups).await;
        let to = groups.iter().position(|group| !group.is_leader()).unwrap();
        let follower = &groups[to];
        let to = to as MemberId + 1;
        let known = leader.leader();
        assert_eq!(
            follower.propose(&b"x"[..]).await,
            Err(ProposeError::NotLeader { leader: known })
        );
        let bytes = MAX_ENTRY_BYTES + 1;
        let limit = MAX_ENTRY_BYTES;
        assert_eq!(
            leader.propose(vec![0; bytes]).await,
            Err(ProposeError::TooLarge { bytes, limit })
        );
        assert_eq!(
            leader.propose(vec![0; limit]).await.unwrap().response.len(),
            8
        );

        let set = sets.lock()[0].clone();
        let app = Recorder::open(
            Arc::new(MemDisk::new(FlushMode::Immediate).open()),
            Keeps::Nothing,
            Arc::default(),
        );
        let again = set
            .start(set.preset(GROUP), electorate(1, 1..=3), Box::new(app))
            .await
            .map(|_| ());
        assert_eq!(again, Err(GroupError::Running { group: GROUP }));

        let mut watch = follower.watch();
        assert_eq!(watch.changed().await.unwrap().leader, known);
        leader.transfer_leader(to).await.unwrap();
        while watch.changed().await.unwrap().leader != Some(to) {}
        leader.shutdown().await;
        assert_eq!(leader.propose(&b"x"[..]).await, Err(ProposeError::Stopped));
        assert_eq!(
            set.stop(GroupId::global(0, 0)).await,
            Err(GroupError::Unknown {
                group: GroupId::global(0, 0)
            })
        );
        set.stop_all().await;
        assert!(set.ids().is_empty());
    });
}
