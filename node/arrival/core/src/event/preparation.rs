//! The lead time that attached programs need. For each host, it is the sum of these terms, and the
//! slowest host decides:
//!
//! | term | measured by | if it is not measured |
//! |---|---|---|
//! | Delivery | The tree's hop delays and probes, and the round trips of earlier actions | 1 s |
//! | Twice the slowest program's time to prepare | Its host, which sends the 95th percentile in heartbeats | The host's prior |
//! | Contention for the host's cores | Part of the time to prepare | 20 ms for each program |
//! | The interval in which hosts tell programs to go | | |
//!
//! Every doubt lengthens the lead time, because a program that is not ready at T does not act.

use std::collections::BTreeMap;

use mesh30k_ledger::types::NodeId;
use mesh30k_types::time::MeshTimeUs;

use super::host_paths::{HostPaths, PathEstimate};

/// Hosts tell ready programs to go this long before T. Programs are planned to be ready by then. One
/// that is later still acts, so this also covers a TCP retransmission or a short stall.
const GO_US: i64 = 300_000;
/// Delivery time over three slow links. It applies to a path that is not measured. It also caps the
/// tree's estimate, which covers unselected and emulated agents too.
const DELIVERY_UNMEASURED_US: i64 = 1_000_000;
/// Minimum extra time after an idle pause, in which streams close and programs may be swapped out.
const WAKE_UP_MIN_US: i64 = 300_000;
/// Cap on a measured round trip. A host can delay its answers at will.
const ROUND_TRIP_MAX_US: i64 = 3_000_000;
/// Minimum time for a host whose program was recently too slow. A program that misses T gives no
/// measurement, so it would otherwise miss every later action too.
const SUSPECT_US: i64 = 3_000_000;
/// The assumed work time of a program that is offline or has no handler.
const UNMEASURED_US: i64 = 500_000;
/// Cap on a program's work time. Hosts report these times themselves, and one host must not be able
/// to postpone an event without limit.
const WORK_MAX_US: i64 = 30_000_000;
/// Extra time for each program beyond the number that have prepared together on its host before.
/// The programs of one host share its cores.
const PER_PROGRAM_US: i64 = 20_000;
const CONTENTION_MAX_US: i64 = 3_000_000;
/// The assumed speed at which a host fetches and unpacks a context: 10 MB/s.
const CONTEXT_BYTES_PER_US: u64 = 10;
/// Minimum time before a distant T at which programs are told to prepare. With it, a longer `--in`
/// gives more time to a program that is slower than measured.
const NOTICE_MIN_MS: u32 = 60_000;
const NOTICE_MAX_MS: u32 = 3_600_000;

/// What an orchestrator has measured about the way to its programs.
#[derive(Clone, Copy, Debug)]
pub struct Delivery<'a> {
    /// The predicted delay through the event tree, or `None` if the tree has not reported.
    pub tree_us: Option<i64>,
    pub paths: &'a HostPaths,
}

/// Lead times for the programs of one action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Preparation {
    /// A requested T must be at least this far ahead. If it is too soon for some programs, the
    /// report names them.
    pub least_us: i64,
    /// The lead time if the node chooses T.
    pub ample_us: i64,
    /// The host that needs the most time.
    pub slowest_host: Option<NodeId>,
    /// How long before T programs are told to prepare.
    pub notice_ms: u32,
}

/// The selected programs of one host.
#[derive(Clone, Copy, Debug, Default)]
struct HostLoad {
    programs: u32,
    slowest_us: i64,
}

