//! Snapshot sync: downloads a certified snapshot from several peers in parallel. This is the I/O
//! loop around `Offers` and `ChunkPlan`.

use std::sync::Arc;
use std::time::Duration;

use mesh30k_backoff::Backoff;
use mesh30k_chain_core::{
    ChunkOutcome, ChunkPlan, ChunkRequest, LATE_MS, NextStep, Offer, Offers, SnapshotFailed,
    SpeedTests, ValidatorSetProofError, untrusted_lag_ms,
};
use mesh30k_consensus::finality::FinalTip;
use mesh30k_consensus::finality::snapshot::{Assembler, Manifest, Pair, SnapshotError};
use mesh30k_ledger::authority::Authority;
use mesh30k_ledger::checkpoint::{Checkpoint, CheckpointError};
use mesh30k_ledger::query;
use mesh30k_ledger::types::{Hash, Height, TimeMs};
use mesh30k_p2p::{Control, PeerId, RequestError};
use mesh30k_runtime::clock::{monotonic, wall_us};
use mesh30k_runtime::hubs::Role;
use mesh30k_runtime::lanes;
use mesh30k_runtime::request::{Request, call};
use parking_lot::Mutex;

use super::requests::Requests;
use super::set_change_sync::follow_set_changes;
use super::{chain_gap, fork_check, manifest_parts, snapshot_trust};
use crate::handle::LedgerHandle;
use crate::peers::Peers;
use crate::wire::{GetBlocks, GetChunk, GetManifest, GetTip, SyncRequest};

/// Mean pause after a busy response. With jitter it stays below [`LATE_MS`], so that the chunk is
/// not requested twice.
const BUSY_PAUSE: Duration = Duration::from_millis(1_500);
/// Timeout for downloading a whole manifest.
const MANIFEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum time between loop iterations, so that new and lost peers are noticed.
const TICK: Duration = Duration::from_millis(100);
/// Time that an ordinary node waits for a connection to one of its hubs before it asks other peers,
/// in ms.
const HUBS_WAIT_MS: u64 = 2_000;
/// Time after which an ordinary node asks validators as well as its hubs, in ms. The hubs that
/// offer a snapshot may all be dishonest.
const HUBS_ONLY_MS: u64 = 300_000;

/// An error from downloading a snapshot.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SnapshotSyncError {
    #[error("the peer has no snapshot")]
    None,
    #[error("the peer is busy")]
    Busy,
    #[error("request to the peer failed: {0}")]
    Peer(String),
    #[error("the download made no progress")]
    Stalled,
    #[error("the request task failed; this is a bug")]
    Defect,
    #[error("{missing} of {chunks} snapshot chunks are missing and no source is left")]
    NoSourceLeft { missing: usize, chunks: usize },
    #[error(
        "the snapshot exceeds {chunks_max} MiB, the limit for this machine's memory; give the node \
         more memory"
    )]
    TooLarge { chunks_max: usize },
    #[error(
        "the snapshot needs more than {mib_max} MiB of memory, and no operator offers it; start an \
         operator, or run `mesh30k node recover --accept NAME` with a member that you trust"
    )]
    TooLargeWithoutOperator { mib_max: usize },
    #[error("the snapshot was rejected")]
    Refused(#[from] SnapshotError),
    #[error("the peer's validator-set proof was rejected")]
    ValidatorSetProof(#[from] ValidatorSetProofError),
    #[error("the peer's chain contradicts the trusted checkpoint: {0}")]
    CheckpointMismatch(#[from] CheckpointError),
    #[error("the snapshot was certified by a validator set older than the trusted checkpoint")]
    BeforeCheckpoint,
    #[error(
        "the peer's chain has a recovery that drops a final block or whose signers were removed"
    )]
    Recovery,
    #[error("the peer is on a branch of the chain that this node does not follow")]
    OtherBranch,
    #[error("the snapshot changes the membership, and no operator has confirmed it")]
    Unconfirmed,
    #[error(
        "removed validators may have signed the peer's chain; start a member that this machine \
         knows"
    )]
    UnknownSource,
    #[error("the snapshot is on another branch, and would undo final blocks")]
    Forked,
    #[error("ledger storage failed: {0}")]
    Storage(String),
}

