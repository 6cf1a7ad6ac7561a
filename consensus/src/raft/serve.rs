//! Server side of Raft RPCs: validates and dispatches incoming requests.

use std::pin::pin;
use std::task::Poll;

use bytes::Bytes;
use mesh30k_ledger::keys::Signature;
use openraft::async_runtime::WatchReceiver;
use openraft::type_config::AsyncRuntime;
use openraft::{Instant as _, Raft};

use crate::group::MemberId;
use crate::raft::claim::check_request;
use crate::raft::elections::Elections;
use crate::raft::format::{
    AppendRequest, AppendResponse, Request, Response, SnapshotMeta, TransferRequest, Vote,
    VoteRequest, VoteResponse,
};
use crate::raft::frame::{PeerCheck, RequestBody, ResponseBody, Sender, decode, encode};
use crate::raft::gate::{Gate, admit_membership};
use crate::raft::log_check::Local;
use crate::raft::rpc_error::RpcError;
use crate::raft::type_config::{RaftConfig, Snapshot};
use crate::raft::{Leadership, OffenceKind, Proof, Stage, StateMachine};
use crate::transport::RaftLane;

/// A snapshot's index may be at most this many times its leader's term. A leader could otherwise
/// use up all log indices. The limit does not depend on the local log, so the next leader can
/// always pass on a snapshot that it took.
const INDICES_PER_TERM: u64 = 1 << 32;

/// The parts of a group that are needed to serve a request.
pub(crate) struct Server<'a, RT: AsyncRuntime> {
    pub(crate) raft: &'a Raft<RaftConfig<RT>, StateMachine<RT>>,
    pub(crate) machine: &'a StateMachine<RT>,
    pub(crate) gate: &'a Gate,
    /// Validates the sender's data directory id.
    pub(crate) check: &'a PeerCheck,
    pub(crate) elections: &'a Elections,
    /// The vote that was stored when the group started.
    pub(crate) vote_at_start: Option<Vote>,
}

/// Encodes an error response.
pub(crate) fn refuse(me: Sender, sentence: String) -> Bytes {
    reply(me, &(Response::Refused(sentence), None, None))
}

fn reply(me: Sender, body: &ResponseBody) -> Bytes {
    // If encoding fails, send an empty response. The requester rejects it as invalid.
    encode(me, body).unwrap_or_default()
}