impl Preparation {
    /// Estimates the lead times. `programs` has the host of each program and its time to prepare in
    /// microseconds, which is 0 if it is unknown.
    pub fn of(
        now: MeshTimeUs,
        programs: impl IntoIterator<Item = (NodeId, u64)>,
        delivery: Delivery<'_>,
        context_bytes: Option<u64>,
    ) -> Self {
        let mut hosts: BTreeMap<NodeId, HostLoad> = BTreeMap::new();
        for (host, work_us) in programs {
            let work_us = match work_us {
                0 => UNMEASURED_US,
                _ => i64::try_from(work_us).unwrap_or(i64::MAX).min(WORK_MAX_US),
            };
            let load = hosts.entry(host).or_default();
            load.programs = load.programs.saturating_add(1);
            load.slowest_us = load.slowest_us.max(work_us);
        }

        let needs = hosts.iter().map(|(host, load)| {
            let path = delivery.paths.estimate(now, *host);
            (ready_us(*load, path, delivery.tree_us), *host)
        });
        let Some((ready_us, slowest_host)) = needs.max() else {
            return Self {
                least_us: 0,
                ample_us: 0,
                slowest_host: None,
                notice_ms: NOTICE_MIN_MS,
            };
        };

        let transfer_us = context_bytes.map_or(0, |bytes| transfer_us(bytes, hosts.len()));
        let ample_us = transfer_us.saturating_add(ready_us).saturating_add(GO_US);
        let notice_ms = u32::try_from((ample_us / 1_000).saturating_mul(2)).unwrap_or(u32::MAX);
        Self {
            least_us: GO_US,
            ample_us,
            slowest_host: Some(slowest_host),
            notice_ms: notice_ms.clamp(NOTICE_MIN_MS, NOTICE_MAX_MS),
        }
    }
}

/// Returns the time from dispatch until all selected programs of a host are ready.
fn ready_us(load: HostLoad, path: PathEstimate, tree_us: Option<i64>) -> i64 {
    let newcomers = load.programs.saturating_sub(path.most_prepared);
    let contention_us = i64::from(newcomers)
        .saturating_mul(PER_PROGRAM_US)
        .min(CONTENTION_MAX_US);
    let measured_us = delivery_us(path, tree_us)
        .saturating_add(load.slowest_us.saturating_mul(2))
        .saturating_add(contention_us);

    if path.is_suspect {
        measured_us.max(SUSPECT_US)
    } else {
        measured_us
    }
}

/// Returns the time from dispatch until a host tells its programs to prepare. It suffices for both
/// the tree and the direct line, because either may fail.
fn delivery_us(path: PathEstimate, tree_us: Option<i64>) -> i64 {
    let by_tree_us = match tree_us {
        Some(tree_us) if path.is_warm => tree_us,
        // Opening a stream costs another trip on each hop.
        Some(tree_us) => tree_us.saturating_add(tree_us.max(WAKE_UP_MIN_US)),
        None if path.is_warm && path.round_trip_us.is_some() => 0,
        None => DELIVERY_UNMEASURED_US,
    };
    let direct_us = path.round_trip_us.unwrap_or(0);

    by_tree_us
        .min(DELIVERY_UNMEASURED_US)
        .max(direct_us.min(ROUND_TRIP_MAX_US))
}