impl SnapshotSyncError {
    /// Returns whether the error proves that the peer is dishonest and should be banned.
    /// Inconsistent answers alone are no proof, because an honest peer can give them during a
    /// validator-set change.
    const fn proves_dishonesty(&self) -> bool {
        match self {
            Self::Refused(error) => !matches!(
                error,
                SnapshotError::UnknownValidators { .. } | SnapshotError::NotAbove { .. }
            ),
            Self::ValidatorSetProof(error) => matches!(error, ValidatorSetProofError::Authority(_)),
            Self::CheckpointMismatch(_) | Self::Recovery => true,
            _ => false,
        }
    }
}

impl From<RequestError> for SnapshotSyncError {
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::Busy => Self::Busy,
            other => Self::Peer(other.to_string()),
        }
    }
}

impl From<SnapshotFailed> for SnapshotSyncError {
    fn from(failed: SnapshotFailed) -> Self {
        match failed {
            SnapshotFailed::Refused(error) => Self::Refused(error),
            SnapshotFailed::Forked => Self::Forked,
            SnapshotFailed::State(error) => Self::Storage(error.to_string()),
            SnapshotFailed::Storage(error) => Self::Storage(error.to_string()),
        }
    }
}

/// The result of a request.
enum RequestResult {
    /// The peer is not far enough ahead for snapshot sync.
    Near(PeerId),
    /// An inbound guest has not proven that it is far ahead.
    Stranger(PeerId),
    Offer(PeerId, Result<Box<Offer>, SnapshotSyncError>),
    Chunk {
        content: Hash,
        ask: ChunkRequest<PeerId>,
        answer: Result<Vec<u8>, ChunkOutcome>,
    },
    SpeedTest {
        content: Hash,
        bytes: usize,
        took_ms: u64,
    },
    /// The peer no longer has the snapshot that it offered.
    Expired(PeerId),
}

/// A snapshot download in progress.
struct Download {
    content: Hash,
    height: Height,
    plan: ChunkPlan<PeerId>,
    assembler: Assembler,
    pairs: Vec<Pair>,
    /// The memory that `pairs` use.
    memory_bytes: usize,
}

/// Finds, downloads and installs a snapshot.
pub(crate) struct SnapshotSync<'a> {
    ledger: &'a LedgerHandle,
    control: &'a Control,
    peers: &'a Peers,
    /// Snapshot sync is used only if a peer has reached this height.
    min_peer_height: Height,
    /// The latest validator set verified so far, from any peer. `None` before the first request.
    followed: Arc<Mutex<Option<Authority>>>,
    started: TimeMs,
    offers: Offers<PeerId>,
    requests: Requests<RequestResult>,
}

impl<'a> SnapshotSync<'a> {
    /// Creates the sync task. It uses a snapshot if this node is at least `after_blocks` behind.
    pub(crate) fn new(
        ledger: &'a LedgerHandle,
        control: &'a Control,
        peers: &'a Peers,
        after_blocks: u64,
    ) -> Self {
        let min_peer_height = Height(ledger.reader().tip().height.0.saturating_add(after_blocks));
        let offers = Offers::new(after_blocks, wall_us().unsigned_abs());
        let requests = Requests::new();
        Self {
            ledger,
            control,
            peers,
            min_peer_height,
            followed: Arc::default(),
            started: monotonic(),
            offers,
            requests,
        }
    }

