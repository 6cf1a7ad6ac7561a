//! Tests of clock estimation against known ground truth and against invalid input.

use mesh30k_arrival_core::clock::{
    ClockEstimate, ClockLink, ClockSet, Exchange, HostClock, MAX_TIME_SOURCES, OffsetVote,
    RING_LEN, SampleError, vote,
};
use mesh30k_ledger::types::NodeId;
use mesh30k_types::time::{LocalTimeUs, MeshTimeUs};
use proptest::prelude::*;

/// Builds an exchange with the given one-way delays. The remote clock has an offset of `offset` and
/// a skew of `ppm`.
fn exchange(at: i64, offset: i64, ppm: i64, forward: i64, back: i64) -> Exchange {
    let read = |t: i64| LocalTimeUs(t + offset + t * ppm / 1_000_000);
    let arrives = at + forward;
    Exchange {
        t1: MeshTimeUs(at),
        t2: read(arrives),
        t3: read(arrives + 50),
        t4: MeshTimeUs(arrives + 50 + back),
    }
}

#[test]
fn skew_is_estimated_and_extrapolated_across_gap() {
    let mut link = ClockLink::new();
    for k in 0..60 {
        let jitter = (k * 7919) % 900;
        link.record(exchange(
            k * 5_000_000,
            70_000,
            25,
            20_000 + jitter,
            20_000 + (k * 104_729) % 900,
        ))
        .unwrap();
    }
    let skew = link.skew().expect("five minutes give a fit");
    assert!((skew.ppm - 25.0).abs() < 4.0, "{skew:?}");
    let later = MeshTimeUs(60 * 5_000_000 + 60_000_000);
    let truth = 70_000.0 + later.0 as f64 * 25e-6;
    assert!((link.estimate(later).unwrap().offset_us - truth).abs() < 1_500.0);
}

#[test]
fn invalid_exchanges_are_rejected_and_counted() {
    let mut link = ClockLink::new();
    let good = exchange(1_000, 0, 0, 100, 100);
    assert_eq!(link.record(good), Ok(()));
    assert_eq!(
        link.record(good),
        Err(SampleError::Duplicate { sent_at: good.t1 })
    );
    let backwards = Exchange {
        t4: MeshTimeUs(0),
        ..good
    };
    assert_eq!(link.record(backwards), Err(SampleError::NonMonotone));
    let slow = exchange(2_000, 0, 0, 9_000_000, 9_000_000);
    assert!(matches!(
        link.record(slow),
        Err(SampleError::TooLong { .. })
    ));
    let stretched = Exchange {
        t1: MeshTimeUs(5_000),
        t2: LocalTimeUs(0),
        t3: LocalTimeUs(9_000),
        t4: MeshTimeUs(6_000),
    };
    assert_eq!(
        link.record(stretched),
        Err(SampleError::Negative { delay_us: -8_000 })
    );
    assert_eq!(link.rejected().total(), 4);
    assert_eq!(link.len(), 1);
}

#[test]
fn clock_step_is_adopted_after_three_contradictions() {
    let mut link = ClockLink::new();
    for k in 0..10 {
        link.record(exchange(k * 1_000_000, 0, 0, 5_000, 5_000))
            .unwrap();
    }
    for k in 10..13 {
        link.record(exchange(k * 1_000_000, 90_000, 0, 5_000, 5_000))
            .unwrap();
    }
    assert_eq!(link.steps(), 1);
    assert!((link.estimate(MeshTimeUs(13_000_000)).unwrap().offset_us - 90_000.0).abs() < 100.0);
}

#[test]
fn small_step_is_adopted_after_eight_exchanges() {
    let queue = |k: i64| (k * 7919) % 3_000;
    let mut link = ClockLink::new();
    for k in 0..30 {
        link.record(exchange(
            k * 5_000_000,
            0,
            0,
            40_000 + queue(k),
            40_000 + queue(k + 7),
        ))
        .unwrap();
    }
    // An offset that congestion could have caused is not treated as a step.
    link.record(exchange(150_000_000, 0, 0, 40_000 + 60_000, 40_000))
        .unwrap();
    assert_eq!((link.steps(), link.suspect()), (0, None));
    for k in 31..39 {
        assert_eq!(link.steps(), 0);
        link.record(exchange(
            k * 5_000_000,
            30_000,
            0,
            40_000 + queue(k),
            40_000 + queue(k + 7),
        ))
        .unwrap();
    }
    assert_eq!(link.steps(), 1);
    let estimate = link.estimate(MeshTimeUs(39 * 5_000_000)).unwrap();
    assert!(
        (estimate.offset_us - 30_000.0).abs() < 2_000.0,
        "{estimate:?}"
    );
}