/// Returns the time that `hosts` need to fetch a context of `bytes`.
fn transfer_us(bytes: u64, hosts: usize) -> i64 {
    // Hosts also fetch from each other, so the number of copies can double in each round.
    let rounds = u64::from(hosts.max(1).ilog2()).saturating_add(1);
    let copying_us = (bytes / CONTEXT_BYTES_PER_US).saturating_mul(rounds);
    i64::try_from(copying_us)
        .unwrap_or(i64::MAX)
        .saturating_add(DELIVERY_UNMEASURED_US)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::host_paths::PathSample;
    use super::*;

    const HOST: NodeId = NodeId(1);
    const NOW: MeshTimeUs = MeshTimeUs(1_000_000_000);

    fn sample(round_trip_ms: i64) -> PathSample {
        PathSample {
            host: HOST,
            round_trip_us: Some(round_trip_ms.saturating_mul(1_000)),
            prepared: 3,
            was_too_slow: false,
        }
    }

    fn measured(round_trips_ms: &[i64]) -> HostPaths {
        let mut paths = HostPaths::default();
        for round_trip_ms in round_trips_ms {
            paths.record(NOW, sample(*round_trip_ms));
        }
        paths
    }

    /// Returns the lead time of programs that prepare in 10 ms.
    fn lead_ms(now: MeshTimeUs, programs: usize, tree_ms: Option<i64>, paths: &HostPaths) -> i64 {
        let tree_us = tree_ms.map(|ms| ms.saturating_mul(1_000));
        let programs = vec![(HOST, 10_000); programs];
        Preparation::of(now, programs, Delivery { tree_us, paths }, None).ample_us / 1_000
    }

    #[test]
    fn lead_time_follows_the_distance_and_the_jitter() {
        let lead = |tree_ms, round_trips_ms: &[i64]| {
            lead_ms(NOW, 3, Some(tree_ms), &measured(round_trips_ms))
        };
        assert_eq!(lead(5, &[20; 5]), 342);
        assert_eq!(lead(5, &[170; 5]), 492);
        assert!((745..=752).contains(&lead(5, &[170, 170, 300, 170, 170])));
        assert_eq!(lead(400, &[170; 5]), 720, "the tree must suffice too");
    }

    #[test]
    fn unmeasured_or_idle_path_gets_more_time() {
        assert_eq!(lead_ms(NOW, 3, None, &HostPaths::default()), 1_380);
        assert_eq!(lead_ms(NOW, 3, Some(5), &HostPaths::default()), 685);

        let paths = measured(&[20]);
        let later = NOW.plus_us(60_000_000);
        let leads = [None, Some(5), Some(400)].map(|tree_ms| lead_ms(later, 3, tree_ms, &paths));
        assert_eq!(leads, [1_320, 625, 1_120]);
    }

    #[test]
    fn larger_group_than_ever_before_gets_time_for_contention() {
        let paths = measured(&[20]);
        let leads = [1, 3, 13, 1_000].map(|programs| lead_ms(NOW, programs, Some(5), &paths));
        assert_eq!(leads, [342, 342, 542, 3_342]);
    }

    #[test]
    fn host_that_was_too_slow_gets_a_safe_lead_time_for_eight_actions() {
        let mut paths = HostPaths::default();
        let too_slow = PathSample {
            was_too_slow: true,
            ..sample(20)
        };
        paths.record(NOW, too_slow);
        for _ in 0..8 {
            assert_eq!(lead_ms(NOW, 3, Some(5), &paths), 3_300);
            paths.record(NOW, sample(20));
        }
        assert_eq!(lead_ms(NOW, 3, Some(5), &paths), 342);
    }

    #[test]
    fn lead_time_covers_slowest_program_and_context_up_to_a_limit() {
        let delivery = Delivery {
            tree_us: None,
            paths: &HostPaths::default(),
        };
        let of = |work_us, bytes| {
            Preparation::of(NOW, [(HOST, 1), (NodeId(2), work_us)], delivery, bytes)
        };
        assert!(of(4_000_000, None).ample_us > 8_000_000);
        assert_eq!(of(4_000_000, None).slowest_host, Some(NodeId(2)));
        assert!(of(0, None).ample_us > of(1, None).ample_us);
        assert_eq!(of(u64::MAX, None), of(WORK_MAX_US as u64, None));
        let large = of(1, Some(1_000_000_000));
        assert!(
            large.ample_us > 100_000_000 && i64::from(large.notice_ms) * 1_000 > large.ample_us
        );
        assert_eq!(of(1, Some(u64::MAX)).notice_ms, NOTICE_MAX_MS);
    }

    proptest! {
        #[test]
        fn no_recent_action_would_have_missed_the_lead_time(
            round_trips_ms in prop::collection::vec(0_i64..3_000, 1..64),
            tree_ms in prop::option::of(0_i64..10_000),
            idle_us in 0_i64..1_000_000_000,
        ) {
            let lead = lead_ms(NOW.plus_us(idle_us), 3, tree_ms, &measured(&round_trips_ms));
            prop_assert!(round_trips_ms.iter().all(|ms| ms + 10 + 290 <= lead));
            prop_assert!(lead <= 3_320);
        }
    }
}
