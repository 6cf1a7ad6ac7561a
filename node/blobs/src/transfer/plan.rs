//! The download scheduler: decides which range to request from which holder, without I/O.
//!
//! Every holder is asked for the first range that is still needed, so faster holders serve more.
//! Because downloads proceed in order, a node that is still downloading can already serve a prefix.
//!
//! A holder is assigned about as much as it has delivered in the last two seconds, like a peer in
//! BitTorrent. That is several round trips of work, so TCP never runs out of data. But a slow holder
//! cannot claim ranges that a fast one would deliver sooner, and a cancelled download stops soon.
//!
//! The owner is the *origin*. It names the nodes that started the same download earlier, and is
//! then spared while they deliver. Simultaneous downloads thus form a pipeline, as in Hoplite
//! (Zhuang et al., 2021), and the origin sends about one copy.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use bao_tree::ByteRanges;
use mesh30k_backoff::Backoff;
use mesh30k_ledger::types::NodeId;

use super::ask_error::AskError;
use crate::store::BLOCK_BYTES;

/// Maximum number of holders of one download, besides the origin.
pub(crate) const HOLDERS_MAX: usize = 8;
/// A download of at most this many bytes is not worth a round trip to ask the origin for other
/// holders.
pub(super) const SMALL_BYTES: u64 = 1 << 20;
/// A holder's backlog may have these bytes, plus those that it delivered within [`BACKLOG_MS`].
const BACKLOG_BYTES_MIN: u64 = 256 << 10;
const BACKLOG_MS: u64 = 2_000;
/// A full backlog has at least this many requests, so that it is refilled before it is empty.
const BACKLOG_REQUESTS_MIN: u64 = 4;
/// Delay before a holder that did not have a range yet is asked again.
pub(super) const POLL_MS: u64 = 25;
/// Delay before a holder is asked again, by its number of consecutive failures.
const RETRY_BACKOFF: Backoff = Backoff::from_millis(POLL_MS, 1_000);

/// The result of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The range is verified and written. The holder has the first `available` bytes.
    Written { available: u64 },
    /// The holder does not have the range yet.
    Pending { available: u64 },
    /// The request failed for a reason that may pass, such as the end of a relay circuit.
    Failed(String),
    /// The request timed out, so the holder has sent nothing for the stall timeout.
    Silent(String),
    /// The holder denied the request or sent wrong data.
    Rejected(&'static str),
}

impl From<AskError> for Outcome {
    fn from(error: AskError) -> Self {
        match error {
            AskError::Timeout { .. } => Self::Silent(error.to_string()),
            _ => Self::Failed(error.to_string()),
        }
    }
}

#[derive(Debug, Default)]
struct Holder {
    /// The open requests and the times at which they were sent.
    requests: Vec<(Range<u64>, u64)>,
    /// The time at which the holder last delivered its oldest request.
    advanced_ms: u64,
    /// The time that this request took, up to the stall timeout.
    response_ms: u64,
    /// The times and sizes of its recent deliveries.
    deliveries: VecDeque<(u64, u64)>,
    available: u64,
    paused_until_ms: u64,
    /// The time of the first failure or empty answer since the holder last delivered.
    waiting_since_ms: Option<u64>,
    /// Number of failures since the holder last answered.
    failures: u32,
}

impl Holder {
    fn backlog_bytes(&self) -> u64 {
        self.requests
            .iter()
            .map(|(range, _)| range.end - range.start)
            .sum()
    }

    fn backlog_bytes_max(&self) -> u64 {
        BACKLOG_BYTES_MIN + self.deliveries.iter().map(|(_, bytes)| bytes).sum::<u64>()
    }

    fn record_delivery(&mut self, now_ms: u64, bytes: u64) {
        let outdated = self
            .deliveries
            .partition_point(|(at_ms, _)| at_ms + BACKLOG_MS <= now_ms);
        self.deliveries.drain(..outdated);
        self.deliveries.push_back((now_ms, bytes));
    }
}

/// The state of one download. Times are monotonic milliseconds.
#[derive(Debug)]
pub(super) struct Plan {
    size: u64,
    /// The bytes that were missing at the start.
    wanted_bytes: u64,
    missing: ByteRanges,
    origin: NodeId,
    holders: BTreeMap<NodeId, Holder>,
    /// Each dropped holder, with the reason.
    dropped: BTreeMap<NodeId, String>,
    is_locating: bool,
    /// The origin's speed, measured with its first response.
    origin_bytes_per_ms: Option<u64>,
    started_ms: u64,
    written_bytes: u64,
    stall_ms: u64,
}