/// Asserts that the true offset lies within the estimate's error bound. The clock has a skew of
/// `ppm` and no offset at time 0.
fn knows_the_rate(link: &ClockLink, now: MeshTimeUs, ppm: f64) -> ClockEstimate {
    let estimate = link.estimate(now).unwrap();
    let truth = now.0 as f64 * ppm * 1e-6;
    assert!(
        (estimate.offset_us - truth).abs() <= estimate.bound_us,
        "{now:?}: {estimate:?}, truth {truth}"
    );
    estimate
}

#[test]
fn skew_estimate_survives_route_detour() {
    let mut link = ClockLink::new();
    for k in 0..60 {
        link.record(exchange(k * 5_000_000, 0, 28, 2_400, 2_400))
            .unwrap();
    }
    // The exchanges with short round trips gradually expire. The remaining ones are dominated by
    // queueing delay and reveal nothing about skew.
    for k in 60..140 {
        let now = MeshTimeUs(k * 5_000_000);
        knows_the_rate(&link, now, 28.0);
        link.record(exchange(now.0, 0, 28, 2_400, 20_600 + (k * 7_919) % 4_000))
            .unwrap();
    }
}

#[test]
fn shifting_queue_is_not_mistaken_for_skew() {
    let mut link = ClockLink::new();
    for k in 0..60 {
        link.record(exchange(k * 5_000_000, 0, 14, 7_500, 7_500))
            .unwrap();
    }
    for k in 60..185 {
        let back = 22_000 - (k - 130).max(0) * 200;
        link.record(exchange(
            k * 5_000_000,
            0,
            14,
            7_500 + (22_000 - back),
            back,
        ))
        .unwrap();
        let estimate = knows_the_rate(&link, MeshTimeUs((k + 1) * 5_000_000), 14.0);
        assert!((estimate.skew_ppm - 14.0).abs() < 4.0, "{k}: {estimate:?}");
    }
}

/// Builds a link whose return path becomes slow after 30 exchanges. The remote clock has an offset
/// of `offset`.
fn link_with_a_detour(offset: i64) -> ClockLink {
    let mut link = ClockLink::new();
    for k in 0..30 {
        link.record(exchange(k * 5_000_000, offset, 0, 2_400, 2_400))
            .unwrap();
    }
    for k in 30..40 {
        link.record(exchange(
            k * 5_000_000,
            offset,
            0,
            2_400,
            20_600 + (k * 7_919) % 2_000,
        ))
        .unwrap();
    }
    link
}

#[test]
fn step_is_detected_during_route_detour() {
    let mut link = link_with_a_detour(0);
    for k in 40..48 {
        assert_eq!(link.steps(), 0);
        link.record(exchange(
            k * 5_000_000,
            13_000,
            0,
            2_400,
            20_600 + (k * 7_919) % 2_000,
        ))
        .unwrap();
    }
    assert_eq!(link.steps(), 1);
    let now = MeshTimeUs(48 * 5_000_000);
    let estimate = link.estimate(now).unwrap();
    assert!(
        (estimate.offset_us - 13_000.0).abs() <= estimate.bound_us,
        "{estimate:?}"
    );
}

#[test]
fn time_service_distinguishes_step_from_path_change() {
    let at = 40 * 5_000_000;
    let now = MeshTimeUs(at + 23_050);
    let says = |offset_us: f64, bound_us: f64, exchange: Exchange| {
        let mut link = link_with_a_detour(0);
        link.record(exchange).unwrap();
        assert!(link.suspect().is_some());
        link.on_time_service_report(now, offset_us, bound_us);
        (link.steps(), link.suspect().is_some())
    };
    let set_forward = exchange(at, 13_000, 0, 2_400, 20_600);
    assert_eq!(
        says(12_500.0, 2_000.0, set_forward),
        (1, false),
        "the clock stepped"
    );
    let other_side = exchange(at, 0, 0, 20_600, 2_400);
    assert_eq!(
        says(300.0, 2_000.0, other_side),
        (0, false),
        "the path changed"
    );
    for offset_us in [0.0, 12_500.0] {
        assert_eq!(
            says(offset_us, 12_000.0, set_forward),
            (0, true),
            "imprecise report is ignored"
        );
    }
}

