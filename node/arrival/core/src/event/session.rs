//! Session keys. An operator can temporarily authorise another key to start events, so that the
//! operator key can stay offline.

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::codec;
use mesh30k_ledger::keys::{self, PublicKey, SecretKey, Signature};
use mesh30k_ledger::signing::{ChainContext, Domain, signing_hash};
use mesh30k_ledger::types::Hash;
use mesh30k_types::time::MeshTimeUs;
use serde::{Deserialize, Serialize};

use super::spec::{Event, InvalidEvent};

/// An operator's signed, time-limited permission for another key to start events.
///
/// The expiry is compared with the event's target time rather than its receive time, so every node
/// reaches the same decision.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize,
)]
pub struct Session {
    pub operator: PublicKey,
    /// The key that may sign events.
    pub key: PublicKey,
    /// Expiry time. An event signed under this session must not have a later target time.
    pub expires: MeshTimeUs,
    /// The operator's signature over the other fields, in [`Domain::EventSession`].
    pub signature: Signature,
}

impl Session {
    /// Creates a session for `key` that ends at `expires`, signed by `operator`.
    pub fn grant(
        context: &ChainContext,
        operator: &SecretKey,
        key: PublicKey,
        expires: MeshTimeUs,
    ) -> Self {
        let by = operator.public();
        let hash = Self::signing_hash(context, by, key, expires);
        Self {
            operator: by,
            key,
            expires,
            signature: operator.sign(hash.as_bytes()),
        }
    }

    /// Returns the hash that `operator` signs to grant a session.
    pub fn signing_hash(
        context: &ChainContext,
        operator: PublicKey,
        key: PublicKey,
        expires: MeshTimeUs,
    ) -> Hash {
        signing_hash(
            Domain::EventSession,
            context,
            &codec::encode(&(operator, key, expires)),
        )
    }

    /// Checks that this session authorises the signer of `event`. The caller must check that
    /// `operator` is an operator key.
    ///
    /// # Errors
    /// [`InvalidEvent::ForgedSession`], [`InvalidEvent::SessionExpired`].
    pub fn check(&self, context: &ChainContext, event: &Event) -> Result<(), InvalidEvent> {
        if event.target > self.expires {
            return Err(InvalidEvent::SessionExpired {
                expires: self.expires,
                target: event.target,
            });
        }
        let hash = Self::signing_hash(context, self.operator, self.key, self.expires);
        if self.key != event.origin
            || !keys::verify(&self.operator, hash.as_bytes(), &self.signature)
        {
            return Err(InvalidEvent::ForgedSession(self.operator));
        }
        Ok(())
    }
}