impl Plan {
    /// Creates a plan without holders. A holder that delivers nothing for `stall_ms` is dropped.
    pub(super) fn new(
        now_ms: u64,
        size: u64,
        present: &ByteRanges,
        origin: NodeId,
        stall_ms: u64,
    ) -> Self {
        let missing = &ByteRanges::from(0..size) - present;
        let (gaps, _) = missing.boundaries().as_chunks();
        Self {
            size,
            wanted_bytes: gaps.iter().map(|[start, end]| end - start).sum(),
            missing,
            origin,
            holders: BTreeMap::new(),
            dropped: BTreeMap::new(),
            is_locating: false,
            origin_bytes_per_ms: None,
            started_ms: now_ms,
            written_bytes: 0,
            stall_ms,
        }
    }

    pub(super) fn add_holders(&mut self, nodes: impl IntoIterator<Item = NodeId>) {
        for node in nodes {
            let has_room = node == self.origin || self.others().count() < HOLDERS_MAX;
            if has_room && !self.dropped.contains_key(&node) {
                let holder = Holder {
                    available: self.size,
                    ..Holder::default()
                };
                self.holders.entry(node).or_insert(holder);
            }
        }
    }

    /// Returns whether to ask the origin for more holders. If so, the caller must call
    /// [`Self::on_located`] later.
    pub(super) fn start_locating(&mut self) -> bool {
        self.is_locating =
            self.wanted_bytes > SMALL_BYTES && self.holders.contains_key(&self.origin);
        self.is_locating
    }

    pub(super) fn on_located(&mut self, holders: Result<Vec<NodeId>, AskError>) {
        self.is_locating = false;
        match holders {
            Ok(holders) => self.add_holders(holders),
            Err(error) => self.drop_holder(self.origin, error.to_string()),
        }
    }

    pub(super) const fn wanted_bytes(&self) -> u64 {
        self.wanted_bytes
    }

    pub(super) fn is_complete(&self) -> bool {
        self.missing.is_empty()
    }

    /// Returns whether every holder has been dropped.
    pub(super) fn has_failed(&self) -> bool {
        self.holders.is_empty()
    }

    pub(super) const fn dropped(&self) -> &BTreeMap<NodeId, String> {
        &self.dropped
    }

    /// Returns the holders for which [`Self::request`] would return a range.
    pub(super) fn ready(&self, now_ms: u64) -> Vec<NodeId> {
        let Some(needed) = self.needed(now_ms) else {
            return Vec::new();
        };
        self.holders
            .keys()
            .copied()
            .filter(|node| self.offer(now_ms, *node, &needed).is_some())
            .collect()
    }

    /// Assigns up to `bytes_max` to a holder. `bytes_max` must be a number of whole blocks.
    pub(super) fn request(
        &mut self,
        now_ms: u64,
        node: NodeId,
        bytes_max: u64,
    ) -> Option<Range<u64>> {
        let offer = self.offer(now_ms, node, &self.needed(now_ms)?)?;
        let holder = self.holders.get_mut(&node)?;
        let blocks = holder.backlog_bytes_max() / BACKLOG_REQUESTS_MIN / BLOCK_BYTES;
        let bytes = bytes_max.min(blocks * BLOCK_BYTES);

        let range = offer.start..offer.end.min(offer.start + bytes);
        holder.requests.push((range.clone(), now_ms));
        Some(range)
    }

    pub(super) fn on_outcome(
        &mut self,
        now_ms: u64,
        node: NodeId,
        range: &Range<u64>,
        outcome: Outcome,
    ) {
        let bytes = range.end - range.start;
        if matches!(outcome, Outcome::Written { .. }) {
            self.missing -= ByteRanges::from(range.clone());
            self.written_bytes += bytes;
        }

        let Some(holder) = self.holders.get_mut(&node) else {
            return;
        };
        let is_oldest = holder
            .requests
            .first()
            .is_some_and(|(open, _)| open == range);
        let sent_ms = holder
            .requests
            .extract_if(.., |(open, _)| open == range)
            .next()
            .map_or(now_ms, |(_, at)| at);

        let whole_blocks = |bytes: u64| {
            if bytes >= self.size {
                self.size
            } else {
                bytes / BLOCK_BYTES * BLOCK_BYTES
            }
        };
        let reason = match outcome {
            Outcome::Written { available } => {
                holder.available = whole_blocks(available);
                holder.failures = 0;
                holder.waiting_since_ms = None;
                holder.record_delivery(now_ms, bytes);
                if is_oldest {
                    holder.advanced_ms = now_ms;
                    holder.response_ms = self.stall_ms.min(now_ms - sent_ms);
                }
                if node == self.origin {
                    self.origin_bytes_per_ms
                        .get_or_insert(bytes / (now_ms - sent_ms).max(1));
                }
                return;
            }
            Outcome::Silent(reason) => return self.drop_holder(node, reason),
            Outcome::Rejected(reason) => return self.drop_holder(node, reason.to_owned()),
            Outcome::Pending { available } => {
                holder.available = whole_blocks(available);
                holder.failures = 0;
                holder.paused_until_ms = now_ms + POLL_MS;
                "its own download makes no progress".to_owned()
            }
            Outcome::Failed(reason) => {
                // A lost connection fails all open requests at once. That counts as one failure.
                if now_ms >= holder.paused_until_ms {
                    holder.failures += 1;
                    holder.paused_until_ms = now_ms + RETRY_BACKOFF.delay_ms(holder.failures);
                }
                reason
            }
        };

        // The holder delivered nothing. Drop it if that has lasted for the stall timeout.
        if now_ms >= *holder.waiting_since_ms.get_or_insert(now_ms) + self.stall_ms {
            self.drop_holder(node, reason);
        }
    }

