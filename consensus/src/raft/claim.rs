//! Validation of the vote and term in incoming frames. openraft trusts every vote that it receives, so forged votes
//! must be rejected here.

use openraft::type_config::AsyncRuntime;

use crate::group::MemberId;
use crate::raft::frame::Request;
use crate::raft::type_config::Vote;

/// Maximum amount by which a received term may exceed the local term.
///
/// The limit does not affect honest members: a group that holds an election every four seconds needs two years to
/// advance this far. The limit stops an attacker from exhausting the 64-bit term numbers. That attack would now take a
/// trillion frames, each with a disk write.
pub(crate) const TERM_JUMP_MAX: u64 = 1 << 24;

/// Checks that a request's vote belongs to its sender and fits the request type. A candidate may request votes only for
/// itself. Only a leader may send entries, snapshots or leadership transfers.
///
/// # Errors
/// Returns the error message for the sender.
pub(crate) fn check_request<RT: AsyncRuntime>(
    request: &Request<RT>,
    from: MemberId,
    own_term: u64,
) -> Result<(), String> {
    let (vote, is_candidate) = (request.vote(), matches!(request, Request::Vote(_) | Request::PreVote(_)));
    let named = vote.leader_id.voted_for;
    if named != from {
        return Err(format!("node {from} sent a request with a vote for node {named}"));
    }
    if vote.committed == is_candidate {
        return Err("the Raft vote does not match the request type: a candidate must send an uncommitted vote, and a \
             leader must send a committed vote"
            .to_owned());
    }
    check_term(vote, own_term)
}

/// Checks that a vote's term is plausible. Otherwise a peer could jump to the maximum term, after which no election is
/// possible.
///
/// # Errors
/// Returns the error message for the sender.
pub(crate) fn check_term(vote: &Vote, own_term: u64) -> Result<(), String> {
    let (term, last) = (vote.leader_id.term, own_term.saturating_add(TERM_JUMP_MAX));
    if term > last {
        return Err(format!(
            "term {term} is too high: this member is in term {own_term} and accepts terms up to {last}"
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use openraft::impls::TokioRuntime;
    use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest, VoteRequest};

    use super::*;
    use crate::raft::Opaque;
    use crate::raft::type_config::SnapshotMeta;

    /// Returns one request of each kind with this vote. The flag is `true` for the kinds that a candidate sends.
    fn requests(vote: Vote) -> [(Request<TokioRuntime>, bool); 5] {
        let append = AppendEntriesRequest { vote, prev_log_id: None, entries: vec![], leader_commit: None };
        [
            (Request::Vote(VoteRequest::new(vote, None)), true),
            (Request::PreVote(VoteRequest::new(vote, None)), true),
            (Request::Append(append), false),
            (Request::Snapshot { vote, meta: SnapshotMeta::default(), bytes: Opaque::default() }, false),
            (Request::TransferLeader(TransferLeaderRequest::new(vote, 2, None)), false),
        ]
    }

    #[test]
    fn rejects_forged_votes_and_implausible_terms() {
        let admitted = |vote: Vote, from| requests(vote).map(|(request, _)| check_request(&request, from, 7).is_ok());
        let candidates = requests(Vote::new(1, 1)).map(|(_, is_candidate)| is_candidate);
        assert_eq!(admitted(Vote::new(8, 3), 3), candidates);
        assert_eq!(admitted(Vote::new_committed(8, 3), 3), candidates.map(|is_candidate| !is_candidate));
        for vote in
            [Vote::new(8, 4), Vote::new_committed(8, 4), Vote::new(u64::MAX, 3), Vote::new_committed(u64::MAX, 3)]
        {
            assert_eq!(admitted(vote, 3), [false; 5], "{vote}");
        }
        assert!(check_term(&Vote::new(7 + TERM_JUMP_MAX, 3), 7).is_ok());
        assert!(check_term(&Vote::new(8 + TERM_JUMP_MAX, 3), 7).is_err());
        assert!(check_term(&Vote::new(u64::MAX, 3), u64::MAX).is_ok(), "the limit does not overflow");
    }
}