    /// Runs the sync and returns the new tip. Returns `None` if this node is not far behind or no
    /// peer has a snapshot.
    pub(crate) async fn run(mut self) -> Option<FinalTip> {
        loop {
            let is_connected = self.ask_for_offers();
            match self.offers.next_step(monotonic()) {
                NextStep::Near => return None,
                NextStep::NoOffers if is_connected => {
                    tracing::warn!("no peer offers a usable snapshot; falling back to block sync");
                    return None;
                }
                NextStep::Wait | NextStep::NoOffers => {
                    if let Some(result) = self.next(TICK).await {
                        self.on_result(result);
                    }
                }
                NextStep::Take(content) => match self.download_and_install(content).await {
                    Ok(tip) => return Some(tip),
                    Err(SnapshotSyncError::Forked) => return None,
                    Err(SnapshotSyncError::Stalled) => {
                        tracing::warn!(%content, "snapshot is too slow or too large; trying another offer");
                    }
                    Err(error) => {
                        tracing::warn!(%error, %content, "snapshot sync failed; discarding this snapshot");
                        self.offers.refuse(content);
                    }
                },
            }
        }
    }

    /// Downloads the snapshot with this content hash, and installs it if it matches its
    /// certificate.
    async fn download_and_install(&mut self, content: Hash) -> Result<FinalTip, SnapshotSyncError> {
        let Offer {
            manifest,
            validator_set_changes,
        } = self
            .offers
            .offer(content)
            .cloned()
            .ok_or(SnapshotSyncError::None)?;
        let height = manifest.manifest().height();
        let chunks = manifest.manifest().chunks.len();
        let sources = self.offers.sources(content).len();
        tracing::info!(%height, chunks, sources, "downloading a certified snapshot");

        let plan = ChunkPlan::new(chunks);
        let assembler = Assembler::new(manifest);
        let mut download = Download {
            content,
            height,
            plan,
            assembler,
            pairs: Vec::new(),
            memory_bytes: 0,
        };
        let chunks_max = manifest_parts::chunks_max();
        let started = monotonic();
        let mut speed_tests = SpeedTests::new(started, chunks);
        let mut is_trusted = true;

        while !download.plan.is_complete() {
            let is_connected = self.ask_for_offers();
            self.ask_for_chunks(&mut download);
            if is_connected && download.plan.is_stuck() && !self.offers.may_hear_more(monotonic()) {
                return Err(SnapshotSyncError::NoSourceLeft {
                    missing: download.plan.missing(),
                    chunks,
                });
            }

            // Give up on a snapshot that arrives too slowly, so that another offer gets its turn.
            let idle_ms = download.plan.idle_ms(monotonic());
            let lag_ms = match (self.control.is_membership_closed(), is_trusted) {
                (false, _) => download.plan.lag_ms(monotonic()),
                (true, false) => {
                    untrusted_lag_ms(monotonic().since_ms(started), download.memory_bytes)
                }
                (true, true) => 0,
            };
            let stalled_ms = speed_tests.stalled_ms(idle_ms, lag_ms);
            if self.offers.is_oversized(chunks)
                || self.offers.abandon_if_stalled(content, stalled_ms)
            {
                return Err(SnapshotSyncError::Stalled);
            }
            if let Some(turn) = speed_tests.due(monotonic(), download.plan.missing(), lag_ms) {
                self.test_speed(content, turn);
            }

            let until = download
                .plan
                .next_wakeup()
                .map_or(LATE_MS, |at| at.since_ms(monotonic()));
            match self
                .next(TICK.min(Duration::from_millis(until.max(1))))
                .await
            {
                Some(RequestResult::Chunk {
                    content,
                    ask,
                    answer,
                }) if content == download.content => {
                    self.on_chunk(&mut download, ask, answer)?;
                    let trust = snapshot_trust::trusts_chunk_list(
                        self.ledger,
                        &self.offers.sources(content),
                    );
                    is_trusted = trust.map_err(SnapshotFailed::State)?;
                    manifest_parts::check_memory(download.memory_bytes, is_trusted, chunks_max)?;
                }
                Some(RequestResult::SpeedTest {
                    content,
                    bytes,
                    took_ms,
                }) if content == download.content => {
                    speed_tests.on_result(monotonic(), download.plan.missing(), bytes, took_ms);
                }
                Some(result) => self.on_result(result),
                None => {}
            }
        }

        let store = self.ledger.reader().store();
        let Download {
            assembler, pairs, ..
        } = download;
        let sources = self.offers.sources(content);
        let allowed = snapshot_trust::allows(
            self.ledger,
            assembler.manifest().manifest(),
            &pairs,
            &sources,
        )
        .await;
        if !allowed.map_err(SnapshotFailed::State)? {
            return Err(SnapshotSyncError::Unconfirmed);
        }
        if fork_check::halt_if_forked(self.ledger, sources).await {
            return Err(SnapshotSyncError::Forked);
        }

        let certificate = assembler.manifest().manifest().certificate.clone();
        // Rebuilding a large state takes seconds. Block instead of awaiting a task: a recovery
        // cancels this future and then writes to the store, so the installation must not continue
        // in the background.
        let written = tokio::task::block_in_place(|| {
            store.install_snapshot(assembler, pairs, &validator_set_changes)
        });
        if matches!(written, Err(SnapshotFailed::Forked)) {
            fork_check::halt(self.ledger, &certificate, &[]);
        }
        Ok(written?)
    }

