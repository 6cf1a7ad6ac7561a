//! The formats of Raft's messages and stored records.
//!
//! They are encoded with postcard, which writes fields and variants by position. Members of
//! different releases share a group and read each other's logs, so the order and the types of
//! fields and variants must never change. openraft is built without `serde`, so none of its types
//! can become part of a format. The module `convert` translates to and from them.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::app::LogPosition;
use crate::group::MemberId;
use crate::raft::Opaque;

/// A member's term, and the candidate or leader that it supports in that term.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vote {
    pub term: u64,
    #[serde(with = "always_some")]
    pub voted_for: MemberId,
    /// Whether a majority has elected `voted_for`.
    pub committed: bool,
}

impl Vote {
    /// Returns a vote for a candidate.
    pub const fn new(term: u64, candidate: MemberId) -> Self {
        Self {
            term,
            voted_for: candidate,
            committed: false,
        }
    }

    /// Returns the vote of an elected leader.
    pub const fn new_committed(term: u64, leader: MemberId) -> Self {
        Self {
            term,
            voted_for: leader,
            committed: true,
        }
    }
}

/// The members of a group.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    /// One set of voters, or two during a membership change.
    pub voter_sets: Vec<BTreeSet<MemberId>>,
    /// The voters and the learners.
    pub members: BTreeSet<MemberId>,
}

impl Membership {
    /// Returns a membership with one set of voters and no learners.
    pub fn of_voters(voters: BTreeSet<MemberId>) -> Self {
        Self {
            voter_sets: vec![voters.clone()],
            members: voters,
        }
    }

    pub(crate) fn voters(&self) -> BTreeSet<MemberId> {
        self.voter_sets.iter().flatten().copied().collect()
    }

    pub(crate) fn learners(&self) -> BTreeSet<MemberId> {
        &self.members - &self.voters()
    }
}

/// A membership, and the position of the entry that has set it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredMembership {
    pub log_id: Option<LogPosition>,
    pub membership: Membership,
}

/// An entry of the log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub log_id: LogPosition,
    pub payload: Payload,
}

/// The content of an [`Entry`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Payload {
    /// The first entry of a leader's term.
    Blank,
    /// An entry of the application.
    Normal(Opaque),
    Membership(Membership),
}

/// The part of the log that a snapshot replaces.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotMeta {
    pub last_log_id: Option<LogPosition>,
    pub last_membership: StoredMembership,
    /// Always 0. Release 0.1 reads it as the length of a string.
    pub reserved: u8,
}

/// A request from one member to another.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    Vote(VoteRequest),
    PreVote(VoteRequest),
    Append(AppendRequest),
    Snapshot {
        vote: Vote,
        meta: SnapshotMeta,
        bytes: Opaque,
    },
    TransferLeader(TransferRequest),
}

impl Request {
    /// Returns the sender's Raft vote. It contains the sender's term and the id of the leader or
    /// candidate.
    pub(crate) const fn vote(&self) -> &Vote {
        match self {
            Self::Vote(request) | Self::PreVote(request) => &request.vote,
            Self::Append(request) => &request.vote,
            Self::Snapshot { vote, .. } => vote,
            Self::TransferLeader(request) => &request.vote,
        }
    }
}

/// The response to the [`Request`] of the same name, or the reason why it was refused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Response {
    Vote(VoteResponse),
    PreVote(VoteResponse),
    Append(AppendResponse),
    /// The responder's vote.
    Snapshot(Vote),
    TransferLeader(Result<(), TransferRefusal>),
    Refused(String),
}

impl Response {
    /// Returns the responder's Raft vote if this response rejects a request that carried
    /// `request_vote`. The requester must adopt the returned vote if it is higher than its own.
    pub(crate) fn rejecting_vote(&mut self, request_vote: &Vote) -> Option<&mut Vote> {
        match self {
            Self::Vote(response) | Self::PreVote(response) => {
                (!response.vote_granted).then_some(&mut response.vote)
            }
            Self::Append(AppendResponse::HigherVote(vote)) => Some(vote),
            Self::Snapshot(vote) => (vote != request_vote).then_some(vote),
            Self::Append(_) | Self::TransferLeader(_) | Self::Refused(_) => None,
        }
    }
}

/// A request for a vote or a pre-vote.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoteRequest {
    pub vote: Vote,
    pub last_log_id: Option<LogPosition>,
    /// Whether the previous leader has asked for this election. That leader's lease then does not
    /// hold.
    pub leadership_transfer: bool,
}

impl VoteRequest {
    /// Returns the request of an election that no leader has asked for.
    pub const fn new(vote: Vote, last_log_id: Option<LogPosition>) -> Self {
        Self {
            vote,
            last_log_id,
            leadership_transfer: false,
        }
    }
}

/// The response to a [`VoteRequest`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoteResponse {
    /// The responder's vote.
    pub vote: Vote,
    pub vote_granted: bool,
    pub last_log_id: Option<LogPosition>,
}

/// A leader's entries, or a heartbeat if there are none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppendRequest {
    pub vote: Vote,
    pub prev_log_id: Option<LogPosition>,
    pub entries: Vec<Entry>,
    pub leader_commit: Option<LogPosition>,
}

/// The response to an [`AppendRequest`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum AppendResponse {
    /// The follower has all entries of the request.
    Success,
    /// No honest member sends this.
    PartialSuccess(Option<LogPosition>),
    /// The follower lacks the entry `prev_log_id`.
    Conflict,
    HigherVote(Vote),
}

/// A leader's request that the voter `to` starts an election.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransferRequest {
    pub vote: Vote,
    pub to: MemberId,
    /// The leader's last entry, which `to` must have first.
    pub last_log_id: Option<LogPosition>,
}

/// The reason why the target of a [`TransferRequest`] starts no election.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum TransferRefusal {
    VoteChanged {
        expected: Vote,
        actual: Vote,
    },
    LogNotFlushed {
        expected: Option<LogPosition>,
        actual: Option<LogPosition>,
    },
}

/// Encodes a member id as an `Option` that is never `None`.
mod always_some {
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};

    use crate::group::MemberId;

    pub(super) fn serialize<S: Serializer>(member: &MemberId, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_some(member)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<MemberId, D::Error> {
        Option::deserialize(from)?.ok_or_else(|| Error::custom("the vote names no member"))
    }
}

#[cfg(test)]
mod tests;
