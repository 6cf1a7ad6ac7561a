//! Envelope codec: wraps a node's outgoing messages, and decodes and validates incoming ones.

use super::hlc::MAX_AHEAD_US;
use super::{Envelope, Hlc, HlcClock, MessageIdSource, WireError, context_digest};
use crate::time::MeshTimeUs;
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::types::{Hash, NodeId};

/// Creates and decodes envelopes, using one node's id generator and hybrid logical clock.
#[derive(Clone, Debug)]
pub struct EnvelopeCodec {
    chain: Hash,
    clock: HlcClock,
    ids: MessageIdSource,
}

impl EnvelopeCodec {
    /// Creates a codec for node `me`. `counter` should be random; see [`MessageIdSource::new`].
    pub fn new(context: &ChainContext, me: NodeId, counter: u32) -> Self {
        Self {
            chain: context_digest(context),
            clock: HlcClock::new(),
            ids: MessageIdSource::new(me, counter),
        }
    }

    /// Returns a timestamp for a local event.
    pub fn stamp(&mut self, now: MeshTimeUs) -> Hlc {
        // No peer can move the clock this far ahead, so mesh time must have stepped back. Reset the
        // clock, because peers would ignore timestamps that far in the future.
        if self.clock.last().wall.since_us(now) > 2 * MAX_AHEAD_US {
            self.clock = HlcClock::new();
        }
        self.clock.tick(now)
    }

    /// Wraps `body` in an unsigned envelope that expires at `expires`.
    pub fn seal(&mut self, now: MeshTimeUs, expires: MeshTimeUs, body: Vec<u8>) -> Envelope {
        let id = self.ids.next_id(u64::try_from(now.0 / 1_000).unwrap_or(0));
        Envelope::new(self.chain, id, self.stamp(now), expires, body)
    }

    /// Decodes an envelope and checks its chain and expiry. The caller must check the signature,
    /// duplicates and the body.
    ///
    /// # Errors
    /// Returns any [`WireError`] except [`WireError::Unsigned`] and [`WireError::BadSignature`].
    pub fn open(&mut self, now: MeshTimeUs, bytes: &[u8]) -> Result<Envelope, WireError> {
        let envelope = Envelope::decode(bytes)?;
        envelope.check(self.chain, now)?;
        // Ignore a timestamp that is too far in the future. The message itself may still be valid.
        let _ = self.clock.observe(now, envelope.hlc);
        Ok(envelope)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::context;

    #[test]
    fn stamps_follow_a_corrected_clock() {
        let mut codec = EnvelopeCodec::new(&context(), NodeId(1), 0);
        codec.stamp(MeshTimeUs(3_600_000_000));
        assert_eq!(codec.stamp(MeshTimeUs(5)).wall, MeshTimeUs(5));
    }
}
