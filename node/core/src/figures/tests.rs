use mesh30k_ledger::types::NodeId;

use super::*;
use crate::event::{Event, EventKind, Reach, StateCounts, Strategy, Tally};
use crate::time::TimeUs;

const HOUR_S: i64 = 3_600;
const HOURS: Window = Window::Each(Granularity::Hour);
const DAYS: Window = Window::Each(Granularity::Day);

/// Seconds after a midnight.
fn at(seconds: i64) -> TimeUs {
    TimeUs((20_000 * 24 * HOUR_S + seconds) * 1_000_000)
}

fn cascade(target_s: i64) -> Event {
    EventKind::Cascade.event(Strategy::Hold, at(target_s), Vec::new(), &[1; 32])
}

/// Of a hundred, 90 released, 80 of them in the window; 3 contradicted.
fn outcome(event: &Event) -> Option<EventOutcome> {
    let mut tally = Tally { estimated: 80, timed: 90, foretold: 45, ..Tally::default() };
    tally.classes[0] = StateCounts { enrolled: 100, released: 90, conflict: 3, transit: 7, ..StateCounts::default() };
    DispatchedEvent::new(event, at(0))?.outcome(event.target, &tally)
}

fn values(counts: &Counts) -> [Option<u64>; 8] {
    KeyFigure::ALL.map(|figure| figure.read(counts).map(|(value, _)| value))
}

#[test]
fn nothing_counted_is_no_value_and_rounding_never_flatters() {
    assert_eq!(values(&Counts::default()), [None; 8]);
    let (arrival, conflicts) = (Share { part: 9_999_999, whole: 10_000_000 }, Share { part: 1, whole: 10_000_000 });
    let read = values(&Counts { arrival, conflicts, ..Counts::default() });
    assert_eq!((read[1], read[3]), (Some(999_999), Some(1)));
}

#[test]
fn an_event_counts_over_everybody_enrolled_and_only_for_what_it_promised() {
    let read = |event: Event| values(&outcome(&event).unwrap().counts);
    assert_eq!(read(cascade(1)), [Some(0), Some(800_000), Some(500_000), Some(30_000), None, Some(1_000), None, None]);
    assert_eq!(read(Event { strategy: Strategy::AtOnce, ..cascade(1) })[1], None, "no instant, no window");
    assert_eq!(read(Event { strategy: Strategy::Throw, ..cascade(1) })[1], None);
    assert_eq!(read(cascade(60))[5], None, "scheduled, not slow");
    assert!(outcome(&Event { reach: Reach::Clusters, ..cascade(1) }).is_none());
}

#[test]
fn old_periods_give_way() {
    let mut book = FigureBook::default();
    (0..40 * 24).for_each(|hour| book.on_event(at(hour * HOUR_S), outcome(&cascade(1)).unwrap()));
    let events = |day: i64, window| book.excerpt(at(day * 24 * HOUR_S - 1), window).total.quorum.whole;
    assert_eq!([events(40, Window::Total), events(40, HOURS), events(40, DAYS)], [24, 24, 720]);
    assert_eq!([events(41, HOURS), events(41, DAYS)], [0, 696]);
    assert_eq!([events(39, HOURS), events(10, DAYS)], [0, 0], "not kept");
}

#[test]
fn the_time_without_a_coordinator_is_charged_to_its_hours() {
    let mut book = FigureBook::default();
    book.on_takeover(at(HOUR_S + 10), at(-20), 3);
    let excerpt = book.excerpt(at(HOUR_S + 10), HOURS);
    let lost: Vec<_> = excerpt.periods.values().map(|counts| counts.availability).collect();
    assert_eq!(lost, [60_000, 10_800_000, 30_000].map(|whole| Share { part: 0, whole }));
    let mut quick = FigureBook::default();
    quick.on_takeover(at(1), at(6), 3);
    let read = values(&quick.excerpt(at(1), HOURS).total);
    assert_eq!((read[4], read[7]), (None, Some(1_000)), "the leases held");
}

#[test]
fn a_host_recovers_by_coming_back_not_by_being_forgotten() {
    let census = |part, hosts: &[(u64, Option<i64>)]| Census {
        agents: Share { part, whole: 4 },
        hosts: hosts.iter().map(|(host, since)| (NodeId(*host), since.map(at))).collect(),
    };
    let mut meter = UptimeMeter::new(at(0));
    let first = meter.count(at(5), &census(1, &[(1, Some(-40)), (2, Some(-40))]));
    assert_eq!(first.availability, Share { part: 5_000, whole: 20_000 });
    let second = meter.count(at(60), &census(4, &[(1, None)]));
    let (ms, recoveries) = KeyFigure::HostRecovery.read(&second).unwrap();
    assert!(recoveries == 1 && ms.abs_diff(100_000) < 1_600, "{second:?}");
    assert_eq!(second.availability.whole, 60_000, "it does not vouch for the time it slept");
}

#[test]
fn sectors_add_up_and_the_future_is_not_believed() {
    let mut sum = Excerpt::default();
    for second in [1, 2, 1, 2, 2 * HOUR_S] {
        let mut book = FigureBook::default();
        book.on_event(at(second), outcome(&cascade(second)).unwrap());
        sum.merge(at(9), HOURS, book.excerpt(at(second), HOURS));
    }
    assert_eq!(sum.periods.values().map(|counts| counts.quorum.whole).collect::<Vec<_>>(), [4]);
    assert_eq!(sum.last_event.map(|event| (event.target, event.enrolled)), Some((at(2), 200)));
}
