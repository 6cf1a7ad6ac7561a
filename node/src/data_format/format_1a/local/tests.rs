//! Tests of the cases that the recorded fixtures do not have. The records have the JSON of layout 1a.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

use mesh30k_home::store::{Batch, Log, MARK_FILE, Store, StoreError, Table};
use mesh30k_ledger::types::{AccountId, Hash, TimeMs, Uftns};
use mesh30k_tasks_core::record::{Event, Submission, TaskRecord};
use mesh30k_types::caller::Caller;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::data_format::draft::{self, Draft};

const TASK: Hash = Hash([1; 32]);
const ESCROW: Hash = Hash([2; 32]);
const RELEASE: Hash = Hash([3; 32]);
const TOKEN: Hash = Hash([4; 32]);

/// Lines that the first release has written.
const UPLOADS: &str = "mesh30k-journal/1 uploads/1\n00000157 6dc44d5c614ad7f8 \
    [\"ffa2662f1d90b3fd567c97d24dfea076e694fd743549e958276ec876d192ee16\",{\"hash\":\
    \"028b0218dc2a1bc4baefadf311b2fc05ad236445821b0aa6834d33cddc81dfc9\",\"size\":13893}]\n";

/// Returns a data directory whose store has one log.
fn directory_with(table: Table, records: &[Value]) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path()).unwrap();
    Log::new(&store, table, &TASK.0).append(records).unwrap();
    dir
}

/// Converts a directory, and returns its store and the sentences for its owner.
fn migrate(dir: &Path) -> io::Result<(Store, String)> {
    let write = |draft: &mut Draft| {
        let notices = super::convert(draft)?;
        draft.tell_owner(&notices)
    };
    let notices = Draft::prepare(dir, 2, write, &|| {})?;
    draft::apply(dir, 2, &|| {})?;
    Ok((Store::open(dir).unwrap(), notices.join("\n")))
}

fn records(store: &Store, table: Table) -> Result<Vec<Value>, StoreError> {
    Log::new(store, table, &TASK.0).read().remaining_records()
}

fn blob() -> Value {
    json!({"hash": Hash::ZERO, "size": 1})
}

/// Returns the journal of a token's call to an agent, which is placed and then has these events.
fn journal(events: &[Value]) -> Vec<Value> {
    let submission = json!({
        "spec": {"id": TASK, "label": "shout", "program": {"agent": {}}, "parts": []},
        "at": 1, "sequence": 1, "requester": 1, "payer": AccountId([5; 20]),
        "rate_max": 100, "max_cost": 1000, "token": [TOKEN, 1000], "token_name": "bob",
    });
    let start = [
        json!({"escrow_signed": {"id": ESCROW, "size": {"amount": 100, "reserve": 20, "slots": 1}}}),
        json!({"escrow_opened": {"id": ESCROW}}),
        json!({"placed": {
            "part": 0, "on": {"host": 2, "agent": 3}, "work": TASK, "attempt": 0, "detail": "",
        }}),
    ];

    let mut records = vec![
        json!({"submission": {"epoch": 1, "parts": 1, "submission": submission}}),
        json!({"parts": [{"name": "", "stdin": blob(), "args": [], "mounts": []}]}),
    ];
    records.extend(
        start
            .iter()
            .chain(events)
            .map(|event| json!({"event": [2, event]})),
    );
    records
}

fn accepted(is_verified: bool) -> Value {
    let report = json!({
        "task": TASK, "part": 0, "module": TASK, "input": TASK, "output": TASK,
        "seal": {"ciphertext": TASK, "lock": TASK}, "exit_code": 0, "fuel": 0, "tokens": 0,
        "price": 100, "wall_us": 1, "peak_memory_bytes": 0, "energy_mj": 1,
        "energy_method": "class_default", "host": 2, "agent": 3,
    });
    let signature = "0".repeat(128);
    json!({"accepted": {"part": 0, "execution": {
        "slot": {"escrow": ESCROW, "index": 0},
        "receipt": {"report": report, "host_signature": signature, "agent_signature": signature},
        "output": blob(), "is_verified": is_verified, "deficit_ug": 0, "extra_ug": 0,
    }}})
}

fn paid() -> Value {
    let price = json!({
        "base": 100, "carbon": 0, "premium": 20, "royalty": 0, "total": 120, "uncovered": 0,
    });
    let settlement = json!({"price": price, "credits_ug": 0, "waived_premium": 0});
    json!({"paid": {"part": 0, "tx": RELEASE, "settlement": settlement}})
}

/// Converts a task with these events. Returns its state, and the sentences for its owner.
fn convert_task(events: &[Value]) -> (TaskRecord, String) {
    let dir = directory_with(Table::Tasks, &journal(events));
    let (store, notices) = migrate(dir.path()).unwrap();
    let records = records(&store, Table::Tasks).unwrap();

    let mut submission: Submission =
        serde_json::from_value(records[0]["submission"]["submission"].clone()).unwrap();
    submission.spec.parts = serde_json::from_value(records[1]["parts"].clone()).unwrap();
    assert_eq!(submission.submitter, Caller::Token(TOKEN));
    assert_eq!(submission.advance, Uftns(1000));

    let mut task = TaskRecord::new(&submission);
    for record in &records[2..] {
        let (at, event): (TimeMs, Event) = serde_json::from_value(record["event"].clone()).unwrap();
        task.apply(at, event);
    }
    // An open tab would submit an old receipt.
    assert!(task.tabs().is_empty());
    (task, notices)
}

