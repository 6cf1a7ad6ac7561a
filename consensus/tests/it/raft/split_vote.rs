//! Tests of failover when the election timers of the remaining voters expire at almost the same
//! time.

use std::time::Duration;

use openraft::type_config::AsyncRuntime;
use openraft_rt_sim::SimRuntime;

use crate::raft::sim::net::{Conditions, now_ms};
use crate::raft::step_down::{ELECTION_MS, group_of, wait_for_leader};

/// One-way latency. It is large compared with the random part of the election timeout, so pre-vote
/// requests often cross.
const LATENCY_US: u64 = 100_000;
/// One election and four round trips.
const FAILOVER_MAX_MS: u64 = ELECTION_MS + 8 * LATENCY_US / 1_000;

/// Crashes the leader. Returns the number of terms and the time in ms until another member leads.
async fn fail_over(seed: u64, members: u64) -> (u64, u64) {
    let (mut cluster, leader) = group_of(seed, members).await;
    SimRuntime::sleep(Duration::from_secs(1)).await;
    let term = cluster.group(leader).unwrap().term();
    let from = now_ms();
    cluster.crash(leader).await;
    cluster.net.set_conditions(Conditions {
        delay_us: LATENCY_US..LATENCY_US + 1,
        ..Conditions::FAIR
    });
    let next = wait_for_leader(&cluster, leader).await;
    (cluster.group(next).unwrap().term() - term, now_ms() - from)
}

/// Each split vote counts against the candidates' rate limit on terms. Three in a row would leave
/// the group without a leader for 4 election timeouts.
#[test]
fn simultaneous_pre_votes_do_not_split_the_vote() {
    for members in [3, 4] {
        let failovers = (1..=24).map(|seed| {
            (
                seed,
                SimRuntime::with_seed(seed).block_on(fail_over(seed, members)),
            )
        });
        let slow: Vec<_> = failovers
            .filter(|(_, (terms, ms))| *terms > 1 || *ms > FAILOVER_MAX_MS)
            .collect();
        assert!(
            slow.is_empty(),
            "{members} members, (seed, (terms, ms)): {slow:?}"
        );
    }
}
