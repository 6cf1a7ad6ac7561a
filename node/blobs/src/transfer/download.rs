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

use super::Transfer;
use super::ask_error::AskError;
use super::in_flight::Grant;
use super::plan::{Outcome, POLL_MS, Plan};
use crate::error::BlobError;
use crate::store::{BlobLease, Partial, Verified};
use crate::wire::{Claim, Locate, READ_BYTES_MAX, Read};

const LOCATE_RETRY: Duration = Duration::from_millis(100);

enum Event {
    Located(Result<Vec<NodeId>, AskError>),
    Granted(NodeId, Grant),
    Answered(NodeId, Range<u64>, Result<Outcome, BlobError>),
}

#[derive(Clone, Copy)]
pub(super) struct Download<'a> {
    pub(super) transfer: &'a Transfer,
    pub(super) claim: &'a Claim,
    pub(super) lease: &'a BlobLease,
    /// `None` for a blob of one block, which is written at once.
    pub(super) partial: Option<&'a Arc<Partial>>,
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

        let present = self
            .partial
            .map_or_else(ByteRanges::empty, |partial| partial.present());
        let mut plan = Plan::new(
            clock::monotonic().0,
            blob.size,
            &present,
            ticket.owner,
            stall_ms,
        );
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
                    hash: self.claim.blob.hash,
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
                let room = self.transfer.in_flight.acquire(node, self.claim.blob.size);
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
                        let read = self.read(node, range.clone(), grant);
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
    ) -> Result<Outcome, BlobError> {
        let request = Read {
            claim: self.claim.clone(),
            start: range.start,
            end: range.end,
        };
        let blob = self.claim.blob;
        let bytes = range.end - range.start;
        let lane = self
            .transfer
            .in_flight
            .assign(&mut grant, node, blob.size, bytes);
        let options = CallOptions {
            lane: Some(lane),
            service_time: Some(self.transfer.stall_timeout),
            framing: None,
        };
        let (available, encoded) = match self.transfer.ask_with(node, request, options).await {
            Ok(Some(data)) => (data.available, data.encoded),
            Ok(None) => {
                return Ok(Outcome::Rejected(
                    "it does not have the blob, or does not accept the ticket",
                ));
            }
            Err(reason @ AskError::Timeout { .. }) => {
                return Ok(Outcome::Silent(reason.to_string()));
            }
            Err(reason) => return Ok(Outcome::Failed(reason.to_string())),
        };

        let Some(encoded) = encoded else {
            return Ok(Outcome::Pending { available });
        };

        let partial = self.partial.cloned();
        let lease = self.lease.clone();
        let wanted_by = self.wanted_by;
        let written = self.transfer.on_disk(move |store| {
            let Some(verified) = Verified::decode(blob, range, &encoded) else {
                return Ok(Outcome::Rejected(
                    "it sent data that does not match the hash",
                ));
            };
            store.reserve_received(&lease, bytes, wanted_by)?;
            match partial {
                Some(partial) => partial.write(&verified)?,
                None => store.finish_block(&lease, &verified)?,
            }
            store.metrics.received_bytes.inc_by(bytes);
            Ok(Outcome::Written { available })
        });
        written.await
    }
}
