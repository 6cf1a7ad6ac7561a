//! Taking a certified snapshot from several peers at once: the loop around `Offers` and `ChunkPlan`.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use mesh30k_chain::{
    Ask, ChunkOutcome, ChunkPlan, LATE_MS, NextStep, Offer, Offers, SnapshotFailed, ValidatorSetProofError,
};
use mesh30k_consensus::finality::FinalTip;
use mesh30k_consensus::finality::snapshot::{Assembler, Manifest, Pair, SnapshotError};
use mesh30k_ledger::authority::Authority;
use mesh30k_ledger::checkpoint::CheckpointError;
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::handover::Handover;
use mesh30k_ledger::query;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{Hash, Height};
use mesh30k_p2p::{Control, PeerId};
use mesh30k_runtime::clock::monotonic;
use mesh30k_runtime::lanes;
use mesh30k_runtime::supervise;

use super::handle::LedgerHandle;
use super::manifest_parts;
use super::peers::Peers;
use super::requests::Requests;
use super::validator_set_proof;
use super::wire::{ANSWER_BYTES_MAX, SyncAnswer, SyncRequest};

/// How long one answer may take. A chunk is asked for elsewhere long before.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// How long all parts of a manifest may take.
const MANIFEST_TIMEOUT: Duration = Duration::from_secs(30);
/// The loop looks around at least this often: peers come and go.
const TICK: Duration = Duration::from_millis(100);

