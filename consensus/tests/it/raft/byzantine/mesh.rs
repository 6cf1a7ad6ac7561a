//! A group in virtual time in which the test can speak the wire protocol with one member's key.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use mesh30k_consensus::app::{AppSnapshot, Application, EntryPolicy, LogPosition, RestoreRefused};
use mesh30k_consensus::group::{GroupId, GroupKind, MemberId, StoreId};
use mesh30k_consensus::raft::format::{AppendResponse, Request, Response};
use mesh30k_consensus::raft::{
    Electorate, Group, GroupSet, GroupSetConfig, OffenceKind, Proof, Stage, accept_any_peer,
};
use mesh30k_consensus::storage::{FlushMode, MemDisk};
use mesh30k_consensus::transport::{RaftLane, Transport, TransportError};
use mesh30k_ledger::keys::Signature;
use mesh30k_raft_sim::SimRuntime;
use openraft::type_config::AsyncRuntime;
use parking_lot::Mutex;

use crate::raft::keys::{context, electorate, key};
use crate::raft::recorder::{Keeps, Recorder};

/// An entry that every member's policy rejects.
pub const FORBIDDEN: &[u8] = b"from the future";

/// Returns the responder's term, if it rejects an election request or an append.
pub fn rejecting_term(response: &Response) -> Option<u64> {
    match response {
        Response::Vote(answer) | Response::PreVote(answer) if !answer.vote_granted => {
            Some(answer.vote.term)
        }
        Response::Append(AppendResponse::HigherVote(vote)) => Some(vote.term),
        _ => None,
    }
}

type Frame<T> = (u8, MemberId, StoreId, T);
type Answer = (Response, Option<Proof>, Option<Signature>);
type Liar = fn(&Request) -> Response;

/// A network with a delay of 1 ms.
#[derive(Default)]
pub struct Network {
    sets: Mutex<BTreeMap<MemberId, GroupSet<SimRuntime>>>,
    /// Members whose responses are computed by a function.
    pub liars: Mutex<BTreeMap<MemberId, Liar>>,
    /// The number of requests that carried a proof.
    pub proofs: AtomicUsize,
}

struct Port(Arc<Network>, MemberId);

impl Transport for Port {
    fn call(
        &self,
        target: MemberId,
        group: GroupId,
        lane: RaftLane,
        frame: Bytes,
        _: Duration,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        let network = Arc::clone(&self.0);
        let me = self.1;
        Box::pin(async move {
            SimRuntime::sleep(Duration::from_millis(1)).await;
            let (.., (request, proof)): Frame<(Request, Option<Proof>)> =
                postcard::from_bytes(&frame).unwrap();
            network
                .proofs
                .fetch_add(proof.is_some().into(), Ordering::Relaxed);
            let lie = network.liars.lock().get(&target).copied();
            if let Some(lie) = lie {
                let response = lie(&request);
                let hash = rejecting_term(&response)
                    .map(|term| Stage::PreVote.signing_hash(&context(), group, term, me));
                let attestation = hash.map(|hash| key(target).sign(&hash.0));
                let frame: Frame<Answer> =
                    (1, target, StoreId([0; 8]), (response, None, attestation));
                return Ok(postcard::to_vec(&frame).unwrap().into());
            }
            // Honest members respond later than liars.
            SimRuntime::sleep(Duration::from_millis(1)).await;
            let set = network.sets.lock()[&target].clone();
            Ok(set.handle(me, group, lane, &frame).await)
        })
    }
}

/// A recorder that rejects [`FORBIDDEN`].
struct Strict(Recorder);

impl Application for Strict {
    fn entry_policy(&self) -> Option<EntryPolicy> {
        Some(Arc::new(|_, entry| {
            if entry == FORBIDDEN {
                Err("forbidden".into())
            } else {
                Ok(())
            }
        }))
    }
    fn apply(&mut self, position: LogPosition, entry: &[u8]) -> Vec<u8> {
        assert_ne!(entry, FORBIDDEN);
        self.0.apply(position, entry)
    }
    fn skip(&mut self, position: LogPosition) {
        self.0.skip(position);
    }
    fn durable_position(&self) -> Option<LogPosition> {
        None
    }
    fn snapshot(&mut self) -> std::io::Result<AppSnapshot> {
        self.0.snapshot()
    }
    fn restore(&mut self, position: LogPosition, bytes: &[u8]) -> Result<(), RestoreRefused> {
        self.0.restore(position, bytes)
    }
}

pub struct Mesh {
    pub id: GroupId,
    pub network: Arc<Network>,
    /// The running members.
    pub groups: BTreeMap<MemberId, Group<SimRuntime>>,
    /// The voters on each member's ledger. Only sector groups follow changes.
    pub ledgers: Arc<Mutex<BTreeMap<MemberId, BTreeSet<MemberId>>>>,
    pub voters: BTreeSet<MemberId>,
    history: Arc<Mutex<crate::raft::recorder::History>>,
}

pub async fn sleep_ms(ms: u64) {
    SimRuntime::sleep(Duration::from_millis(ms)).await;
}

