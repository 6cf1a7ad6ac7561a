//! Server side of Raft RPCs: validates and dispatches incoming requests.

use bytes::Bytes;
use openraft::Raft;
use openraft::async_runtime::WatchReceiver;
use openraft::type_config::AsyncRuntime;

use crate::group::MemberId;
use crate::raft::claim::check_request;
use crate::raft::frame::{PeerCheck, Request, Response, Sender, VoterCheck, decode, encode};
use crate::raft::gate::Gate;
use crate::raft::type_config::{RaftConfig, Snapshot, position};
use crate::raft::{Leadership, StateMachine};
use crate::transport::RaftLane;

/// The parts of a group that are needed to serve a request.
pub(crate) struct ServeContext<'a, RT: AsyncRuntime> {
    pub(crate) raft: &'a Raft<RaftConfig<RT>, StateMachine<RT>>,
    pub(crate) machine: &'a StateMachine<RT>,
    pub(crate) gate: &'a Gate,
    /// Validates the sender's data directory id.
    pub(crate) check: &'a PeerCheck,
    pub(crate) voters: &'a VoterCheck,
}

/// Serves one request frame from `from`. Never fails: errors are returned as a refusal with a message.
pub(crate) async fn serve<RT: AsyncRuntime>(
    answering: &ServeContext<'_, RT>,
    me: Sender,
    from: MemberId,
    lane: RaftLane,
    frame: &[u8],
) -> Bytes {
    let here = Leadership::of(&answering.raft.server_metrics().borrow_watched());
    let admitted = admit(answering, here.term, from, lane, frame)
        .and_then(|request| answering.gate.check_writable(&request, me.member, here.is_leader).map(|()| request));
    let response = match admitted {
        Ok(request) => answer(answering, request).await,
        Err(sentence) => Response::Refused(sentence),
    };
    reply(me, &response)
}

/// Encodes an error response. Used when a request is for a group that is not running.
pub(crate) fn refuse<RT: AsyncRuntime>(me: Sender, sentence: String) -> Bytes {
    reply::<RT>(me, &Response::Refused(sentence))
}

fn reply<RT: AsyncRuntime>(me: Sender, response: &Response<RT>) -> Bytes {
    // If encoding fails, send an empty response. The requester rejects it as invalid.
    encode(me, response).unwrap_or_default()
}

fn admit<RT: AsyncRuntime>(
    answering: &ServeContext<'_, RT>,
    own_term: u64,
    from: MemberId,
    lane: RaftLane,
    frame: &[u8],
) -> Result<Request<RT>, String> {
    // Check the sender before decoding the frame, because any registered node can send requests. Learners need no
    // exception, because they never send requests.
    if !(answering.voters)(from) {
        return Err(format!("node {from} is not a voter in this group"));
    }
    let limit = lane.max_request_bytes();
    if frame.len() > limit {
        return Err(format!("request of {} bytes; the limit on this lane is {limit}", frame.len()));
    }
    let (sender, request) = decode::<Request<RT>>(frame)?;
    if sender.member != from {
        return Err(format!("node {from} claims to be node {}", sender.member));
    }
    (answering.check)(sender.member, &sender.store_id)?;
    check_request(&request, from, own_term)?;
    let fits = match &request {
        Request::Vote(_) | Request::PreVote(_) | Request::TransferLeader(_) => lane == RaftLane::Vote,
        Request::Append(append) => lane == RaftLane::Append || (lane == RaftLane::Vote && append.entries.is_empty()),
        Request::Snapshot { .. } => lane == RaftLane::Snapshot,
    };
    if fits { Ok(request) } else { Err(format!("this type of request is not allowed on the {lane:?} lane")) }
}

async fn answer<RT: AsyncRuntime>(answering: &ServeContext<'_, RT>, request: Request<RT>) -> Response<RT> {
    let ServeContext { raft, machine, gate, .. } = answering;
    let answered = match request {
        Request::Vote(vote) => raft.vote(vote).await.map(Response::Vote).map_err(|e| e.to_string()),
        Request::PreVote(vote) => raft.pre_vote(vote).await.map(Response::PreVote).map_err(|e| e.to_string()),
        Request::Append(append) => match gate.admit(&append) {
            Ok(()) => raft.append_entries(append).await.map(Response::Append).map_err(|e| e.to_string()),
            Err(sentence) => Err(sentence),
        },
        Request::TransferLeader(transfer) => {
            raft.handle_transfer_leader(transfer).await.map(Response::TransferLeader).map_err(|e| e.to_string())
        }
        Request::Snapshot { vote, meta, bytes } => {
            let admitted = gate.follows(&vote).and_then(|()| match meta.last_log_id.as_ref().map(position) {
                Some(at) => machine.admits(at, &bytes.0).map_err(|e| e.to_string()),
                None => Err("the snapshot has no log position".to_owned()),
            });
            match admitted {
                Ok(()) => {
                    let installed = raft.install_full_snapshot(vote, Snapshot { meta, snapshot: bytes.0 }).await;
                    installed.map(Response::Snapshot).map_err(|e| e.to_string())
                }
                Err(sentence) => Err(sentence),
            }
        }
    };
    answered.unwrap_or_else(Response::Refused)
}
