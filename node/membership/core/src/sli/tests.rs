use mesh30k_ledger::types::{AgentId, NodeId, ProposalId};

use mesh30k_arrival_core::event::{
    AgentOutcome, Event, EventKind, MissReason, Reach, Stage, StateCounts, Strategy, Tally,
};
use mesh30k_types::time::TimeUs;

use super::*;

const HOUR_S: i64 = 3_600;
const HOURS: Window = Window::Each(Granularity::Hour);
const DAYS: Window = Window::Each(Granularity::Day);

/// Returns the time `seconds` after a fixed midnight.
fn at(seconds: i64) -> TimeUs {
    TimeUs((20_000 * 24 * HOUR_S + seconds) * 1_000_000)
}

fn cascade(target_s: i64) -> Event {
    EventKind::Cascade.event(Strategy::Hold, at(target_s), Vec::new(), &[1; 32])
}

/// Builds an outcome for 100 agents. Of these, 90 released (80 within the window) and 3 were in
/// conflict.
fn outcome(event: &Event) -> Option<EventOutcome> {
    let mut tally = Tally {
        estimated: 80,
        timed: 90,
        predicted: 45,
        ..Tally::default()
    };
    tally.classes[0] = StateCounts {
        enrolled: 100,
        released: 90,
        conflict: 3,
        transit: 7,
        ..StateCounts::default()
    };
    DispatchedEvent::new(event, at(0))?
        .with_emulated(100)
        .outcome(event.target, &tally)
}

fn values(counts: &Counts) -> [Option<u64>; 8] {
    Sli::ALL.map(|figure| figure.read(counts).map(|(value, _)| value))
}

#[test]
fn empty_counts_give_none_and_rounding_is_pessimistic() {
    assert_eq!(values(&Counts::default()), [None; 8]);
    let arrival = Share {
        part: 9_999_999,
        whole: 10_000_000,
    };
    let conflicts = Share {
        part: 1,
        whole: 10_000_000,
    };
    let read = values(&Counts {
        arrival,
        conflicts,
        ..Counts::default()
    });
    assert_eq!((read[1], read[3]), (Some(999_999), Some(1)));
}

#[test]
fn event_counts_only_towards_applicable_slis() {
    let read = |event: Event| values(&outcome(&event).unwrap().counts);
    let ends_at_target = Event {
        deadline: at(1),
        ..cascade(1)
    };
    assert_eq!(
        read(ends_at_target),
        [
            Some(0),
            Some(800_000),
            Some(500_000),
            Some(30_000),
            None,
            Some(1_000),
            None,
            None
        ]
    );
    for strategy in [Strategy::Hold, Strategy::AtOnce] {
        assert!(
            outcome(&EventKind::Ask.event(strategy, at(1), Vec::new(), &[1; 32])).is_none(),
            "no program acted"
        );
    }
    assert_eq!(read(cascade(60))[5], None, "scheduled, not slow");
    assert!(
        outcome(&Event {
            reach: Reach::Clusters,
            ..cascade(1)
        })
        .is_none()
    );
}

#[test]
fn cascade_latency_ends_at_the_quorum_but_shares_come_from_the_summary() {
    let tally = |released| {
        let mut tally = Tally {
            estimated: released,
            ..Tally::default()
        };
        tally.classes[0] = StateCounts {
            enrolled: 100,
            released,
            transit: 100 - released,
            ..StateCounts::default()
        };
        tally
    };
    let mut event = DispatchedEvent::new(&cascade(1), at(0))
        .unwrap()
        .with_emulated(100);
    for (ms, released) in [(900, 94), (1_000, 95), (1_100, 97)] {
        event.on_progress(at(0).plus_us(ms * 1_000), &tally(released));
    }
    let read = values(&event.outcome(at(2), &tally(99)).unwrap().counts);
    assert_eq!((read[1], read[5]), (Some(990_000), Some(1_000)));
}

