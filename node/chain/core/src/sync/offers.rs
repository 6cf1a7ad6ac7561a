//! Snapshot discovery: decides which peers a joining node asks for a snapshot, and which offer it
//! accepts.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use mesh30k_backoff::Backoff;
use mesh30k_consensus::finality::snapshot::VerifiedManifest;
use mesh30k_ledger::types::{Epoch, Hash, Height, Round, TimeMs};
use mesh30k_ledger::validator_set_change::ValidatorSetChange;

use super::chunk_plan::{PER_SOURCE_MAX, SOURCES_MAX};

/// Maximum number of peers asked for a snapshot before a joining node falls back to block sync.
pub const ASKED_MAX: usize = 32;
/// Maximum number of attempts per peer. An attempt fails if the peer does not respond or no longer
/// has its snapshot.
pub const TRIES_MAX: usize = 3;
/// Number of busy responses per peer that do not count as attempts. Together with [`TRIES_MAX`], it
/// stays below the rate limit for manifests.
const BUSY_MAX: usize = 12;
/// Delay before a failed peer is asked again, in ms.
pub const RETRY_MS: u64 = 500;
/// Deadline for retrying a failed peer, in ms.
///
/// Without a deadline, the node could wait for a retry that never happens. The peer may have
/// disconnected. It may also be a fallback peer, which is no longer asked once enough validators
/// are connected.
const RETRY_WITHIN_MS: u64 = 5_000;
/// Time to wait for more offers after the first response, in ms.
pub const GATHER_MS: u64 = 1_000;
/// Time without a new chunk after which a download is abandoned for another offer, in ms. It
/// doubles each time the same peers stall, so that a node does not restart its download forever
/// when all peers are overloaded.
pub(crate) const STALL_MS: u64 = 30_000;
/// A snapshot may have at most this many times the chunks of the smallest recent offer. No
/// certificate covers a chunk list, but recent states have similar sizes, so a forged list cannot
/// be much longer than an honest one.
const SIZE_RATIO_MAX: usize = 2;

/// A snapshot offered by a peer, with a verified certificate.
#[derive(Clone, Debug)]
pub struct Offer {
    /// The snapshot's manifest.
    pub manifest: VerifiedManifest,
    /// The verified validator-set changes that lead to the snapshot's signers. Empty if this node
    /// already knows that set.
    pub validator_set_changes: Vec<ValidatorSetChange>,
}

impl Offer {
    fn content(&self) -> Hash {
        self.manifest.manifest().content()
    }

    fn height(&self) -> Height {
        self.manifest.manifest().height()
    }

    fn chunks(&self) -> usize {
        self.manifest.manifest().chunks.len()
    }

    fn place(&self) -> (Epoch, Round) {
        let header = &self.manifest.manifest().header;
        (header.epoch, header.round)
    }
}

/// The next step for a joining node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NextStep {
    /// Wait for more responses.
    Wait,
    /// Use block sync, because the node is not far behind.
    Near,
    /// Download the snapshot with this content hash.
    Take(Hash),
    /// Use block sync, because no peer offers a snapshot.
    NoOffers,
}

#[derive(Clone, Debug)]
enum Answer {
    Waiting,
    Near,
    Offer { content: Hash, offer: Box<Offer> },
    Failed { at: TimeMs },
    Excluded,
}

#[derive(Clone, Debug)]
struct PeerState {
    tries: usize,
    busy: usize,
    /// Number of downloads from this peer that were abandoned because they stalled.
    stalls: u32,
    /// Sequence number of this peer's last stall, counted across all peers. 0 if it has never
    /// stalled.
    last_stall: u32,
    answer: Answer,
}

/// Collects the snapshot offers of a joining node's peers and selects one.
///
/// Peers create their snapshots at different heights. Only the latest epoch and round among the
/// offers is considered, because earlier validator sets have been replaced. Of those, only the
/// least recently stalled peers count. Offers much older than the newest are also ignored, so that
/// colluding peers cannot force an old snapshot on the node, and so are those much larger than the
/// smallest. Among the rest, the snapshot offered by the most peers wins. Ties are broken at
/// random, so that nodes that start together do not all download from the same peer.
#[derive(Clone, Debug)]
pub struct Offers<P> {
    window_blocks: u64,
    seed: u64,
    asked: BTreeMap<P, PeerState>,
    first_at: Option<TimeMs>,
}

impl<P: Copy + Ord> Offers<P> {
    /// Creates an empty collection. `window_blocks` is how far a snapshot may be behind the newest
    /// offer. `seed` breaks ties, and must differ between nodes.
    pub const fn new(window_blocks: u64, seed: u64) -> Self {
        Self {
            window_blocks,
            seed,
            asked: BTreeMap::new(),
            first_at: None,
        }
    }

