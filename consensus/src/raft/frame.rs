//! Wire format of Raft requests and responses.

use std::sync::Arc;

use bytes::Bytes;
use mesh30k_ledger::keys::Signature;
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use openraft::type_config::AsyncRuntime;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::group::{MemberId, StoreId};
use crate::raft::type_config::{RaftConfig, SnapshotMeta, Vote};
use crate::raft::{Opaque, Proof};

/// Frame format version. Frames with any other version are rejected.
const FRAME_VERSION: u8 = 1;

/// Checks that a data directory id is the one registered for a member. On failure, it returns a message for that
/// member's operator.
pub type PeerCheck = Arc<dyn Fn(MemberId, &StoreId) -> Result<(), String> + Send + Sync>;

/// Returns a check that accepts every data directory, for tests and single-user setups.
#[must_use]
pub fn accept_any_peer() -> PeerCheck {
    Arc::new(|_, _| Ok(()))
}

/// The sender's member id and data directory id. They precede the body of every request and response.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Sender {
    pub(crate) member: MemberId,
    pub(crate) store_id: StoreId,
}

/// The body of a request frame: the request, and the proof of the sender's term or election.
pub(crate) type RequestBody<RT> = (Request<RT>, Option<Proof>);
/// The body of a response frame: the response, the proof of the responder's term, and its signed vote or pre-vote.
pub(crate) type ResponseBody<RT> = (Response<RT>, Option<Proof>, Option<Signature>);

#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
pub(crate) enum Request<RT: AsyncRuntime> {
    Vote(VoteRequest<RaftConfig<RT>>),
    PreVote(VoteRequest<RaftConfig<RT>>),
    Append(AppendEntriesRequest<RaftConfig<RT>>),
    Snapshot { vote: Vote, meta: SnapshotMeta, bytes: Opaque },
    TransferLeader(TransferLeaderRequest<RaftConfig<RT>>),
}

impl<RT: AsyncRuntime> Request<RT> {
    /// Returns the sender's Raft vote. It contains the sender's term and the id of the leader or candidate.
    pub(crate) fn vote(&self) -> &Vote {
        match self {
            Self::Vote(request) | Self::PreVote(request) => &request.vote,
            Self::Append(request) => &request.vote,
            Self::Snapshot { vote, .. } => vote,
            Self::TransferLeader(request) => request.from_leader(),
        }
    }
}

#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
pub(crate) enum Response<RT: AsyncRuntime> {
    Vote(VoteResponse<RaftConfig<RT>>),
    PreVote(VoteResponse<RaftConfig<RT>>),
    Append(AppendEntriesResponse<RaftConfig<RT>>),
    Snapshot(SnapshotResponse<RaftConfig<RT>>),
    TransferLeader(TransferLeaderResponse<RaftConfig<RT>>),
    Refused(String),
}

impl<RT: AsyncRuntime> Response<RT> {
    /// Returns the responder's Raft vote if it rejects a request that had the vote `asked`. The requester must adopt
    /// that vote if it is higher than its own.
    pub(crate) fn rejecting_vote(&mut self, asked: &Vote) -> Option<&mut Vote> {
        match self {
            Self::Vote(response) | Self::PreVote(response) => (!response.vote_granted).then_some(&mut response.vote),
            Self::Append(AppendEntriesResponse::HigherVote(vote)) => Some(vote),
            Self::Snapshot(response) => (response.vote != *asked).then_some(&mut response.vote),
            Self::Append(_) | Self::TransferLeader(_) | Self::Refused(_) => None,
        }
    }
}

/// Encodes a frame as version, sender and body.
pub(crate) fn encode<T: Serialize>(sender: Sender, body: &T) -> Result<Bytes, String> {
    let head = postcard::to_stdvec(&(FRAME_VERSION, sender)).map_err(|e| e.to_string())?;
    postcard::to_extend(body, head).map(Bytes::from).map_err(|e| e.to_string())
}

/// Decodes the output of [`encode`]. Rejects trailing bytes.
pub(crate) fn decode<T: DeserializeOwned>(frame: &[u8]) -> Result<(Sender, T), String> {
    let Some((version, rest)) = frame.split_first() else { return Err("empty frame".to_owned()) };
    if *version != FRAME_VERSION {
        return Err(format!("frame version {version}, expected {FRAME_VERSION}"));
    }
    let malformed = |e: postcard::Error| format!("malformed frame: {e}");
    let (sender, rest) = postcard::take_from_bytes(rest).map_err(malformed)?;
    let (body, rest) = postcard::take_from_bytes(rest).map_err(malformed)?;
    if rest.is_empty() { Ok((sender, body)) } else { Err(format!("malformed frame: {} trailing bytes", rest.len())) }
}
