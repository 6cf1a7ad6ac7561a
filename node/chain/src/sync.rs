//! Sync server: serves blocks, votes and certified snapshots to peers.
//!
//! The submodules have both sides of sync: announcements, long polls through hubs, snapshots, and
//! the detection of gaps and forks.

pub(crate) mod announcer;
pub(crate) mod chain_gap;
pub(crate) mod fork_check;
pub(crate) mod hub_sync;
mod manifest_parts;
mod poll_server;
mod requests;
mod set_change_sync;
mod snapshot_server;
pub(crate) mod snapshot_sync;
pub(crate) mod snapshot_trust;
pub(crate) mod validator_set_proof;

use std::fmt::Display;
use std::sync::Arc;

use mesh30k_ledger::block::Block;
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::query;
use mesh30k_ledger::types::{Epoch, Hash, Height, Round};
use mesh30k_p2p::Inbox;
use mesh30k_runtime::access::{self, Rule};
use mesh30k_runtime::fair_queue::FairQueue;
use mesh30k_runtime::inbound::decode;
use mesh30k_runtime::request::Request;
use mesh30k_runtime::supervise;

use self::poll_server::PollServer;
use self::snapshot_server::{PendingRequest, SnapshotServer};
use super::handle::LedgerHandle;
use super::wire::{
    ANSWER_BYTES_MAX, BLOCKS_PER_ANSWER, Blocks, GetBlocks, GetBranch, GetCandidate, GetManifest,
    GetManifestFrom, GetSetChanges, GetTip, GetVotes, Pruned, SyncRequest, Votes,
};
use crate::validator::driver::votes_answer;

