//! Runs one download: sends the requests that the plan selects, and writes the verified responses.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bao_tree::ByteRanges;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use mesh30k_ledger::types::NodeId;
use mesh30k_runtime::clock;
use mesh30k_runtime::request::CallOptions;
use mesh30k_types::blob::BlobRef;

use super::Transfer;
use super::ask_error::AskError;
use super::in_flight::Grant;
use super::pack::pack_bytes;
use super::plan::{Outcome, POLL_MS, Plan};
use crate::error::BlobError;
use crate::store::{BlobLease, Partial, Verified};
use crate::wire::{Claim, Locate, READ_BYTES_MAX, Read};

const LOCATE_RETRY: Duration = Duration::from_millis(100);

pub(super) const DENIED: Outcome =
    Outcome::Rejected("it does not have the blob, or does not accept the ticket");
pub(super) const WRONG_DATA: Outcome =
    Outcome::Rejected("it sent data that does not match the hash");

enum Event {
    Located(Result<Vec<NodeId>, AskError>),
    Granted(NodeId, Grant),
    Answered(NodeId, Range<u64>, Result<Outcome, BlobError>),
}

/// What a download writes.
#[derive(Clone, Copy)]
pub(super) enum Target<'a> {
    /// The claimed blob. One of a single block has no [`Partial`], and is written at once.
    Blob(&'a BlobLease, Option<&'a Arc<Partial>>),
    /// Files of the claimed directory, which have one block each.
    Pack(&'a [BlobLease]),
}

#[derive(Clone, Copy)]
pub(super) struct Download<'a> {
    pub(super) transfer: &'a Transfer,
    pub(super) claim: &'a Claim,
    pub(super) target: Target<'a>,
    /// The node whose share of the quota applies.
    pub(super) wanted_by: NodeId,
}

