//! Unique, time-ordered ids for mesh messages.

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::types::NodeId;
use serde::{Serialize, Serializer};
use std::fmt;

/// Width of the per-node counter, in bits.
const COUNTER_BITS: u32 = 32;
/// Width of the node id, in bits. Ledger node ids are sequential and stay far below 2^48.
const NODE_BITS: u32 = 48;

/// A message id: Unix milliseconds (48 bits), node id (48 bits) and counter (32 bits). Ids
/// therefore sort by time.
///
/// The text form is 32 hexadecimal digits.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    BorshSerialize,
    BorshDeserialize,
)]
pub struct MessageId(pub u128);

impl MessageId {
    /// Builds an id from its three parts, truncating each to its width.
    pub fn from_parts(unix_ms: u64, node: NodeId, counter: u32) -> Self {
        let node = u128::from(node.0 & ((1 << NODE_BITS) - 1));
        let high = u128::from(unix_ms) << (NODE_BITS + COUNTER_BITS);
        Self(high | (node << COUNTER_BITS) | u128::from(counter))
    }

    /// Returns the creation time, in Unix milliseconds on the creator's clock.
    pub const fn unix_ms(self) -> u64 {
        (self.0 >> (NODE_BITS + COUNTER_BITS)) as u64
    }

    /// Returns the node that created the id.
    pub const fn node(self) -> NodeId {
        NodeId((self.0 >> COUNTER_BITS) as u64 & ((1 << NODE_BITS) - 1))
    }
}

impl fmt::Display for MessageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl Serialize for MessageId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// Generates a node's message ids. They increase even if the clock stalls or steps back.
#[derive(Clone, Debug)]
pub struct MessageIdSource {
    node: NodeId,
    last_ms: u64,
    counter: u32,
}

impl MessageIdSource {
    /// Creates a generator for `node`.
    ///
    /// Pass a random `counter`. This avoids duplicate ids within a millisecond after a restart, or
    /// between unregistered nodes that all use node id 0.
    pub const fn new(node: NodeId, counter: u32) -> Self {
        Self {
            node,
            last_ms: 0,
            counter,
        }
    }

    /// Returns the next id.
    pub fn next_id(&mut self, now_ms: u64) -> MessageId {
        self.last_ms = self.last_ms.max(now_ms);
        self.counter = match self.counter.checked_add(1) {
            Some(counter) => counter,
            None => {
                self.last_ms = self.last_ms.saturating_add(1);
                0
            }
        };
        MessageId::from_parts(self.last_ms, self.node, self.counter)
    }
}