    /// Returns the peers to ask now. `connected` lists the candidates in order of preference.
    /// Report each response through one of the methods below.
    pub fn to_ask(&mut self, now: TimeMs, connected: impl IntoIterator<Item = P>) -> Vec<P> {
        let occupied = self
            .asked
            .values()
            .filter(|state| matches!(state.answer, Answer::Waiting | Answer::Offer { .. }));
        let mut room = SOURCES_MAX.saturating_sub(occupied.count());

        let mut chosen = Vec::new();
        for peer in connected {
            if room == 0 {
                break;
            }
            let is_new = !self.asked.contains_key(&peer) && self.asked.len() < ASKED_MAX;
            if is_new
                || self
                    .asked
                    .get(&peer)
                    .is_some_and(|state| state.may_try(now))
            {
                let state = self.asked.entry(peer).or_insert(PeerState {
                    tries: 0,
                    busy: 0,
                    stalls: 0,
                    last_stall: 0,
                    answer: Answer::Waiting,
                });
                state.tries = state.tries.saturating_add(1);
                state.answer = Answer::Waiting;
                chosen.push(peer);
                room = room.saturating_sub(1);
            }
        }
        chosen
    }

    /// Records that `peer` is only slightly ahead of this node.
    pub fn on_near(&mut self, now: TimeMs, peer: P) {
        self.on_answer(now, peer, Answer::Near);
    }

    /// Records a snapshot offer from `peer`.
    pub fn on_offer(&mut self, now: TimeMs, peer: P, offer: Offer) {
        self.on_answer(
            now,
            peer,
            Answer::Offer {
                content: offer.content(),
                offer: Box::new(offer),
            },
        );
    }

    /// Records that `peer` did not respond or no longer has the snapshot it offered.
    pub fn on_failed(&mut self, now: TimeMs, peer: P) {
        if let Some(state) = self
            .asked
            .get_mut(&peer)
            .filter(|state| !matches!(state.answer, Answer::Excluded))
        {
            state.answer = Answer::Failed { at: now };
        }
    }

    /// Records that `peer` is overloaded. It is asked again, like a failed peer but with more
    /// retries.
    pub fn on_busy(&mut self, now: TimeMs, peer: P) {
        if let Some(state) = self
            .asked
            .get_mut(&peer)
            .filter(|state| state.busy < BUSY_MAX)
        {
            state.busy = state.busy.saturating_add(1);
            state.tries = state.tries.saturating_sub(1);
        }
        self.on_failed(now, peer);
    }

    /// Returns whether to abandon the download of `content`, which has been stalled for `idle_ms`.
    /// If so, [`Self::next_step`] selects another snapshot. The peers are not banned, because they
    /// may only be overloaded.
    pub fn abandon_if_stalled(&mut self, content: Hash, idle_ms: u64) -> bool {
        let sources = self.sources(content);
        let stalls = sources
            .iter()
            .filter_map(|peer| self.asked.get(peer))
            .map(|state| state.stalls)
            .min()
            .unwrap_or(0);
        if self.rival(content, 0).is_none()
            || idle_ms < Backoff::from_millis(STALL_MS, u64::MAX).delay_ms(stalls)
        {
            return false;
        }

        let sequence = self
            .asked
            .values()
            .map(|state| state.last_stall)
            .max()
            .unwrap_or(0)
            .saturating_add(1);
        for (_, state) in self
            .asked
            .iter_mut()
            .filter(|(peer, _)| sources.contains(peer))
        {
            state.stalls = state.stalls.saturating_add(1);
            state.last_stall = sequence;
        }
        true
    }

    /// Returns a peer that offers an alternative to the snapshot `content`, with the alternative's
    /// height. Increment `turn` to rotate through these peers.
    pub fn rival(&self, content: Hash, turn: usize) -> Option<(P, Height)> {
        let latest = self.offers().map(|(.., offer)| offer.place()).max();
        let others = self
            .offers()
            .filter(|(_, offered, offer)| *offered != content && Some(offer.place()) == latest);
        let rivals: Vec<(P, Height)> = others
            .map(|(peer, _, offer)| (peer, offer.height()))
            .collect();
        rivals.get(turn.checked_rem(rivals.len())?).copied()
    }

    /// Returns whether to abandon a download of this many chunks, because a much smaller snapshot
    /// is offered now. [`Self::next_step`] then selects another one.
    pub fn is_oversized(&self, chunks: usize) -> bool {
        chunks > chunks_max(&self.recent())
    }

    /// Bans a peer that offered an uncertified snapshot or sent an invalid chunk.
    pub fn exclude(&mut self, peer: P) {
        if let Some(state) = self.asked.get_mut(&peer) {
            state.answer = Answer::Excluded;
        }
    }

    /// Bans all peers that offer this snapshot. Call this if the snapshot does not produce the
    /// certified state or is no longer available.
    pub fn refuse(&mut self, content: Hash) {
        for peer in self.sources(content) {
            self.exclude(peer);
        }
    }

    /// Returns the peers that offer this snapshot.
    pub fn sources(&self, content: Hash) -> Vec<P> {
        self.offers()
            .filter(|(_, offered, _)| *offered == content)
            .map(|(peer, ..)| peer)
            .collect()
    }