impl Download<'_> {
    /// Downloads the missing blocks from `holders`, the owner, and the holders that the owner
    /// names.
    pub(super) async fn run(self, holders: &[NodeId]) -> Result<(), BlobError> {
        let Claim { ticket, blob, .. } = self.claim;
        let store = &self.transfer.store;
        let stall_ms = self.transfer.stall_timeout.as_millis() as u64;

        let (size, present) = match self.target {
            Target::Blob(_, Some(partial)) => (blob.size, partial.present()),
            Target::Blob(_, None) => (blob.size, ByteRanges::empty()),
            // To the plan, a pack is one byte, because it is requested as a whole.
            Target::Pack(_) => (1, ByteRanges::empty()),
        };
        let mut plan = Plan::new(clock::monotonic().0, size, &present, ticket.owner, stall_ms);
        plan.add_holders(
            holders
                .iter()
                .copied()
                .chain([ticket.owner])
                .filter(|node| *node != store.me),
        );

        let result = self.execute_plan(&mut plan).await;
        for (node, reason) in plan.dropped() {
            tracing::debug!(blob = %blob.hash.short(), %node, reason, "dropped a holder");
            store.metrics.count_drop("holder");
        }
        result
    }

    async fn execute_plan(self, plan: &mut Plan) -> Result<(), BlobError> {
        let mut events: FuturesUnordered<BoxFuture<'_, Event>> = FuturesUnordered::new();
        let mut waiting = BTreeSet::new();
        let download_bytes = match self.target {
            Target::Blob(..) => plan.wanted_bytes(),
            Target::Pack(files) => pack_bytes(files),
        };
        if plan.start_locating() {
            events.push(self.locate().map(Event::Located).boxed());
        }

        while !plan.is_complete() {
            if plan.has_failed() {
                let reasons: Vec<_> = plan
                    .dropped()
                    .iter()
                    .map(|(node, why)| format!("node {node}: {why}"))
                    .collect();
                return Err(BlobError::Unavailable {
                    hash: self.missing_blob().hash,
                    reasons: reasons.join("; "),
                });
            }

            // Wait for room in each ready holder's window. The range is chosen only once there is
            // room.
            for node in plan
                .ready(clock::monotonic().0)
                .into_iter()
                .filter(|node| waiting.insert(*node))
            {
                let room = self.transfer.in_flight.acquire(node, download_bytes);
                events.push(room.map(move |grant| Event::Granted(node, grant)).boxed());
            }

            let event = tokio::select! {
                Some(event) = events.next() => event,
                () = tokio::time::sleep(Duration::from_millis(POLL_MS)) => continue,
            };

            let now_ms = clock::monotonic().0;
            match event {
                Event::Located(holders) => plan.on_located(holders),
                Event::Answered(node, range, outcome) => {
                    plan.on_outcome(now_ms, node, &range, outcome?)
                }
                Event::Granted(node, grant) => {
                    waiting.remove(&node);
                    if let Some(range) = plan.request(now_ms, node, READ_BYTES_MAX) {
                        let read = self.read(node, range.clone(), grant, download_bytes);
                        events.push(
                            read.map(move |outcome| Event::Answered(node, range, outcome))
                                .boxed(),
                        );
                    }
                }
            }
        }
        Ok(())
    }

    /// Returns the blob that an error names.
    fn missing_blob(self) -> BlobRef {
        match self.target {
            Target::Blob(..) => self.claim.blob,
            Target::Pack(files) => files
                .iter()
                .find(|lease| !lease.is_complete())
                .map_or(self.claim.blob, BlobLease::blob),
        }
    }

    /// Asks the owner for other holders. Retries until the stall timeout, because without other
    /// holders the owner would have to send a whole extra copy.
    async fn locate(self) -> Result<Vec<NodeId>, AskError> {
        let request = Locate {
            claim: self.claim.clone(),
        };
        let me = self.transfer.store.me;
        let deadline = tokio::time::Instant::now() + self.transfer.stall_timeout;
        loop {
            match self
                .transfer
                .ask(self.claim.ticket.owner, request.clone())
                .await
            {
                Ok(Some(nodes)) => {
                    return Ok(nodes.into_iter().filter(|node| *node != me).collect());
                }
                Ok(_) => return Ok(Vec::new()),
                Err(reason) if tokio::time::Instant::now() >= deadline => return Err(reason),
                Err(_) => tokio::time::sleep(LOCATE_RETRY).await,
            }
        }
    }

    /// Requests a range and writes it. Fails only if this node cannot write.
    async fn read(
        self,
        node: NodeId,
        range: Range<u64>,
        mut grant: Grant,
        download_bytes: u64,
    ) -> Result<Outcome, BlobError> {
        let (lease, partial) = match self.target {
            Target::Blob(lease, partial) => (lease, partial),
            Target::Pack(files) => return self.read_pack(node, files, grant).await,
        };
        let bytes = range.end - range.start;
        let options = self
            .transfer
            .read_options(&mut grant, node, download_bytes, bytes);
        let mut request = Read {
            claim: self.claim.clone(),
            start: range.start,
            end: range.end,
            verify: false,
        };
        let outcome = self
            .read_once(node, request.clone(), options, lease, partial)
            .await?;
        if outcome != WRONG_DATA {
            return Ok(outcome);
        }

        // An honest holder may not know that its files are damaged. It repairs or drops them now.
        tracing::debug!(blob = %lease.blob().hash.short(), %node, ?range, "asking a holder to verify a range");
        request.verify = true;
        self.read_once(node, request, options, lease, partial).await
    }

    async fn read_once(
        self,
        node: NodeId,
        request: Read,
        options: CallOptions<'_>,
        lease: &BlobLease,
        partial: Option<&Arc<Partial>>,
    ) -> Result<Outcome, BlobError> {
        let range = request.start..request.end;
        let (available, encoded) = match self.transfer.ask_range(node, request, options).await {
            Ok(Some((available, Some(encoded)))) => (available, encoded),
            Ok(Some((available, None))) => return Ok(Outcome::Pending { available }),
            Ok(None) => return Ok(DENIED),
            Err(error) => return Ok(error.into()),
        };

        let partial = partial.cloned();
        let lease = lease.clone();
        let wanted_by = self.wanted_by;
        let written = self.transfer.on_disk(move |store| {
            let Some(verified) = Verified::decode(lease.blob(), range, &encoded) else {
                return Ok(WRONG_DATA);
            };
            store.reserve_received(&lease, verified.bytes(), wanted_by)?;
            match partial {
                Some(partial) => partial.write(&verified)?,
                None => store.finish_block(&lease, &verified)?,
            }
            store.metrics.received_bytes.inc_by(verified.bytes());
            Ok(Outcome::Written { available })
        });
        written.await
    }
}
