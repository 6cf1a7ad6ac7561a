//! Compares the formats with `release-0.1.txt`, which the code of commit d33a9bded has written from
//! the same values. Never regenerate that file.
//!
//! A line is either `request` or `response`, a name and a frame, or a table, a key and a record.

use std::fmt::Debug;
use std::sync::Arc;

use mesh30k_ledger::keys::Signature;
use mesh30k_raft_sim::SimRuntime;
use openraft::raft::{self, AppendError, AppendResult, TransferLeaderError};
use openraft::storage::{IOFlushed, RaftLogStorage, RaftStateMachine};
use openraft::{AsyncRuntime, EntryPayload, RaftLogReader};
use serde::de::DeserializeOwned;

use super::*;
use crate::app::{AppSnapshot, Application, RestoreRefused};
use crate::group::{GroupId, StoreId};
use crate::raft::frame::{RequestBody, ResponseBody, Sender, decode, encode};
use crate::raft::type_config::{self as openraft_types, LogId, RaftConfig, log_id, position};
use crate::raft::{Durability, LogStore, Proof, RaftLog, Stage, StateMachine};
use crate::storage::{FlushMode, KeyValue, KvStore, MemDisk, ScanLimit, Table, WriteBatch};

type Config = RaftConfig<SimRuntime>;

const RECORDED: &str = include_str!("release-0.1.txt");
const GROUP: GroupId = GroupId::sector(7, 2, 3);
const TABLES: [Table; 2] = [Table::RaftLog, Table::RaftMeta];
const SENDER: Sender = Sender {
    member: 500,
    store_id: StoreId([1, 2, 3, 4, 5, 6, 7, 8]),
};
const LEADER: Vote = Vote::new_committed(300, 140);
const CANDIDATE: Vote = Vote::new(301, 12);

fn id(term: u64, index: u64) -> LogId {
    log_id(LogPosition { term, index })
}

fn earlier() -> LogId {
    id(295, 60_000)
}

fn later() -> LogId {
    id(296, 70_000)
}

fn membership() -> openraft_types::Membership {
    let voter_sets = vec![[11, 12, 13].into(), [12, 13, 140].into()];
    openraft_types::Membership::new_with_defaults(voter_sets, [15])
}

fn entries() -> Vec<openraft_types::Entry> {
    let entries = [
        (id(297, 70_001), EntryPayload::Blank),
        (
            id(298, 70_002),
            EntryPayload::Normal(Opaque("block".into())),
        ),
        (id(299, 70_003), EntryPayload::Membership(membership())),
    ];
    entries
        .map(|(log_id, payload)| openraft_types::Entry { log_id, payload })
        .into()
}

fn snapshot_meta() -> openraft_types::SnapshotMeta {
    openraft_types::SnapshotMeta {
        last_log_id: Some(later()),
        last_membership: openraft_types::StoredMembership::new(Some(earlier()), membership()),
    }
}

fn proof() -> Proof {
    Proof {
        stage: Stage::Vote,
        term: 300,
        candidate: 140,
        grants: [(11, Signature([0xa1; 64])), (140, Signature([0xa2; 64]))].into(),
        resignation: Some(Signature([0xa3; 64])),
    }
}

/// Returns the other two columns of the lines that begin with `kind`.
fn recorded(kind: &str) -> impl Iterator<Item = (&'static str, Vec<u8>)> {
    let lines = RECORDED.lines();
    lines.filter_map(move |line| {
        let (name, bytes) = line.strip_prefix(kind)?.trim().split_once(' ')?;
        Some((name, hex::decode(bytes).unwrap()))
    })
}

fn records(table: Table) -> Vec<KeyValue> {
    recorded(table.name())
        .map(|(key, record)| (hex::decode(key).unwrap(), record))
        .collect()
}

