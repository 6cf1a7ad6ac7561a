//! Conversions between our [formats](super::format) and openraft's types. Validate a peer's message
//! before you convert it, because openraft trusts every field.

use openraft::EntryPayload;
use openraft::raft::{self, AppendError, AppendResult, TransferLeaderError};
use openraft::type_config::AsyncRuntime;

use crate::raft::format::{
    self, AppendRequest, AppendResponse, Payload, TransferRefusal, TransferRequest, VoteRequest,
    VoteResponse,
};
use crate::raft::type_config::{self as openraft_types, RaftConfig, log_id, position};

impl From<openraft_types::Vote> for format::Vote {
    fn from(vote: openraft_types::Vote) -> Self {
        Self {
            term: vote.leader_id.term,
            voted_for: vote.leader_id.voted_for,
            committed: vote.committed,
        }
    }
}

impl From<format::Vote> for openraft_types::Vote {
    fn from(vote: format::Vote) -> Self {
        Self {
            committed: vote.committed,
            ..Self::new(vote.term, vote.voted_for)
        }
    }
}

impl From<&openraft_types::Membership> for format::Membership {
    fn from(membership: &openraft_types::Membership) -> Self {
        Self {
            voter_sets: membership.get_joint_config().clone(),
            members: membership.nodes().map(|(member, _)| *member).collect(),
        }
    }
}

impl From<format::Membership> for openraft_types::Membership {
    fn from(membership: format::Membership) -> Self {
        Self::new_with_defaults(membership.voter_sets, membership.members)
    }
}

impl From<&openraft_types::StoredMembership> for format::StoredMembership {
    fn from(stored: &openraft_types::StoredMembership) -> Self {
        Self {
            log_id: stored.log_id().map(position),
            membership: stored.membership().into(),
        }
    }
}

impl From<format::StoredMembership> for openraft_types::StoredMembership {
    fn from(stored: format::StoredMembership) -> Self {
        Self::new(stored.log_id.map(log_id), stored.membership.into())
    }
}

impl From<openraft_types::Entry> for format::Entry {
    fn from(entry: openraft_types::Entry) -> Self {
        let payload = match entry.payload {
            EntryPayload::Blank => Payload::Blank,
            EntryPayload::Normal(bytes) => Payload::Normal(bytes),
            EntryPayload::Membership(membership) => Payload::Membership((&membership).into()),
        };
        Self {
            log_id: position(entry.log_id),
            payload,
        }
    }
}

impl From<format::Entry> for openraft_types::Entry {
    fn from(entry: format::Entry) -> Self {
        let payload = match entry.payload {
            Payload::Blank => EntryPayload::Blank,
            Payload::Normal(bytes) => EntryPayload::Normal(bytes),
            Payload::Membership(membership) => EntryPayload::Membership(membership.into()),
        };
        Self {
            log_id: log_id(entry.log_id),
            payload,
        }
    }
}

impl From<&openraft_types::SnapshotMeta> for format::SnapshotMeta {
    fn from(meta: &openraft_types::SnapshotMeta) -> Self {
        Self {
            last_log_id: meta.last_log_id.map(position),
            last_membership: (&meta.last_membership).into(),
            reserved: 0,
        }
    }
}

impl From<format::SnapshotMeta> for openraft_types::SnapshotMeta {
    fn from(meta: format::SnapshotMeta) -> Self {
        Self {
            last_log_id: meta.last_log_id.map(log_id),
            last_membership: meta.last_membership.into(),
        }
    }
}

impl<RT: AsyncRuntime> From<raft::VoteRequest<RaftConfig<RT>>> for VoteRequest {
    fn from(request: raft::VoteRequest<RaftConfig<RT>>) -> Self {
        Self {
            vote: request.vote.into(),
            last_log_id: request.last_log_id.map(position),
            leadership_transfer: request.leadership_transfer_from.is_some(),
        }
    }
}

