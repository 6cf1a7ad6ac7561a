//! Client side of Raft RPCs: implements openraft's network traits on top of the transport.

use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use openraft::OptionalSend;
use openraft::async_runtime::Select2;
use openraft::errors::{
    NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable,
};
use openraft::impls::EmptyNode;
use openraft::network::{RPCOption, RPCTypes, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::type_config::{AsyncRuntime, TypeConfigExt};

use crate::group::{GroupId, MemberId};
use crate::raft::elections::Elections;
use crate::raft::format::{AppendResponse, Request, Response, Vote};
use crate::raft::frame::{PeerCheck, ResponseBody, Sender, decode, encode};
use crate::raft::rpc_error::RpcError;
use crate::raft::type_config::{self, RaftConfig, Snapshot};
use crate::raft::{OffenceKind, Opaque, Proof, Stage};
use crate::transport::{RaftLane, Transport, TransportError};

/// Minimum assumed bandwidth between members. Each request's timeout is extended by the time needed
/// to send its frame at this rate. A leader may share a home uplink among all its followers.
const SLOWEST_BYTES_PER_S: u64 = 64 * 1_024;
/// Maximum number of consecutive conflict responses. The binary search for a follower's last
/// matching entry needs fewer. Further conflicts cause a backoff, so that a follower cannot make
/// the leader resend entries in a tight loop.
const CONFLICTS_MAX: u32 = 64;

/// Creates one client per target and lane.
pub(crate) struct Network<RT> {
    pub(crate) group: GroupId,
    pub(crate) me: Sender,
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) check: PeerCheck,
    pub(crate) elections: Arc<Elections>,
    pub(crate) runtime: PhantomData<fn() -> RT>,
}

/// The RPC client for one member.
pub(crate) struct Client<RT> {
    group: GroupId,
    me: Sender,
    target: MemberId,
    /// The lane for appends. Vote requests always use the vote lane.
    lane: RaftLane,
    transport: Arc<dyn Transport>,
    check: PeerCheck,
    elections: Arc<Elections>,
    /// This leader's vote, if the peer accepted the previous request. The next append then needs no
    /// proof.
    accepted: Option<Vote>,
    /// Number of consecutive conflict responses.
    conflicts: u32,
    runtime: PhantomData<fn() -> RT>,
}

impl<RT> Network<RT> {
    fn client(&self, target: MemberId, lane: RaftLane) -> Client<RT> {
        Client {
            group: self.group,
            me: self.me,
            target,
            lane,
            transport: Arc::clone(&self.transport),
            check: Arc::clone(&self.check),
            elections: Arc::clone(&self.elections),
            accepted: None,
            conflicts: 0,
            runtime: PhantomData,
        }
    }
}

impl<RT: AsyncRuntime> RaftNetworkFactory<RaftConfig<RT>> for Network<RT> {
    type Network = Client<RT>;

    async fn new_client(&mut self, target: MemberId, _: &EmptyNode) -> Client<RT> {
        self.client(target, RaftLane::Append)
    }

    async fn new_heartbeat_client(&mut self, target: MemberId, _: &EmptyNode) -> Client<RT> {
        self.client(target, RaftLane::Vote)
    }

    async fn new_snapshot_client(&mut self, target: MemberId, _: &EmptyNode) -> Client<RT> {
        self.client(target, RaftLane::Snapshot)
    }
}

type Failure<RT> = RPCError<RaftConfig<RT>>;

