//! The envelopes of one node: made around what it sends, opened and checked when they come.

use super::{Envelope, Frame, Hlc, HlcClock, MessageIdSource, WireError, context_digest};
use crate::time::MeshTimeUs;
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::types::{Hash, NodeId};

/// Seals and opens envelopes, with the ids and the hybrid logical clock of one node.
#[derive(Clone, Debug)]
pub struct Sealer {
    chain: Hash,
    clock: HlcClock,
    ids: MessageIdSource,
}

impl Sealer {
    /// For node `me`; `counter` should be random, see [`MessageIdSource::new`].
    #[must_use]
    pub fn new(context: &ChainContext, me: NodeId, counter: u32) -> Self {
        Self { chain: context_digest(context), clock: HlcClock::new(), ids: MessageIdSource::new(me, counter) }
    }

    /// A stamp for a local event.
    pub fn stamp(&mut self, now: MeshTimeUs) -> Hlc {
        self.clock.tick(now)
    }

    /// An unsigned envelope around `body`, void from `expires` on.
    pub fn seal(&mut self, now: MeshTimeUs, expires: MeshTimeUs, body: Vec<u8>) -> Envelope {
        let id = self.ids.next_id(u64::try_from(now.0 / 1_000).unwrap_or(0));
        Envelope::new(self.chain, id, self.clock.tick(now), expires, body)
    }

    /// Reads an envelope. Signature, repetition and body are for the caller to judge.
    ///
    /// # Errors
    /// [`WireError`] but [`WireError::Unsigned`] and [`WireError::BadSignature`].
    pub fn open(&mut self, now: MeshTimeUs, bytes: &[u8]) -> Result<Envelope, WireError> {
        match Frame::decode(bytes)? {
            Frame::Message(envelope) => {
                envelope.check(self.chain, now)?;
                // A stamp from the future is not adopted; the message itself may be fine.
                let _ = self.clock.observe(now, envelope.hlc);
                Ok(*envelope)
            }
            Frame::VersionsKnown(versions) => Err(WireError::OldPeer { versions }),
        }
    }
}