impl VoteRequest {
    /// `resigned` is the vote of the previous term's leader, if its resignation is proven. The
    /// candidate's word alone does not override a lease.
    pub(crate) fn into_openraft<RT: AsyncRuntime>(
        self,
        resigned: Option<format::Vote>,
    ) -> raft::VoteRequest<RaftConfig<RT>> {
        let transfer_from = resigned.filter(|_| self.leadership_transfer);
        raft::VoteRequest {
            vote: self.vote.into(),
            last_log_id: self.last_log_id.map(log_id),
            leadership_transfer_from: transfer_from.map(Into::into),
        }
    }
}

impl<RT: AsyncRuntime> From<raft::VoteResponse<RaftConfig<RT>>> for VoteResponse {
    fn from(response: raft::VoteResponse<RaftConfig<RT>>) -> Self {
        Self {
            vote: response.vote.into(),
            vote_granted: response.vote_granted,
            last_log_id: response.last_log_id.map(position),
        }
    }
}

impl<RT: AsyncRuntime> From<VoteResponse> for raft::VoteResponse<RaftConfig<RT>> {
    fn from(response: VoteResponse) -> Self {
        Self {
            vote: response.vote.into(),
            vote_granted: response.vote_granted,
            last_log_id: response.last_log_id.map(log_id),
        }
    }
}

impl<RT: AsyncRuntime> From<raft::AppendEntriesRequest<RaftConfig<RT>>> for AppendRequest {
    fn from(request: raft::AppendEntriesRequest<RaftConfig<RT>>) -> Self {
        Self {
            vote: request.vote.into(),
            prev_log_id: request.prev_log_id.map(position),
            entries: request.entries.into_iter().map(Into::into).collect(),
            leader_commit: request.leader_commit.map(position),
        }
    }
}

impl<RT: AsyncRuntime> From<AppendRequest> for raft::AppendEntriesRequest<RaftConfig<RT>> {
    fn from(request: AppendRequest) -> Self {
        Self {
            vote: request.vote.into(),
            prev_log_id: request.prev_log_id.map(log_id),
            entries: request.entries.into_iter().map(Into::into).collect(),
            leader_commit: request.leader_commit.map(log_id),
        }
    }
}

/// The response names no log position. The leader takes it from its own request, so a follower
/// cannot lie about it.
impl<RT: AsyncRuntime> From<AppendResult<RaftConfig<RT>>> for AppendResponse {
    fn from(result: AppendResult<RaftConfig<RT>>) -> Self {
        match result {
            Ok(_) => Self::Success,
            Err(AppendError::Conflict { .. }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote.into()),
        }
    }
}

impl<RT: AsyncRuntime> From<raft::TransferLeaderRequest<RaftConfig<RT>>> for TransferRequest {
    fn from(request: raft::TransferLeaderRequest<RaftConfig<RT>>) -> Self {
        Self {
            vote: (*request.from_leader()).into(),
            to: *request.to_node_id(),
            last_log_id: request.last_log_id().copied().map(position),
        }
    }
}

impl<RT: AsyncRuntime> From<TransferRequest> for raft::TransferLeaderRequest<RaftConfig<RT>> {
    fn from(request: TransferRequest) -> Self {
        let last_log_id = request.last_log_id.map(log_id);
        Self::new(request.vote.into(), request.to, last_log_id)
    }
}

impl<RT: AsyncRuntime> From<TransferLeaderError<RaftConfig<RT>>> for TransferRefusal {
    fn from(error: TransferLeaderError<RaftConfig<RT>>) -> Self {
        match error {
            TransferLeaderError::VoteChanged { expected, actual } => Self::VoteChanged {
                expected: expected.into(),
                actual: actual.into(),
            },
            TransferLeaderError::LogNotFlushed { expected, actual } => Self::LogNotFlushed {
                expected: expected.map(position),
                actual: actual.map(position),
            },
        }
    }
}

impl<RT: AsyncRuntime> From<TransferRefusal> for TransferLeaderError<RaftConfig<RT>> {
    fn from(refusal: TransferRefusal) -> Self {
        match refusal {
            TransferRefusal::VoteChanged { expected, actual } => Self::VoteChanged {
                expected: expected.into(),
                actual: actual.into(),
            },
            TransferRefusal::LogNotFlushed { expected, actual } => Self::LogNotFlushed {
                expected: expected.map(log_id),
                actual: actual.map(log_id),
            },
        }
    }
}
