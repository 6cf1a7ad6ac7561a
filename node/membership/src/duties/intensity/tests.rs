use std::collections::BTreeMap;

use mesh30k_api::status::BackgroundJobState;
use mesh30k_chain::backoff::TRIES_MAX;
use mesh30k_grid::{GridError, IntensityCache, Reading};
use mesh30k_ledger::features::carbon::{IntensityRecord, OracleReport};
use mesh30k_ledger::operation::WINDOW_MS;
use mesh30k_ledger::types::{AccountId, TimeMs};

use super::{IntensityScheduler, OracleSnapshot, RETRY_ABANDONED_AFTER_MS};

const NOW: TimeMs = TimeMs(1_795_896_000_000);
const DAY_MS: u64 = 86_400_000;
const ME: AccountId = AccountId([7; 20]);

fn book() -> IntensityScheduler {
    IntensityScheduler::new(ME, "DE".to_owned())
}

fn reading(mg_per_kwh: u64, at: TimeMs) -> Result<Reading, GridError> {
    Ok(Reading { mg_per_kwh, at, is_estimated: false })
}

fn snapshot(reading: Result<Reading, GridError>, record: Option<IntensityRecord>) -> OracleSnapshot {
    OracleSnapshot { reading, is_oracle: true, record, fresh_ms: DAY_MS, reports_needed: 3 }
}

/// Builds a ledger record in which each oracle reported at `at`. The effective value is the first oracle's.
fn record(words: &[(AccountId, u64)], at: TimeMs) -> IntensityRecord {
    let reports: BTreeMap<_, _> =
        words.iter().map(|(account, mg_per_kwh)| (*account, OracleReport { mg_per_kwh: *mg_per_kwh, at })).collect();
    let in_force = words[0].1;
    IntensityRecord {
        mg_per_kwh: in_force,
        updated_at: Some(at),
        window_mg_per_kwh: in_force,
        window_since: at,
        reports,
    }
}

fn said(book: &mut IntensityScheduler, now: TimeMs, snapshot: &OracleSnapshot) -> Option<u64> {
    book.due(now, snapshot, |_| true).map(|report| report.mg_per_kwh)
}

/// Asserts that no report is due, and returns the displayed reason.
fn refused(zone: &str, snapshot: &OracleSnapshot) -> String {
    let mut book = IntensityScheduler::new(ME, zone.to_owned());
    assert_eq!(said(&mut book, NOW, snapshot), None);
    assert_eq!(book.row().state, BackgroundJobState::Idle);
    book.row().note
}

#[test]
fn only_oracle_reports_measured_country_values() {
    let good = snapshot(reading(300_000, NOW), None);
    assert_eq!(said(&mut book(), NOW, &good), Some(300_000));
    assert!(refused("DE", &OracleSnapshot { is_oracle: false, ..good.clone() }).contains("not an oracle"));
    assert!(refused("US-CAL-CISO", &good).contains("not a country"));
    let estimated = Reading { mg_per_kwh: 300_000, at: NOW, is_estimated: true };
    assert!(refused("DE", &snapshot(Ok(estimated), None)).contains("estimated"));
    assert!(refused("DE", &snapshot(Err(GridError::NotYet), None)).contains("not been read yet"));
}

#[test]
fn fallback_is_never_reported_as_measurement() {
    let mut source = IntensityCache::new("file".to_owned(), "DE".to_owned(), 7_200_000);
    source.take(reading(300_000, NOW));
    let late = NOW.plus_ms(7_200_001);
    // Receipts fall back to the ledger's value, and there is nothing to report.
    assert_eq!(source.choose(late, 410_000).mg_per_kwh, 410_000);
    let mut book = book();
    assert_eq!(said(&mut book, late, &snapshot(source.reading(late), None)), None);
    assert!(book.row().note.contains("has no value"));
}

#[test]
fn reports_at_most_hourly_without_duplicates() {
    let mut book = book();
    assert_eq!(said(&mut book, NOW, &snapshot(reading(300_000, NOW), None)), Some(300_000));
    let mut ledger = record(&[(ME, 300_000)], NOW);
    let mut reports = Vec::new();
    // The source has a new, very different value every five minutes.
    for minute in (1..=240).step_by(5) {
        let now = NOW.plus_ms(minute * 60_000);
        let figure = if minute % 2 == 0 { 200_000 } else { 400_000 + minute * 1_000 };
        if let Some(mg_per_kwh) = said(&mut book, now, &snapshot(reading(figure, now), Some(ledger.clone()))) {
            reports.push(minute);
            ledger = record(&[(ME, mg_per_kwh)], now);
        }
    }
    assert_eq!(reports, [61, 121, 181]);
    assert!(reports.windows(2).all(|pair| (pair[1] - pair[0]) * 60_000 >= WINDOW_MS));
    // The last reported reading is not repeated, however old the report becomes.
    let last = reading(581_000, NOW.plus_ms(181 * 60_000));
    let later = NOW.plus_ms(2 * DAY_MS);
    assert_eq!(said(&mut book, later, &snapshot(last, Some(ledger.clone()))), None);
    assert_eq!(book.row().last_done, Some(NOW.plus_ms(181 * 60_000)));
    assert!(
        said(&mut book, later, &snapshot(reading(581_000, later), Some(ledger))).is_some(),
        "a new reading is reported"
    );
}

