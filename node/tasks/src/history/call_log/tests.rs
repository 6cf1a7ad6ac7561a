//! Tests of the log of model calls and its journal.

use std::pin::pin;
use std::time::Duration;

use futures::FutureExt as _;
use mesh30k_home::store::{Store, Table};
use mesh30k_ledger::types::{AccountId, NodeId, Uftns};
use mesh30k_tasks_core::status::{TaskState, TaskStatus};
use mesh30k_types::failure::{Failure, FailureCode};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::writer::empty_journal;
use super::*;
use crate::history::ALL_IDS;

const NOW: TimeMs = TimeMs(1_000);

/// Returns what clients see, without the versions.
fn listed(log: &CallLog) -> Vec<TaskStatus> {
    log.within(&ALL_IDS)
        .iter()
        .map(|call| TaskStatus {
            version: 0,
            ..call.status(AccountId([1; 20]))
        })
        .collect()
}

fn restarted(store: &Store) -> CallLog {
    Writer::open(store, NOW.plus_ms(1_000)).1
}

fn stored_text(store: &Store) -> String {
    store
        .scan(Table::ModelCalls, &[])
        .map(|entry| String::from_utf8(entry.unwrap().1).unwrap())
        .collect()
}

fn complete(log: &CallLog, model: &str) {
    log.begin(Caller::Owner, model, NOW)
        .update(|call| call.end(TaskState::Done, NOW));
}

#[test]
fn restart_fails_a_running_call_and_keeps_its_token_host_and_cost() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path()).unwrap();
    let (mut writer, log) = Writer::open(&store, NOW);
    let token = Caller::Token(Hash::of(b"ana"));
    let running = log.begin(token, "tiny", NOW);
    writer.write().unwrap();
    running.update(|call| call.served.host = Some(NodeId(3)));
    running.update(|call| call.cost = Uftns(70));
    writer.write().unwrap();

    let after = restarted(&store);
    let [call] = after.within(&ALL_IDS).try_into().unwrap();
    assert_eq!(
        (call.caller, call.served.host, call.cost),
        (token, Some(NodeId(3)), Uftns(70))
    );
    assert!(call.version > log.within(&ALL_IDS)[0].version);
    assert_eq!(
        listed(&after).remove(0).failure.unwrap().code,
        FailureCode::Incomplete
    );
}

#[test]
fn rejected_answer_fails_its_call_before_or_after_the_end() {
    let log = CallLog::restore(Vec::new(), NOW);
    let failure = Failure::failed("unusable");
    let [early, late] = ["early", "late"].map(|model| log.begin(Caller::Owner, model, NOW));
    early.entry().reject(&failure);
    for (logged, state) in [(&early, TaskState::Cancelled), (&late, TaskState::Done)] {
        logged.update(|call| call.cost = Uftns(70));
        logged.update(|call| call.end(state, NOW));
    }
    late.entry().reject(&failure);
    late.entry().reject(&Failure::invalid("a later failure"));
    for call in listed(&log) {
        assert_eq!(
            (call.state, call.bill.cost_uftns),
            (TaskState::Failed, Uftns(70))
        );
        assert_eq!(call.failure.as_ref(), Some(&failure));
    }
}

#[test]
fn error_that_quotes_the_prompt_is_not_stored() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path()).unwrap();
    let (mut writer, log) = Writer::open(&store, NOW);
    let failure = Failure::invalid("cannot parse `my secret`");
    log.begin(Caller::Owner, "tiny", NOW)
        .update(|call| call.fail(&failure, NOW));
    writer.write().unwrap();
    assert_eq!(listed(&log)[0].failure, Some(failure));
    assert!(!stored_text(&store).contains("secret"));
    assert_eq!(
        listed(&restarted(&store)).remove(0).failure.unwrap().code,
        FailureCode::Invalid
    );
}