    /// Requests snapshot offers from peers. Returns whether any peer is connected. Without peers,
    /// the caller must keep waiting instead of falling back to block sync.
    fn ask_for_offers(&mut self) -> bool {
        let is_connected = self.peers.connected().next().is_some();

        // Thousands of ordinary nodes start every day, so they prefer their hubs to the validators.
        let hubs = self
            .peers
            .hubs()
            .connected()
            .into_iter()
            .map(|hub| hub.peer);
        let mut connected: Vec<PeerId> = hubs.filter(|hub| !self.offers.is_spent(hub)).collect();
        let elapsed_ms = monotonic().since_ms(self.started);
        if connected.is_empty() || elapsed_ms >= HUBS_ONLY_MS {
            if self.peers.own_role() == Some(Role::Ordinary) && elapsed_ms < HUBS_WAIT_MS {
                return false;
            }
            connected.extend(self.peers.for_snapshots(|peer| self.offers.is_spent(peer)));
        }

        let own = self.ledger.reader().tip().height;
        for peer in self.offers.to_ask(monotonic(), connected) {
            let ledger = self.ledger.clone();
            let control = self.control.clone();
            let min_peer_height = self.min_peer_height;
            let followed = Arc::clone(&self.followed);
            let is_stranger = self.peers.is_inbound_guest(&peer);
            self.requests.start(
                RequestResult::Offer(peer, Err(SnapshotSyncError::Defect)),
                async move {
                    if is_stranger && chain_gap::credible_tip(&ledger, peer).await <= Some(own) {
                        return RequestResult::Stranger(peer);
                    }
                    match offer_of(&ledger, &control, peer, min_peer_height, &followed).await {
                        Ok(Some(offer)) => RequestResult::Offer(peer, Ok(Box::new(offer))),
                        Ok(None) if is_stranger => RequestResult::Stranger(peer),
                        Ok(None) => RequestResult::Near(peer),
                        Err(error) => RequestResult::Offer(peer, Err(error)),
                    }
                },
            );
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
            let control = self.control.clone();
            let content = download.content;
            let height = download.height;
            let failure = RequestResult::Chunk {
                content,
                ask,
                answer: Err(ChunkOutcome::Failed),
            };
            self.requests.start(failure, async move {
                let answer = chunk_of(&control, ask, height).await;
                RequestResult::Chunk {
                    content,
                    ask,
                    answer,
                }
            });
        }
    }

    /// Measures the speed of an alternative to the snapshot `content`, by downloading its first
    /// chunk.
    fn test_speed(&mut self, content: Hash, turn: usize) {
        let Some((source, height)) = self.offers.rival(content, turn) else {
            return;
        };

        let control = self.control.clone();
        let sent_at = monotonic();
        self.requests.start(
            RequestResult::SpeedTest {
                content,
                bytes: 0,
                took_ms: 0,
            },
            async move {
                let bytes =
                    match chunk_of(&control, ChunkRequest { source, chunk: 0 }, height).await {
                        Ok(chunk) => chunk.len(),
                        Err(ChunkOutcome::Absent) => return RequestResult::Expired(source),
                        Err(_) => 0,
                    };
                RequestResult::SpeedTest {
                    content,
                    bytes,
                    took_ms: monotonic().since_ms(sent_at),
                }
            },
        );
    }