impl Mesh {
    /// Starts a group and waits until it has committed an entry.
    pub async fn start(id: GroupId, voters: u64) -> Self {
        let voters: BTreeSet<MemberId> = (1..=voters).collect();
        let (network, ledgers, history) = Default::default();
        let mut mesh = Self {
            id,
            network,
            groups: BTreeMap::new(),
            ledgers,
            voters,
            history,
        };
        for me in mesh.voters.clone() {
            mesh.add(me, mesh.voters.clone()).await;
        }
        for group in mesh.groups.values() {
            group.initialize(&mesh.voters).await.unwrap();
        }
        mesh.commit().await;
        mesh
    }

    /// Starts a member whose ledger names `voters`.
    pub async fn add(&mut self, me: MemberId, voters: BTreeSet<MemberId>) {
        let store = Arc::new(MemDisk::new(FlushMode::Immediate).open());
        let check = accept_any_peer();
        let app = Strict(Recorder::open(
            store.clone(),
            Keeps::Nothing,
            Arc::clone(&self.history),
        ));
        let transport = Arc::new(Port(Arc::clone(&self.network), me));
        let set = GroupSet::new(GroupSetConfig {
            me,
            store_id: StoreId([0; 8]),
            store,
            transport,
            check,
        });
        self.network.sets.lock().insert(me, set.clone());
        self.ledgers.lock().insert(me, voters.clone());
        let ledgers = Arc::clone(&self.ledgers);
        let keys: BTreeMap<_, _> = (1..=9).map(|voter| (voter, key(voter).public())).collect();
        let named = move || {
            ledgers.lock()[&me]
                .iter()
                .map(|voter| (*voter, keys[voter]))
                .collect()
        };
        let electorate = match self.id.kind {
            GroupKind::Global => electorate(me, voters),
            GroupKind::Sector => Electorate::changing(context(), move || Arc::new(key(me)), named),
        };
        self.groups.insert(
            me,
            set.start(set.preset(self.id), electorate, Box::new(app))
                .await
                .unwrap(),
        );
    }

    /// Stops a member's honest code. The test can still send frames in its name.
    pub async fn stop(&mut self, member: MemberId) {
        self.groups.remove(&member).unwrap().shutdown().await;
    }

    pub fn leader(&self) -> Option<MemberId> {
        let ready = self
            .groups
            .iter()
            .filter(|(_, group)| group.is_ready_leader());
        ready
            .max_by_key(|(_, group)| group.term())
            .map(|(member, _)| *member)
    }

    /// Waits for a leader, and checks that all running members apply an entry from it. Returns the
    /// leader and the entry's position.
    pub async fn commit(&self) -> (MemberId, LogPosition) {
        for _ in 0..600 {
            sleep_ms(100).await;
            let Some(leader) = self.leader() else {
                continue;
            };
            let proposed = SimRuntime::timeout(
                Duration::from_secs(1),
                self.groups[&leader].propose(&b"x"[..]),
            )
            .await;
            let Ok(Ok(proposed)) = proposed else { continue };
            sleep_ms(1_500).await;
            for (member, group) in &self.groups {
                assert_eq!(
                    group.last_applied(),
                    Some(proposed.position),
                    "member {member}"
                );
            }
            return (leader, proposed.position);
        }
        panic!("no entry was committed in a minute");
    }

    pub fn sign(
        &self,
        stage: Stage,
        term: u64,
        candidate: MemberId,
        signer: MemberId,
    ) -> Signature {
        key(signer).sign(&stage.signing_hash(&context(), self.id, term, candidate).0)
    }

    /// Sends a request in the name of `from` to every running member, and returns the responses.
    pub async fn send(
        &self,
        from: MemberId,
        request: &Request,
        proof: Option<&Proof>,
    ) -> BTreeMap<MemberId, Answer> {
        let lane = match request {
            Request::Append(_) => RaftLane::Append,
            Request::Snapshot { .. } => RaftLane::Snapshot,
            _ => RaftLane::Vote,
        };
        let frame = postcard::to_vec(&(1_u8, from, StoreId([0; 8]), request, proof)).unwrap();
        let mut answers = BTreeMap::new();
        for (member, group) in &self.groups {
            let (.., answer): Frame<Answer> =
                postcard::from_bytes(&group.handle(from, lane, &frame).await).unwrap();
            answers.insert(*member, answer);
        }
        answers
    }

    /// Sends a request that every running member must refuse with a message that contains `reason`.
    pub async fn is_refused(
        &self,
        from: MemberId,
        request: &Request,
        proof: Option<&Proof>,
        reason: &str,
    ) {
        for (response, ..) in self.send(from, request, proof).await.values() {
            assert!(
                matches!(response, Response::Refused(said) if said.contains(reason)),
                "{reason}: {response:?}"
            );
        }
    }

    /// Checks that every running member has recorded exactly these offences.
    pub fn has_offences(&self, expected: &[(MemberId, OffenceKind)]) {
        for (member, group) in &self.groups {
            let found: Vec<_> = group
                .offences()
                .iter()
                .map(|offence| (offence.member, offence.kind))
                .collect();
            assert_eq!(found, expected, "member {member}");
        }
    }
}