    fn drop_holder(&mut self, node: NodeId, reason: String) {
        self.holders.remove(&node);
        self.dropped.insert(node, reason);
    }

    /// Returns the time after which a holder's requests are hedged: their ranges are also requested
    /// from another holder.
    const fn late_ms(&self) -> u64 {
        self.stall_ms / 5
    }

    /// Returns whether a holder's oldest request is overdue. Normal queueing time is excluded: on a
    /// saturated link, hedging would only add duplicates that delay further requests.
    fn is_late(&self, now_ms: u64, holder: &Holder) -> bool {
        let Some((_, sent_ms)) = holder.requests.first() else {
            return false;
        };
        let due_ms = holder.advanced_ms.max(sent_ms + holder.response_ms);
        now_ms >= due_ms + self.late_ms()
    }

    /// Returns the first missing range that is not covered by an on-time request.
    fn needed(&self, now_ms: u64) -> Option<Range<u64>> {
        let mut requested = ByteRanges::empty();
        for holder in self.holders.values().filter(|it| !self.is_late(now_ms, it)) {
            for (range, _) in &holder.requests {
                requested |= ByteRanges::from(range.clone());
            }
        }

        // Local copies can leave thousands of gaps, so look at only as many as necessary.
        let (gaps, _) = self.missing.boundaries().as_chunks();
        gaps.iter().find_map(|[start, end]| {
            let needed = &ByteRanges::from(*start..*end) - &requested;
            let [start, end] = *needed.boundaries().first_chunk()?;
            Some(start..end)
        })
    }

    /// Returns the prefix of `needed` to request from `node` now, if any.
    fn offer(&self, now_ms: u64, node: NodeId, needed: &Range<u64>) -> Option<Range<u64>> {
        let holder = self.holders.get(&node)?;
        let is_full = holder.backlog_bytes() >= holder.backlog_bytes_max();
        if is_full || now_ms < holder.paused_until_ms || self.is_late(now_ms, holder) {
            return None;
        }

        let mut may_fill = needed.start < holder.available;
        if node == self.origin && self.is_origin_spared(now_ms) {
            if self.is_locating || self.origin_bytes_per_ms.is_some() {
                return None;
            }
            may_fill = false;
        }

        if may_fill {
            return Some(needed.start..needed.end.min(holder.available));
        }
        if !holder.requests.is_empty() {
            return None;
        }
        // A single block measures the origin's speed, or finds out how far another holder has come.
        Some(needed.start..needed.end.min(needed.start + BLOCK_BYTES))
    }

    /// Returns whether to avoid requests to the origin. That is the case while another holder is
    /// responding and the download runs at no less than half the origin's speed.
    fn is_origin_spared(&self, now_ms: u64) -> bool {
        // A holder gets a moment to reconnect. On a fast network, the origin would otherwise send a
        // whole copy meanwhile.
        let has_failed = |holder: &Holder| {
            holder.failures > 0
                && holder
                    .waiting_since_ms
                    .is_some_and(|since_ms| now_ms >= since_ms + self.late_ms() / 4)
        };
        let is_healthy = |holder: &Holder| !has_failed(holder) && !self.is_late(now_ms, holder);

        let elapsed_ms = now_ms.saturating_sub(self.started_ms + self.late_ms());
        let is_behind =
            self.written_bytes < self.origin_bytes_per_ms.unwrap_or_default() * elapsed_ms / 2;
        self.is_locating
            || (self.wanted_bytes > SMALL_BYTES && self.others().any(is_healthy) && !is_behind)
    }

    fn others(&self) -> impl Iterator<Item = &Holder> {
        self.holders
            .iter()
            .filter(|(node, _)| **node != self.origin)
            .map(|(_, holder)| holder)
    }
}

#[cfg(test)]
mod tests;
