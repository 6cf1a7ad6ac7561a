//! Admission control for incoming Raft requests. A member stops following a leader if the
//! application rejects one of that leader's entries. An example is a block whose timestamp is far
//! in the future.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::app::EntryPolicy;
use crate::group::{GroupId, MemberId};
use crate::raft::OffenceKind;
use crate::raft::elections::Elections;
use crate::raft::format::{AppendRequest, Entry, Membership, Payload, Request, Vote};
use crate::raft::log_check::Local;
use crate::raft::rpc_error::RpcError;

/// Filters requests before they reach Raft.
///
/// If the application's policy rejects an entry, the gate drops the append that contains it. It
/// also drops all further appends from that leader in that term, including heartbeats. Raft treats
/// this as message loss, which is always safe. If a majority of the members drop the leader's
/// messages, they elect a new leader and the entry is discarded. The leader's commit index does not
/// exempt an entry, because the leader may lie about it. A membership that the ledger has not named
/// is treated in the same way.
///
/// A member becomes read-only when its disk is nearly full. The gate then rejects requests that
/// require a write. A read-only leader is exempt, because it must still vote for a successor, and a
/// vote takes only a few bytes.
pub(crate) struct Gate {
    group: GroupId,
    entry_policy: Option<EntryPolicy>,
    refused: Mutex<Option<Refused>>,
    heard: AtomicU64,
    read_only: AtomicBool,
    /// Serialises a leader's requests. It is held from the check against the local log until Raft
    /// has queued the request.
    pub(crate) order: futures::lock::Mutex<()>,
}

struct Refused {
    leader: Vote,
    entry: Entry,
    reason: String,
}

/// An entry that the application's [`EntryPolicy`] rejects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RefusedEntry {
    /// The elected leader that sent the entry.
    pub leader: MemberId,
    /// The leader's term.
    pub term: u64,
    pub entry: Bytes,
    /// The policy's error message.
    pub reason: String,
}

impl Gate {
    pub(crate) fn new(group: GroupId, entry_policy: Option<EntryPolicy>) -> Self {
        Self {
            group,
            entry_policy,
            refused: Mutex::new(None),
            heard: AtomicU64::new(0),
            read_only: AtomicBool::new(false),
            order: futures::lock::Mutex::new(()),
        }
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
    pub(crate) fn check_writable(
        &self,
        request: &Request,
        me: MemberId,
        is_leader: bool,
    ) -> Result<(), RpcError> {
        let needs_write = match request {
            Request::Vote(_) | Request::PreVote(_) | Request::Snapshot { .. } => true,
            // Allow heartbeats, so that the member still knows who the leader is. Storing a new
            // term takes only a few bytes.
            Request::Append(append) => !append.entries.is_empty(),
            Request::TransferLeader(transfer) => transfer.to == me,
        };
        if needs_write && !is_leader && self.is_read_only() {
            return Err(RpcError::ReadOnly { me });
        }
        Ok(())
    }

    pub(crate) fn refused_entry(&self) -> Option<RefusedEntry> {
        let refused = self.refused.lock();
        let Refused {
            leader,
            entry,
            reason,
        } = refused.as_ref()?;
        let Payload::Normal(bytes) = &entry.payload else {
            return None;
        };
        Some(RefusedEntry {
            leader: leader.voted_for,
            term: leader.term,
            entry: bytes.0.clone(),
            reason: reason.clone(),
        })
    }

    /// Checks whether an append may be passed to Raft.
    pub(crate) fn admit(
        &self,
        append: &AppendRequest,
        local: &Local,
        elections: &Elections,
    ) -> Result<(), RpcError> {
        let leader = append.vote.voted_for;
        let check = |entry: &Entry| match (&entry.payload, &self.entry_policy) {
            // Accept entries that are already stored or committed without a check.
            _ if local.has(&entry.log_id)
                || Some(entry.log_id.index) <= local.committed.map(|id| id.index) =>
            {
                Ok(())
            }
            (Payload::Normal(bytes), Some(entry_policy)) => {
                entry_policy(leader, &bytes.0).map_err(RpcError::Policy)
            }
            (Payload::Membership(membership), _) => {
                admit_membership(membership, &append.vote, local, elections)
            }
            (Payload::Normal(_) | Payload::Blank, _) => Ok(()),
        };

        // A leader stays refused for as long as its refused entry fails the check.
        let mut refused = self.refused.lock();
        if let Some(earlier) = refused
            .as_ref()
            .filter(|earlier| earlier.leader == append.vote)
        {
            check(&earlier.entry)?;
        }
        *refused = None;

        for entry in &append.entries {
            if let Err(reason) = check(entry) {
                tracing::warn!(group = %self.group, index = entry.log_id.index, "rejected entry from leader: {reason}");
                *refused = Some(Refused {
                    leader: append.vote,
                    entry: entry.clone(),
                    reason: reason.to_string(),
                });
                return Err(reason);
            }
        }

        self.heard.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }
}

/// Checks a membership from `leader`, and suspends the leader if no honest member could have sent
/// it.
pub(crate) fn admit_membership(
    membership: &Membership,
    leader: &Vote,
    local: &Local,
    elections: &Elections,
) -> Result<(), RpcError> {
    let member = leader.voted_for;
    let term = leader.term;
    local
        .check_membership(membership, &elections.electorate)
        .map_err(|refused| {
            if refused.is_offence {
                return elections.suspend_for(
                    member,
                    OffenceKind::InvalidMembership,
                    term,
                    refused.reason,
                );
            }
            refused.reason
        })
}
