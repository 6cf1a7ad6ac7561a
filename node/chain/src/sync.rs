//! Sync server: serves blocks, votes and certified snapshots to peers.

use std::sync::Arc;

use mesh30k_ledger::codec::encode;
use mesh30k_ledger::query;
use mesh30k_ledger::types::{Epoch, Height, Round};
use mesh30k_p2p::Inbox;
use mesh30k_runtime::access::{self, Rule};
use mesh30k_runtime::fair_queue::FairQueue;
use mesh30k_runtime::inbound::decode;
use mesh30k_runtime::supervise;

use super::driver::votes_answer;
use super::handle::LedgerHandle;
use super::poll_server::PollServer;
use super::snapshot_server::{PendingRequest, SnapshotServer};
use super::wire::{ANSWER_BYTES_MAX, BLOCKS_PER_ANSWER, SyncAnswer, SyncRequest};

/// Maximum number of read-heavy requests served concurrently. Further requests are queued, up to a
/// few per peer.
const READ_AT_ONCE: u32 = 4;
/// The same for one address prefix.
const PREFIX_READ_AT_ONCE: u32 = 2;

/// Handles requests on the sync lane.
pub(crate) struct SyncServer {
    ledger: LedgerHandle,
    snapshots: Arc<SnapshotServer>,
    polls: PollServer,
}

/// A storage error while serving a request.
#[derive(Debug, thiserror::Error)]
#[error("ledger storage failed: {0}")]
pub(crate) struct SyncError(String);

const fn rule_of(request: &SyncRequest) -> &'static Rule {
    match request {
        SyncRequest::Tip | SyncRequest::Branch => &access::SYNC_TIP,
        SyncRequest::Blocks { .. } | SyncRequest::Candidate { .. } => &access::SYNC_BLOCKS,
        SyncRequest::NextBlocks { .. } => &access::SYNC_NEXT_BLOCKS,
        SyncRequest::Votes { .. } => &access::SYNC_VOTES,
        SyncRequest::Manifest => &access::SYNC_MANIFEST,
        SyncRequest::Chunk { .. } | SyncRequest::ManifestFrom { .. } => &access::SYNC_CHUNK,
        SyncRequest::ValidatorSetProof { .. } => &access::SYNC_VALIDATORS,
    }
}

impl SyncServer {
    pub(crate) fn new(ledger: LedgerHandle, snapshot_after_blocks: u64) -> Arc<Self> {
        let snapshots = SnapshotServer::new(ledger.clone(), snapshot_after_blocks);
        Arc::new(Self {
            snapshots,
            polls: PollServer::new(ledger.clone()),
            ledger,
        })
    }

    /// Serves requests until the network shuts down.
    pub(crate) async fn run(self: &Arc<Self>, inbox: &mut Inbox) {
        let places = Arc::new(FairQueue::new(READ_AT_ONCE, PREFIX_READ_AT_ONCE));
        while let Some(mut inbound) = inbox.recv().await {
            let Some(request) = decode::<SyncRequest>(&mut inbound) else {
                continue;
            };
            let Some(reply) = inbound.reply.take() else {
                continue;
            };
            let request = self.polls.classify(&inbound.peer, request);
            match inbound.admit(&rule_of(&request).quota) {
                Ok(pass) => self.begin(
                    request,
                    PendingRequest {
                        peer: inbound.peer,
                        reply,
                        pass,
                    },
                    &places,
                ),
                Err(over) => reply.refuse(&over.to_string()),
            }
        }
    }

    fn begin(
        self: &Arc<Self>,
        request: SyncRequest,
        asked: PendingRequest,
        places: &Arc<FairQueue>,
    ) {
        let server = Arc::clone(self);
        let places = Arc::clone(places);
        match request {
            SyncRequest::Tip => {
                let tip = self.ledger.reader().tip();
                asked.answer(&SyncAnswer::Tip {
                    height: tip.height,
                    block: tip.block,
                });
            }
            SyncRequest::NextBlocks { after } => {
                let reader = Arc::clone(self);
                let read = move |range: SyncRequest| {
                    reader
                        .read(&range)
                        .inspect_err(|error| tracing::warn!(%error, "cannot answer a poll"))
                        .ok()
                };
                supervise::spawn("sync-poll", async move {
                    server.polls.serve(after, asked, read).await
                });
            }
            // Validators do not queue. Even a short disk read must not run on the threads that
            // handle votes.
            SyncRequest::Votes { .. } if self.ledger.control().is_validator(&asked.peer) => {
                supervise::spawn_blocking("sync-answer", move || server.answer(&request, asked));
            }
            _ => {
                supervise::spawn("sync-request", async move {
                    let prefix = server.ledger.control().prefix_of(&asked.peer);
                    let place = places.acquire(asked.peer, prefix, 1).await;
                    let answer = move || {
                        server.answer(&request, asked);
                        drop(place);
                    };
                    supervise::spawn_blocking("sync-answer", answer);
                });
            }
        }
    }

