//! Warnings about a slow disk or a slow link, each with its measurement.

use std::time::Duration;

use mesh30k_consensus::storage::SyncTime;
use mesh30k_consensus::storage::blocking::disk_wait;
use mesh30k_ledger::types::NodeId;

use crate::state::ApiState;

/// Even a busy hard disk is usually faster than this.
const SLOW_FSYNC: Duration = Duration::from_millis(400);
/// A single fsync is reported once it has been running for this long.
const HANGING_FSYNC: Duration = Duration::from_secs(5);
/// Distance alone does not explain this round trip: the longest between data centres is 315 ms.
const SLOW_ROUND_TRIP: Duration = Duration::from_millis(500);

/// Reports this node's disk.
pub(super) fn disk(state: &ApiState) -> Option<String> {
    // Also count a pending write. If a write hangs, its fsync never starts.
    let mut time = state.ledger().reader().store().sync_time();
    time.running = time.running.max(disk_wait());
    slow_disk(time)
}

/// Reports this node's links to the peers that it keeps connected.
pub(super) fn links(state: &ApiState) -> Option<String> {
    let roster = state.ledger().reader().roster();
    let peers = state.control().peers();
    let round_trips = peers
        .iter()
        .filter(|info| info.reserved)
        .filter_map(|info| Some((info.rtt?, roster.node_of(&info.peer)?)));
    slow_links(round_trips.collect())
}

fn slow_disk(time: SyncTime) -> Option<String> {
    let measured = if time.running >= HANGING_FSYNC {
        format!("a write has been running for {} s", time.running.as_secs())
    } else if time.recent >= SLOW_FSYNC {
        format!("an fsync takes {} ms", time.recent.as_millis())
    } else {
        return None;
    };
    Some(format!(
        "this node's disk is slow: {measured}; check the disk's load and health, or move the data \
         directory to a faster disk"
    ))
}

fn slow_links(mut round_trips: Vec<(Duration, NodeId)>) -> Option<String> {
    let measured = round_trips.len();
    round_trips.retain(|(round_trip, _)| *round_trip >= SLOW_ROUND_TRIP);
    let (longest, node) = round_trips.iter().max()?;
    Some(format!(
        "the link to node {node} is slow: a round trip takes {} ms (slow links: {} of {measured}); \
         if that is unusual, check the network and the load at both ends",
        longest.as_millis(),
        round_trips.len(),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_disk_is_named_with_its_measurement() {
        let warning = |recent_ms, running_ms| {
            slow_disk(SyncTime {
                recent: Duration::from_millis(recent_ms),
                running: Duration::from_millis(running_ms),
            })
        };
        assert_eq!(warning(30, 2_000), None);
        assert!(warning(500, 0).unwrap().contains("takes 500 ms"));
        assert!(warning(1, 9_000).unwrap().contains("running for 9 s"));
    }

    #[test]
    fn slowest_link_is_named_with_its_measurement() {
        let link = |node, ms| (Duration::from_millis(ms), NodeId(node));
        assert_eq!(slow_links(vec![link(1, 315)]), None);

        let warning = slow_links(vec![link(1, 315), link(2, 640), link(3, 600)]).unwrap();
        assert!(warning.contains("node 2 is slow: a round trip takes 640 ms (slow links: 2 of 3)"));
    }
}
