//! A piece of work for an attached agent, and what comes of it.

use std::fmt;
use std::num::ParseIntError;
use std::str::FromStr;

use mesh30k_ledger::types::Hash;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Usage;
use crate::event::EventId;

/// Bytes of an output, at most.
pub const OUTPUT_BYTES_MAX: usize = 512 << 10;

/// Why work is offered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum OfferKind {
    /// An escrow pays for it.
    Task,
    /// The agent's owner tries it out.
    Trial,
    /// The node keeps the answer until T.
    Event,
}

/// The event that work is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EventTarget {
    pub id: EventId,
    /// T by the machine's clock, microseconds since the Unix epoch.
    pub at_us: i64,
}

/// A piece of work.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Offer {
    /// The same for the same work, wherever and however often it is offered.
    pub key: Hash,
    pub kind: OfferKind,
    pub input: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub event: Option<EventTarget>,
}

impl Offer {
    /// An offer to work on `input`.
    #[must_use]
    pub const fn new(kind: OfferKind, key: Hash, input: String) -> Self {
        Self { key, kind, input, event: None }
    }

    /// An offer to prepare an answer to `input` before `at_us`.
    #[must_use]
    pub fn of_event(id: EventId, at_us: i64, input: String) -> Self {
        Self { key: Hash::of(&id.0), kind: OfferKind::Event, input, event: Some(EventTarget { id, at_us }) }
    }
}

/// Names one attempt at an offer. A text in JSON, where large numbers lose digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String", into = "String")]
#[schemars(extend("pattern" = "^[0-9]{1,20}$"))]
pub struct LeaseId(pub u64);

impl FromStr for LeaseId {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Self, ParseIntError> {
        text.parse().map(Self)
    }
}

impl TryFrom<String> for LeaseId {
    type Error = ParseIntError;

    fn try_from(text: String) -> Result<Self, ParseIntError> {
        text.parse()
    }
}

impl From<LeaseId> for String {
    fn from(lease: LeaseId) -> Self {
        lease.to_string()
    }
}

impl fmt::Display for LeaseId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(formatter)
    }
}

/// Work that was done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Done {
    pub output: String,
    /// As the program claims it.
    pub usage: Option<Usage>,
    /// From the beginning of the lease to its end.
    pub wall_us: u64,
}

/// Why work was not taken, not done, or its result not accepted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WorkError {
    /// Nothing was begun.
    #[error("no program asks for the agent's work")]
    Absent,
    /// Nothing was begun.
    #[error("all slots of the agent are in use")]
    Busy,
    #[error("its program went away in the middle of the work")]
    Lost,
    /// The program's own word; `retry` when another agent may fare better.
    #[error("{reason}")]
    Failed { reason: String, retry: bool },
    #[error("this agent holds no such lease: it was answered, called off or not renewed in time; stop working on it")]
    NoLease,
}