fn assert_frame<T>(kind: &str, name: &str, body: T)
where
    T: Serialize + DeserializeOwned + PartialEq + Debug,
{
    let (_, frame) = recorded(kind).find(|(found, _)| *found == name).unwrap();
    assert_eq!(encode(SENDER, &body).unwrap(), frame, "{kind} {name}");
    assert_eq!(decode(&frame).unwrap(), (SENDER, body), "{kind} {name}");
}

fn assert_request(name: &str, request: Request) {
    assert_frame::<RequestBody>("request", name, (request, None));
}

fn assert_response(name: &str, response: Response) {
    assert_frame::<ResponseBody>("response", name, (response, None, None));
}

#[test]
fn vote_frames_match_release() {
    let forced = raft::VoteRequest::<Config> {
        vote: CANDIDATE.into(),
        last_log_id: Some(later()),
        leadership_transfer_from: Some(LEADER.into()),
    };
    let request = VoteRequest::from(forced.clone());
    assert_eq!(request.into_openraft(Some(LEADER)), forced);
    assert_frame("request", "vote", (Request::Vote(request), Some(proof())));

    let granted = raft::VoteResponse::<Config>::new(forced.vote, Some(later()), true);
    let response = VoteResponse::from(granted.clone());
    assert_eq!(raft::VoteResponse::from(response), granted);
    let grant = Some(Signature([0xa4; 64]));
    assert_frame(
        "response",
        "vote",
        (Response::Vote(response), Some(proof()), grant),
    );

    let pre_vote = raft::VoteRequest::<Config>::new(CANDIDATE.into(), None);
    assert_request("pre-vote", Request::PreVote(pre_vote.into()));
    let rejected = VoteResponse {
        vote: LEADER,
        vote_granted: false,
        last_log_id: None,
    };
    assert_response("pre-vote", Response::PreVote(rejected));
}

#[test]
fn lease_is_overridden_only_with_flag_and_proven_resignation() {
    for (leadership_transfer, resigned) in [(true, None), (false, Some(LEADER))] {
        let request = VoteRequest {
            leadership_transfer,
            ..VoteRequest::new(CANDIDATE, None)
        };
        let converted = request.into_openraft::<SimRuntime>(resigned);
        assert_eq!(converted.leadership_transfer_from, None);
    }
}

#[test]
fn append_frames_match_release() {
    let request = AppendRequest::from(raft::AppendEntriesRequest::<Config> {
        vote: LEADER.into(),
        prev_log_id: Some(later()),
        entries: entries(),
        leader_commit: Some(earlier()),
    });
    let converted = raft::AppendEntriesRequest::<Config>::from(request.clone());
    assert_eq!(AppendRequest::from(converted), request);
    assert_request("append", Request::Append(request));

    let conflict = AppendError::Conflict {
        log_id: later(),
        hint: Some(raft::ConflictHint::new(vec![earlier()])),
    };
    let results: [(&str, AppendResult<Config>); 3] = [
        ("success", Ok(Some(later()))),
        ("conflict", Err(conflict)),
        (
            "higher-vote",
            Err(AppendError::HigherVote(CANDIDATE.into())),
        ),
    ];
    for (name, result) in results {
        assert_response(name, Response::Append(result.into()));
    }

    let partial = AppendResponse::PartialSuccess(Some(position(later())));
    assert_response("partial-success", Response::Append(partial));
    assert_response("refused", Response::Refused("no".to_owned()));
}

#[test]
fn snapshot_frames_match_release() {
    let request = Request::Snapshot {
        vote: LEADER,
        meta: (&snapshot_meta()).into(),
        bytes: Opaque("state".into()),
    };
    assert_request("snapshot", request);
    assert_response("snapshot", Response::Snapshot(LEADER));
}

