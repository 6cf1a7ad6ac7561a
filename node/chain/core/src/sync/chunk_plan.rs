//! Download scheduler for snapshot chunks: decides which chunk to request from which peer.

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_ledger::types::TimeMs;

/// Maximum number of peers from which one snapshot is downloaded concurrently.
pub const SOURCES_MAX: usize = 8;
/// Maximum number of concurrent chunk requests to one source.
pub const PER_SOURCE_MAX: usize = 4;
/// Maximum number of in-flight requests across all sources (16 MiB). Late requests are not counted.
pub const IN_FLIGHT_MAX: usize = 16;
/// Number of consecutive failed requests after which a source is dropped.
pub const FAILURES_MAX: usize = 3;
/// Number of consecutive busy responses after which a source is dropped. The caller pauses after
/// each, so a node waits more than a minute for a source that serves many others. If another
/// snapshot is offered, the node switches sooner.
const BUSY_MAX: usize = 60;
/// A chunk request is late after this many ms. It is then hedged: the chunk is also requested from
/// another source.
///
/// At 5 Mbit/s, downloading two chunks concurrently takes this long.
pub const LATE_MS: u64 = 3_000;

/// Initial number of concurrent requests to a source whose speed is unknown.
const PER_SOURCE_START: usize = 2;
/// Number of consecutive late chunks after which a source counts as slow. A slow source is used
/// only if all sources are slow.
const LATE_MAX: usize = 3;
/// Time budget per chunk in ms, which sets the minimum download rate for [`ChunkPlan::lag_ms`]. For
/// full chunks, this is about 2 Mbit/s.
const CHUNK_TIME_MS: u64 = 4_000;

/// The result of a chunk request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ChunkOutcome {
    /// The chunk matches the manifest and had not been received before.
    Kept,
    /// The chunk is a duplicate: the request was late and another source delivered it first.
    Repeated,
    /// The chunk does not match the manifest.
    Wrong,
    /// The source no longer has the snapshot.
    Absent,
    /// The source is overloaded. The caller must pause before it reports this, because the plan
    /// asks again at once.
    Busy,
    /// The source did not respond.
    Failed,
}

impl ChunkOutcome {
    /// Returns the metric label for this outcome.
    pub const fn label(self) -> &'static str {
        match self {
            Self::Kept => "kept",
            Self::Repeated => "repeated",
            Self::Wrong => "wrong",
            Self::Absent => "absent",
            Self::Busy => "busy",
            Self::Failed => "failed",
        }
    }
}

/// A chunk request to send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChunkRequest<P> {
    pub source: P,
    /// Index of the chunk in the manifest.
    pub chunk: usize,
}

/// The result of polling a [`ChunkPlan`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DueRequests<P> {
    /// Requests to send. The caller must report each to [`ChunkPlan::on_outcome`], even if it gets
    /// no response.
    pub asks: Vec<ChunkRequest<P>>,
    /// Number of requests that became late since the previous poll.
    pub late: usize,
}

#[derive(Clone, Copy, Debug)]
struct Request {
    since: TimeMs,
    is_late: bool,
}

#[derive(Clone, Debug)]
struct Source {
    /// Maps each chunk index to its open request. A late request still counts towards the source's
    /// concurrency limit, so a stalled source gets fewer new requests.
    requests: BTreeMap<usize, Request>,
    /// The adaptive limit on concurrent requests to this source.
    concurrency_limit: usize,
    /// Whether this source has delivered a chunk on time.
    is_proven: bool,
    late_in_a_row: usize,
    failures_in_a_row: usize,
    busy_in_a_row: usize,
}

impl Source {
    const fn new() -> Self {
        Self {
            requests: BTreeMap::new(),
            concurrency_limit: PER_SOURCE_START,
            is_proven: false,
            late_in_a_row: 0,
            failures_in_a_row: 0,
            busy_in_a_row: 0,
        }
    }

    fn has_room(&self) -> bool {
        self.requests.len() < self.concurrency_limit
    }

    const fn is_slow(&self) -> bool {
        self.late_in_a_row >= LATE_MAX
    }

    fn slow_down(&mut self) {
        self.concurrency_limit = self.concurrency_limit.div_euclid(2).max(1);
    }