impl<RT: AsyncRuntime> Client<RT> {
    async fn call(
        &mut self,
        lane: RaftLane,
        action: RPCTypes,
        request: &Request,
        option: &RPCOption,
    ) -> Result<Response, Failure<RT>> {
        let sent_at = self.elections.now();
        let body = (request, self.proof_for(request));
        let frame =
            encode(self.me, &body).map_err(|e| RPCError::Network(NetworkError::from_string(e)))?;

        let ttl = self.time_limit(option)
            + Duration::from_micros(frame.len() as u64 * 1_000_000 / SLOWEST_BYTES_PER_S);
        let sent = self
            .transport
            .call(self.target, self.group, lane, frame, ttl);
        let answer = match RaftConfig::<RT>::timeout(ttl, sent).await {
            Ok(Ok(bytes)) => bytes,
            Err(_) | Ok(Err(TransportError::Timeout { .. })) => {
                let id = self.me.member;
                let target = self.target;
                return Err(RPCError::Timeout(Timeout {
                    action,
                    id,
                    target,
                    timeout: ttl,
                }));
            }
            Ok(Err(TransportError::Refused(message))) => {
                return Err(self.refused(&RpcError::Remote { message }));
            }
            Ok(Err(TransportError::Unreachable(reason))) => {
                return Err(RPCError::Unreachable(Unreachable::from_string(reason)));
            }
        };

        let (sender, body) = match decode::<ResponseBody>(&answer) {
            Ok(decoded) => decoded,
            Err(error) => return Err(self.refused(&RpcError::MalformedResponse(error))),
        };

        // Ignore responses from the wrong node. Also ignore a node that has lost its data directory
        // but kept its member id.
        if sender.member != self.target {
            return Err(self.refused(&RpcError::WrongResponder {
                responder: sender.member,
            }));
        }
        if let Err(error) = (self.check)(sender.member, &sender.store_id) {
            return Err(self.refused(&error.into()));
        }

        self.verify(request, body, sent_at)
            .map_err(|error| self.refused(&error))
    }

    /// Returns how long a response may take, apart from the time to send the request.
    fn time_limit(&self, option: &RPCOption) -> Duration {
        match self.lane {
            // This is the client for heartbeats. The next one waits for this one, so a longer limit
            // would turn one lost heartbeat into an election.
            RaftLane::Vote => option.hard_ttl(),
            // openraft gives an append only one heartbeat interval, which leaves no time for an
            // fsync.
            RaftLane::Append | RaftLane::Snapshot => option.hard_ttl().max(self.elections.timeout),
        }
    }

    fn proof_for(&mut self, request: &Request) -> Option<Proof> {
        let vote = *request.vote();
        let accepted = self.accepted.take();
        match request {
            Request::Vote(_) | Request::PreVote(_) => self.elections.highest(),
            Request::Append(_) if accepted == Some(vote) => None,
            Request::Append(_) | Request::Snapshot { .. } => {
                Some(self.elections.own_proof(Stage::Vote, vote.term))
            }
            Request::TransferLeader(_) => Some(self.elections.resign(vote.term)),
        }
    }

    /// Validates a response before openraft sees it, because openraft trusts every field.
    fn verify(
        &mut self,
        request: &Request,
        body: ResponseBody,
        sent_at: Duration,
    ) -> Result<Response, RpcError> {
        let (mut response, proof, grant) = body;
        let request_vote = *request.vote();
        let term = request_vote.term;
        let peer = self.target;
        let elections = &self.elections;
        let invalid = |what: &'static str| {
            let evidence = RpcError::ImpossibleResponse { peer, term, what };
            Err(elections.suspend_for(peer, OffenceKind::InvalidFrame, term, evidence))
        };

        if let Some(vote) = response.rejecting_vote(&request_vote) {
            let reported = vote.term;
            let candidate = vote.voted_for;
            if request_vote.committed && reported <= term {
                return invalid("a rejection that has no higher term");
            }
            let own_term = term.saturating_sub(matches!(request, Request::PreVote(_)).into());
            elections.check_reported(reported, peer, own_term, proof.as_ref(), grant)?;

            // Pass on only the term, which is all that is proven. A committed vote would make
            // openraft accept a leader, and a vote for this member would make it a candidate.
            *vote = Vote::new(
                reported,
                if candidate == self.me.member {
                    peer
                } else {
                    candidate
                },
            );
            return Ok(response);
        }

