//! Path measurements: what an orchestrator's earlier actions showed about each host of programs.
//!
//! A sample is the time from an action's dispatch until the host confirmed that it had told its
//! programs to prepare. That round trip needs no synchronised clock, and includes the queues of
//! both nodes. The probes of cluster leads see only an idle path.

use std::collections::BTreeMap;

use mesh30k_ledger::types::NodeId;
use mesh30k_types::time::MeshTimeUs;

use super::hop_delays::HopDelays;

/// Maximum number of hosts. The one that has been silent for longest is forgotten first.
const HOSTS_MAX: usize = 4_096;
/// A path is idle after this long without an action. Nodes close an idle stream after a minute, and
/// the next message must open a new one.
const IDLE_AFTER_US: i64 = 45_000_000;
/// Number of actions in which a host stays suspect after a program was too slow. The 95th
/// percentile of that program's time to prepare needs four samples to follow a slowdown.
const SUSPECT_ACTIONS: u8 = 8;

/// What one action showed about one host.
#[derive(Clone, Copy, Debug)]
pub(super) struct PathSample {
    pub(super) host: NodeId,
    /// `None` if the host had to wait for something else before it told its programs.
    pub(super) round_trip_us: Option<i64>,
    /// Number of programs that became ready.
    pub(super) prepared: u32,
    /// Whether a program missed the action for lack of time.
    pub(super) was_too_slow: bool,
}

/// What is known about one host.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct PathEstimate {
    /// The longest recent round trip, plus its distance from the median.
    pub(super) round_trip_us: Option<i64>,
    /// Whether the host has answered an action recently.
    pub(super) is_warm: bool,
    /// The largest number of programs that have prepared there at the same time.
    pub(super) most_prepared: u32,
    /// Whether a program was too slow in one of the host's last actions.
    pub(super) is_suspect: bool,
}

#[derive(Debug, Default)]
struct HostPath {
    round_trips: Option<HopDelays>,
    answered_at: MeshTimeUs,
    most_prepared: u32,
    suspect_actions: u8,
}

/// The measured paths from one orchestrator to the hosts of programs.
#[derive(Debug, Default)]
pub struct HostPaths {
    hosts: BTreeMap<NodeId, HostPath>,
}

impl HostPaths {
    pub(super) fn record(&mut self, now: MeshTimeUs, sample: PathSample) {
        if self.hosts.len() >= HOSTS_MAX && !self.hosts.contains_key(&sample.host) {
            let oldest = self.hosts.iter().min_by_key(|(_, path)| path.answered_at);
            if let Some(host) = oldest.map(|(host, _)| *host) {
                self.hosts.remove(&host);
            }
        }

        let path = self.hosts.entry(sample.host).or_default();
        if let Some(round_trip_us) = sample.round_trip_us {
            let round_trips = path.round_trips.get_or_insert_default();
            round_trips.push(now, round_trip_us.max(0) as f64);
        }
        path.answered_at = now;
        path.most_prepared = path.most_prepared.max(sample.prepared);
        path.suspect_actions = if sample.was_too_slow {
            SUSPECT_ACTIONS
        } else {
            path.suspect_actions.saturating_sub(1)
        };
    }

    pub(super) fn estimate(&self, now: MeshTimeUs, host: NodeId) -> PathEstimate {
        let Some(path) = self.hosts.get(&host) else {
            return PathEstimate::default();
        };

        let round_trip_us = path.round_trips.as_ref().map(|round_trips| {
            let hop = round_trips.hop();
            let spread_us = hop.long_us.saturating_sub(hop.usual_us);
            hop.long_us.saturating_add(spread_us)
        });
        PathEstimate {
            round_trip_us,
            is_warm: (0..IDLE_AFTER_US).contains(&now.since_us(path.answered_at)),
            most_prepared: path.most_prepared,
            is_suspect: path.suspect_actions > 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longest_silent_host_is_forgotten_at_the_limit() {
        let mut paths = HostPaths::default();
        for number in (0..HOSTS_MAX as u64).chain([0, HOSTS_MAX as u64]) {
            let sample = PathSample {
                host: NodeId(number),
                round_trip_us: Some(1),
                prepared: 1,
                was_too_slow: false,
            };
            paths.record(MeshTimeUs(paths.hosts.len() as i64), sample);
        }
        let is_known = [0, 1, 2].map(|number| paths.hosts.contains_key(&NodeId(number)));
        assert_eq!(
            (paths.hosts.len(), is_known),
            (HOSTS_MAX, [true, false, true])
        );
    }
}