    /// Marks overdue requests as late and returns their number.
    fn mark_late_requests(&mut self, now: TimeMs) -> usize {
        let mut late = 0;
        for request in self.requests.values_mut() {
            if !request.is_late && now >= request.since.plus_ms(LATE_MS) {
                request.is_late = true;
                late += 1;
            }
        }
        for _ in 0..late {
            self.slow_down();
            self.late_in_a_row = self.late_in_a_row.saturating_add(1);
        }
        late
    }

    fn on_kept(&mut self, was_late: bool) {
        self.failures_in_a_row = 0;
        self.busy_in_a_row = 0;
        if !was_late {
            self.late_in_a_row = 0;
            self.is_proven = true;
            self.concurrency_limit = self.concurrency_limit.saturating_add(1).min(PER_SOURCE_MAX);
        }
    }
}

/// Schedules the download of one snapshot from several peers, called sources.
///
/// The concurrency limit of each source is adaptive: it grows when the source responds on time and
/// shrinks when it responds late. Late, failed and invalid chunks are requested from other sources.
/// A peer that sends an invalid chunk is banned. Each chunk has at most one request in flight, not
/// counting late requests.
///
/// `P` is the caller's peer identifier. The caller verifies and stores the chunks.
#[derive(Clone, Debug)]
pub struct ChunkPlan<P> {
    missing: BTreeSet<usize>,
    sources: BTreeMap<P, Source>,
    banned: BTreeSet<P>,
    /// The time of the first poll after the start or after the last kept chunk.
    idle_since: Option<TimeMs>,
    /// The time of the first poll, plus [`CHUNK_TIME_MS`] for each kept chunk.
    lags_from: Option<TimeMs>,
}

impl<P: Copy + Ord> ChunkPlan<P> {
    /// Creates a plan with all chunks missing and no sources.
    pub fn new(chunks: usize) -> Self {
        Self {
            missing: (0..chunks).collect(),
            sources: BTreeMap::new(),
            banned: BTreeSet::new(),
            idle_since: None,
            lags_from: None,
        }
    }

    /// Adds a peer that offers the snapshot. Returns `false` if the peer is banned or the source
    /// limit is reached.
    ///
    /// An existing source is unchanged. A source that was dropped earlier starts again with fresh
    /// statistics.
    pub fn add_source(&mut self, source: P) -> bool {
        let is_known = self.sources.contains_key(&source);
        if self.banned.contains(&source) || (!is_known && self.sources.len() >= SOURCES_MAX) {
            return false;
        }
        self.sources.entry(source).or_insert_with(Source::new);
        true
    }

    /// Returns whether `peer` is a current source.
    pub fn is_source(&self, peer: &P) -> bool {
        self.sources.contains_key(peer)
    }

    /// Returns whether `chunk` is still missing.
    pub fn is_missing(&self, chunk: usize) -> bool {
        self.missing.contains(&chunk)
    }

    /// Returns the number of missing chunks.
    pub fn missing(&self) -> usize {
        self.missing.len()
    }

    /// Returns whether all chunks have arrived.
    pub fn is_complete(&self) -> bool {
        self.missing.is_empty()
    }

    /// Returns whether chunks are missing but no sources remain.
    pub fn is_stuck(&self) -> bool {
        !self.is_complete() && self.sources.is_empty()
    }

    /// Returns the time for which the download has kept no chunk, in ms.
    pub fn idle_ms(&self, now: TimeMs) -> u64 {
        self.idle_since.map_or(0, |since| now.since_ms(since))
    }

    /// Returns how far the download is behind its minimum rate, in ms. Unlike [`Self::idle_ms`],
    /// this also grows if a source sends one chunk before each stall timeout.
    pub fn lag_ms(&self, now: TimeMs) -> u64 {
        self.lags_from
            .map_or(0, |from| now.0.saturating_sub(from.0))
    }

