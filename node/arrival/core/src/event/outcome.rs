//! Per-agent outcomes of an action: how far each agent got, and why it got no further.
//!
//! An outcome states only what the agent's host reported, or what its cluster lead did itself. A
//! missing report proves nothing, so it always gives [`MissReason::NoAnswer`].

use std::fmt;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::types::{AgentId, is_unprintable, plain_line};
use mesh30k_types::wire::MAX_BODY_BYTES;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Maximum length of [`Miss::text`], in bytes.
pub const MAX_MISS_TEXT_BYTES: usize = 120;
/// Maximum encoded size of the outcomes in one summary. The rest of the frame is for the counts and
/// the answers.
const MAX_OUTCOMES_BYTES: usize = MAX_BODY_BYTES - (64 << 10);
/// Maximum encoded size of an outcome without its text.
const ROW_BYTES: usize = 25;

/// The reason why an agent did not act, finish or answer.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum MissReason {
    /// The agent's member is offline.
    Offline,
    /// The agent's program is not running.
    NoProgram,
    /// The agent does not subscribe to events.
    NotSubscribed,
    /// The agent's owner does not allow this caller.
    NotAllowed,
    /// A freeze covers the agent.
    Frozen,
    /// The agent is in quarantine.
    Quarantined,
    /// The agent has reached its hourly limit.
    RateLimited,
    /// The program declined.
    Refused,
    /// The agent stated that the event conflicts with its state.
    Conflict,
    /// The host could not fetch or unpack the event's context.
    ContextUnavailable,
    /// The agent was not prepared in time.
    NotReady,
    /// The agent woke too long after the target time.
    WokeLate,
    /// The event was cancelled before the agent acted.
    Cancelled,
    /// The program failed, before or after it started to act.
    Failed,
    /// No report arrived. The agent may or may not have acted.
    NoAnswer,
}

impl MissReason {
    /// Returns whether an agent with this reason certainly did not start its action.
    pub const fn rules_out_start(self) -> bool {
        !matches!(self, Self::Conflict | Self::Failed | Self::NoAnswer)
    }
}

impl fmt::Display for MissReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Offline => "offline",
            Self::NoProgram => "no program attached",
            Self::NotSubscribed => "not subscribed",
            Self::NotAllowed => "caller not allowed",
            Self::Frozen => "frozen",
            Self::Quarantined => "in quarantine",
            Self::RateLimited => "rate limited",
            Self::Refused => "refused",
            Self::Conflict => "conflict",
            Self::ContextUnavailable => "context unavailable",
            Self::NotReady => "not ready in time",
            Self::WokeLate => "woke too late",
            Self::Cancelled => "cancelled",
            Self::Failed => "its program failed",
            Self::NoAnswer => "no answer",
        })
    }
}

/// A reason, with details for a person to read.
#[derive(
    Clone,
    Debug,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct Miss {
    pub reason: MissReason,
    /// One line of at most 120 bytes, possibly empty. It may come from a program, so it is
    /// untrusted.
    pub text: String,
}

impl Miss {
    /// Creates a miss. Replaces control characters with spaces, and truncates the text to
    /// [`MAX_MISS_TEXT_BYTES`].
    pub fn new(reason: MissReason, text: impl AsRef<str>) -> Self {
        let start = format!("{:.MAX_MISS_TEXT_BYTES$}", text.as_ref().trim());
        let mut line = plain_line(&start);
        line.truncate(line.floor_char_boundary(MAX_MISS_TEXT_BYTES));
        Self { reason, text: line }
    }

    /// Returns whether the text is short and printable. A miss from a peer may be neither.
    pub fn is_clean(&self) -> bool {
        self.text.len() <= MAX_MISS_TEXT_BYTES && !self.text.contains(is_unprintable)
    }
}

impl From<MissReason> for Miss {
    fn from(reason: MissReason) -> Self {
        Self {
            reason,
            text: String::new(),
        }
    }
}

impl fmt::Display for Miss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.text.is_empty() {
            write!(f, "{}", self.reason)
        } else {
            write!(f, "{}: {}", self.reason, self.text)
        }
    }
}

/// The last step that an agent is known to have reached. Each step implies the earlier ones.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "EventStage")]
pub enum Stage {
    /// The event selects the agent.
    #[default]
    Selected,
    /// The agent received the event.
    Received,
    /// The agent said that it is ready.
    Prepared,
    /// The agent started its action.
    Started,
    /// The action ended successfully.
    Finished,
}

impl fmt::Display for Stage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Selected => "selected",
            Self::Received => "received",
            Self::Prepared => "prepared",
            Self::Started => "started",
            Self::Finished => "finished",
        })
    }
}

/// What one agent did in an action.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct AgentOutcome {
    pub agent: AgentId,
    pub stage: Stage,
    /// Start time minus target time. `None` if the agent did not start, or if the time is unknown.
    pub start_error_us: Option<i64>,
    /// Always set before [`Stage::Started`]. At that stage, `None` means that the action is still
    /// running.
    pub miss: Option<Miss>,
    /// Whether the stage and the start time are those of a standby that did the work of this
    /// emulated agent.
    pub by_standby: bool,
}

impl AgentOutcome {
    /// Returns whether the agent reported that it started its action.
    pub fn has_started(&self) -> bool {
        self.stage >= Stage::Started
    }

    pub(super) fn is_consistent(&self) -> bool {
        (self.has_started() || self.start_error_us.is_none())
            && self.miss.as_ref().is_none_or(Miss::is_clean)
    }
}

/// Shrinks `outcomes` to fit one frame. Drops texts first, and rows only if a sector has more than
/// 34,000 agents.
pub(super) fn fit_frame(outcomes: &mut Vec<AgentOutcome>) {
    outcomes.truncate(MAX_OUTCOMES_BYTES / ROW_BYTES);
    let mut free_bytes =
        MAX_OUTCOMES_BYTES.saturating_sub(outcomes.len().saturating_mul(ROW_BYTES));
    for miss in outcomes
        .iter_mut()
        .filter_map(|outcome| outcome.miss.as_mut())
    {
        match free_bytes.checked_sub(miss.text.len()) {
            Some(left_bytes) => free_bytes = left_bytes,
            None => miss.text.clear(),
        }
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::codec::encode;

    use super::*;

    #[test]
    fn text_becomes_one_short_line() {
        assert_eq!(
            Miss::new(MissReason::Refused, "lens\ncap\u{1b}on\n").to_string(),
            "refused: lens cap on"
        );
        assert_eq!(
            Miss::new(MissReason::Failed, format!("a{}", "\u{e9}".repeat(99)))
                .text
                .len(),
            119
        );
    }

    #[test]
    fn texts_are_dropped_before_rows() {
        let miss = Some(Miss::new(MissReason::Failed, "x".repeat(500)));
        let row = AgentOutcome {
            agent: AgentId(1),
            stage: Stage::Started,
            start_error_us: Some(1),
            miss,
            by_standby: false,
        };
        for (rows, kept) in [(30_000, 30_000), (50_000, MAX_OUTCOMES_BYTES / ROW_BYTES)] {
            let mut outcomes = vec![row.clone(); rows];
            fit_frame(&mut outcomes);
            assert_eq!(outcomes.len(), kept);
            assert!(encode(&outcomes).len() <= MAX_OUTCOMES_BYTES + size_of::<u32>());
        }
    }
}