impl<RT: AsyncRuntime> Server<'_, RT> {
    /// Serves one request frame from `from`. Never fails: errors are returned as a refusal with a
    /// message.
    pub(crate) async fn serve(
        &self,
        me: Sender,
        from: MemberId,
        lane: RaftLane,
        frame: &[u8],
    ) -> Bytes {
        match self.answer(from, lane, frame).await {
            Ok(body) => reply(me, &body),
            Err(error) => {
                let _span = tracing::debug_span!("peer", node = from).entered();
                tracing::debug!(group = %self.elections.group, ?lane, reason = %error, "raft request refused");
                refuse(me, error.to_string())
            }
        }
    }

    async fn answer(
        &self,
        from: MemberId,
        lane: RaftLane,
        frame: &[u8],
    ) -> Result<ResponseBody, RpcError> {
        let (request, proof) = self.admit(from, lane, frame)?;
        let leadership = Leadership::of(&self.raft.server_metrics().borrow_watched());
        self.gate
            .check_writable(&request, self.elections.me, leadership.is_leader)?;

        let request_vote = *request.vote();
        let proof = proof.as_ref();
        let (mut response, grant) = match request {
            Request::Vote(request) => {
                let (response, grant) = self
                    .vote(Stage::Vote, request, leadership.term, proof)
                    .await?;
                (Response::Vote(response), grant)
            }
            Request::PreVote(request) => {
                let (response, grant) = self
                    .vote(Stage::PreVote, request, leadership.term, proof)
                    .await?;
                (Response::PreVote(response), grant)
            }
            Request::Append(append) => (Response::Append(self.append(append, proof).await?), None),
            Request::Snapshot { vote, meta, bytes } => {
                let own_vote = self.install(vote, meta, bytes.0, proof).await?;
                (Response::Snapshot(own_vote), None)
            }
            Request::TransferLeader(transfer) => (self.transfer(transfer, proof).await?, None),
        };

        // A rejection carries the proof of this member's term, so that the requester can adopt it.
        let own_term = response.rejecting_vote(&request_vote).map(|vote| vote.term);
        let proof = match own_term {
            Some(_) => self.elections.highest(),
            None => None,
        };
        // Attest an equal term too. A pre-vote names the term after the requester's own, so that
        // term can be new to the requester.
        let new_term = own_term.filter(|term| *term >= request_vote.term);
        let attestation = new_term.and_then(|term| self.elections.attest(term, from));
        Ok((response, proof, grant.or(attestation)))
    }

    fn admit(&self, from: MemberId, lane: RaftLane, frame: &[u8]) -> Result<RequestBody, RpcError> {
        // Check the sender before decoding the frame, because any registered node can send
        // requests. Learners need no exception, because they never send requests.
        if !self.elections.electorate.voters().contains_key(&from) {
            return Err(RpcError::NotVoter { from });
        }

        let limit = lane.max_request_bytes();
        if frame.len() > limit {
            return Err(RpcError::TooLarge {
                bytes: frame.len(),
                limit,
            });
        }

        let (sender, (request, proof)) = decode::<RequestBody>(frame)?;
        if sender.member != from {
            return Err(RpcError::Impersonation {
                from,
                claimed: sender.member,
            });
        }
        (self.check)(sender.member, &sender.store_id)?;

        let term = request.vote().term;
        check_request(&request, from).map_err(|error| {
            self.elections
                .suspend_for(from, OffenceKind::InvalidFrame, term, error.into())
        })?;

        let fits = match &request {
            Request::Vote(_) | Request::PreVote(_) | Request::TransferLeader(_) => {
                lane == RaftLane::Vote
            }
            Request::Append(append) => {
                lane == RaftLane::Append || (lane == RaftLane::Vote && append.entries.is_empty())
            }
            Request::Snapshot { .. } => lane == RaftLane::Snapshot,
        };
        if fits {
            Ok((request, proof))
        } else {
            Err(RpcError::WrongLane { lane })
        }
    }

    async fn vote(
        &self,
        stage: Stage,
        request: VoteRequest,
        own_term: u64,
        proof: Option<&Proof>,
    ) -> Result<(VoteResponse, Option<Signature>), RpcError> {
        let term = request.vote.term;
        let candidate = request.vote.voted_for;
        if stage == Stage::PreVote {
            self.elections
                .conduct(|conduct, now| conduct.on_pre_vote(now, candidate));
        }
        self.elections
            .check_candidate(stage, (term, candidate), own_term, proof)?;
        let checked = request.into_openraft(self.elections.resigned_before(term));

        let response = if stage == Stage::PreVote {
            let read = self.raft.with_raft_state(|state| {
                (Vote::from(*state.vote_ref()), state.vote_last_modified())
            });
            let (own, voted_at) = read.await.map_err(RpcError::raft)?;
            let vote_age = if own.committed {
                None
            } else {
                voted_at.map(|at| at.elapsed())
            };
            self.elections
                .check_election_over(term, own.term, vote_age)?;
            self.raft
                .pre_vote(checked)
                .await
                .map_err(RpcError::raft)?
                .into()
        } else if self.elections.has_voted(term, candidate) {
            // Answer a repeated request without Raft, which would restart its election timer.
            // Repeated requests could then postpone the next election indefinitely.
            VoteResponse {
                vote: request.vote,
                vote_granted: true,
                last_log_id: None,
            }
        } else {
            self.raft
                .vote(checked)
                .await
                .map_err(RpcError::raft)?
                .into()
        };

        let grant = if response.vote_granted {
            Some(self.elections.grant(stage, term, candidate)?)
        } else {
            None
        };
        Ok((response, grant))
    }

    async fn local(&self) -> Result<Local, RpcError> {
        self.raft
            .with_raft_state(Local::of::<RT>)
            .await
            .map_err(RpcError::raft)
    }

    /// Checks that this member follows the sender of `vote`. Raft stores a leader's vote only after
    /// this check, so the stored vote needs no further proof, even after a restart.
    fn check_leader(
        &self,
        vote: &Vote,
        local: &Local,
        proof: Option<&Proof>,
    ) -> Result<(), RpcError> {
        let term = vote.term;
        let leader = vote.voted_for;
        self.elections.check_may_lead(leader, term)?;
        if *vote != local.vote && Some(*vote) != self.vote_at_start {
            self.elections.check_elected(term, leader, proof)?;
        }
        Ok(())
    }

    async fn append(
        &self,
        mut append: AppendRequest,
        proof: Option<&Proof>,
    ) -> Result<AppendResponse, RpcError> {
        let order = self.gate.order.lock().await;
        let local = self.local().await?;
        // Raft would reject an old term too, but would still use its commit index.
        if append.vote.term < local.vote.term {
            return Ok(AppendResponse::HigherVote(local.vote));
        }

        self.check_leader(&append.vote, &local, proof)?;
        local.fit(&mut append)?;
        self.gate.admit(&append, &local, self.elections)?;
        self.elections.conduct(|conduct, now| conduct.on_led(now));

        // The first poll queues the request. Later heartbeats must not wait here until its entries
        // are on disk.
        let mut appended = pin!(self.raft.append_entries(append.into()));
        let early = futures::poll!(appended.as_mut());
        drop(order);
        let response = match early {
            Poll::Ready(response) => response,
            Poll::Pending => appended.await,
        };
        response.map(Into::into).map_err(RpcError::raft)
    }

    /// Returns this member's vote.
    async fn install(
        &self,
        vote: Vote,
        meta: SnapshotMeta,
        bytes: Bytes,
        proof: Option<&Proof>,
    ) -> Result<Vote, RpcError> {
        let _order = self.gate.order.lock().await;
        let local = self.local().await?;
        if vote.term < local.vote.term {
            return Ok(local.vote);
        }
        self.check_leader(&vote, &local, proof)?;

        // Raft ignores a snapshot that is not newer than the committed entries.
        if let Some(last) = meta.last_log_id
            && Some(last) > local.committed
        {
            if let Some(committed) = local.committed
                && last.index <= committed.index
            {
                return Err(RpcError::SnapshotConflict { last, committed });
            }
            let limit = vote.term.saturating_mul(INDICES_PER_TERM);
            if last.index > limit {
                return Err(RpcError::SnapshotTooFar { last, limit });
            }

            admit_membership(
                &meta.last_membership.membership,
                &vote,
                &local,
                self.elections,
            )?;
            self.machine.admits(last, &bytes)?;
        }

        let snapshot = Snapshot {
            meta: meta.into(),
            snapshot: bytes,
        };
        let installed = self.raft.install_full_snapshot(vote.into(), snapshot).await;
        Ok(installed.map_err(RpcError::raft)?.vote.into())
    }

    /// Serves a leadership transfer. A suspended leader may send one too, because it only gives up
    /// its role.
    async fn transfer(
        &self,
        transfer: TransferRequest,
        proof: Option<&Proof>,
    ) -> Result<Response, RpcError> {
        let leader = transfer.vote;
        // The target begins the next term, and must be able to prove that term to the other
        // members.
        self.elections.check_elected(
            leader.term,
            leader.voted_for,
            proof.filter(|proof| proof.resignation.is_some()),
        )?;
        self.raft
            .handle_transfer_leader(transfer.into())
            .await
            .map(|result| Response::TransferLeader(result.map_err(Into::into)))
            .map_err(RpcError::raft)
    }
}