#[test]
fn programs_count_until_they_are_ready_unless_the_cascade_has_a_minimum() {
    let tally = |ready, released| {
        let mut tally = Tally {
            ready,
            estimated: released,
            ..Tally::default()
        };
        tally.classes[0] = StateCounts {
            enrolled: 4,
            released,
            transit: 4 - released,
            ..StateCounts::default()
        };
        tally
    };
    let with_minimum = Event {
        minimum: 1,
        ..cascade(3)
    };
    let programs_elsewhere = Event {
        orchestrator: Some(NodeId(1)),
        ..cascade(3)
    };
    for (event, emulated, latency) in [
        (cascade(3), 0, Some((1_000, 1))),
        (cascade(3), 3, Some((1_000, 1))),
        (programs_elsewhere, 4, Some((1_000, 1))),
        (with_minimum, 4, None),
    ] {
        let mut dispatched = DispatchedEvent::new(&event, at(0))
            .unwrap()
            .with_emulated(emulated);
        for (seconds, ready, released) in [(0, 3, 0), (1, 4, 0), (3, 4, 4)] {
            dispatched.on_progress(at(seconds), &tally(ready, released));
        }
        let counts = dispatched.outcome(at(4), &tally(4, 4)).unwrap().counts;
        assert_eq!(Sli::Cascade.read(&counts), latency);
        assert_eq!(
            [
                counts.quorum.part,
                counts.arrival.part,
                counts.emulated.part
            ],
            [1, 4, emulated]
        );
    }
}

#[test]
fn failed_action_is_neither_a_quorum_nor_a_fast_cascade() {
    let miss = Some(MissReason::Failed.into());
    let failed = AgentOutcome {
        agent: AgentId(1),
        stage: Stage::Started,
        start_error_us: Some(0),
        miss,
        by_standby: false,
    };
    let mut tally = Tally {
        estimated: 1,
        outcomes: vec![failed],
        ..Tally::default()
    };
    tally.classes[0] = StateCounts {
        enrolled: 1,
        released: 1,
        ..StateCounts::default()
    };
    let mut event = DispatchedEvent::new(
        &Event {
            deadline: at(10),
            ..cascade(1)
        },
        at(0),
    )
    .unwrap()
    .with_emulated(1);
    event.on_progress(at(1), &tally);
    let read = values(&event.outcome(at(1), &tally).unwrap().counts);
    assert_eq!(read[0], Some(0));
    assert!(read[5] > Some(9_000), "{read:?}");
}

#[test]
fn conflict_counts_once_before_or_after_the_start() {
    let conflict = |(id, stage)| {
        let miss = Some(MissReason::Conflict.into());
        AgentOutcome {
            agent: AgentId(id),
            stage,
            start_error_us: None,
            miss,
            by_standby: false,
        }
    };
    let outcomes = [(1, Stage::Received), (2, Stage::Started)]
        .map(conflict)
        .to_vec();
    let mut tally = Tally {
        outcomes,
        ..Tally::default()
    };
    tally.classes[0] = StateCounts {
        enrolled: 4,
        released: 3,
        conflict: 1,
        ..StateCounts::default()
    };
    let counts = DispatchedEvent::new(&cascade(1), at(0))
        .unwrap()
        .outcome(at(1), &tally)
        .unwrap()
        .counts;
    assert_eq!([counts.conflicts.part, counts.conflicts.whole], [2, 4]);
}

#[test]
fn canary_counts_only_its_own_events_and_old_canaries_are_evicted() {
    let mut history = SliHistory::default();
    let record = |history: &mut SliHistory, canary: Option<u64>| {
        history.on_event(
            at(1),
            EventOutcome {
                canary: canary.map(ProposalId),
                ..outcome(&cascade(1)).unwrap()
            },
        );
    };
    let events = |history: &SliHistory, id| {
        history
            .excerpt(at(2), Window::Canary(ProposalId(id)))
            .total
            .quorum
            .whole
    };
    for canary in [None, Some(9), Some(2), Some(9), None] {
        record(&mut history, canary);
    }
    assert_eq!([9, 2, 3].map(|id| events(&history, id)), [2, 1, 0]);
    for id in 3..6 {
        record(&mut history, Some(id));
    }
    assert_eq!([9, 2, 5].map(|id| events(&history, id)), [0, 1, 1]);
}

