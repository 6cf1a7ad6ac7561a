//! Message deduplication. Messages are delivered at least once, but each must be processed only
//! once.

use super::MessageId;
use crate::time::MeshTimeUs;
use std::collections::{BTreeMap, BTreeSet};

/// The result of a duplicate check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Seen {
    /// The message is new and should be processed.
    New,
    /// The message was already seen and should be dropped.
    Duplicate,
    /// The message has expired and should be dropped, even if it is new.
    Expired,
}

/// A bounded cache of seen message ids. Each id is kept until its message expires.
///
/// When the cache is full, it evicts the id that expires first. That message could then be accepted
/// a second time, so evictions are counted.
#[derive(Clone, Debug)]
pub struct SeenIds {
    capacity: usize,
    expires: BTreeMap<MessageId, MeshTimeUs>,
    by_expiry: BTreeSet<(MeshTimeUs, MessageId)>,
    evicted: u64,
}

impl SeenIds {
    /// Creates a cache for up to `capacity` ids (at least one).
    pub fn new(capacity: usize) -> Self {
        Self {
            capacity: capacity.max(1),
            expires: BTreeMap::new(),
            by_expiry: BTreeSet::new(),
            evicted: 0,
        }
    }

    /// Checks whether a message is new, a duplicate or expired. The id of a new message is stored
    /// until `expires`.
    pub fn insert(&mut self, id: MessageId, expires: MeshTimeUs, now: MeshTimeUs) -> Seen {
        self.forget_expired(now);
        if expires <= now {
            return Seen::Expired;
        }
        if self.expires.contains_key(&id) {
            return Seen::Duplicate;
        }
        if self.expires.len() >= self.capacity
            && let Some((_, oldest)) = self.by_expiry.pop_first()
        {
            self.expires.remove(&oldest);
            self.evicted = self.evicted.saturating_add(1);
        }
        self.expires.insert(id, expires);
        self.by_expiry.insert((expires, id));
        Seen::New
    }

    /// Returns the number of stored ids.
    pub fn len(&self) -> usize {
        self.expires.len()
    }

    /// Returns `true` if no id is stored.
    pub fn is_empty(&self) -> bool {
        self.expires.is_empty()
    }

    /// Returns the number of ids evicted before their expiry because the cache was full.
    pub const fn evicted(&self) -> u64 {
        self.evicted
    }

    fn forget_expired(&mut self, now: MeshTimeUs) {
        while let Some((expires, id)) = self.by_expiry.first().copied()
            && expires <= now
        {
            self.by_expiry.pop_first();
            self.expires.remove(&id);
        }
    }
}