        match (request, &mut response) {
            (_, Response::Refused(message)) => {
                return Err(RpcError::Remote {
                    message: std::mem::take(message),
                });
            }
            (Request::PreVote(_), Response::PreVote(_)) => {
                elections.on_grant(Stage::PreVote, term, peer, grant, sent_at)?
            }
            (Request::Vote(_), Response::Vote(granted)) => {
                elections.on_grant(Stage::Vote, term, peer, grant, sent_at)?;
                granted.vote = request_vote;
            }
            (Request::Append(append), Response::Append(appended)) => match appended {
                AppendResponse::PartialSuccess(_) => return invalid("a partial success"),
                AppendResponse::Conflict if append.prev_log_id.is_none() => {
                    return invalid("a conflict before the first entry");
                }
                AppendResponse::Conflict if self.conflicts >= CONFLICTS_MAX => {
                    return Err(RpcError::TooManyConflicts {
                        peer,
                        limit: CONFLICTS_MAX,
                    });
                }
                _ => {
                    self.conflicts = if *appended == AppendResponse::Conflict {
                        self.conflicts + 1
                    } else {
                        0
                    };
                    elections.conduct(|conduct, now| conduct.on_led(now));
                    self.accepted = Some(request_vote);
                }
            },
            _ => {}
        }
        Ok(response)
    }

    fn refused(&self, error: &RpcError) -> Failure<RT> {
        let sentence = error.to_string();
        tracing::warn!(
            rate_limited = true,
            group = %self.group,
            peer = self.target,
            "raft request to peer failed: {sentence}"
        );
        RPCError::Unreachable(Unreachable::from_string(sentence))
    }

    fn mismatch(&self) -> Failure<RT> {
        self.refused(&RpcError::MismatchedResponse)
    }
}

impl<RT: AsyncRuntime> RaftNetworkV2<RaftConfig<RT>> for Client<RT> {
    type SnapshotData = bytes::Bytes;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<RaftConfig<RT>>,
        option: RPCOption,
    ) -> Result<AppendResult<RaftConfig<RT>>, Failure<RT>> {
        let prev_log_id = rpc.prev_log_id;
        let last_log_id = rpc.last_log_id();
        let request = Request::Append(rpc.into());
        let response = self
            .call(self.lane, RPCTypes::AppendEntries, &request, &option)
            .await?;

        match (response, prev_log_id) {
            (Response::Append(AppendResponse::Success), _) => Ok(Ok(last_log_id)),
            // Without a hint, openraft finds the last matching entry by binary search.
            (Response::Append(AppendResponse::Conflict), Some(log_id)) => {
                Ok(Err(AppendError::Conflict { log_id, hint: None }))
            }
            (Response::Append(AppendResponse::HigherVote(vote)), _) => {
                Ok(Err(AppendError::HigherVote(vote.into())))
            }
            _ => Err(self.mismatch()),
        }
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<RaftConfig<RT>>,
        option: RPCOption,
    ) -> Result<VoteResponse<RaftConfig<RT>>, Failure<RT>> {
        let request = Request::Vote(rpc.into());
        match self
            .call(RaftLane::Vote, RPCTypes::Vote, &request, &option)
            .await?
        {
            Response::Vote(response) => Ok(response.into()),
            _ => Err(self.mismatch()),
        }
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<RaftConfig<RT>>,
        option: RPCOption,
    ) -> Result<VoteResponse<RaftConfig<RT>>, Failure<RT>> {
        let request = Request::PreVote(rpc.into());
        match self
            .call(RaftLane::Vote, RPCTypes::Vote, &request, &option)
            .await?
        {
            Response::PreVote(response) => Ok(response.into()),
            _ => Err(self.mismatch()),
        }
    }

    async fn full_snapshot(
        &mut self,
        vote: type_config::Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<RaftConfig<RT>>, StreamingError<RaftConfig<RT>>> {
        let request = Request::Snapshot {
            vote: vote.into(),
            meta: (&snapshot.meta).into(),
            bytes: Opaque(snapshot.snapshot),
        };
        let called = self.call(
            RaftLane::Snapshot,
            RPCTypes::InstallSnapshot,
            &request,
            &option,
        );
        match RaftConfig::<RT>::select2(cancel, called).await {
            Select2::First(closed) => Err(StreamingError::Closed(closed)),
            Select2::Second(Ok(Response::Snapshot(vote))) => Ok(SnapshotResponse::new(vote.into())),
            Select2::Second(Ok(_)) => Err(self.mismatch().into()),
            Select2::Second(Err(error)) => Err(error.into()),
        }
    }

    async fn transfer_leader(
        &mut self,
        rpc: TransferLeaderRequest<RaftConfig<RT>>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<RaftConfig<RT>>, Failure<RT>> {
        let request = Request::TransferLeader(rpc.into());
        match self
            .call(RaftLane::Vote, RPCTypes::TransferLeader, &request, &option)
            .await?
        {
            Response::TransferLeader(result) => Ok(result.map_err(Into::into)),
            _ => Err(self.mismatch()),
        }
    }
}
