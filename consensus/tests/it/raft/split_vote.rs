//! Tests of failover when the election timers of the remaining voters expire at almost the same
//! time.

use std::time::Duration;

use mesh30k_raft_sim::SimRuntime;
use openraft::type_config::AsyncRuntime;

use crate::raft::sim::net::now_ms;
use crate::raft::step_down::{ELECTION_MS, group_of, wait_for_leader};

/// It is large compared with the random part of the election timeout, so pre-vote requests often
/// cross.
const ROUND_TRIP_MS: u64 = 200;
/// One election and four round trips.
const FAILOVER_MAX_MS: u64 = ELECTION_MS + 4 * ROUND_TRIP_MS;
/// Round trips between Virginia, Frankfurt, Tokyo and São Paulo, in ms. Source:
/// `testnet/emulator/data/aws.csv.gz`.
const ROUND_TRIPS_MS: [(u64, u64, u64); 6] = [
    (1, 2, 93),
    (1, 3, 150),
    (1, 4, 115),
    (2, 3, 227),
    (2, 4, 203),
    (3, 4, 257),
];

/// Crashes the leader. Returns the number of terms and the time in ms until another member leads.
async fn fail_over(seed: u64, members: u64, round_trips_ms: &[(u64, u64, u64)]) -> (u64, u64) {
    let (mut cluster, leader) = group_of(seed, members).await;
    SimRuntime::sleep(Duration::from_secs(1)).await;
    let term = cluster.group(leader).unwrap().term();
    let from = now_ms();
    cluster.crash(leader).await;
    for &(one, other, round_trip_ms) in round_trips_ms {
        let way = Duration::from_millis(round_trip_ms) / 2;
        cluster.net.set_latency(one, other, way);
    }

    let next = wait_for_leader(&cluster, leader).await;
    (cluster.group(next).unwrap().term() - term, now_ms() - from)
}

/// Each split vote counts against the candidates' rate limit on terms. Three in a row would leave
/// the group without a leader for 4 election timeouts.
#[test]
fn simultaneous_pre_votes_do_not_split_the_vote() {
    let equal = ROUND_TRIPS_MS.map(|(one, other, _)| (one, other, ROUND_TRIP_MS));
    for members in [3, 4] {
        let failovers = (1..=24).map(|seed| {
            (
                seed,
                SimRuntime::with_seed(seed).block_on(fail_over(seed, members, &equal)),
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

/// A member can ask for pre-votes after it has answered a near rival, and win before that rival has
/// heard from a distant member. Their requests then never cross.
#[test]
fn unequal_distances_do_not_split_the_vote() {
    let mut splits = Vec::new();
    for seed in 1..=48 {
        let (terms, _) = SimRuntime::with_seed(seed).block_on(fail_over(seed, 4, &ROUND_TRIPS_MS));
        if terms > 1 {
            splits.push(seed);
        }
    }
    assert!(splits.is_empty(), "seeds {splits:?}");
}
