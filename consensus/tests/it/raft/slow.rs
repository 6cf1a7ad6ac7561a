//! Tests of a group on the slowest links and disks that it must tolerate.

use std::time::Duration;

use mesh30k_consensus::group::MemberId;
use mesh30k_raft_sim::SimRuntime;
use openraft::type_config::AsyncRuntime;

use crate::raft::recorder::Keeps;
use crate::raft::sim::cluster::{Cluster, Faults};
use crate::raft::sim::disk::SLOWEST_FSYNC;
use crate::raft::sim::net::{Conditions, now_ms};
use crate::raft::sim::seeds;
use crate::raft::step_down::wait_for_leader;

const PAUSE: Duration = Duration::from_secs(20);

/// Waits until a member other than `not` leads, and prints how long that took.
async fn elected(cluster: &Cluster, not: MemberId, within_ms: u64, case: &str) -> MemberId {
    let since = now_ms();
    let leader = SimRuntime::timeout(
        Duration::from_millis(within_ms),
        wait_for_leader(cluster, not),
    );
    let leader = leader.await.expect(case);
    println!("{case}: {} ms", now_ms() - since);
    leader
}

/// Commits so many entries that a member without them needs a snapshot.
async fn write(cluster: &Cluster, leader: MemberId) {
    let group = cluster.group(leader).unwrap();
    let proposals = (0..30_u8).map(|entry| group.propose(vec![entry]));
    futures::future::try_join_all(proposals).await.unwrap();
}

async fn lose_two_leaders(seed: u64, members: u64, faults: Faults) {
    let case = format!("seed {seed}, {members} members");
    let mut cluster = Cluster::start(seed, members, faults, Keeps::State { lag: 1 }).await;
    cluster.net.set_conditions(Conditions::SLOWEST);
    cluster.disk_latency.lock().fsync = SLOWEST_FSYNC;
    let first = elected(&cluster, 0, 30_000, &format!("{case}, start")).await;
    SimRuntime::sleep(PAUSE).await;
    write(&cluster, first).await;

    cluster.crash(first).await;
    let second = elected(&cluster, first, 30_000, &format!("{case}, crash")).await;
    let term = cluster.group(second).unwrap().term();
    write(&cluster, second).await;

    cluster.restart(first).await;
    SimRuntime::sleep(PAUSE).await;
    assert_eq!(cluster.applied(first), cluster.applied(second), "{case}");

    cluster.stop(second).await;
    let third = elected(&cluster, second, 10_000, &format!("{case}, transfer")).await;
    assert_eq!(cluster.group(third).unwrap().term(), term + 1, "{case}");
    cluster.check_leaders();
}

#[test]
fn slowest_group_survives_pause_crash_snapshot_and_transfer() {
    // A sector, a private mesh, and two public networks.
    let groups = [
        (3, Faults::Kill),
        (3, Faults::PowerCut),
        (4, Faults::PowerCut),
        (7, Faults::PowerCut),
    ];
    for (seed, (members, faults)) in seeds().zip(groups.into_iter().cycle()) {
        SimRuntime::with_seed(seed).block_on(lose_two_leaders(seed, members, faults));
    }
}

#[test]
fn starting_group_does_not_wait_for_election_timeout() {
    for seed in seeds() {
        SimRuntime::with_seed(seed).block_on(async {
            let mut cluster = Cluster::start(seed, 3, Faults::Kill, Keeps::Nothing).await;
            elected(&cluster, 0, 1_000, "first start").await;

            for member in 1..=3 {
                cluster.crash(member).await;
            }
            // Let the old leader's last messages arrive.
            SimRuntime::sleep(Duration::from_millis(10)).await;
            for member in 1..=3 {
                cluster.restart(member).await;
            }
            elected(&cluster, 0, 1_000, "restart").await;
        });
    }
}
