use std::collections::BTreeMap;

use mesh30k_ledger::types::{Disaster, Region, TimeMs};
use serde_json::{Value, json};

use super::NOW;
use super::fixtures::{HOUR_MS, event, event_list, harmless_events};
use crate::grid::alerts::read_alerts;
use crate::grid::{FeedError, signals};

fn ago(hours: u64) -> TimeMs {
    TimeMs(NOW.0 - hours * HOUR_MS)
}

/// One oracle's signals on the ledger.
#[derive(Default)]
struct Ledger(BTreeMap<(Region, Disaster), TimeMs>);

impl Ledger {
    /// Applies the signals for a feed, and checks that the next poll repeats none. Describes them
    /// by the hours from [`NOW`] to their end.
    fn poll(&mut self, events: &[Value], now: TimeMs) -> Vec<String> {
        let alerts = read_alerts(event_list(events).as_bytes(), now).unwrap();
        let mut described = Vec::new();
        for signal in signals(now, &alerts, &self.0) {
            let until = signal.until.unwrap();
            self.0.insert((signal.region, signal.kind), until);
            described.push(format!(
                "{} {} {}",
                signal.region,
                signal.kind,
                until.since_ms(NOW) / HOUR_MS
            ));
        }
        assert_eq!(signals(now, &alerts, &self.0), []);
        described
    }
}

#[test]
fn severe_events_signal_their_kind_in_each_affected_country() {
    let events = [
        event("EQ", "Red", &["IR", "IQ"], ago(1)),
        event("FL", "Orange", &["PH"], ago(2)),
        event("TC", "Red", &["PH", ""], ago(3)),
        event("WF", "Orange", &["PT"], ago(4)),
        event("VO", "Orange", &["TO"], ago(5)),
    ];
    let expected = [
        "IQ earthquake 71",
        "IR earthquake 71",
        "PH flood 70",
        "PH storm 69",
        "PT fire 68",
        "TO other 67",
    ];
    assert_eq!(Ledger::default().poll(&events, NOW), expected);
}

#[test]
fn green_old_and_offshore_events_and_droughts_signal_nothing() {
    let mut events = harmless_events(NOW);
    events.push(event("TC", "Orange", &[], ago(1)));
    assert!(Ledger::default().poll(&events, NOW).is_empty());
    assert_eq!(read_alerts(b"", NOW), Ok(Vec::new()));
}

#[test]
fn emergency_ends_72_hours_after_the_last_observation() {
    let dated = |todate: &str, datemodified: &str| {
        let mut flood = event("FL", "Red", &["NP"], NOW);
        flood["properties"]["todate"] = json!(todate);
        flood["properties"]["datemodified"] = json!(datemodified);
        Ledger::default().poll(&[flood], NOW)
    };
    // `NOW` is 2026-11-28T20:00:00.
    assert_eq!(
        dated("2026-11-27T01:00:00", "2026-11-28T19:00:00"),
        ["NP flood 29"],
        "a later edit"
    );
    assert_eq!(
        dated("2026-12-09T01:00:00", "2026-11-28T10:00:00"),
        ["NP flood 62"],
        "a forecast"
    );
}

#[test]
fn only_new_observations_extend_a_signal() {
    let mut ledger = Ledger::default();
    let storm = |at| event("TC", "Red", &["GU"], at);
    assert_eq!(
        ledger.poll(&[storm(NOW), storm(ago(9))], NOW),
        ["GU storm 72"]
    );
    for hour in 1..100 {
        assert!(
            ledger
                .poll(
                    &[storm(NOW.plus_ms(hour * 50))],
                    NOW.plus_ms(hour * HOUR_MS)
                )
                .is_empty(),
            "{hour}"
        );
    }
    let later = NOW.plus_ms(100 * HOUR_MS);
    assert_eq!(ledger.poll(&[storm(later)], later), ["GU storm 172"]);
}

#[test]
fn feed_never_shortens_a_manual_signal() {
    let mut ledger = Ledger(
        [(
            ("PE".parse().unwrap(), Disaster::Flood),
            NOW.plus_ms(100 * HOUR_MS),
        )]
        .into(),
    );
    assert!(ledger.poll(&[], NOW).is_empty());
    assert!(
        ledger
            .poll(
                &[
                    event("FL", "Green", &["PE"], ago(1)),
                    event("FL", "Red", &["PE"], ago(2))
                ],
                NOW
            )
            .is_empty()
    );
}

#[test]
fn faulty_events_do_not_hide_the_others() {
    let mut events = vec![
        Value::Null,
        event("TC", "Red", &["GU"], NOW.plus_ms(HOUR_MS)),
    ];
    for (field, value) in [
        ("todate", json!("soon")),
        ("datemodified", Value::Null),
        ("affectedcountries", json!("")),
    ] {
        let mut faulty = event("EQ", "Red", &["JP"], NOW);
        faulty["properties"][field] = value;
        events.push(faulty);
    }
    events.push(event("FL", "Red", &["NP"], NOW));
    assert_eq!(Ledger::default().poll(&events, NOW), ["NP flood 72"]);
}

#[test]
fn malformed_oversized_and_future_feeds_fail() {
    let flood = event("FL", "Red", &["NP"], NOW);
    let mut undated = flood.clone();
    undated["properties"]["todate"] = json!("soon");
    let undated = event_list(&[undated]);
    let oversized = event_list(&vec![flood.clone(); 1_001]);
    for text in [
        "[]",
        "{}",
        "<html>",
        r#"{"features":[{"properties":{}}]}"#,
        undated.as_str(),
        oversized.as_str(),
    ] {
        assert!(
            matches!(read_alerts(text.as_bytes(), NOW), Err(FeedError::Format(_))),
            "{text:.100}"
        );
    }
    assert!(matches!(
        read_alerts(event_list(&[flood]).as_bytes(), ago(1)),
        Err(FeedError::Future(_))
    ));
}
