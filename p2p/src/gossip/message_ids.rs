//! Gossip message ids.
//!
//! Gossipsub ignores every later copy of a message, even if this node had to drop the first one
//! unread. A peer could thus suppress a message by exceeding its share of the queue and then
//! forwarding the message first. Gossipsub cannot forget an id, so each drop on an urgent topic
//! changes the ids of those topics, and the next copy counts as new.
//!
//! Once the dropped messages have left gossipsub's cache, the ids are again those that all other
//! nodes compute.

use std::sync::Arc;
use std::time::Duration;

use libp2p::gossipsub::{Message, MessageId};
use parking_lot::Mutex;

use crate::clock::Instant;
use crate::config::Config;
use crate::gossip::ChainTopics;
use crate::peers::topology::Topology;

/// Time for which gossipsub remembers an id.
pub(crate) const DUPLICATE_CACHE_TIME: Duration = Duration::from_secs(60);

/// The messages of urgent topics that were dropped unread.
#[derive(Debug, Default)]
struct Drops {
    count: u64,
    last_at: Option<Instant>,
}

/// Computes message ids. Clones share the record of drops.
#[derive(Clone, Debug)]
pub(crate) struct MessageIds {
    topics: ChainTopics,
    topology: Arc<dyn Topology>,
    drops: Arc<Mutex<Drops>>,
}

impl MessageIds {
    pub(crate) fn new(config: &Config) -> Self {
        Self {
            topics: ChainTopics::new(&config.chain),
            topology: Arc::clone(&config.topology),
            drops: Arc::default(),
        }
    }

    /// Returns the BLAKE3 hash of the topic and payload, with a suffix after a recent drop.
    ///
    /// Gossipsub's default id is built from the author and sequence number. Anonymous messages have
    /// neither, so all but the first would be dropped as duplicates.
    pub(crate) fn of(&self, now: Instant, message: &Message) -> MessageId {
        let topic = message.topic.as_str();
        let mut hasher = blake3::Hasher::new_derive_key("mesh30k 2026 gossip message id");
        hasher.update(&u64::try_from(topic.len()).unwrap_or(u64::MAX).to_be_bytes());
        hasher.update(topic.as_bytes());
        hasher.update(&message.data);
        let mut id = hasher.finalize().as_bytes().to_vec();

        let drops = self.drops.lock();
        let is_recent = drops
            .last_at
            .is_some_and(|at| now.saturating_duration_since(at) <= DUPLICATE_CACHE_TIME);
        if is_recent && self.is_urgent(message) {
            id.extend(drops.count.to_be_bytes());
        }
        MessageId::new(&id)
    }

    /// Records that the application will not see this copy of `message`.
    pub(crate) fn on_dropped(&self, now: Instant, message: &Message) {
        if self.is_urgent(message) {
            let mut drops = self.drops.lock();
            drops.count = drops.count.wrapping_add(1);
            drops.last_at = Some(now);
        }
    }

    fn is_urgent(&self, message: &Message) -> bool {
        self.topics
            .name(&message.topic)
            .is_some_and(|name| self.topology.is_urgent_topic(name))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use libp2p::gossipsub::TopicHash;

    use super::*;
    use crate::clock;

    #[derive(Debug)]
    struct UrgentFreezes;

    impl Topology for UrgentFreezes {
        fn is_urgent_topic(&self, topic: &str) -> bool {
            topic == "freeze"
        }
    }

    fn ids() -> MessageIds {
        MessageIds {
            topics: ChainTopics::new("one"),
            topology: Arc::new(UrgentFreezes),
            drops: Arc::default(),
        }
    }

    fn message(topic: &str, data: &[u8]) -> Message {
        Message {
            source: None,
            data: data.to_vec(),
            sequence_number: None,
            topic: TopicHash::from_raw(topic),
        }
    }

    #[test]
    fn message_id_separates_topic_and_data() {
        let pairs = [("a", "b"), ("a", "c"), ("b", "b"), ("ab", ""), ("", "ab")];
        let distinct: BTreeSet<_> = pairs
            .iter()
            .map(|(topic, data)| ids().of(clock::now(), &message(topic, data.as_bytes())).0)
            .collect();
        assert_eq!(distinct.len(), 5);
    }

    #[test]
    fn each_drop_changes_only_urgent_ids_and_only_for_a_while() {
        let now = clock::now();
        let freeze = message("/mesh30k/one/freeze", b"x");
        let block = message("/mesh30k/one/block", b"x");
        let usual = ids();
        let flooded = ids();
        flooded.on_dropped(now, &block);
        assert_eq!(flooded.of(now, &freeze), usual.of(now, &freeze));
        let mut seen = BTreeSet::new();
        for _ in 0..3 {
            assert!(seen.insert(flooded.of(now, &freeze).0));
            flooded.on_dropped(now, &freeze);
        }
        assert_eq!(flooded.of(now, &block), usual.of(now, &block));
        assert_eq!(
            flooded.of(now + 2 * DUPLICATE_CACHE_TIME, &freeze),
            usual.of(now, &freeze)
        );
    }
}
