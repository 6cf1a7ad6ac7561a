//! Tests of read-only mode. A member with a full disk acknowledges no entries and grants no votes.
//! It recovers automatically once space is freed.

use std::time::Duration;

use mesh30k_consensus::group::MemberId;
use mesh30k_consensus::raft::{ProposeError, STEP_DOWN_MAX};
use mesh30k_raft_sim::SimRuntime;
use openraft::type_config::AsyncRuntime;

use crate::raft::recorder::Keeps;
use crate::raft::sim::cluster::{Cluster, Faults};

const STEP: Duration = Duration::from_millis(5);
/// A duration that spans many election timeouts.
const LONG: Duration = Duration::from_secs(10);

async fn leader_of(cluster: &Cluster) -> MemberId {
    loop {
        let leads = |member: &&MemberId| {
            cluster
                .group(**member)
                .is_some_and(|group| group.is_ready_leader())
        };
        if let Some(leader) = cluster.all.iter().find(leads) {
            return *leader;
        }
        SimRuntime::sleep(STEP).await;
    }
}

/// Starts three members. Returns the cluster, the leader and the two followers.
async fn three(seed: u64) -> (Cluster, MemberId, MemberId, MemberId) {
    let cluster = Cluster::start(seed, 3, Faults::PowerCut, Keeps::State { lag: 1 }).await;
    let leader = leader_of(&cluster).await;
    let others: Vec<MemberId> = cluster
        .all
        .iter()
        .copied()
        .filter(|member| *member != leader)
        .collect();
    (cluster, leader, others[0], others[1])
}

fn each_seed<F: Future<Output = ()>>(act: impl Fn(u64) -> F) {
    for seed in 1..=4 {
        SimRuntime::with_seed(seed).block_on(act(seed));
    }
}

#[test]
fn read_only_member_acknowledges_no_entries() {
    each_seed(|seed| async move {
        let (mut cluster, leader, full, dead) = three(seed).await;
        cluster.crash(dead).await;
        let leading = cluster.group(leader).unwrap();
        let member = cluster.group(full).unwrap();
        member.set_read_only(true);
        let tried = SimRuntime::timeout(LONG, leading.propose(&b"one"[..])).await;
        assert!(
            tried.is_err(),
            "seed {seed}: two of three are needed, and one has no room: {tried:?}"
        );
        assert_eq!(
            (member.leader(), leading.is_leader()),
            (Some(leader), true),
            "it still hears who leads"
        );
        member.set_read_only(false);
        let ordered = SimRuntime::timeout(LONG, leading.propose(&b"two"[..])).await;
        assert!(matches!(ordered, Ok(Ok(_))), "seed {seed}: {ordered:?}");
        while cluster.applied(full) != [b"one".to_vec(), b"two".to_vec()] {
            SimRuntime::sleep(STEP).await;
        }
    });
}

#[test]
fn read_only_member_neither_votes_nor_campaigns() {
    each_seed(|seed| async move {
        let (mut cluster, leader, full, other) = three(seed).await;
        cluster.group(full).unwrap().set_read_only(true);
        let term = cluster.group(full).unwrap().term();
        cluster.crash(leader).await;
        SimRuntime::sleep(LONG).await;
        for member in [full, other] {
            let now = cluster.group(member).unwrap().leadership();
            assert!(
                now.leader.is_none_or(|known| known == leader) && !now.is_leader,
                "seed {seed}: {now:?}"
            );
            assert_eq!(now.term, term, "seed {seed}: no election took place");
        }
        cluster.group(full).unwrap().set_read_only(false);
        let next = SimRuntime::timeout(LONG, leader_of(&cluster)).await;
        assert!(next.is_ok_and(|next| next != leader), "seed {seed}");
    });
}

#[test]
fn read_only_leader_rejects_proposals_but_transfers_leadership() {
    each_seed(|seed| async move {
        let (mut cluster, leader, _, dead) = three(seed).await;
        cluster.crash(dead).await;
        SimRuntime::sleep(LONG).await;
        let leading = cluster.group(leader).unwrap();
        leading.set_read_only(true);
        assert_eq!(
            leading.propose(&b"x"[..]).await,
            Err(ProposeError::ReadOnly)
        );
        assert!(
            leading.step_down(STEP_DOWN_MAX).await,
            "seed {seed}: with two of three its vote is needed"
        );
        assert!(!leading.is_leader());
    });
}

#[test]
fn failed_write_is_reported_but_shutdown_is_not() {
    each_seed(|seed| async move {
        let (cluster, leader, other, _) = three(seed).await;
        let leading = cluster.group(leader).unwrap();
        assert!(leading.failure().is_none());
        cluster.fill_disk(leader);
        SimRuntime::timeout(LONG, leading.propose(&b"x"[..]))
            .await
            .ok();
        SimRuntime::sleep(STEP).await;
        assert!(leading.failure().is_some(), "seed {seed}");
        let stopped = cluster.group(other).unwrap();
        stopped.shutdown().await;
        assert!(stopped.failure().is_none(), "seed {seed}");
    });
}
