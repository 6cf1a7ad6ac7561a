//! Errors of Raft RPCs.
//!
//! A server sends the error's message to the requester, which logs it. No member acts on the
//! wording.

use std::collections::BTreeSet;
use std::error::Error;
use std::fmt;

use crate::app::{LogPosition, RestoreRefused};
use crate::group::MemberId;
use crate::raft::claim::InvalidRequest;
use crate::raft::frame::{FrameError, PeerRejected};
use crate::transport::RaftLane;

/// The reason why a member rejects a request or a response.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RpcError {
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error(transparent)]
    Peer(#[from] PeerRejected),
    #[error(transparent)]
    Request(#[from] InvalidRequest),
    #[error("node {from} is not a voter in this group")]
    NotVoter { from: MemberId },
    #[error("request of {bytes} bytes; the limit on this lane is {limit}")]
    TooLarge { bytes: usize, limit: usize },
    #[error("node {from} claims to be node {claimed}")]
    Impersonation { from: MemberId, claimed: MemberId },
    #[error("this type of request is not allowed on the {lane:?} lane")]
    WrongLane { lane: RaftLane },
    #[error(
        "the disk of node {me} is nearly full: it rejects entries and vote requests until space is \
         freed"
    )]
    ReadOnly { me: MemberId },

    #[error("the vote of node {from} is not signed with the key that the ledger names")]
    UnsignedVote { from: MemberId },
    #[error("node {from} requested pre-votes at the same time and wins the tie-break")]
    LostTieBreak { from: MemberId },
    #[error("node {member} is suspended and may not lead; run `mesh30k status` on node {me}")]
    Suspended { member: MemberId, me: MemberId },
    #[error("pre-vote for term {term}, but the highest proven term is {known}")]
    PreVoteAhead { term: u64, known: u64 },
    #[error("pre-vote for term {term} while an earlier election is running")]
    ElectionRunning { term: u64 },
    #[error("node {me} is already a candidate for term {term}")]
    AlreadyCandidate { me: MemberId, term: u64 },
    #[error(
        "node {candidate} has begun too many terms in a short time and gets no vote until its rate \
         limit allows"
    )]
    TooManyTerms { candidate: MemberId },
    #[error(
        "node {member} {claim} term {term} without the {needed} valid signatures that it needs"
    )]
    UnprovenTerm {
        member: MemberId,
        claim: TermClaim,
        term: u64,
        needed: usize,
    },
    #[error("node {from} responded with term {term} without a valid proof")]
    UntrustedTerm { from: MemberId, term: u64 },

    #[error("the entries are older than the committed entry {committed}")]
    StaleEntries { committed: LogPosition },
    #[error("entry {id} would truncate entries that the same leader has sent")]
    TruncatesOwnEntries { id: LogPosition },
    #[error("the membership has the voters {voters:?}, but the ledger names {named:?}")]
    WrongVoters {
        voters: Vec<MemberId>,
        named: BTreeSet<MemberId>,
    },
    #[error("the snapshot at {last} conflicts with the committed entry {committed}")]
    SnapshotConflict {
        last: LogPosition,
        committed: LogPosition,
    },
    #[error(
        "the snapshot at {last} skips too many entries; the highest index in this term is {limit}"
    )]
    SnapshotTooFar { last: LogPosition, limit: u64 },
    #[error(transparent)]
    Restore(#[from] RestoreRefused),
    /// The application's [`EntryPolicy`](crate::app::EntryPolicy) rejected an entry.
    #[error(transparent)]
    Policy(Box<dyn Error + Send + Sync>),
    /// The local Raft core has stopped.
    #[error(transparent)]
    Raft(Box<dyn Error + Send + Sync>),

    /// The peer rejected the request. Only its message is sent over the wire.
    #[error("{message}")]
    Remote { message: String },
    #[error("invalid response: {0}")]
    MalformedResponse(FrameError),
    #[error("the response came from node {responder} instead")]
    WrongResponder { responder: MemberId },
    #[error("the response does not match the request")]
    MismatchedResponse,
    #[error("node {peer} responded to the leader of term {term} with {what}")]
    ImpossibleResponse {
        peer: MemberId,
        term: u64,
        what: &'static str,
    },
    #[error("node {peer} reported more than {limit} log conflicts in a row")]
    TooManyConflicts { peer: MemberId, limit: u32 },
}

impl RpcError {
    /// Wraps an error from openraft, whose type depends on the async runtime.
    pub(crate) fn raft(error: impl Error + Send + Sync + 'static) -> Self {
        Self::Raft(Box::new(error))
    }
}

/// The way in which a member claimed that a term has begun.
#[derive(Debug, Clone, Copy)]
pub(crate) enum TermClaim {
    VoteRequest,
    Leadership,
    Response,
}

impl fmt::Display for TermClaim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::VoteRequest => "requested a vote in",
            Self::Leadership => "claimed to lead",
            Self::Response => "responded with",
        })
    }
}
