//! Stateless validation of incoming requests. An honest member never sends a request that fails
//! these checks.

use crate::app::LogPosition;
use crate::group::MemberId;
use crate::raft::format::{AppendRequest, Payload, Request};
use crate::transport::MAX_ENTRY_BYTES;

/// Maximum log index in a request. It leaves enough indices for later entries, so that no
/// arithmetic overflows.
const INDEX_MAX: u64 = u64::MAX / 2;

/// A defect that no request from an honest member has.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InvalidRequest {
    #[error("node {from} sent a request with a vote for node {named}")]
    ForeignVote { from: MemberId, named: MemberId },
    #[error(
        "the Raft vote does not match the request type: a candidate must send an uncommitted vote, \
         and a leader must send a committed vote"
    )]
    WrongVoteKind,
    #[error("the candidate for term {term} claims to have entry {last} already")]
    CandidateAhead { term: u64, last: LogPosition },
    #[error("the snapshot has no log position")]
    EmptySnapshot,
    #[error("the membership of the snapshot at {last} is not among its entries")]
    SnapshotMembership { last: LogPosition },
    #[error("entry {id} does not follow the previous entry")]
    NotConsecutive { id: LogPosition },
    #[error("the first entry of the log is not a membership")]
    NoInitialMembership,
    #[error("entry {id} has {bytes} bytes; the limit is {MAX_ENTRY_BYTES}")]
    EntryTooLarge { id: LogPosition, bytes: usize },
    #[error("the leader of term {term} cannot have entry {id}")]
    ImpossibleId { term: u64, id: LogPosition },
}

/// Checks that a request's vote belongs to its sender and fits the request type, and that its log
/// ids are possible. A candidate may request votes only for itself. Only a leader may send entries,
/// snapshots or leadership transfers.
pub(crate) fn check_request(request: &Request, from: MemberId) -> Result<(), InvalidRequest> {
    let vote = request.vote();
    let is_candidate = matches!(request, Request::Vote(_) | Request::PreVote(_));
    let term = vote.term;
    let named = vote.voted_for;
    if named != from {
        return Err(InvalidRequest::ForeignVote { from, named });
    }
    if vote.committed == is_candidate {
        return Err(InvalidRequest::WrongVoteKind);
    }

    match request {
        Request::Vote(request) | Request::PreVote(request) => match request.last_log_id {
            Some(last) if last.term >= term => Err(InvalidRequest::CandidateAhead { term, last }),
            _ => Ok(()),
        },
        Request::Append(append) => check_append(append),
        Request::Snapshot { meta, .. } => {
            let last = meta.last_log_id.ok_or(InvalidRequest::EmptySnapshot)?;
            let membership = meta.last_membership.log_id;
            if membership.is_none_or(|id| id > last || id.index > last.index) {
                return Err(InvalidRequest::SnapshotMembership { last });
            }
            check_id(last, term)
        }
        Request::TransferLeader(_) => Ok(()),
    }
}

fn check_append(append: &AppendRequest) -> Result<(), InvalidRequest> {
    let term = append.vote.term;
    let mut prev = append.prev_log_id;
    if let Some(prev) = prev {
        check_id(prev, term)?;
    }

    for entry in &append.entries {
        let id = entry.log_id;
        check_id(id, term)?;
        if id.index != prev.map_or(0, |prev| prev.index + 1) || Some(id) < prev {
            return Err(InvalidRequest::NotConsecutive { id });
        }
        if id.index == 0 && !matches!(entry.payload, Payload::Membership(_)) {
            return Err(InvalidRequest::NoInitialMembership);
        }
        if let Payload::Normal(bytes) = &entry.payload
            && bytes.0.len() > MAX_ENTRY_BYTES
        {
            return Err(InvalidRequest::EntryTooLarge {
                id,
                bytes: bytes.0.len(),
            });
        }
        prev = Some(id);
    }
    Ok(())
}

/// Checks that the leader of `term` can have an entry with this id. Term 0 has only the initial
/// membership, at index 0.
fn check_id(id: LogPosition, term: u64) -> Result<(), InvalidRequest> {
    if id.term > term || id.index > INDEX_MAX || (id.index == 0) != (id.term == 0) {
        return Err(InvalidRequest::ImpossibleId { term, id });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::Opaque;
    use crate::raft::format::{SnapshotMeta, StoredMembership, TransferRequest, Vote, VoteRequest};

    /// Returns one request of each kind with this vote. The flag is `true` for the kinds that a
    /// candidate sends.
    fn requests(vote: Vote) -> [(Request, bool); 5] {
        let append = AppendRequest {
            vote,
            prev_log_id: None,
            entries: vec![],
            leader_commit: None,
        };
        let last_log_id = Some(LogPosition { term: 1, index: 1 });
        let meta = SnapshotMeta {
            last_log_id,
            last_membership: StoredMembership {
                log_id: last_log_id,
                membership: Default::default(),
            },
            reserved: 0,
        };
        [
            (Request::Vote(VoteRequest::new(vote, None)), true),
            (Request::PreVote(VoteRequest::new(vote, None)), true),
            (Request::Append(append), false),
            (
                Request::Snapshot {
                    vote,
                    meta,
                    bytes: Opaque::default(),
                },
                false,
            ),
            (
                Request::TransferLeader(TransferRequest {
                    vote,
                    to: 2,
                    last_log_id: None,
                }),
                false,
            ),
        ]
    }

    #[test]
    fn rejects_forged_votes() {
        let admitted = |vote: Vote, from| {
            requests(vote).map(|(request, _)| check_request(&request, from).is_ok())
        };
        let candidates = requests(Vote::new(1, 1)).map(|(_, is_candidate)| is_candidate);
        assert_eq!(admitted(Vote::new(8, 3), 3), candidates);
        assert_eq!(
            admitted(Vote::new_committed(8, 3), 3),
            candidates.map(|is_candidate| !is_candidate)
        );
        for vote in [Vote::new(8, 4), Vote::new_committed(8, 4)] {
            assert_eq!(admitted(vote, 3), [false; 5], "{vote:?}");
        }
    }
}