/// Maximum number of read-heavy requests served concurrently. Further requests are queued, up to a
/// few per peer.
const READ_AT_ONCE: u32 = 4;
/// Maximum number of read-heavy requests served concurrently for one address prefix.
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
        SyncRequest::GetTip | SyncRequest::GetBranch => &access::SYNC_TIP,
        SyncRequest::GetBlocks { .. } | SyncRequest::GetCandidate { .. } => &access::SYNC_BLOCKS,
        SyncRequest::NextBlocks { .. } => &access::SYNC_NEXT_BLOCKS,
        SyncRequest::GetVotes { .. } => &access::SYNC_VOTES,
        SyncRequest::GetManifest => &access::SYNC_MANIFEST,
        SyncRequest::GetChunk { .. } | SyncRequest::GetManifestFrom { .. } => &access::SYNC_CHUNK,
        SyncRequest::GetSetChanges { .. } => &access::SYNC_VALIDATORS,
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
        let read_slots = Arc::new(FairQueue::new(READ_AT_ONCE, PREFIX_READ_AT_ONCE));
        while let Some(mut inbound) = inbox.recv().await {
            let Some(request) = decode::<SyncRequest>(&mut inbound) else {
                continue;
            };
            let Some(reply) = inbound.reply.take() else {
                continue;
            };

            let request = self.polls.classify(&inbound.peer, request);
            match inbound.admit(&rule_of(&request).quota) {
                Ok(pass) => self.dispatch(
                    request,
                    PendingRequest {
                        peer: inbound.peer,
                        reply,
                        pass,
                    },
                    &read_slots,
                ),
                Err(over) => reply.refuse(&over.to_string()),
            }
        }
    }

    fn dispatch(
        self: &Arc<Self>,
        request: SyncRequest,
        pending: PendingRequest,
        read_slots: &Arc<FairQueue>,
    ) {
        let server = Arc::clone(self);
        let read_slots = Arc::clone(read_slots);
        match request {
            SyncRequest::GetTip => self.answer(&request, pending),
            SyncRequest::NextBlocks { after } => {
                let reader = Arc::clone(self);
                let read = move |from, to| {
                    reader
                        .blocks(from, to)
                        .inspect_err(|error| tracing::warn!(%error, "cannot answer a poll"))
                        .ok()
                };
                supervise::spawn("sync-poll", async move {
                    server.polls.serve(after, pending, read).await
                });
            }
            // Validators do not queue. Even a short disk read must not run on the threads that
            // handle votes.
            SyncRequest::GetVotes { .. } if self.ledger.control().is_validator(&pending.peer) => {
                supervise::spawn_blocking("sync-answer", move || server.answer(&request, pending));
            }
            _ => {
                supervise::spawn("sync-request", async move {
                    let prefix = server.ledger.control().prefix_of(&pending.peer);
                    let slot = read_slots.acquire(pending.peer, prefix, 1).await;
                    let answer = move || {
                        server.answer(&request, pending);
                        drop(slot);
                    };
                    supervise::spawn_blocking("sync-answer", answer);
                });
            }
        }
    }

    fn answer(&self, request: &SyncRequest, pending: PendingRequest) {
        match *request {
            SyncRequest::GetTip => {
                let tip = self.ledger.reader().tip();
                pending.answer::<GetTip>(&(tip.height, tip.block));
            }
            SyncRequest::GetBlocks { from, to } => {
                send::<GetBlocks>(pending, self.blocks(from, to))
            }
            SyncRequest::GetVotes { height } => send::<GetVotes>(pending, self.votes(height)),
            SyncRequest::GetCandidate { height, block } => {
                send::<GetCandidate>(pending, self.candidate(height, block))
            }
            SyncRequest::GetSetChanges { epoch, round } => send::<GetSetChanges>(
                pending,
                self.ledger.reader().validator_set_proof((epoch, round)),
            ),
            SyncRequest::GetBranch => {
                send::<GetBranch>(pending, self.ledger.trust().branch_status())
            }
            SyncRequest::GetManifest => match self.place() {
                Ok(place) => self.snapshots.manifest(place, pending),
                Err(error) => send::<GetManifest>(pending, Err(error)),
            },
            SyncRequest::GetManifestFrom { height, offset } => {
                let part = self.snapshots.manifest_from(height, offset as usize);
                pending.answer::<GetManifestFrom>(&part);
            }
            SyncRequest::GetChunk { height, index } => {
                self.snapshots.chunk(height, index as usize, pending)
            }
            // `dispatch` passes polls to the `PollServer`, so they never get here.
            SyncRequest::NextBlocks { .. } => {}
        }
    }

    fn votes(&self, height: Height) -> Result<Votes, SyncError> {
        if let Some(side) = self.ledger.role().validator()
            && let Some(votes) = votes_answer(&side.shared, height)
        {
            return Ok(votes);
        }
        let certificate = match self.stored(height)? {
            Some(stored) => Some(stored.certificate),
            None => self
                .ledger
                .reader()
                .store()
                .anchor(height)
                .map_err(|error| SyncError(error.to_string()))?,
        };
        Ok(match certificate {
            Some(certificate) => Votes::Certified(Box::new(certificate)),
            None => Votes::Pending(Vec::new()),
        })
    }

    fn candidate(&self, height: Height, id: Hash) -> Result<Option<Block>, SyncError> {
        if let Some(side) = self.ledger.role().validator()
            && let Some(block) = side.shared.core().unfinal_block(id)
        {
            return Ok(Some(block));
        }
        let block = self.stored(height)?.map(|stored| stored.block);
        Ok(block.filter(|block| block.id() == id))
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

    fn blocks(&self, from: Height, to: Height) -> Result<Result<Blocks, Pruned>, SyncError> {
        // Read the tip first, so that a block that becomes final meanwhile is not reported as pruned.
        let is_final = (Height(1)..=self.ledger.reader().tip().height.min(to)).contains(&from);
        let mut last = to.0.min(from.0.saturating_add(BLOCKS_PER_ANSWER - 1));

        // End the response before the first block of a new protocol version. An outdated node must
        // be able to decode the response with the block that activates the upgrade, or it never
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

        if is_final && blocks.is_empty() {
            return Ok(Err(Pruned));
        }
        Ok(Ok(blocks))
    }
}

/// Sends what was read from the store, or refuses the request.
fn send<R: Request<SyncRequest>>(pending: PendingRequest, read: Result<R::Answer, impl Display>) {
    match read {
        Ok(answer) => pending.answer::<R>(&answer),
        Err(error) => {
            tracing::warn!(%error, request = R::NAME, "cannot answer a sync request");
            pending.reply.refuse("storage error on the serving node");
        }
    }
}
