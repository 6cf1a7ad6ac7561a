use mesh30k_chain::retry_policy::TRIES_MAX;

use super::*;

const MINUTE_MS: u64 = 60_000;
/// The start of an hour.
const START: TimeMs = TimeMs(1_795_896_000_000);

fn zone() -> Zone {
    "US-CAL-CISO".parse().unwrap()
}

/// Returns a view in which the feed has a reading for `reading_at`, if that is given.
fn view(reading_at: Option<TimeMs>, reported_at: Option<TimeMs>) -> OracleView {
    let reading = reading_at.map(|at| Reading {
        mg_per_kwh: 300_000,
        at,
        is_estimated: true,
    });
    let reported_at = reported_at.map(|at| (zone(), at)).into_iter().collect();
    OracleView {
        readings: [(zone(), reading)].into(),
        reported_at,
        ..OracleView::default()
    }
}

/// Returns the minutes of four hours at which an oracle reports, if its feed publishes each hour
/// `lag` minutes late. The node restarts every minute.
fn report_minutes(lag: u64) -> Vec<u64> {
    let mut reported_at = None;
    let reports = |minute: &u64| {
        let now = START.plus_ms(minute * MINUTE_MS);
        let published = TimeMs((now.0 - lag * MINUTE_MS) / HOUR_MS * HOUR_MS);
        let is_due = !OracleScheduler::default()
            .due(now, view(Some(published), reported_at), |_| true)
            .is_empty();
        reported_at = is_due.then_some(now).or(reported_at);
        is_due
    };
    (10..240).filter(reports).collect()
}

#[test]
fn reports_once_in_every_hour() {
    assert_eq!(report_minutes(5), [10, 65, 125, 185]);
    assert_eq!(report_minutes(50), [10, 90, 150, 210]);
}

#[test]
fn reports_nothing_without_fresh_reading() {
    let mut scheduler = OracleScheduler::default();
    assert!(
        scheduler
            .due(START.plus_ms(FRESH_MS), view(None, Some(START)), |_| true)
            .is_empty()
    );
    assert_eq!(scheduler.rows()[0].state, DutyState::Idle);
}

#[test]
fn new_readings_do_not_reset_retry_cap() {
    let mut scheduler = OracleScheduler::default();
    let mut tries_at = |now: TimeMs| scheduler.due(now, view(Some(now), None), |_| true).len();
    let tries: usize = (0..FRESH_MS / MINUTE_MS)
        .map(|minute| tries_at(START.plus_ms(minute * MINUTE_MS)))
        .sum();
    assert_eq!(
        (tries, tries_at(START.plus_ms(FRESH_MS))),
        (TRIES_MAX as usize, 1)
    );
}

#[test]
fn oracle_without_funds_waits() {
    let mut scheduler = OracleScheduler::default();
    assert!(
        scheduler
            .due(START, view(Some(START), None), |_| false)
            .is_empty()
    );
    let row = scheduler.rows().remove(0);
    assert_eq!(row.state, DutyState::Unpaid);
    assert_eq!(
        scheduler
            .due(row.next_at.unwrap(), view(Some(START), None), |_| true)
            .len(),
        1
    );
}

#[test]
fn two_kinds_of_emergency_in_one_country_are_signalled_at_once() {
    let alert = |kind| DisasterAlert {
        kind,
        until: START.plus_ms(HOUR_MS),
        name: String::new(),
        countries: ["PH".parse().unwrap()].into(),
    };
    let view = OracleView {
        alerts: vec![alert(Disaster::Flood), alert(Disaster::Storm)],
        ..OracleView::default()
    };
    let mut scheduler = OracleScheduler::default();
    assert_eq!(scheduler.due(START, view, |_| true).len(), 2);
    let subjects: Vec<String> = scheduler
        .rows()
        .into_iter()
        .map(|row| row.subject)
        .collect();
    assert_eq!(subjects, ["PH flood", "PH storm"]);
}
