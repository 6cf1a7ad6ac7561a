use mesh30k_api::events::{EventFailure, Until};
use mesh30k_arrival_core::event::{AgentOutcome, EventKind, Miss, MissReason, Stage};
use mesh30k_home::store::{Store, Table};
use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::types::{NodeId, Scope};
use parking_lot::Mutex;

use super::*;

const TARGET: TimeUs = TimeUs(1_000);

fn id(number: usize) -> EventId {
    EventId::new(TimeUs(number as i64 * 1_000), &[0; 32])
}

fn record(id: u32) -> AgentRecord {
    AgentRecord {
        id: AgentId(id.into()),
        key: PublicKey([0; 32]),
        class: AgentClass::A,
        capabilities: Capabilities::ACTUATE,
        node: NodeId(1),
        cluster: "0-0".parse().unwrap(),
    }
}

fn entry(agents: u32) -> ReportEntry {
    let records: Vec<_> = (1..=agents).map(record).collect();
    let event = EventKind::Cascade.event(Strategy::Hold, TARGET, Vec::new(), &[0; 32]);
    ReportEntry::new(&event, TimeUs(0), &[agents, 0, 0, 0, 0, 0], records.iter())
}

fn summary(outcomes: Vec<AgentOutcome>) -> AggregatedAck {
    AggregatedAck::confirming(
        id(0),
        Scope::Global,
        TARGET,
        0,
        Tally {
            outcomes,
            ..Tally::default()
        },
    )
}

#[test]
fn unexpired_event_is_never_evicted() {
    let mut reports = Reports::default();
    for n in 0..REPORTS_MAX {
        assert!(reports.has_capacity(TimeUs(0)));
        reports.open(
            id(n),
            ReportEntry {
                expires: TimeUs(if n == 7 { 500 } else { 9_000 }),
                ..entry(1)
            },
            TimeUs(0),
        );
    }
    assert_eq!(reports.newest(1).next().unwrap().0, id(REPORTS_MAX - 1));
    assert!(!reports.has_capacity(TimeUs(499)));
    reports.evict_expired(TimeUs(499));
    assert_eq!(
        reports.entries.len(),
        REPORTS_MAX,
        "unexpired events are not evicted"
    );
    assert!(reports.has_capacity(TimeUs(500)));
    reports.evict_expired(TimeUs(500));
    assert!(!reports.entries.contains_key(&id(7)) && reports.entries.contains_key(&id(0)));
}

#[test]
fn only_old_ended_events_lose_their_rows() {
    let mut reports = Reports::default();
    for (n, agents) in [1, 1, ROWS_MAX as u32, 1].into_iter().enumerate() {
        reports.open(id(n), entry(agents), TARGET);
        if n > 0 {
            reports
                .get_mut(id(n))
                .unwrap()
                .record(summary(Vec::new()), false);
        }
    }
    let has_rows = [0, 1, 2, 3].map(|n| reports.get(id(n)).unwrap().page(None, 1).is_some());
    assert_eq!(has_rows, [true, false, true, true]);
    assert_eq!(
        reports
            .get(id(1))
            .unwrap()
            .report(id(1), TARGET)
            .misses
            .len(),
        1
    );
}

#[test]
fn provisional_counts_satisfy_only_callers_that_wait_for_the_quorum() {
    let reached = |entry: &ReportEntry| {
        [Until::Decided, Until::Complete].map(|it| it.is_reached(&entry.report(id(0), TARGET)))
    };
    let mut entry = entry(1);
    assert_eq!(reached(&entry), [false, false]);
    entry.record(summary(Vec::new()), true);
    assert_eq!(reached(&entry), [true, false]);
    entry.record(summary(Vec::new()), false);
    assert_eq!(reached(&entry), [true, true]);
}

#[test]
fn all_agents_in_transit_before_first_summary() {
    let entry = entry(5);
    let report = entry.report(id(0), TimeUs(500));
    assert_eq!(
        (report.selected, report.transit, report.state.as_str()),
        (5, 5, "planned")
    );
    assert_eq!((report.quorum.as_str(), report.classes.len()), ("WAIT", 1));
    assert_eq!(entry.report(id(0), TimeUs(1_500)).state, "running");
    assert_eq!(
        entry.report(id(0), entry.expires).quorum,
        "RETRY",
        "an expired event is not awaited"
    );
}

