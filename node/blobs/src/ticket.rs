//! Tickets: signed capabilities to read blobs.

use std::sync::Arc;
use std::time::Duration;

use hashlink::LruCache;
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::keys::{SecretKey, Signature, verify};
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::types::{Hash, NodeId, TimeMs};
use mesh30k_runtime::clock;
use mesh30k_runtime::roster::SharedRoster;
use parking_lot::Mutex;

pub use crate::wire::Ticket;

/// The grantee of a ticket that every registered node may use. Real node ids start at 1.
pub(crate) const ANY_NODE: NodeId = NodeId(0);
/// How long a ticket is still accepted after its expiry, to allow for clock skew.
const SKEW_MS: u64 = 60_000;
/// Number of tickets whose signature check is cached. A download sends its ticket with every
/// request.
const CHECKED_MAX: usize = 256;
/// An expiry is rounded up by at most this much, and by at most a tenth of the ticket's validity.
/// Parts with the same inputs then get the same ticket, which is signed and checked once.
const EXPIRY_STEP_MS_MAX: u64 = 10_000;

impl Ticket {
    /// Returns whether the ticket names `reader` and `hash`. Does not check the signature or the
    /// expiry.
    pub(crate) fn names(&self, reader: NodeId, hash: &Hash) -> bool {
        [reader, ANY_NODE].contains(&self.grantee)
            && [*hash, file_only(hash)]
                .iter()
                .any(|name| self.blobs.contains(name))
    }

    /// Returns whether the ticket names `hash` as a directory, and so covers the files that it
    /// lists.
    pub(crate) fn covers_files_of(&self, hash: &Hash) -> bool {
        self.blobs.contains(hash)
    }

    /// Returns whether the ticket is valid only while its owner shares the blob. That is not so for
    /// the ticket of a task, a purchase or a replica.
    pub(crate) fn is_revocable(&self) -> bool {
        self.grantee == ANY_NODE || self.blobs.contains(&revocable())
    }

    pub(crate) const fn is_expired(&self, now_ms: u64) -> bool {
        now_ms > self.expires.0.saturating_add(SKEW_MS)
    }
}

/// Returns the entry of [`Ticket::blobs`] that covers one file and nothing else. A file from a
/// third party could otherwise pose as a directory, and list other blobs of the owner.
pub(crate) fn file_only(hash: &Hash) -> Hash {
    Hash::derive("mesh30k ticket file v1", &[hash.as_bytes()])
}

/// Returns the entry of [`Ticket::blobs`] that marks one node's ticket as revocable. It is not the
/// hash of any blob.
pub(crate) fn revocable() -> Hash {
    Hash::derive("mesh30k ticket revocable v1", &[])
}

/// Signs this node's tickets and verifies those of other nodes.
pub(crate) struct Tickets {
    me: NodeId,
    context: ChainContext,
    key: Arc<dyn Fn() -> Arc<SecretKey> + Send + Sync>,
    roster: SharedRoster,
    checked: Mutex<LruCache<Hash, ()>>,
    /// Recent signatures, by the hash of the message and the key.
    signed: Mutex<LruCache<Hash, Signature>>,
}

impl Tickets {
    pub(crate) fn new(
        me: NodeId,
        context: ChainContext,
        key: Arc<dyn Fn() -> Arc<SecretKey> + Send + Sync>,
        roster: SharedRoster,
    ) -> Self {
        let checked = Mutex::new(LruCache::new(CHECKED_MAX));
        let signed = Mutex::new(LruCache::new(CHECKED_MAX));
        Self {
            me,
            context,
            key,
            roster,
            checked,
            signed,
        }
    }

    pub(crate) fn sign(&self, grantee: NodeId, blobs: &[Hash], valid: Duration) -> Ticket {
        let valid_ms = u64::try_from(valid.as_millis()).unwrap_or(u64::MAX);

        // Round the expiry up, so that repeated calls give the same ticket and reuse its signature.
        let step_ms = (valid_ms / 10).clamp(1, EXPIRY_STEP_MS_MAX);
        let expires = TimeMs(
            clock::wall_ms()
                .saturating_add(valid_ms)
                .div_ceil(step_ms)
                .saturating_mul(step_ms),
        );

        let key = (self.key)();
        let hash = self.signing_hash(self.me, grantee, blobs, expires);
        let id = Hash::of(&encode(&(hash, key.public())));
        let cached = self.signed.lock().get(&id).copied();
        let signature = cached.unwrap_or_else(|| key.sign(hash.as_bytes()));
        self.signed.lock().insert(id, signature);

        Ticket {
            owner: self.me,
            grantee,
            blobs: blobs.to_vec(),
            expires,
            signature,
        }
    }

    /// Returns whether the ticket is signed with its owner's current host key.
    pub(crate) fn is_authentic(&self, ticket: &Ticket) -> bool {
        let Some(key) = self
            .roster
            .load()
            .nodes
            .get(&ticket.owner)
            .map(|node| node.record.host_key)
        else {
            return false;
        };
        let hash = self.signing_hash(ticket.owner, ticket.grantee, &ticket.blobs, ticket.expires);
        let check = Hash::of(&encode(&(hash, key, ticket.signature)));
        if self.checked.lock().get(&check).is_some() {
            return true;
        }
        let is_valid = verify(&key, hash.as_bytes(), &ticket.signature);
        if is_valid {
            self.checked.lock().insert(check, ());
        }
        is_valid
    }

    fn signing_hash(
        &self,
        owner: NodeId,
        grantee: NodeId,
        blobs: &[Hash],
        expires: TimeMs,
    ) -> Hash {
        Hash::derive(
            "mesh30k blob ticket v1",
            &[
                &encode(&self.context),
                &encode(&(owner, grantee, blobs, expires)),
            ],
        )
    }
}