    /// Returns the next result, or `None` if none arrives within `at_most`.
    async fn next(&mut self, at_most: Duration) -> Option<RequestResult> {
        if self.requests.is_empty() {
            tokio::time::sleep(at_most).await;
            return None;
        }
        tokio::time::timeout(at_most, self.requests.next())
            .await
            .ok()
            .flatten()
    }

    fn on_result(&mut self, result: RequestResult) {
        match result {
            // A stranger's unverified claim must not end the search.
            RequestResult::Stranger(peer) => self.offers.exclude(peer),
            RequestResult::Near(peer) => self.offers.on_near(monotonic(), peer),
            RequestResult::Offer(peer, Ok(offer)) => {
                self.offers.on_offer(monotonic(), peer, *offer)
            }
            RequestResult::Offer(peer, Err(SnapshotSyncError::Busy)) => {
                self.offers.on_busy(monotonic(), peer)
            }
            RequestResult::Offer(peer, Err(error)) => {
                let node = self.peers.node_of(&peer);
                tracing::warn!(%error, ?node, %peer, "no usable snapshot offer from peer");
                if error.proves_dishonesty() {
                    self.offers.exclude(peer);
                } else {
                    self.offers.on_failed(monotonic(), peer);
                }
            }
            RequestResult::Expired(peer) => self.offers.on_failed(monotonic(), peer),
            // These belong to an abandoned download.
            RequestResult::Chunk { .. } | RequestResult::SpeedTest { .. } => {}
        }
    }