#[test]
fn counts_and_verdict_follow_what_agents_reported() {
    let outcome = |agent, stage, start_error_us, reason: Option<MissReason>| AgentOutcome {
        agent: AgentId(agent),
        stage,
        start_error_us,
        miss: reason.map(|reason| Miss::new(reason, "")),
        by_standby: false,
    };
    let outcomes = vec![
        outcome(1, Stage::Finished, Some(10_000), None),
        outcome(2, Stage::Finished, Some(10_001), None),
        outcome(3, Stage::Started, Some(0), Some(MissReason::Failed)),
        outcome(4, Stage::Prepared, None, None),
        outcome(5, Stage::Received, None, Some(MissReason::Refused)),
    ];
    let mut entry = entry(6);
    entry.record(summary(outcomes), false);
    let report = entry.report(id(0), TARGET);
    assert_eq!(
        [
            report.selected,
            report.received,
            report.prepared,
            report.acted
        ],
        [6, 5, 4, 3]
    );
    assert_eq!(
        [report.on_time, report.late, report.failed, report.no_answer],
        [2, 1, 1, 2]
    );
    let verdict = |minimum| {
        EventReport {
            minimum,
            ..report.clone()
        }
        .verdict()
    };
    assert_eq!(
        verdict(0),
        Err(EventFailure::NoQuorum {
            succeeded: 2,
            selected: 6
        })
    );
    assert!(verdict(2).is_ok() && verdict(3).is_err());
    let disputed = EventReport {
        conflict: 1,
        quorum: "RESOLVE_CONFLICTS".to_owned(),
        ..report
    };
    assert_eq!(
        disputed.verdict(),
        Err(EventFailure::Conflicts {
            conflict: 1,
            succeeded: 2,
            selected: 6
        })
    );
    assert_eq!(entry.page(None, 3).unwrap().next, Some(AgentId(3)));
    assert_eq!(entry.page(Some(AgentId(3)), 3).unwrap().next, None);

    entry.cancelled = true;
    let report = entry.report(id(0), TARGET);
    assert_eq!(
        (report.acted, report.verdict()),
        (3, Err(EventFailure::Cancelled))
    );
}

#[test]
fn later_agent_that_acts_is_reported() {
    let mut entry = entry(1);
    entry.add_latecomers([record(1), record(0)].iter());
    let stage = Stage::Finished;
    let outcome = AgentOutcome {
        agent: AgentId(0),
        stage,
        start_error_us: Some(0),
        miss: None,
        by_standby: false,
    };
    entry.record(summary(vec![outcome]), false);
    let report = entry.report(id(0), TARGET);
    assert_eq!([report.selected, report.acted], [2, 1]);
}

/// Returns everything that the API says about the reports, newest first.
fn served(reports: &Mutex<Reports>) -> Vec<serde_json::Value> {
    let now = TimeUs(i64::MAX);
    let reports = reports.lock();
    let entries = reports.newest(usize::MAX);
    entries
        .map(|(event, entry)| serde_json::json!([entry.report(event, now), entry.page(None, 9)]))
        .collect()
}

#[test]
fn ended_reports_survive_a_restart_and_a_backup_up_to_the_limit() {
    let home = tempfile::tempdir().unwrap();
    let store = Store::open(home.path()).unwrap();
    let reports = Mutex::default();
    let mut saved = SavedReports::load(store.clone(), &reports);

    // The ids are in the opposite order of the starts.
    let ids: Vec<_> = (0..REPORTS_MAX + 10).rev().map(id).collect();
    for (number, event) in ids.iter().enumerate() {
        let mut entry = ReportEntry {
            dispatched: TimeUs(number as i64),
            ..entry(2)
        };
        entry.reach(Milestone::Ready, TimeUs(700));
        entry.record(summary(Vec::new()), false);
        reports.lock().open(*event, entry, TimeUs(i64::MAX));
        if number % 100 == 0 {
            saved.save(&reports).unwrap();
        }
    }
    saved.save(&reports).unwrap();
    let corrected = *ids.last().unwrap();
    let acted_at = TimeUs(2_000);
    reports
        .lock()
        .get_mut(corrected)
        .unwrap()
        .reach(Milestone::Acted, acted_at);
    saved.save(&reports).unwrap();
    let mut expected = served(&reports);
    assert_eq!(expected[0][0]["acted_after_us"], 2_000 - 265);
    assert_eq!(store.scan(Table::EventReports, &[]).count(), REPORTS_MAX);

    // A running event evicts the oldest report, and is not saved itself.
    reports.lock().open(id(999), entry(1), TimeUs(i64::MAX));
    saved.save(&reports).unwrap();
    expected.pop();

    let backup = tempfile::tempdir().unwrap();
    store.back_up_to(backup.path()).unwrap();
    drop((saved, store));
    for directory in [home, backup] {
        let restored = Mutex::default();
        SavedReports::load(Store::open(directory.path()).unwrap(), &restored);
        assert_eq!(served(&restored), expected);
    }
}
