//! Tests of leadership transfer. After a graceful stop, a new leader takes over without waiting for
//! an election timeout.

use std::time::Duration;

use mesh30k_consensus::group::MemberId;
use mesh30k_consensus::raft::{STEP_DOWN_MAX, Timing};
use mesh30k_raft_sim::SimRuntime;
use openraft::type_config::AsyncRuntime;

use crate::raft::recorder::Keeps;
use crate::raft::sim::cluster::{Cluster, Faults};
use crate::raft::sim::net::now_ms;

/// Time limit for a leadership transfer. It is well below the election timeout.
const AT_ONCE_MS: u64 = 200;
/// Time limit for an election on fast links: the election timeout and the random delay.
pub const ELECTION_MS: u64 = Timing::DEFAULT.election_timeout_ms + 1_000;
const STEP: Duration = Duration::from_millis(1);
const SEEDS: std::ops::Range<u64> = 1..9;

pub async fn group_of(seed: u64, members: u64) -> (Cluster, MemberId) {
    let cluster = Cluster::start(seed, members, Faults::Kill, Keeps::State { lag: 1 }).await;
    let leader = wait_for_leader(&cluster, 0).await;
    for entry in 0..20_u8 {
        cluster
            .group(leader)
            .unwrap()
            .propose(vec![entry])
            .await
            .unwrap();
    }
    (cluster, leader)
}

/// Waits until a member other than `not` is leader and has applied all entries of earlier terms.
pub async fn wait_for_leader(cluster: &Cluster, not: MemberId) -> MemberId {
    loop {
        let groups = cluster
            .all
            .iter()
            .filter_map(|member| Some((*member, cluster.group(*member)?)));
        if let Some((leader, _)) = groups
            .into_iter()
            .find(|(member, group)| *member != not && group.is_ready_leader())
        {
            return leader;
        }
        SimRuntime::sleep(STEP).await;
    }
}

/// Stops the leader and returns the time until a new leader is ready, in ms.
async fn gap_ms(cluster: &mut Cluster, leader: MemberId) -> u64 {
    let from = now_ms();
    cluster.stop(leader).await;
    let next = wait_for_leader(cluster, leader).await;
    let gap = now_ms() - from;
    cluster
        .group(next)
        .unwrap()
        .propose(&b"after"[..])
        .await
        .unwrap();
    assert!(
        cluster.applied(next).len() == 21,
        "nothing was lost on the way"
    );
    gap
}

#[test]
fn graceful_stop_transfers_leadership_quickly() {
    for seed in SEEDS {
        for members in [3, 4] {
            let gap = SimRuntime::with_seed(seed).block_on(async {
                let (mut cluster, leader) = group_of(seed, members).await;
                gap_ms(&mut cluster, leader).await
            });
            assert!(gap <= AT_ONCE_MS, "seed {seed}: {gap} ms without a leader");
        }
    }
}

/// One of five voters is down. When the leader stops, the remaining three form a bare majority, and
/// the transfer must target one of them.
#[test]
fn transfer_skips_dead_voter() {
    for seed in SEEDS {
        let gap = SimRuntime::with_seed(seed).block_on(async {
            let (mut cluster, leader) = group_of(seed, 5).await;
            let dead = cluster
                .all
                .iter()
                .copied()
                .find(|member| *member != leader)
                .unwrap();
            cluster.crash(dead).await;
            // Wait until the leader has noticed the crash.
            SimRuntime::sleep(Duration::from_secs(2)).await;
            gap_ms(&mut cluster, leader).await
        });
        assert!(gap <= AT_ONCE_MS, "seed {seed}: {gap} ms without a leader");
    }
}

/// A voter that has just crashed still looks responsive. When it does not take over, the others
/// hold an election.
#[test]
fn transfer_to_crashed_voter_costs_one_election() {
    for seed in SEEDS {
        let gap = SimRuntime::with_seed(seed).block_on(async {
            let (mut cluster, leader) = group_of(seed, 5).await;
            // After a heartbeat, all voters are equal, so the one with the lowest id is asked.
            SimRuntime::sleep(Duration::from_secs(2)).await;
            let dead = cluster
                .all
                .iter()
                .copied()
                .find(|member| *member != leader)
                .unwrap();
            cluster.crash(dead).await;
            gap_ms(&mut cluster, leader).await
        });
        assert!(gap <= ELECTION_MS, "seed {seed}: {gap} ms without a leader");
    }
}

/// The old leader keeps running, and the only other voter needs its vote.
#[test]
fn group_commits_again_after_failed_transfer() {
    for seed in SEEDS {
        SimRuntime::with_seed(seed).block_on(async {
            let (mut cluster, leader) = group_of(seed, 3).await;
            let dead = leader % 3 + 1;
            cluster.crash(dead).await;
            let old = cluster.group(leader).unwrap();
            old.transfer_leader(dead).await.unwrap();

            let limit = Duration::from_millis(2 * ELECTION_MS);
            let elected = SimRuntime::timeout(limit, wait_for_leader(&cluster, leader)).await;
            let next = cluster.group(elected.unwrap()).unwrap();
            next.propose(&b"after"[..]).await.unwrap();
        });
    }
}

#[test]
fn stop_is_bounded_without_live_voters() {
    for (seed, wait_ms) in [(1, 0), (2, 0), (3, 5_000)] {
        let took = SimRuntime::with_seed(seed).block_on(async {
            let (mut cluster, leader) = group_of(seed, 4).await;
            for other in cluster
                .all
                .clone()
                .into_iter()
                .filter(|member| *member != leader)
            {
                cluster.crash(other).await;
            }
            SimRuntime::sleep(Duration::from_millis(wait_ms)).await;
            let from = now_ms();
            cluster.stop(leader).await;
            now_ms() - from
        });
        let bound = STEP_DOWN_MAX.as_millis() as u64 + 10;
        assert!(took <= bound, "seed {seed}: {took} ms");
        // The leader does not attempt a transfer to voters that are known to be unresponsive.
        assert!(wait_ms == 0 || took <= 10, "seed {seed}: {took} ms");
    }
}