    /// Returns one of the offers of this snapshot.
    pub fn offer(&self, content: Hash) -> Option<&Offer> {
        self.offers()
            .find(|(_, offered, _)| *offered == content)
            .map(|(.., offer)| offer)
    }

    /// Returns whether `peer` is banned or has used up its retries.
    pub fn is_spent(&self, peer: &P) -> bool {
        self.asked
            .get(peer)
            .is_some_and(|state| match state.answer {
                Answer::Excluded => true,
                Answer::Failed { .. } => state.tries >= TRIES_MAX,
                Answer::Waiting | Answer::Near | Answer::Offer { .. } => false,
            })
    }

    /// Returns whether any request or retry is still outstanding.
    pub fn may_hear_more(&self, now: TimeMs) -> bool {
        self.asked.values().any(|state| match state.answer {
            Answer::Waiting => true,
            Answer::Failed { at } => state.tries < TRIES_MAX && now.since_ms(at) < RETRY_WITHIN_MS,
            Answer::Near | Answer::Offer { .. } | Answer::Excluded => false,
        })
    }

    /// Returns the next step.
    pub fn next_step(&self, now: TimeMs) -> NextStep {
        let is_gathered = self
            .first_at
            .is_some_and(|first| now >= first.plus_ms(GATHER_MS));
        if let Some((content, offer)) = self.best() {
            // One source can send all chunks of a small snapshot concurrently, so more sources
            // would not help.
            let is_small = offer.chunks() <= PER_SOURCE_MAX;
            let is_full = self.offers().count() >= SOURCES_MAX;
            return if is_small || is_full || is_gathered {
                NextStep::Take(content)
            } else {
                NextStep::Wait
            };
        }

        let is_near = self
            .asked
            .values()
            .any(|state| matches!(state.answer, Answer::Near));
        match (is_near, self.may_hear_more(now)) {
            (true, more) if !more || is_gathered => NextStep::Near,
            (false, false) if !self.asked.is_empty() => NextStep::NoOffers,
            _ => NextStep::Wait,
        }
    }

    fn on_answer(&mut self, now: TimeMs, peer: P, answer: Answer) {
        if let Some(state) = self
            .asked
            .get_mut(&peer)
            .filter(|state| matches!(state.answer, Answer::Waiting))
        {
            state.answer = answer;
            self.first_at.get_or_insert(now);
        }
    }

    fn offers(&self) -> impl Iterator<Item = (P, Hash, &Offer)> {
        self.asked
            .iter()
            .filter_map(|(&peer, state)| match &state.answer {
                Answer::Offer { content, offer } => Some((peer, *content, &**offer)),
                _ => None,
            })
    }

    /// Returns the offers of the latest epoch and round from the least recently stalled peers.
    fn candidates(&self) -> Vec<(P, Hash, &Offer)> {
        let last_stall = |peer: &P| self.asked.get(peer).map(|one| one.last_stall);
        let rank =
            |(peer, _, offer): &(P, Hash, &Offer)| (offer.place(), Reverse(last_stall(peer)));
        let best = self.offers().map(|offer| rank(&offer)).max();
        self.offers()
            .filter(|offer| Some(rank(offer)) == best)
            .collect()
    }

    /// Returns the candidates that are not much older than the newest.
    fn recent(&self) -> Vec<(P, Hash, &Offer)> {
        let mut candidates = self.candidates();
        let newest = candidates
            .iter()
            .map(|(.., offer)| offer.height().0)
            .max()
            .unwrap_or(0);
        candidates
            .retain(|(.., offer)| offer.height().0 >= newest.saturating_sub(self.window_blocks));
        candidates
    }

    fn best(&self) -> Option<(Hash, &Offer)> {
        let mut candidates = self.recent();
        let limit = chunks_max(&candidates);
        candidates.retain(|(.., offer)| offer.chunks() <= limit);

        let contents: BTreeSet<Hash> = candidates.iter().map(|(_, content, _)| *content).collect();

        // Prefer the snapshot with the most sources. The seed breaks ties.
        let rank = |content: &Hash| {
            let sources = candidates
                .iter()
                .filter(|(_, offered, _)| offered == content);
            (
                sources.count(),
                Hash::derive(
                    "mesh30k snapshot choice v1",
                    &[&self.seed.to_be_bytes(), &content.0],
                ),
            )
        };
        let best = contents.into_iter().max_by_key(rank)?;

        Some((
            best,
            candidates
                .iter()
                .find(|(_, content, _)| *content == best)?
                .2,
        ))
    }
}

/// Returns the number of chunks above which a snapshot is implausible, given the `recent` offers.
fn chunks_max<P>(recent: &[(P, Hash, &Offer)]) -> usize {
    recent
        .iter()
        .map(|(.., offer)| offer.chunks().saturating_mul(SIZE_RATIO_MAX))
        .min()
        .unwrap_or(usize::MAX)
}

impl PeerState {
    fn may_try(&self, now: TimeMs) -> bool {
        matches!(self.answer, Answer::Failed { at } if self.tries < TRIES_MAX && now >= at.plus_ms(RETRY_MS))
    }
}

#[cfg(test)]
mod tests;