    fn answer(&self, request: &SyncRequest, asked: PendingRequest) {
        let read = match request {
            SyncRequest::Manifest => match self.place() {
                Ok(place) => return self.snapshots.manifest(place, asked),
                Err(error) => Err(error),
            },
            SyncRequest::Chunk { height, index } => {
                return self.snapshots.chunk(
                    *height,
                    usize::try_from(*index).unwrap_or(usize::MAX),
                    asked,
                );
            }
            SyncRequest::ManifestFrom { height, offset } => Ok(self
                .snapshots
                .manifest_from(*height, usize::try_from(*offset).unwrap_or(usize::MAX))),
            other => self.read(other),
        };
        match read {
            Ok(answer) => asked.answer(&answer),
            Err(error) => {
                tracing::warn!(%error, ?request, "cannot answer a sync request");
                asked.reply.refuse("storage error on the serving node");
            }
        }
    }

    fn read(&self, request: &SyncRequest) -> Result<SyncAnswer, SyncError> {
        Ok(match request {
            SyncRequest::Blocks { from, to } => {
                // Read the tip first, so that a block that becomes final meanwhile is not reported
                // as pruned.
                let is_final =
                    (Height(1)..=self.ledger.reader().tip().height.min(*to)).contains(from);
                let blocks = self.blocks(*from, *to)?;
                if is_final && blocks.is_empty() {
                    SyncAnswer::Pruned
                } else {
                    SyncAnswer::Blocks(blocks)
                }
            }
            SyncRequest::Votes { height } => {
                let known = self
                    .ledger
                    .role()
                    .validator()
                    .and_then(|side| votes_answer(&side.shared, *height));
                match known {
                    Some(answer) => answer,
                    None => self.stored(*height)?.map_or(SyncAnswer::Nothing, |stored| {
                        SyncAnswer::Certificate(stored.certificate)
                    }),
                }
            }
            SyncRequest::Candidate { height, block } => {
                let unfinal = self
                    .ledger
                    .role()
                    .validator()
                    .and_then(|side| side.shared.core().unfinal_block(*block));
                let found = match unfinal {
                    Some(found) => Some(found),
                    None => self
                        .stored(*height)?
                        .map(|stored| stored.block)
                        .filter(|found| found.id() == *block),
                };
                found.map_or(SyncAnswer::Nothing, |found| {
                    SyncAnswer::Candidate(Box::new(found))
                })
            }
            SyncRequest::ValidatorSetProof { epoch, round } => {
                let known = self.ledger.reader().validator_set_proof((*epoch, *round));
                let known = known.map_err(|error| SyncError(error.to_string()))?;
                known.map_or(SyncAnswer::Nothing, |proof| {
                    SyncAnswer::ValidatorSetProof(Box::new(proof))
                })
            }
            SyncRequest::Branch => SyncAnswer::Branch(
                self.ledger
                    .trust()
                    .branch_status()
                    .map_err(|error| SyncError(error.to_string()))?,
            ),
            // Handled in `begin` and `answer`.
            SyncRequest::Tip
            | SyncRequest::NextBlocks { .. }
            | SyncRequest::Manifest
            | SyncRequest::ManifestFrom { .. }
            | SyncRequest::Chunk { .. } => SyncAnswer::Nothing,
        })
    }

    /// Returns the epoch and round of the last final block.
    fn place(&self) -> Result<Option<(Epoch, Round)>, SyncError> {
        let stored = self.stored(self.ledger.reader().tip().height)?;
        Ok(stored
            .map(|stored| stored.block.header)
            .map(|header| (header.epoch, header.round)))
    }

    fn stored(&self, height: Height) -> Result<Option<mesh30k_chain_core::StoredBlock>, SyncError> {
        self.ledger
            .reader()
            .store()
            .block(height)
            .map_err(|error| SyncError(error.to_string()))
    }

    fn blocks(
        &self,
        from: Height,
        to: Height,
    ) -> Result<
        Vec<(
            mesh30k_ledger::block::Block,
            mesh30k_ledger::finality::Certificate,
        )>,
        SyncError,
    > {
        let mut last = to.0.min(from.0.saturating_add(BLOCKS_PER_ANSWER - 1));
        // An outdated node must be able to decode the block that activates an upgrade, or it never
        // learns why it stops.
        let protocol = self
            .ledger
            .reader()
            .read(query::protocol)
            .map_err(|error| SyncError(error.to_string()))?;
        if let Some(since) = protocol.next_activation(from) {
            last = last.min(since.0.saturating_sub(1));
        }
        let mut blocks = Vec::new();
        let mut bytes = 0;
        for height in from.0..=last {
            let Some(stored) = self.stored(Height(height))? else {
                break;
            };
            bytes += encode(&stored.block).len();
            if bytes > ANSWER_BYTES_MAX / 2 && !blocks.is_empty() {
                break;
            }
            blocks.push((stored.block, stored.certificate));
        }
        Ok(blocks)
    }
}
