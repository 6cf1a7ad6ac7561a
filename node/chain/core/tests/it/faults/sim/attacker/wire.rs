//! The attacker's Raft client. It builds its own frames.

use std::collections::BTreeSet;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use mesh30k_consensus::app::LogPosition;
use mesh30k_consensus::group::{GroupId, StoreId};
use mesh30k_consensus::raft::format::{
    AppendRequest, AppendResponse, Entry, Membership, SnapshotMeta, StoredMembership, Vote,
    VoteRequest, VoteResponse,
};
use mesh30k_consensus::raft::{Opaque, Proof, RaftConfig, Stage};
use mesh30k_consensus::transport::{RaftLane, Transport};
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::keys::{SecretKey, Signature};
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::types::{Hash, Height, NodeId};
use openraft::type_config::{AsyncRuntime, TypeConfigExt};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// A response, the proof of the responder's term, and the signature of a granted vote.
type Answer<T> = (T, Option<Proof>, Option<Signature>);

const VERSION: u8 = 1;
/// The enum tags of the requests. A response has the tag of its request.
const VOTE: u32 = 0;
const PRE_VOTE: u32 = 1;
const APPEND: u32 = 2;
const SNAPSHOT: u32 = 3;
/// The log index of a false snapshot. No test reaches it.
const FALSE_INDEX: u64 = 1_000_000_000;
/// Timeout of a request. It is short enough that a silent peer does not cost the attacker its
/// lease.
const TIMEOUT: Duration = Duration::from_millis(250);

pub(super) fn log_id(term: u64, index: u64) -> LogPosition {
    LogPosition { term, index }
}

/// The stolen identity of a validator.
pub struct Credentials {
    pub node: NodeId,
    pub key: SecretKey,
    pub store_id: StoreId,
    pub context: ChainContext,
    pub group: GroupId,
}

/// A peer's response to a vote or pre-vote request.
pub(super) struct Ballot {
    pub(super) voter: NodeId,
    pub(super) grant: Option<Signature>,
    pub(super) term: u64,
    pub(super) log: Option<LogPosition>,
}

pub struct Wire<RT> {
    pub(super) credentials: Credentials,
    transport: Arc<dyn Transport>,
    runtime: PhantomData<fn() -> RT>,
}

impl<RT: AsyncRuntime> Wire<RT> {
    pub fn new(credentials: Credentials, transport: Arc<dyn Transport>) -> Self {
        Self {
            credentials,
            transport,
            runtime: PhantomData,
        }
    }

    /// Signs the attacker's own vote, pre-vote or resignation.
    pub(super) fn sign(&self, stage: Stage, term: u64) -> Signature {
        let Credentials {
            node,
            key,
            context,
            group,
            ..
        } = &self.credentials;
        key.sign(&stage.signing_hash(context, *group, term, node.0).0)
    }

    /// Returns a proof with the attacker's own signature and the grants in `ballots`. It may lack a
    /// majority.
    pub(super) fn proof(&self, stage: Stage, term: u64, ballots: &[Ballot]) -> Proof {
        let candidate = self.credentials.node.0;
        let granted = ballots
            .iter()
            .filter_map(|ballot| Some((ballot.voter.0, ballot.grant?)));
        let grants = granted
            .chain([(candidate, self.sign(stage, term))])
            .collect();
        Proof {
            stage,
            term,
            candidate,
            grants,
            resignation: None,
        }
    }

    pub(super) async fn pre_vote(
        &self,
        to: NodeId,
        term: u64,
        log: Option<LogPosition>,
    ) -> Option<Ballot> {
        let request = VoteRequest::new(Vote::new(term, self.credentials.node.0), log);
        self.ask(to, PRE_VOTE, request, None).await
    }

    /// Requests a vote. `is_forced` sets the leadership-transfer flag.
    pub(super) async fn vote(
        &self,
        to: NodeId,
        term: u64,
        log: Option<LogPosition>,
        is_forced: bool,
        proof: &Proof,
    ) -> Option<Ballot> {
        let vote = Vote::new(term, self.credentials.node.0);
        self.ask(
            to,
            VOTE,
            VoteRequest {
                vote,
                last_log_id: log,
                leadership_transfer: is_forced,
            },
            Some(proof),
        )
        .await
    }

    async fn ask(
        &self,
        to: NodeId,
        tag: u32,
        request: VoteRequest,
        proof: Option<&Proof>,
    ) -> Option<Ballot> {
        let (answer, _, grant): Answer<VoteResponse> =
            self.call(to, RaftLane::Vote, tag, (request, proof)).await?;
        Some(Ballot {
            voter: to,
            grant,
            term: answer.vote.term,
            log: answer.last_log_id,
        })
    }

    /// Sends entries in the term of `proof`, and claims that they are committed. Returns whether
    /// the peer took them.
    pub(super) async fn append(
        &self,
        to: NodeId,
        proof: &Proof,
        prev: Option<LogPosition>,
        entries: &[Entry],
    ) -> bool {
        let request = AppendRequest {
            vote: Vote::new_committed(proof.term, self.credentials.node.0),
            prev_log_id: prev,
            entries: entries.to_vec(),
            leader_commit: entries.last().map(|entry| entry.log_id),
        };
        let lane = if entries.is_empty() {
            RaftLane::Vote
        } else {
            RaftLane::Append
        };
        let answer: Option<Answer<AppendResponse>> =
            self.call(to, lane, APPEND, (request, Some(proof))).await;
        answer.is_some_and(|(answer, ..)| answer == AppendResponse::Success)
    }

    /// Sends the first of `peers` a snapshot of the genesis at [`FALSE_INDEX`]. Returns whether the
    /// peer took it.
    pub(super) async fn false_snapshot(&self, peers: &[NodeId], proof: &Proof) -> bool {
        let me = self.credentials.node.0;
        let voters: BTreeSet<u64> = peers.iter().map(|peer| peer.0).chain([me]).collect();
        let membership = Membership::of_voters(voters);
        let meta = SnapshotMeta {
            last_log_id: Some(log_id(proof.term - 1, FALSE_INDEX)),
            last_membership: StoredMembership {
                log_id: Some(log_id(0, 0)),
                membership,
            },
            reserved: 0,
        };
        let vote = Vote::new_committed(proof.term, me);
        let reference = Opaque(encode(&(Height(0), Hash::ZERO)).into());
        let answer: Option<()> = self
            .call(
                peers[0],
                RaftLane::Snapshot,
                SNAPSHOT,
                (vote, meta, reference, Some(proof)),
            )
            .await;
        answer.is_some()
    }

    /// Returns the body of the response, or `None` after a refusal or a timeout.
    async fn call<T: DeserializeOwned>(
        &self,
        to: NodeId,
        lane: RaftLane,
        tag: u32,
        body: impl Serialize,
    ) -> Option<T> {
        let Credentials {
            node,
            store_id,
            group,
            ..
        } = self.credentials;
        let frame = postcard::to_vec(&(VERSION, node.0, store_id, tag, body)).unwrap();
        let sent = self
            .transport
            .call(to.0, group, lane, frame.into(), TIMEOUT);
        let answer = RaftConfig::<RT>::timeout(TIMEOUT, sent).await.ok()?.ok()?;
        let ((.., answered), body) =
            postcard::take_from_bytes::<(u8, u64, StoreId, u32)>(&answer).unwrap();
        (answered == tag).then(|| postcard::from_bytes(body).expect("the wire format has changed"))
    }
}
