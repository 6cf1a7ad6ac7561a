//! User-facing event kinds (cascade, broadcast and ask), and their mapping to the [`Verb`] in a
//! signed event.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::types::{Capabilities, Scope};
use mesh30k_types::time::TimeUs;

use super::{ClassSet, Event, EventId, Reach, Strategy, Verb};

/// Default interval between the target time and the summary deadline.
pub const SUMMARY_AFTER: Duration = Duration::from_millis(1_200);
/// Late answers are accepted for this long after the target time. They lead to a corrected summary.
const TTL_MS: u32 = 6_000;
/// Default for [`Event::prepare_ms`].
const PREPARE_MS: u32 = 10_000;

/// The purpose of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventKind {
    /// All selected subscribers act at the target time.
    Cascade,
    /// All selected subscribers act on a message at the target time.
    Broadcast,
    /// Nodes answer a question about their selected agents. No program is called.
    Ask,
}

/// Error returned when a string is not an event kind.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("unknown event kind {0:?}; expected cascade, broadcast or ask")]
pub struct EventKindError(String);

impl EventKind {
    /// Returns the verb that represents this kind on the wire.
    pub const fn verb(self) -> Verb {
        match self {
            Self::Cascade => Verb::Act,
            Self::Broadcast => Verb::Record,
            Self::Ask => Verb::Observe,
        }
    }

    /// Returns whether events of this kind make programs act.
    pub const fn is_action(self) -> bool {
        matches!(self, Self::Cascade | Self::Broadcast)
    }

    /// Builds an unsigned event of this kind for `target`. `nonce` must be random. Sign the result
    /// with an operator key.
    pub fn event(
        self,
        strategy: Strategy,
        target: TimeUs,
        payload: Vec<u8>,
        nonce: &[u8; 32],
    ) -> Event {
        Event {
            id: EventId::new(target, nonce),
            origin: PublicKey([0; 32]),
            target,
            strategy,
            effects: false,
            kind: self.verb(),
            weight_milli: 0,
            payload,
            classes: ClassSet::MACHINES,
            capabilities: if self.is_action() {
                Capabilities::ACTUATE.0
            } else {
                0
            },
            priority: 1,
            deadline: target.plus_us(i64::try_from(SUMMARY_AFTER.as_micros()).unwrap_or(i64::MAX)),
            ttl_ms: TTL_MS,
            scope: Scope::Global,
            agents: Vec::new(),
            reach: Reach::Agents,
            names: Vec::new(),
            prepare_ms: PREPARE_MS,
            orchestrator: None,
            minimum: 0,
            context: None,
        }
    }
}

impl fmt::Display for EventKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Cascade => "cascade",
            Self::Broadcast => "broadcast",
            Self::Ask => "ask",
        })
    }
}

impl FromStr for EventKind {
    type Err = EventKindError;

    fn from_str(text: &str) -> Result<Self, EventKindError> {
        [Self::Cascade, Self::Broadcast, Self::Ask]
            .into_iter()
            .find(|kind| kind.to_string() == text)
            .ok_or_else(|| EventKindError(text.chars().take(40).collect()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kind_round_trips_through_string() {
        for kind in [EventKind::Cascade, EventKind::Broadcast, EventKind::Ask] {
            assert_eq!(kind.to_string().parse(), Ok(kind));
        }
        assert!("shout".parse::<EventKind>().is_err());
    }
}