#[test]
fn old_periods_are_evicted() {
    let mut book = SliHistory::default();
    for hour in 0..40 * 24 {
        book.on_event(at(hour * HOUR_S), outcome(&cascade(1)).unwrap());
    }
    let events = |day: i64, window| {
        book.excerpt(at(day * 24 * HOUR_S - 1), window)
            .total
            .quorum
            .whole
    };
    assert_eq!(
        [
            events(40, Window::Total),
            events(40, HOURS),
            events(40, DAYS)
        ],
        [24, 24, 720]
    );
    assert_eq!([events(41, HOURS), events(41, DAYS)], [0, 696]);
    assert_eq!([events(39, HOURS), events(10, DAYS)], [0, 0], "not kept");
}

#[test]
fn coordinator_outage_is_split_across_hours() {
    let mut book = SliHistory::default();
    book.on_takeover(at(HOUR_S + 10), at(-20), 3);
    let excerpt = book.excerpt(at(HOUR_S + 10), HOURS);
    let lost: Vec<_> = excerpt
        .periods
        .values()
        .map(|counts| counts.availability)
        .collect();
    assert_eq!(
        lost,
        [60_000, 10_800_000, 30_000].map(|whole| Share { part: 0, whole })
    );
    let mut quick = SliHistory::default();
    quick.on_takeover(at(1), at(6), 3);
    let read = values(&quick.excerpt(at(1), HOURS).total);
    assert_eq!((read[4], read[7]), (None, Some(1_000)), "the leases held");
}

#[test]
fn host_recovery_counts_returns_but_not_removals() {
    let census = |part, hosts: &[(u64, Option<i64>)]| AvailabilitySample {
        agents: Share { part, whole: 4 },
        hosts: hosts
            .iter()
            .map(|(host, since)| (NodeId(*host), since.map(at)))
            .collect(),
    };
    let mut meter = UptimeMeter::new(at(0));
    let first = meter.count(at(5), &census(1, &[(1, Some(-40)), (2, Some(-40))]));
    assert_eq!(
        first.availability,
        Share {
            part: 5_000,
            whole: 20_000
        }
    );
    let second = meter.count(at(60), &census(4, &[(1, None)]));
    let (ms, recoveries) = Sli::HostRecovery.read(&second).unwrap();
    assert!(
        recoveries == 1 && ms.abs_diff(100_000) < 1_600,
        "{second:?}"
    );
    assert_eq!(
        second.availability.whole, 60_000,
        "it does not vouch for the time it slept"
    );
}

#[test]
fn absent_volunteers_do_not_lower_availability() {
    use crate::fencing::FencingToken;
    use crate::heartbeat::{BatchKind, VerifiedBatch};
    use crate::registry::Registry;
    use crate::test_support::{batch, context, key, registration, report};
    use mesh30k_ledger::types::{AgentClass, SectorId};

    // Agent n runs on host n. Hosts 1 and 2 are validators, and hosts 2 and 4 are down.
    let mut registry = Registry::new(SectorId(0));
    registry.set_registrations((1..=4).map(|n| registration(n, n, AgentClass::C)));
    for n in 1..=4 {
        let batch =
            batch(n, 1, BatchKind::Full, at(0), vec![report(n, 100_000)]).sign(&context(), &key(1));
        assert!(
            registry
                .apply(
                    FencingToken::new(1, n),
                    [VerifiedBatch::trusted(batch).unwrap()]
                )
                .is_empty()
        );
    }
    let sample = AvailabilitySample::of(
        registry.view(),
        &[2, 4].map(NodeId).into(),
        |host| host.0 > 2,
        at(0),
    );
    assert_eq!(sample.agents, Share { part: 2, whole: 3 });
    assert!(sample.hosts.keys().eq(&[1, 2].map(NodeId)));
}

#[test]
fn merge_sums_sectors_and_ignores_future_data() {
    let mut sum = SliExcerpt::default();
    for second in [1, 2, 1, 2, 2 * HOUR_S] {
        let mut book = SliHistory::default();
        book.on_event(at(second), outcome(&cascade(second)).unwrap());
        sum.merge(at(9), HOURS, book.excerpt(at(second), HOURS));
    }
    assert_eq!(
        sum.periods
            .values()
            .map(|counts| counts.quorum.whole)
            .collect::<Vec<_>>(),
        [4]
    );
    assert_eq!(
        sum.total.emulated,
        Share {
            part: 500,
            whole: 500
        }
    );
    assert_eq!(
        sum.last_event
            .map(|event| (event.target, event.enrolled, event.emulated)),
        Some((at(2), 200, 200))
    );
}