#[test]
fn transfer_frames_match_release() {
    let transfer = raft::TransferLeaderRequest::<Config>::new(LEADER.into(), 13, Some(later()));
    let request = TransferRequest::from(transfer.clone());
    assert_eq!(raft::TransferLeaderRequest::from(request), transfer);
    assert_request("transfer", Request::TransferLeader(request));
    assert_response("transfer", Response::TransferLeader(Ok(())));

    let changed = TransferLeaderError::<Config>::VoteChanged {
        expected: LEADER.into(),
        actual: CANDIDATE.into(),
    };
    let behind = TransferLeaderError::LogNotFlushed {
        expected: Some(later()),
        actual: Some(earlier()),
    };
    for (name, error) in [("vote-changed", changed), ("log-not-flushed", behind)] {
        let refusal = TransferRefusal::from(error.clone());
        assert_eq!(TransferLeaderError::from(refusal), error);
        assert_response(name, Response::TransferLeader(Err(refusal)));
    }
}

/// An application without state, whose durable position is given.
struct Stateless(Option<LogPosition>);

impl Application for Stateless {
    fn apply(&mut self, _: LogPosition, _: &[u8]) -> Vec<u8> {
        Vec::new()
    }

    fn skip(&mut self, _: LogPosition) {}

    fn durable_position(&self) -> Option<LogPosition> {
        self.0
    }

    fn snapshot(&mut self) -> std::io::Result<AppSnapshot> {
        unreachable!("the tests only install snapshots")
    }

    fn restore(&mut self, _: LogPosition, _: &[u8]) -> Result<(), RestoreRefused> {
        Ok(())
    }
}

fn open(
    kv: &Arc<dyn KvStore>,
    applied: Option<LogId>,
) -> (LogStore<SimRuntime>, StateMachine<SimRuntime>) {
    let log = RaftLog::open(Arc::clone(kv), GROUP, Durability::Synced).unwrap();
    let app = Box::new(Stateless(applied.map(position)));
    let machine = StateMachine::open(Arc::clone(kv), GROUP, app).unwrap();
    (LogStore::new(Arc::new(log)), machine)
}

#[test]
fn writes_records_of_release() {
    let kv: Arc<dyn KvStore> = Arc::new(MemDisk::new(FlushMode::Immediate).open());
    let (mut log, mut machine) = open(&kv, None);

    SimRuntime::with_seed(0).block_on(async {
        log.save_vote(&LEADER.into()).await.unwrap();
        machine
            .install_snapshot(&snapshot_meta(), "state".into())
            .await
            .unwrap();
        log.purge(later()).await.unwrap();
        log.append(entries(), IOFlushed::noop()).await.unwrap();
        log.save_committed(Some(id(298, 70_002))).await.unwrap();
        let committed = entries().into_iter().map(|entry| Ok((entry, None)));
        machine
            .apply(futures::stream::iter(committed))
            .await
            .unwrap();
    });

    for table in TABLES {
        let written = kv.scan(table, &[], None, ScanLimit::entries(100)).unwrap();
        assert_eq!(written, records(table), "{}", table.name());
    }
}

#[test]
fn reads_records_of_release() {
    let mut batch = WriteBatch::new();
    for table in TABLES {
        for (key, record) in records(table) {
            batch.put(table, key, record);
        }
    }
    let kv: Arc<dyn KvStore> = Arc::new(MemDisk::new(FlushMode::Immediate).open());
    kv.write(&batch).unwrap();
    let last = Some(id(299, 70_003));
    let (mut log, mut machine) = open(&kv, last);

    SimRuntime::with_seed(0).block_on(async {
        let vote = openraft_types::Vote::new_committed(300, 140);
        assert_eq!(log.read_vote().await.unwrap(), Some(vote));
        assert_eq!(log.read_committed().await.unwrap(), Some(id(298, 70_002)));
        assert_eq!(log.try_get_log_entries(..).await.unwrap(), entries());
        let extent = log.get_log_state().await.unwrap();
        assert_eq!(extent.last_purged_log_id, Some(later()));
        assert_eq!(extent.last_log_id, last);

        let snapshot = machine.get_current_snapshot().await.unwrap().unwrap();
        assert_eq!(snapshot.meta, snapshot_meta());
        assert_eq!(snapshot.snapshot, "state");
        let members = openraft_types::StoredMembership::new(last, membership());
        assert_eq!(machine.applied_state().await.unwrap(), (last, members));
    });
}