#[test]
fn expired_report_is_not_repeated_with_same_reading() {
    let (mut book, figure) = (book(), reading(300_000, NOW));
    assert_eq!(said(&mut book, NOW, &snapshot(figure.clone(), None)), Some(300_000));
    let ledger = record(&[(ME, 300_000)], NOW.plus_ms(1));
    assert_eq!(said(&mut book, NOW.plus_ms(10_000), &snapshot(figure.clone(), Some(ledger))), None);
    assert_eq!(book.row().state, BackgroundJobState::Done);
    // Simulate a ledger that has dropped the report. This happens if reports expire after a minute and another oracle
    // then reports.
    for minute in 2..120 {
        assert_eq!(said(&mut book, NOW.plus_ms(minute * 60_000), &snapshot(figure.clone(), None)), None);
    }
    let soon = NOW.plus_ms(WINDOW_MS);
    assert_eq!(said(&mut book, soon, &snapshot(reading(900_000, soon), None)), None, "not within the hour");
    let next = NOW.plus_ms(WINDOW_MS + 1);
    assert_eq!(said(&mut book, next, &snapshot(reading(300_000, next), None)), Some(300_000));
}

#[test]
fn unchanged_value_is_refreshed_at_half_validity() {
    let others = [AccountId([1; 20]), AccountId([2; 20])];
    let ledger = record(&[(ME, 300_000), (others[0], 300_000), (others[1], 301_000)], NOW);
    let at = |after_ms, mg_per_kwh| {
        let now = NOW.plus_ms(after_ms);
        said(&mut book(), now, &snapshot(reading(mg_per_kwh, now), Some(ledger.clone())))
    };
    assert_eq!(at(WINDOW_MS, 306_000), None, "2 % is within the threshold");
    assert_eq!(at(WINDOW_MS, 306_001), Some(306_001));
    assert_eq!(at(WINDOW_MS, 293_999), Some(293_999));
    assert_eq!(at(DAY_MS / 2 - 1, 300_000), None);
    assert_eq!(at(DAY_MS / 2, 300_000), Some(300_000));
}

#[test]
fn reports_continue_until_value_reaches_median() {
    let others = [AccountId([1; 20]), AccountId([2; 20])];
    let mut ledger = record(&[(ME, 600_000), (others[0], 600_000), (others[1], 600_000)], NOW);
    // An hour ago the ledger's value was half of the median. It has since risen by 25 %.
    ledger.mg_per_kwh = 375_000;
    let now = NOW.plus_ms(WINDOW_MS);
    assert_eq!(said(&mut book(), now, &snapshot(reading(600_000, now), Some(ledger.clone()))), Some(600_000));
    // With too few oracle reports, the ledger's value cannot change.
    ledger.reports.remove(&others[0]);
    assert_eq!(said(&mut book(), now, &snapshot(reading(600_000, now), Some(ledger.clone()))), None);
    ledger.reports.insert(others[0], OracleReport { mg_per_kwh: 600_000, at: NOW });
    ledger.mg_per_kwh = 600_000;
    assert_eq!(
        said(&mut book(), now, &snapshot(reading(600_000, now), Some(ledger))),
        None,
        "the median has been reached"
    );
}

#[test]
fn new_readings_do_not_reset_retry_cap() {
    let (mut book, mut tries) = (book(), 0);
    for minute in 0..1_440 {
        let now = NOW.plus_ms(minute * 60_000);
        tries += usize::from(said(&mut book, now, &snapshot(reading(300_000 + minute * 1_000, now), None)).is_some());
    }
    assert_eq!((tries, book.row().state), (TRIES_MAX as usize, BackgroundJobState::Abandoned));
    let next = NOW.plus_ms(RETRY_ABANDONED_AFTER_MS);
    assert_eq!(said(&mut book, next, &snapshot(reading(300_000, next), None)), Some(300_000));
}

#[test]
fn oracle_without_funds_does_not_submit() {
    let mut book = book();
    let good = snapshot(reading(300_000, NOW), None);
    assert_eq!(book.due(NOW, &good, |_| false), None);
    assert_eq!(book.row().state, BackgroundJobState::Unpaid);
    let next_at = book.row().next_at.unwrap();
    assert_eq!(said(&mut book, next_at, &good), Some(300_000));
}