#[test]
fn flood_of_calls_is_bounded_and_does_not_evict_a_running_call() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path()).unwrap();
    let (mut writer, log) = Writer::open(&store, NOW);
    let _running = log.begin(Caller::Owner, "slow", NOW);
    let longest_in_json = "\"".repeat(10_000);
    let ids = |log: &CallLog| listed(log).iter().map(|call| call.id).collect::<Vec<_>>();
    for _ in 0..6 {
        (0..CALLS_MAX).for_each(|_| complete(&log, &longest_in_json));
        writer.write().unwrap();
        assert!(stored_text(&store).len() < 6 << 20);
    }
    assert_eq!(ids(&restarted(&store)), ids(&log));
    assert_eq!(ids(&log).len(), CALLS_MAX);
    assert_eq!(listed(&log).pop().unwrap().label, "slow");
}

#[test]
fn flood_by_one_token_evicts_only_its_own_calls() {
    let log = CallLog::restore(Vec::new(), NOW);
    complete(&log, "owner");
    drop(log.begin(Caller::Token(Hash::of(b"ana")), "quiet", NOW));
    for _ in 0..CALLS_MAX {
        drop(log.begin(Caller::Token(Hash::of(b"ben")), "flood", NOW));
    }
    let labels: Vec<_> = listed(&log).into_iter().map(|call| call.label).collect();
    assert_eq!(labels[CALLS_MAX - 3..], ["flood", "quiet", "owner"]);
}

#[test]
fn calls_continue_without_a_disk_and_are_written_when_it_returns() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path()).unwrap();
    let (mut writer, log) = Writer::open(&store, NOW);
    complete(&log, "before");
    writer.write().unwrap();
    writer.journal = Some(empty_journal(
        &Store::open_read_only(dir.path()).unwrap().unwrap(),
    ));
    complete(&log, "during");
    writer.write().unwrap_err();

    writer.write().unwrap();
    assert_eq!(listed(&log).len(), 2);
    assert_eq!(listed(&restarted(&store)), listed(&log));
}

#[test]
fn damaged_journal_is_not_read() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path()).unwrap();
    let (mut writer, log) = Writer::open(&store, NOW);
    complete(&log, "intact");
    writer.write().unwrap();
    writer.journal.unwrap().append(&["not a call"]).unwrap();
    assert_eq!(listed(&restarted(&store)), []);
}

#[test]
fn long_poll_ends_only_when_its_own_call_changes() {
    let log = CallLog::restore(Vec::new(), NOW);
    let running = log.begin(Caller::Owner, "slow", NOW);
    let call = log.within(&ALL_IDS).remove(0);
    let mut changed = pin!(log.changed(call.id, call.version));
    complete(&log, "other");
    assert!(changed.as_mut().now_or_never().is_none());
    drop(running);
    assert!(changed.now_or_never().is_some());
}

#[tokio::test]
async fn writer_stores_changes_in_the_background() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path()).unwrap();
    let (writer, log) = Writer::open(&store, NOW);
    let mut writing = pin!(timeout(
        Duration::from_secs(60),
        writer.run(CancellationToken::new())
    ));
    for model in ["first", "second"] {
        complete(&log, model);
        while listed(&restarted(&store)) != listed(&log) {
            timeout(Duration::from_millis(20), &mut writing)
                .await
                .expect_err("the change was never written");
        }
    }
}

#[tokio::test]
async fn flush_waits_until_the_call_is_on_disk() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path()).unwrap();
    let (writer, log) = Writer::open(&store, NOW);
    complete(&log, "answered");
    let mut flushed = pin!(log.flush());
    assert!(flushed.as_mut().now_or_never().is_none());
    let mut changes = log.0.subscribe();
    tokio::select! {
        () = writer.run(CancellationToken::new()) => {}
        _ = changes.wait_for(|calls| calls.stored == Some(calls.awaited)) => {}
    }
    assert!(flushed.now_or_never().is_some());
    assert_eq!(listed(&restarted(&store)), listed(&log));
}