/// The clock is stepped forward by 48 ms while the agent works for 100 ms. The 60 ms round trip
/// then appears to take 12 ms, and the measured offset is half the step.
#[test]
fn exchange_spanning_clock_step_is_rejected() {
    let mut link = ClockLink::new();
    for k in 0..10 {
        link.record(exchange(k * 5_000_000, 0, 0, 30_000, 30_000))
            .unwrap();
    }
    let at = 50_000_000;
    let t2 = LocalTimeUs(at + 30_000);
    let t3 = LocalTimeUs(at + 130_000 + 48_000);
    link.record(Exchange {
        t1: MeshTimeUs(at),
        t2,
        t3,
        t4: MeshTimeUs(at + 160_000),
    })
    .unwrap();
    assert_eq!((link.rejected().too_good, link.rejected().total()), (1, 1));
    for k in 11..30 {
        link.record(exchange(k * 5_000_000, 48_000, 0, 30_000, 30_000))
            .unwrap();
        let estimate = link.estimate(MeshTimeUs(k * 5_000_000)).unwrap();
        let truth = [0.0, 48_000.0];
        assert!(
            truth
                .iter()
                .any(|us| (estimate.offset_us - us).abs() <= 1.0),
            "{estimate:?}"
        );
    }
    assert!((link.estimate(MeshTimeUs(150_000_000)).unwrap().offset_us - 48_000.0).abs() <= 1.0);
}

#[test]
fn one_dishonest_time_source_is_outvoted() {
    let honest = |offset_us| OffsetVote {
        offset_us,
        bound_us: 5_000.0,
        delay_min_us: 10_000.0,
    };
    let liar = OffsetVote {
        offset_us: 200_000.0,
        bound_us: 100.0,
        delay_min_us: 200.0,
    };
    let verdict = vote(&[liar, honest(1_000.0), honest(-500.0)]).unwrap();
    assert_eq!(verdict.agreeing, vec![1, 2]);
    assert!((verdict.offset_us - 250.0).abs() < 1.0);
    assert_eq!(vote(&[]), None);
    assert_eq!(
        vote(&[OffsetVote {
            offset_us: f64::NAN,
            bound_us: 1.0,
            delay_min_us: 1.0
        }]),
        None
    );
}

/// Builds a clock set with one time source over an asymmetric path. Its estimate is off by half the
/// delay difference.
fn asymmetric(forward: i64, back: i64, until: i64) -> ClockSet {
    let mut set = ClockSet::new();
    for k in 0..until {
        set.record(NodeId(1), exchange(k * 5_000_000, 30_000, 0, forward, back))
            .unwrap();
    }
    set
}

#[test]
fn nearby_time_service_corrects_path_asymmetry() {
    let now = MeshTimeUs(60_000_000);
    let mut set = asymmetric(140_000, 100_000, 12);
    assert!(
        (set.estimate(now).unwrap().offset_us - 50_000.0).abs() < 100.0,
        "off by the asymmetry"
    );
    set.record_host(
        now,
        HostClock {
            offset_us: 30_500,
            bound_us: 8_000,
        },
    );
    let agreed = set.estimate(now).unwrap();
    assert!((agreed.offset_us - 30_000.0).abs() < 1_500.0, "{agreed:?}");
    assert!((agreed.offset_us - 30_000.0).abs() <= agreed.bound_us);
    // The time service's report expires after a minute.
    assert!((set.estimate(now.plus_us(61_000_000)).unwrap().offset_us - 50_000.0).abs() < 100.0);
}

#[test]
fn contradicting_time_service_alone_is_ignored() {
    let now = MeshTimeUs(60_000_000);
    let mut set = asymmetric(10_000, 10_000, 12);
    let before = set.estimate(now).unwrap();
    for offset_us in [200_000, -90_000, i64::MAX, i64::MIN] {
        set.record_host(
            now,
            HostClock {
                offset_us,
                bound_us: 3_000,
            },
        );
        assert_eq!(set.estimate(now).unwrap(), before);
    }
    set.record_host(
        now,
        HostClock {
            offset_us: 31_000,
            bound_us: u32::MAX,
        },
    );
    assert_eq!(
        set.estimate(now).unwrap(),
        before,
        "a one-hour bound is ignored"
    );
}

#[test]
fn step_seen_by_two_sources_is_adopted_immediately() {
    let mut set = asymmetric(5_000, 5_000, 12);
    let at = 60_000_000;
    set.record(NodeId(1), exchange(at, 90_000, 0, 5_000, 5_000))
        .unwrap();
    let now = MeshTimeUs(at + 10_050);
    assert!(set.is_in_doubt());
    assert!(
        (set.estimate(now).unwrap().offset_us - 30_000.0).abs() < 100.0,
        "one outlier changes nothing"
    );
    set.record_host(
        now,
        HostClock {
            offset_us: 90_400,
            bound_us: 4_000,
        },
    );
    assert!(!set.is_in_doubt());
    assert!((set.estimate(now).unwrap().offset_us - 90_000.0).abs() < 400.0);
    assert_eq!(set.link(NodeId(1)).unwrap().steps(), 1);
}