    /// Returns the requests to send now.
    pub fn due(&mut self, now: TimeMs) -> DueRequests<P> {
        self.idle_since.get_or_insert(now);
        self.lags_from.get_or_insert(now);
        let late = self
            .sources
            .values_mut()
            .map(|source| source.mark_late_requests(now))
            .sum();

        let on_time: BTreeSet<usize> = self.on_time().map(|(chunk, _)| chunk).collect();
        let asked: BTreeSet<usize> = self
            .sources
            .values()
            .flat_map(|source| source.requests.keys().copied())
            .collect();
        let mut room = IN_FLIGHT_MAX.saturating_sub(self.on_time().count());
        let mut asks = Vec::new();

        // A request to a slow source delays its chunk for a long time, so use slow sources only if
        // no other source exists.
        let only_slow = self.sources.values().all(Source::is_slow);
        // If all sources are slow, this node's own link may be the cause. In that case, send no
        // hedged request until every chunk has been requested once.
        let skipped = if only_slow && !self.missing.is_subset(&asked) {
            &asked
        } else {
            &on_time
        };

        for &chunk in self.missing.difference(skipped) {
            if room == 0 {
                break;
            }
            let eligible = self.sources.iter_mut().filter(|(_, source)| {
                source.has_room()
                    && !source.requests.contains_key(&chunk)
                    && (only_slow || !source.is_slow())
            });

            // Retry a late chunk on a source that has delivered on time. Spread first attempts over
            // all sources.
            let is_late = asked.contains(&chunk);
            let rank = |source: &Source| {
                let recent_problems = source
                    .late_in_a_row
                    .saturating_add(source.failures_in_a_row);
                (
                    recent_problems,
                    is_late && !source.is_proven,
                    source.busy_in_a_row,
                    source.requests.len(),
                )
            };
            let Some((&peer, source)) = eligible.min_by_key(|(_, source)| rank(source)) else {
                continue;
            };

            source.requests.insert(
                chunk,
                Request {
                    since: now,
                    is_late: false,
                },
            );
            asks.push(ChunkRequest {
                source: peer,
                chunk,
            });
            room = room.saturating_sub(1);
        }
        DueRequests { asks, late }
    }

    /// Returns the time at which [`Self::due`] should be called again if no response arrives.
    pub fn next_wakeup(&self) -> Option<TimeMs> {
        self.on_time()
            .map(|(_, request)| request.since.plus_ms(LATE_MS))
            .min()
    }

    /// Records the result of requesting `chunk` from `peer`.
    ///
    /// If `peer` is no longer a source, a valid chunk is still accepted and an invalid chunk still
    /// bans the peer. Other results are ignored.
    pub fn on_outcome(&mut self, peer: P, chunk: usize, outcome: ChunkOutcome) {
        match outcome {
            ChunkOutcome::Kept => {
                self.missing.remove(&chunk);
                self.idle_since = None;
                self.lags_from = self.lags_from.map(|from| from.plus_ms(CHUNK_TIME_MS));
            }
            ChunkOutcome::Wrong => {
                self.banned.insert(peer);
                self.sources.remove(&peer);
            }
            ChunkOutcome::Repeated
            | ChunkOutcome::Absent
            | ChunkOutcome::Busy
            | ChunkOutcome::Failed => {}
        }

        let Some(source) = self.sources.get_mut(&peer) else {
            return;
        };
        let Some(request) = source.requests.remove(&chunk) else {
            return;
        };
        match outcome {
            ChunkOutcome::Kept => source.on_kept(request.is_late),
            ChunkOutcome::Repeated | ChunkOutcome::Wrong => {}
            ChunkOutcome::Absent => drop(self.sources.remove(&peer)),
            ChunkOutcome::Busy => {
                source.slow_down();
                source.busy_in_a_row = source.busy_in_a_row.saturating_add(1);
                if source.busy_in_a_row >= BUSY_MAX {
                    self.sources.remove(&peer);
                }
            }
            ChunkOutcome::Failed => {
                source.slow_down();
                source.failures_in_a_row = source.failures_in_a_row.saturating_add(1);
                if source.failures_in_a_row >= FAILURES_MAX {
                    self.sources.remove(&peer);
                }
            }
        }
    }

    fn on_time(&self) -> impl Iterator<Item = (usize, &Request)> {
        let requests = self.sources.values().flat_map(|source| &source.requests);
        requests
            .map(|(&chunk, request)| (chunk, request))
            .filter(|(_, request)| !request.is_late)
    }
}

#[cfg(test)]
mod tests;
