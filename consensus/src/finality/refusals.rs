//! Counters of rejected finality messages, by peer and reason.

use std::collections::BTreeMap;

use mesh30k_ledger::types::{Height, NodeId};

/// Maximum number of peers counted individually. Further peers share one set of counters.
pub const MAX_COUNTED_PEERS: usize = 256;

/// The reason for rejecting a vote, certificate or announcement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum Refusal {
    /// The message is a duplicate. This is harmless.
    #[error("duplicate message")]
    Duplicate,
    /// The height is below the tracked window. This is harmless.
    #[error("the height is too far below the last final block")]
    Stale,
    /// The height is above the tracked window.
    #[error("the height is too far above the last final block")]
    TooFarAhead,
    /// The message is for a different epoch, round or phase.
    #[error("wrong epoch, round or phase")]
    OtherRound,
    /// The signer is not in the validator set.
    #[error("the signer is not in the validator set")]
    UnknownValidator,
    /// The signature is invalid.
    #[error("invalid signature")]
    BadSignature,
    /// The certificate is invalid.
    #[error("the certificate is not valid for the validator set")]
    BadCertificate,
    /// The certificate does not match the header that was sent with it.
    #[error("the certificate is for a different block")]
    OtherBlock,
    /// The body does not match the header's transaction root.
    #[error("the block body does not match its header")]
    BadBody,
}

impl Refusal {
    /// Returns whether an honest peer on a lossy network can cause this rejection.
    pub fn is_harmless(self) -> bool {
        matches!(
            self,
            Self::Duplicate | Self::Stale | Self::TooFarAhead | Self::OtherRound
        )
    }
}

/// Rejection counts by peer and reason.
#[derive(Clone, Debug, Default)]
pub struct Refusals {
    peers: BTreeMap<NodeId, BTreeMap<Refusal, u64>>,
    others: BTreeMap<Refusal, u64>,
}

impl Refusals {
    /// Counts a rejected message about the block at `height`, and logs it unless it is only late or
    /// repeated.
    pub(super) fn record(
        &mut self,
        peer: NodeId,
        kind: &'static str,
        height: Height,
        refusal: Refusal,
    ) {
        if !matches!(refusal, Refusal::Duplicate | Refusal::Stale) {
            let _peer = tracing::debug_span!("peer", node = %peer).entered();
            let _block = tracing::debug_span!("block", height = height.0).entered();
            tracing::debug!(kind, reason = %refusal, "finality message refused");
        }
        self.count(peer, refusal);
    }

    /// Counts a rejected message from `peer`.
    pub fn count(&mut self, peer: NodeId, refusal: Refusal) {
        let room = self.peers.len() < MAX_COUNTED_PEERS || self.peers.contains_key(&peer);
        let counts = if room {
            self.peers.entry(peer).or_default()
        } else {
            &mut self.others
        };
        let count = counts.entry(refusal).or_default();
        *count = count.saturating_add(1);
    }

    /// Returns how many messages from `peer` were rejected for this reason.
    pub fn of(&self, peer: NodeId, refusal: Refusal) -> u64 {
        self.peers
            .get(&peer)
            .and_then(|counts| counts.get(&refusal))
            .copied()
            .unwrap_or(0)
    }

    /// Returns how many messages from all peers were rejected for this reason.
    pub fn total(&self, refusal: Refusal) -> u64 {
        let all = self.peers.values().chain([&self.others]);
        all.filter_map(|counts| counts.get(&refusal))
            .fold(0, |sum, count| sum.saturating_add(*count))
    }
}