/// A snapshot that can't be taken.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TakeError {
    #[error("the peer has no snapshot")]
    None,
    #[error("the peer did not answer: {0}")]
    Peer(String),
    #[error("asking it ended in a defect of this program")]
    Defect,
    #[error("{missing} of its {chunks} chunks are missing, and no peer that has it is left")]
    NoSourceLeft { missing: usize, chunks: usize },
    #[error("its state has more than {chunks_max} MiB, the most that is taken with this machine's memory")]
    TooLarge { chunks_max: usize },
    #[error("the snapshot was refused")]
    Refused(#[from] SnapshotError),
    #[error("the peer's hand-overs of the chain were refused")]
    ValidatorSetProof(#[from] ValidatorSetProofError),
    #[error("the peer shows another past: {0}")]
    OtherPast(#[from] CheckpointError),
    #[error("its validators had left by the checkpoint")]
    BeforeCheckpoint,
    #[error("the ledger's storage failed: {0}")]
    Storage(String),
}

impl TakeError {
    /// Whether the peer's word was found wrong, so that it need not be heard again. One that answered while the right to certify passed on
    /// has contradicted itself in good faith.
    const fn is_lie(&self) -> bool {
        match self {
            Self::Refused(error) => {
                !matches!(error, SnapshotError::UnknownValidators { .. } | SnapshotError::NotAbove { .. })
            }
            Self::ValidatorSetProof(error) => matches!(error, ValidatorSetProofError::Authority(_)),
            Self::OtherPast(_) => true,
            _ => false,
        }
    }
}

impl From<SnapshotFailed> for TakeError {
    fn from(failed: SnapshotFailed) -> Self {
        match failed {
            SnapshotFailed::Refused(error) => Self::Refused(error),
            SnapshotFailed::State(error) => Self::Storage(error.to_string()),
            SnapshotFailed::Storage(error) => Self::Storage(error.to_string()),
        }
    }
}

/// What came in.
enum Heard {
    Near(PeerId),
    Offer(PeerId, Result<Box<Offer>, TakeError>),
    Chunk { content: Hash, ask: Ask<PeerId>, answer: Result<Vec<u8>, ChunkOutcome> },
}

/// The snapshot that is being taken.
struct Download {
    content: Hash,
    height: Height,
    plan: ChunkPlan<PeerId>,
    assembler: Assembler,
    pairs: Vec<Pair>,
}

/// Finds a snapshot and takes it.
pub(super) struct SnapshotSync<'a> {
    ledger: &'a LedgerHandle,
    control: &'a Control,
    peers: &'a Peers,
    /// Whoever has not come so far is hardly ahead of this node.
    far: Height,
    /// How far the chain's hand-overs were followed, whoever showed them; nothing before the first request.
    followed: Arc<Mutex<Option<Authority>>>,
    offers: Offers<PeerId>,
    requests: Requests<Heard>,
}

impl<'a> SnapshotSync<'a> {
    /// `after_blocks`: from how many blocks behind others on a snapshot is taken.
    pub(super) fn new(ledger: &'a LedgerHandle, control: &'a Control, peers: &'a Peers, after_blocks: u64) -> Self {
        let far = Height(ledger.chain_status().tip.height.0.saturating_add(after_blocks));
        let (offers, requests) = (Offers::new(after_blocks), Requests::new());
        Self { ledger, control, peers, far, followed: Arc::default(), offers, requests }
    }

    /// The final block that a snapshot brought; nothing when this node is not far behind, or nobody has one for it.
    pub(super) async fn run(mut self) -> Option<FinalTip> {
        loop {
            let is_connected = self.ask_for_offers();
            match self.offers.next_step(monotonic()) {
                NextStep::Near => return None,
                NextStep::Nobody if is_connected => {
                    tracing::warn!("no peer has a snapshot for this node: it follows block by block");
                    return None;
                }
                NextStep::Wait | NextStep::Nobody => {
                    if let Some(heard) = self.next(TICK).await {
                        self.on_heard(heard);
                    }
                }
                NextStep::Take(content) => match self.take(content).await {
                    Ok(tip) => return Some(tip),
                    Err(error) => {
                        tracing::warn!(%error, %content, "this snapshot was not taken");
                        self.offers.refuse(content);
                    }
                },
            }
        }
    }

    /// Takes the snapshot with this content and writes it: only what its certificate vouches for, or nothing.
    async fn take(&mut self, content: Hash) -> Result<FinalTip, TakeError> {
        let Offer { manifest, handovers } = self.offers.offer(content).cloned().ok_or(TakeError::None)?;
        let (height, chunks) = (manifest.manifest().height(), manifest.manifest().chunks.len());
        let sources = self.offers.sources(content).len();
        tracing::info!(%height, chunks, sources, "taking a certified snapshot");
        let (plan, assembler) = (ChunkPlan::new(chunks), Assembler::new(manifest));
        let mut download = Download { content, height, plan, assembler, pairs: Vec::new() };
        while !download.plan.is_complete() {
            let is_connected = self.ask_for_offers();
            self.ask_for_chunks(&mut download);
            if is_connected && download.plan.is_stuck() && !self.offers.may_hear_more(monotonic()) {
                return Err(TakeError::NoSourceLeft { missing: download.plan.missing(), chunks });
            }
            let until = download.plan.next_wakeup().map_or(LATE_MS, |at| at.since_ms(monotonic()));
            match self.next(TICK.min(Duration::from_millis(until.max(1)))).await {
                Some(Heard::Chunk { content, ask, answer }) if content == download.content => {
                    self.on_chunk(&mut download, ask, answer)?;
                }
                Some(heard) => self.on_heard(heard),
                None => {}
            }
        }
        let store = self.ledger.store().clone();
        let Download { assembler, pairs, .. } = download;
        // Rebuilds the whole state: seconds, where it is large.
        let written = supervise::spawn_blocking("snapshot", move || {
            // Kept before the state they lead to: from then on, proofs made here need them.
            store.keep_handovers(&handovers)?;
            store.take_snapshot(assembler, pairs)
        });
        Ok(written.await.map_err(|error| TakeError::Storage(error.to_string()))??)
    }

    /// Tells whether anybody is connected: a node that is cut off gives nothing up.
    fn ask_for_offers(&mut self) -> bool {
        let is_connected = !self.control.peers().is_empty();
        let connected = self.peers.for_snapshots(|peer| self.offers.is_spent(peer));
        for peer in self.offers.to_ask(monotonic(), connected) {
            let (ledger, control, far) = (self.ledger.clone(), self.control.clone(), self.far);
            let followed = Arc::clone(&self.followed);
            self.requests.start(Heard::Offer(peer, Err(TakeError::Defect)), async move {
                match offer_of(&ledger, &control, peer, far, &followed).await {
                    Ok(Some(offer)) => Heard::Offer(peer, Ok(Box::new(offer))),
                    Ok(None) => Heard::Near(peer),
                    Err(error) => Heard::Offer(peer, Err(error)),
                }
            });
        }
        is_connected
    }

    fn ask_for_chunks(&mut self, download: &mut Download) {
        for peer in self.offers.sources(download.content) {
            download.plan.add_source(peer);
        }
        let due = download.plan.due(monotonic());
        self.ledger.metrics().count_late_chunks(due.late);
        for ask in due.asks {
            let (control, content, height) = (self.control.clone(), download.content, download.height);
            let failure = Heard::Chunk { content, ask, answer: Err(ChunkOutcome::Failed) };
            self.requests.start(failure, async move {
                let answer = chunk_of(&control, ask, height).await;
                Heard::Chunk { content, ask, answer }
            });
        }
    }

    /// What came in first, if anything came in time.
    async fn next(&mut self, at_most: Duration) -> Option<Heard> {
        if self.requests.is_empty() {
            tokio::time::sleep(at_most).await;
            return None;
        }
        tokio::time::timeout(at_most, self.requests.next()).await.ok().flatten()
    }

    fn on_heard(&mut self, heard: Heard) {
        match heard {
            Heard::Near(peer) => self.offers.on_near(monotonic(), peer),
            Heard::Offer(peer, Ok(offer)) => self.offers.on_offer(monotonic(), peer, *offer),
            Heard::Offer(peer, Err(error)) => {
                let node = self.peers.node_of(&peer);
                tracing::warn!(%error, ?node, %peer, "this peer offers no snapshot");
                if error.is_lie() {
                    self.offers.exclude(peer);
                } else {
                    self.offers.on_failed(monotonic(), peer);
                }
            }
            // Of a snapshot that is not taken any more.
            Heard::Chunk { .. } => {}
        }
    }

    /// # Errors
    /// A chunk that is the manifest's, but no chunk of any state: whoever offers this manifest made it up.
    fn on_chunk(
        &mut self,
        download: &mut Download,
        ask: Ask<PeerId>,
        answer: Result<Vec<u8>, ChunkOutcome>,
    ) -> Result<(), TakeError> {
        let Ask { source, chunk } = ask;
        let outcome = match answer {
            Ok(_) if !download.plan.is_missing(chunk) => ChunkOutcome::Repeated,
            Ok(bytes) => match download.assembler.on_chunk(chunk, &bytes) {
                Ok(pairs) => {
                    download.pairs.extend(pairs);
                    ChunkOutcome::Kept
                }
                Err(SnapshotError::NotWanted { .. }) => ChunkOutcome::Repeated,
                Err(error @ SnapshotError::ChunkContent { .. }) => return Err(error.into()),
                Err(error) => {
                    tracing::warn!(%error, node = ?self.peers.node_of(&source), peer = %source, "a wrong chunk");
                    ChunkOutcome::Wrong
                }
            },
            Err(outcome) => outcome,
        };
        self.ledger.metrics().count_chunk(outcome);
        let was_source = download.plan.is_source(&source);
        download.plan.on_outcome(source, chunk, outcome);
        if outcome == ChunkOutcome::Wrong {
            self.offers.exclude(source);
        } else if was_source && !download.plan.is_source(&source) {
            self.offers.on_failed(monotonic(), source);
        }
        Ok(())
    }
}

async fn ask(control: &Control, peer: PeerId, request: &SyncRequest) -> Result<SyncAnswer, TakeError> {
    let body = Bytes::from(encode(request));
    let answer = control
        .request(peer, lanes::SYNC, body, ANSWER_TIMEOUT)
        .await
        .map_err(|error| TakeError::Peer(error.to_string()))?;
    decode(&answer, ANSWER_BYTES_MAX).map_err(|error| TakeError::Peer(error.to_string()))
}

/// The snapshot that `peer` offers, checked; nothing when it has not come `far`.
async fn offer_of(
    ledger: &LedgerHandle,
    control: &Control,
    peer: PeerId,
    far: Height,
    followed: &Mutex<Option<Authority>>,
) -> Result<Option<Offer>, TakeError> {
    match ask(control, peer, &SyncRequest::Tip).await? {
        SyncAnswer::Tip { height, .. } if height < far => return Ok(None),
        SyncAnswer::Tip { .. } => {}
        _ => return Err(TakeError::Peer("it answered with something else than its tip".to_owned())),
    }
    let manifest = tokio::time::timeout(MANIFEST_TIMEOUT, manifest_of(control, peer)).await;
    let manifest = manifest.map_err(|_| TakeError::Peer("its manifest came too slowly".to_owned()))??;
    let (authority, handovers) = follow_handovers(ledger, control, peer, followed).await?;
    let own = ledger.chain_status().tip.height;
    let manifest = manifest.verify(&ledger.context(), authority.validators(), own)?;
    if let Some(checkpoint) = ledger.checkpoint() {
        let (epoch, _) = authority.place();
        checkpoint.check_header(&manifest.manifest().header)?;
        checkpoint.check_validators(epoch, authority.validators())?;
        if epoch < checkpoint.epoch {
            return Err(TakeError::BeforeCheckpoint);
        }
    }
    Ok(Some(Offer { manifest, handovers }))
}

/// The manifest that `peer` shows, not checked but for its size.
async fn manifest_of(control: &Control, peer: PeerId) -> Result<Manifest, TakeError> {
    let (chunks_max, mut bytes, mut next) = (manifest_parts::chunks_max(), Vec::new(), Some(SyncRequest::Manifest));
    while let Some(request) = next {
        next = manifest_parts::join(&mut bytes, ask(control, peer, &request).await?, chunks_max)?;
    }
    let manifest = Manifest::decode(&bytes)?;
    if manifest.chunks.len() > chunks_max {
        return Err(TakeError::TooLarge { chunks_max });
    }
    Ok(manifest)
}

/// Whom this node believed until now; whoever can't read what it kept begins with the genesis.
fn authority_here(ledger: &LedgerHandle) -> Authority {
    let place = ledger.read(|state| Ok::<_, StateError>((query::epoch(state)?, query::tip(state)?.round)));
    place.and_then(|place| ledger.authority(place)).unwrap_or_else(|_| Authority::of(ledger.genesis()))
}

/// Whom to believe: those that `peer` proves to have been handed the chain since `followed`, or those known so far. Comes with the last
/// hand-overs that lead there; the ones before are kept as soon as others followed them, so that little is held however many there are.
async fn follow_handovers(
    ledger: &LedgerHandle,
    control: &Control,
    peer: PeerId,
    followed: &Mutex<Option<Authority>>,
) -> Result<(Authority, Vec<Handover>), TakeError> {
    let known = followed.lock().unwrap_or_else(PoisonError::into_inner).clone();
    let mut authority = known.unwrap_or_else(|| authority_here(ledger));
    let mut last = Vec::new();
    while let Some(shown) = validator_set_proof::ask(control, peer, authority.place()).await {
        let next = shown.verify(authority.clone())?;
        if let Some(checkpoint) = ledger.checkpoint() {
            checkpoint.check_validators(authority.place().0, authority.validators())?;
            for handover in &shown.handovers {
                checkpoint.check_validators(handover.leads_to().0, handover.validators())?;
            }
        }
        if shown.certificate.is_some() {
            last.extend(shown.handovers);
            return Ok((next, last));
        }
        if next.place() <= authority.place() {
            return Err(TakeError::Peer("it shows no hand-overs although there are more".to_owned()));
        }
        ledger.store().keep_handovers(&last).map_err(|error| TakeError::Storage(error.to_string()))?;
        let mut followed = followed.lock().unwrap_or_else(PoisonError::into_inner);
        if followed.as_ref().is_none_or(|known| known.place() < authority.place()) {
            *followed = Some(authority);
        }
        (authority, last) = (next, shown.handovers);
    }
    Ok((authority, last))
}

/// The bytes of a chunk, not checked; else what came of asking.
async fn chunk_of(control: &Control, ask: Ask<PeerId>, height: Height) -> Result<Vec<u8>, ChunkOutcome> {
    let index = u32::try_from(ask.chunk).unwrap_or(u32::MAX);
    let body = Bytes::from(encode(&SyncRequest::Chunk { height, index }));
    let answer = control.request(ask.source, lanes::SYNC, body, ANSWER_TIMEOUT).await;
    match decode(&answer.map_err(|_| ChunkOutcome::Failed)?, ANSWER_BYTES_MAX) {
        Ok(SyncAnswer::Chunk(bytes)) => Ok(bytes),
        Ok(SyncAnswer::Nothing) => Err(ChunkOutcome::Absent),
        Ok(_) | Err(_) => Err(ChunkOutcome::Wrong),
    }
}
