//! Admission control for incoming Raft requests. A member stops following a leader if the application rejects one of
//! that leader's entries. An example is a block whose timestamp is far in the future.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use bytes::Bytes;
use openraft::EntryPayload;
use openraft::raft::AppendEntriesRequest;
use openraft::type_config::AsyncRuntime;

use crate::app::EntryPolicy;
use crate::group::{GroupId, MemberId};
use crate::raft::frame::Request;
use crate::raft::type_config::{RaftConfig, Vote};

/// Filters requests before they reach Raft.
///
/// If the application's policy rejects an entry, the gate drops the append that contains it. It also drops all further
/// appends from that leader in that term, including heartbeats. Raft treats this as message loss, which is always safe.
/// If a majority of the members drop the leader's messages, they elect a new leader and the entry is discarded.
/// Committed entries always pass, because a majority has accepted them.
///
/// A member becomes read-only when its disk is nearly full. The gate then rejects requests that require a write. A
/// read-only leader is exempt, because it must still vote for a successor, and a vote takes only a few bytes.
///
/// With `refuse_term`, the member can also reject all requests from the current leader for the rest of the term.
pub(crate) struct Gate {
    group: GroupId,
    entry_policy: Option<EntryPolicy>,
    refused: Mutex<Option<Refused>>,
    /// Requests from the leader of this term are rejected. [`NO_TERM`] disables the check.
    refused_term: AtomicU64,
    heard: AtomicU64,
    read_only: AtomicBool,
}

/// Sentinel term. Term 0 never has a leader, because the first election is for term 1.
const NO_TERM: u64 = 0;

struct Refused {
    leader: Vote,
    index: u64,
    entry: Bytes,
}

impl Gate {
    pub(crate) const fn new(group: GroupId, entry_policy: Option<EntryPolicy>) -> Self {
        Self {
            group,
            entry_policy,
            refused: Mutex::new(None),
            refused_term: AtomicU64::new(NO_TERM),
            heard: AtomicU64::new(0),
            read_only: AtomicBool::new(false),
        }
    }

    pub(crate) fn refuse_term(&self, term: Option<u64>) {
        self.refused_term.store(term.unwrap_or(NO_TERM), Ordering::Relaxed);
    }

    /// Returns the number of appends and heartbeats admitted since startup.
    pub(crate) fn heard(&self) -> u64 {
        self.heard.load(Ordering::Relaxed)
    }

    pub(crate) fn set_read_only(&self, read_only: bool) {
        self.read_only.store(read_only, Ordering::Relaxed);
    }

    pub(crate) fn is_read_only(&self) -> bool {
        self.read_only.load(Ordering::Relaxed)
    }

    /// Rejects requests that require a write while the member is read-only.
    ///
    /// # Errors
    /// Returns the error message for the sender.
    pub(crate) fn check_writable<RT: AsyncRuntime>(
        &self,
        request: &Request<RT>,
        me: MemberId,
        is_leader: bool,
    ) -> Result<(), String> {
        let is_written = match request {
            Request::Vote(_) | Request::PreVote(_) | Request::Snapshot { .. } => true,
            // Allow heartbeats, so that the member still knows who the leader is. Storing a new term takes only a few
            // bytes.
            Request::Append(append) => !append.entries.is_empty(),
            Request::TransferLeader(transfer) => *transfer.to_node_id() == me,
        };
        if is_written && !is_leader && self.is_read_only() {
            return Err(format!(
                "the disk of node {me} is nearly full: it rejects entries and vote requests until space is freed"
            ));
        }
        Ok(())
    }

    /// Checks that this member has not blocked the leader's term with `refuse_term`.
    pub(crate) fn follows(&self, leader: &Vote) -> Result<(), String> {
        let term = leader.leader_id().term;
        if term != NO_TERM && term == self.refused_term.load(Ordering::Relaxed) {
            return Err(format!("this member rejects all requests from the leader of term {term}"));
        }
        Ok(())
    }

    /// Checks whether an append may be passed to Raft.
    ///
    /// # Errors
    /// Returns the error message for the leader.
    pub(crate) fn admit<RT: AsyncRuntime>(&self, append: &AppendEntriesRequest<RaftConfig<RT>>) -> Result<(), String> {
        self.follows(&append.vote)?;
        self.admit_entries(append)?;
        self.heard.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    fn admit_entries<RT: AsyncRuntime>(&self, append: &AppendEntriesRequest<RaftConfig<RT>>) -> Result<(), String> {
        let Some(entry_policy) = &self.entry_policy else { return Ok(()) };
        let committed = append.leader_commit.as_ref().map(|id| id.index);
        let mut refused = self.refused.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(known) =
            refused.as_ref().filter(|known| known.leader == append.vote && Some(known.index) > committed)
        {
            entry_policy(&known.entry)?;
        }
        *refused = None;
        for entry in append.entries.iter().filter(|entry| Some(entry.log_id.index) > committed) {
            let EntryPayload::Normal(bytes) = &entry.payload else { continue };
            if let Err(sentence) = entry_policy(&bytes.0) {
                tracing::warn!(group = %self.group, index = entry.log_id.index, "rejected entry from leader: {sentence}");
                *refused = Some(Refused { leader: append.vote, index: entry.log_id.index, entry: bytes.0.clone() });
                return Err(sentence);
            }
        }
        Ok(())
    }
}
