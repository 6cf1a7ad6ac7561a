//! Event ids, sortable by time.

use std::fmt;
use std::str::FromStr;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_types::time::MeshTimeUs;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;
use tracing::Span;

/// An event id, shown in hex: 6 bytes of Unix time in milliseconds, then 10 bytes of a hash of the
/// creator's nonce.
#[derive(
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[serde(try_from = "String", into = "String")]
#[schemars(extend("pattern" = "^[0-9a-f]{32}$"))]
pub struct EventId(pub [u8; 16]);

/// Error returned when a string is not a valid event id.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("event id {text:?} is not 32 hex digits")]
pub struct EventIdError {
    /// The invalid input, truncated to 40 characters.
    pub text: String,
}

impl EventId {
    /// Creates an id from the time `at` and a random `nonce` supplied by the caller.
    pub fn new(at: MeshTimeUs, nonce: &[u8; 32]) -> Self {
        let millis = u64::try_from(at.0.checked_div(1_000).unwrap_or(0))
            .unwrap_or(0)
            .to_be_bytes();
        let hash = blake3::hash(nonce);
        let mut id = [0_u8; 16];
        for (slot, byte) in id
            .iter_mut()
            .zip(millis.iter().skip(2).chain(hash.as_bytes()))
        {
            *slot = *byte;
        }
        Self(id)
    }

    /// Returns the low 64 bits of the id, which are random. Nodes use them as a seed, so that all
    /// make the same random choice for this event.
    pub const fn random_bits(self) -> u64 {
        u128::from_be_bytes(self.0) as u64
    }

    /// Returns the debug span that names this event in log lines.
    ///
    /// The span has no parent, because a message about one event also runs the timers of other
    /// events.
    pub fn span(self) -> Span {
        tracing::debug_span!(parent: None, "event", id = %self)
    }
}

impl fmt::Display for EventId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for byte in self.0 {
            write!(f, "{byte:02x}")?;
        }
        Ok(())
    }
}

impl fmt::Debug for EventId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "EventId({self})")
    }
}

impl FromStr for EventId {
    type Err = EventIdError;

    fn from_str(text: &str) -> Result<Self, EventIdError> {
        let refuse = || EventIdError {
            text: text.chars().take(40).collect(),
        };
        if text.len() != 32 || !text.bytes().all(|b| b.is_ascii_hexdigit()) {
            return Err(refuse());
        }
        let value = u128::from_str_radix(text, 16).map_err(|_| refuse())?;
        Ok(Self(value.to_be_bytes()))
    }
}

impl TryFrom<String> for EventId {
    type Error = EventIdError;

    fn try_from(text: String) -> Result<Self, EventIdError> {
        text.parse()
    }
}

impl From<EventId> for String {
    fn from(id: EventId) -> Self {
        id.to_string()
    }
}