    /// Verifies and records the response to a chunk request.
    ///
    /// # Errors
    /// Fails if the chunk matches the manifest but is malformed, which means that the manifest is
    /// forged.
    fn on_chunk(
        &mut self,
        download: &mut Download,
        ask: ChunkRequest<PeerId>,
        answer: Result<Vec<u8>, ChunkOutcome>,
    ) -> Result<(), SnapshotSyncError> {
        let ChunkRequest { source, chunk } = ask;
        let outcome = match answer {
            Ok(_) if !download.plan.is_missing(chunk) => ChunkOutcome::Repeated,
            Ok(bytes) => match download.assembler.on_chunk(chunk, &bytes) {
                Ok(pairs) => {
                    download.memory_bytes += manifest_parts::memory_of(&pairs);
                    download.pairs.extend(pairs);
                    ChunkOutcome::Kept
                }
                Err(SnapshotError::NotWanted { .. }) => ChunkOutcome::Repeated,
                Err(error @ SnapshotError::ChunkContent { .. }) => return Err(error.into()),
                Err(error) => {
                    tracing::warn!(%error, node = ?self.peers.node_of(&source), peer = %source, "peer sent an invalid snapshot chunk");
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

/// Sends one request of a snapshot download.
///
/// # Errors
/// Returns [`RequestError::Busy`] only after a pause with jitter, so the caller may ask again at
/// once. A busy response that takes [`LATE_MS`] or longer counts as a timeout, so that a peer
/// cannot use it to stall the caller.
pub async fn request_snapshot_part<R: Request<SyncRequest>>(
    control: &Control,
    peer: PeerId,
    request: R,
) -> Result<R::Answer, RequestError> {
    let sent_at = monotonic();
    let answer = call(control, peer, request).await;
    if matches!(answer, Err(RequestError::Busy)) {
        if monotonic().since_ms(sent_at) >= LATE_MS {
            return Err(RequestError::Timeout {
                peer,
                lane: lanes::SYNC.name(),
                after: Duration::from_millis(LATE_MS),
            });
        }
        let mut backoff =
            Backoff::new(BUSY_PAUSE, BUSY_PAUSE).with_jitter(wall_us().unsigned_abs());
        tokio::time::sleep(backoff.next_delay()).await;
    }
    answer
}

/// Fetches and verifies the snapshot offer of `peer`. Returns `None` if the peer is below height
/// `min_peer_height`.
async fn offer_of(
    ledger: &LedgerHandle,
    control: &Control,
    peer: PeerId,
    min_peer_height: Height,
    followed: &Mutex<Option<Authority>>,
) -> Result<Option<Offer>, SnapshotSyncError> {
    let (height, _) = request_snapshot_part(control, peer, GetTip).await?;
    if height < min_peer_height {
        return Ok(None);
    }

    let manifest = tokio::time::timeout(MANIFEST_TIMEOUT, manifest_of(control, peer)).await;
    let manifest = manifest
        .map_err(|_| SnapshotSyncError::Peer("the manifest download timed out".to_owned()))??;
    let (authority, validator_set_changes) =
        follow_set_changes(ledger, control, peer, followed).await?;
    let own = ledger.reader().tip().height;
    let manifest = manifest.verify(&ledger.reader().context(), authority.validators(), own)?;

    // Refuse a snapshot from an earlier round, because a recovery has dropped that round's later
    // blocks.
    let header = &manifest.manifest().header;
    let tip = ledger
        .reader()
        .read(query::tip)
        .map_err(SnapshotFailed::State)?;
    if header.round < tip.round || ledger.trust().branch().drops(header) {
        return Err(SnapshotSyncError::OtherBranch);
    }

    if let Some(checkpoint) = ledger.trust().checkpoint() {
        let (epoch, _) = authority.place();
        checkpoint.check_header(header)?;
        checkpoint.check_validators(epoch, authority.validators())?;
        if epoch < checkpoint.epoch {
            return Err(SnapshotSyncError::BeforeCheckpoint);
        }
        if own < checkpoint.height && checkpoint.height < manifest.manifest().height() {
            check_skipped_checkpoint(control, peer, checkpoint).await?;
        }
    }

    Ok(Some(Offer {
        manifest,
        validator_set_changes,
    }))
}

/// Fails if `peer` has another block at the checkpoint's height. A later snapshot does not show
/// that, because a fork may have the same validators. If the peer lacks that block, this node must
/// rely on the checkpoint's validators.
async fn check_skipped_checkpoint(
    control: &Control,
    peer: PeerId,
    checkpoint: Checkpoint,
) -> Result<(), SnapshotSyncError> {
    let request = GetBlocks {
        from: checkpoint.height,
        to: checkpoint.height,
    };
    if let Ok(blocks) = request_snapshot_part(control, peer, request).await? {
        for (block, _) in blocks {
            checkpoint.check_header(&block.header)?;
        }
    }
    Ok(())
}

/// Downloads the manifest of `peer`. Only its size is checked.
async fn manifest_of(control: &Control, peer: PeerId) -> Result<Manifest, SnapshotSyncError> {
    let chunks_max = manifest_parts::chunks_max();
    let mut bytes = Vec::new();
    let mut part = request_snapshot_part(control, peer, GetManifest).await?;
    while let Some(next) = manifest_parts::join(&mut bytes, part, chunks_max)? {
        part = request_snapshot_part(control, peer, next).await?;
    }
    let manifest = Manifest::decode(&bytes)?;
    if manifest.chunks.len() > chunks_max {
        return Err(SnapshotSyncError::TooLarge { chunks_max });
    }
    Ok(manifest)
}

/// Fetches a chunk without verifying it. The error is the outcome to report to the plan.
async fn chunk_of(
    control: &Control,
    ask: ChunkRequest<PeerId>,
    height: Height,
) -> Result<Vec<u8>, ChunkOutcome> {
    let index = u32::try_from(ask.chunk).unwrap_or(u32::MAX);
    match request_snapshot_part(control, ask.source, GetChunk { height, index }).await {
        Ok(chunk) => chunk.ok_or(ChunkOutcome::Absent),
        Err(RequestError::Busy) => Err(ChunkOutcome::Busy),
        Err(RequestError::Malformed { .. }) => Err(ChunkOutcome::Wrong),
        Err(error) => {
            tracing::debug!(peer = %ask.source, %error, "snapshot chunk request failed");
            Err(ChunkOutcome::Failed)
        }
    }
}