#[test]
fn time_source_count_is_bounded() {
    let mut set = ClockSet::new();
    for anchor in 0..20 {
        set.record(NodeId(anchor), exchange(1_000_000, 0, 0, 100, 100))
            .unwrap();
    }
    let held = (0..20).filter(|a| set.link(NodeId(*a)).is_some()).count();
    assert_eq!(held, MAX_TIME_SOURCES);
}

proptest! {
    #[test]
    fn true_offset_lies_within_bound(
        offset in -200_000i64..200_000, ppm in -15i64..15,
        ways in proptest::collection::vec((100i64..400_000, 100i64..400_000), 1..100),
    ) {
        let mut link = ClockLink::new();
        for (k, (forward, back)) in ways.iter().enumerate() {
            let at = k as i64 * 150_000;
            link.record(exchange(at, offset, ppm, *forward, *back)).unwrap();
        }
        let now = MeshTimeUs(ways.len() as i64 * 150_000 + 800_000);
        let estimate = link.estimate(now).unwrap();
        let truth = offset as f64 + now.0 as f64 * ppm as f64 / 1e6;
        prop_assert!((estimate.offset_us - truth).abs() <= estimate.bound_us + 5.0);
        prop_assert!(estimate.sigma_us.is_finite() && estimate.sigma_us >= 0.0);
        prop_assert!(link.len() <= RING_LEN);
    }

    /// A node that starts under load gets slow answers first. The first fast exchange must take
    /// effect immediately.
    #[test]
    fn fastest_exchange_is_accepted_immediately(
        offset in -200_000i64..200_000, ways in proptest::collection::vec((100i64..40_000, 100i64..40_000), 1..100),
    ) {
        let mut link = ClockLink::new();
        let mut quickest = i64::MAX;
        for (k, (forward, back)) in ways.iter().enumerate() {
            let at = k as i64 * 1_000_000;
            link.record(exchange(at, offset, 0, *forward, *back)).unwrap();
            if forward + back < quickest {
                quickest = forward + back;
                prop_assert_eq!(link.suspect(), None);
                let off_us = link.estimate(MeshTimeUs(at + quickest + 50)).unwrap().offset_us - offset as f64;
                prop_assert!(off_us.abs() <= quickest as f64 / 2.0 + 1.0, "{} us off", off_us);
            }
        }
    }

    #[test]
    fn arbitrary_time_service_keeps_estimate_bounded(
        says in proptest::collection::vec((any::<i64>(), any::<u32>(), 0i64..100_000_000), 1..20), error in any::<f64>(),
    ) {
        let mut set = asymmetric(20_000, 20_000, 12);
        set.set_parent_error(error);
        for (offset_us, bound_us, later) in says {
            let now = MeshTimeUs(60_000_000 + later);
            let alone = { let mut plain = set.clone(); plain.record_host(now, HostClock { offset_us: 0, bound_us: u32::MAX }); plain.estimate(now).unwrap() };
            set.record_host(now, HostClock { offset_us, bound_us });
            let estimate = set.estimate(now).unwrap();
            prop_assert!(estimate.offset_us.is_finite() && estimate.bound_us.is_finite() && estimate.sigma_us.is_finite());
            prop_assert!((estimate.offset_us - alone.offset_us).abs() <= alone.bound_us + 100_000.0 + 1_500.0);
        }
    }

    #[test]
    fn arbitrary_timestamps_keep_estimate_finite(
        samples in proptest::collection::vec((any::<i64>(), any::<i64>(), any::<i64>(), any::<i64>()), 0..80), now in any::<i64>()
    ) {
        let mut link = ClockLink::new();
        for (t1, t2, t3, t4) in samples {
            let e = Exchange { t1: MeshTimeUs(t1), t2: LocalTimeUs(t2), t3: LocalTimeUs(t3), t4: MeshTimeUs(t4) };
            let _ = link.record(e);
        }
        if let Some(estimate) = link.estimate(MeshTimeUs(now)) {
            prop_assert!(estimate.offset_us.is_finite() && estimate.sigma_us.is_finite() && estimate.bound_us.is_finite());
        }
        prop_assert!(link.len() <= RING_LEN);
    }
}