#[test]
fn part_that_is_not_accepted_keeps_its_run() {
    let (task, notices) = convert_task(&[]);
    assert_eq!(task.runs_of(0).len(), 1);
    assert!(notices.contains("locked in escrows"), "{notices}");
}

#[test]
fn part_that_may_be_paid_does_not_run_again() {
    let signed = json!({"release_signed": {"part": 0, "tx": RELEASE}});
    for (events, cost) in [
        (vec![accepted(false)], 0),
        (vec![accepted(false), signed.clone()], 0),
        (vec![accepted(false), signed, paid()], 120),
    ] {
        let (task, notices) = convert_task(&events);
        assert!(task.waiting().is_empty());
        assert_eq!(task.parts_failed(), 1);
        assert_eq!(task.bill().cost_uftns, Uftns(cost));
        assert!(notices.contains("mesh30k task retry"), "{notices}");
    }
}

#[test]
fn verified_part_keeps_its_result_without_a_key() {
    let (task, notices) = convert_task(&[accepted(true), paid()]);
    let run = task.parts()[0].result().unwrap().run.unwrap();
    assert_eq!(run.payment, Some(RELEASE));
    assert_eq!(task.bill().cost_uftns, Uftns(120));
    assert_eq!(notices, "");
}

#[test]
fn refunded_part_costs_nothing_and_waits_for_a_new_run() {
    let (task, _) = convert_task(&[
        accepted(false),
        paid(),
        json!({"disputed": {"part": 0}}),
        json!({"dropped": {"part": 0, "reason": "no key"}}),
        json!({"refunded": {"tx": RELEASE}}),
    ]);
    assert_eq!(task.bill().cost_uftns, Uftns::ZERO);
    assert_eq!(task.bill().extra_runs, 1);
    assert_eq!(task.unplaced_parts(), 1);
}

#[test]
fn journal_with_a_gap_stays_damaged() {
    let dir = directory_with(Table::Tasks, &journal(&[accepted(false), paid()]));
    let store = Store::open(dir.path()).unwrap();
    let (key, _) = store.scan(Table::Tasks, &[]).nth(5).unwrap().unwrap();
    let mut batch = Batch::default();
    batch.delete(Table::Tasks, &key);
    store.write(batch).unwrap();
    drop(store);

    let (store, _) = migrate(dir.path()).unwrap();
    let error = records(&store, Table::Tasks).unwrap_err();
    assert!(matches!(error, StoreError::MissingRecord { number: 5 }));
}

#[test]
fn records_of_the_second_release_stay_as_they_are() {
    let created = json!({"at": 1, "kind": "created", "name": "a", "token": TOKEN, "partners": []});
    for (table, old) in [
        (Table::Conversations, vec![created]),
        (Table::Tasks, journal(&[accepted(false), paid()])),
    ] {
        let dir = directory_with(table, &old);
        let once = records(&migrate(dir.path()).unwrap().0, table).unwrap();
        let twice = records(&migrate(dir.path()).unwrap().0, table).unwrap();
        assert_ne!(once, old);
        assert_eq!(twice, once);
    }
}

#[test]
fn store_keeps_its_epoch_and_notices_lost_writes() {
    let dir = directory_with(Table::Spending, &[json!(1)]);
    let epoch = Store::open(dir.path()).unwrap().epoch();
    assert_eq!(migrate(dir.path()).unwrap().0.epoch(), epoch);

    fs::write(dir.path().join(MARK_FILE), 1_000_u64.to_le_bytes()).unwrap();
    let error = migrate(dir.path()).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidData, "{error}");
    assert!(!dir.path().join("losses.txt").exists());
}

#[test]
fn journal_file_may_have_a_torn_tail_but_no_changed_byte() {
    let dir = directory_with(Table::Spending, &[]);
    let path = dir.path().join("attached/uploads.journal");
    fs::create_dir(dir.path().join("attached")).unwrap();

    fs::write(&path, UPLOADS.replace("13893", "13894")).unwrap();
    let error = migrate(dir.path()).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidData);
    assert!(error.to_string().contains("uploads.journal"), "{error}");

    fs::write(&path, format!("{UPLOADS}000001")).unwrap();
    let (store, _) = migrate(dir.path()).unwrap();
    assert_eq!(store.scan(Table::Uploads, &[]).count(), 1);
    assert!(!path.exists());
}

#[test]
fn scores_get_an_unknown_answer_for_each_question() {
    let dir = directory_with(Table::Spending, &[]);
    let path = dir.path().join("model-scores.json");
    let row = json!({"score": {"model": "small", "marks": "10"}, "baseline": "11"});
    fs::write(&path, json!([row]).to_string()).unwrap();

    migrate(dir.path()).unwrap();
    let book: Value = serde_json::from_slice(&fs::read(path).unwrap()).unwrap();
    let score = json!({"model": "small", "marks": "10", "answers": [null, null]});
    assert_eq!(book["own"], json!([{"score": score, "baseline": "11"}]));
}
