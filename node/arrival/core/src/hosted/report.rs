//! What a subscriber's program tells its host about an event.

use mesh30k_ledger::types::AgentId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::event::EventId;

/// One step of one agent in an event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "SubscriberReport")]
pub struct Report {
    pub event: EventId,
    pub agent: AgentId,
    pub state: ReportState,
    /// Start of the action on the local machine's clock, in microseconds since the Unix epoch.
    /// `started` and `done` require it. `failed` has it if the action started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_us: Option<i64>,
    /// Why the agent refused, has a conflict or failed. The event's report shows the first 120
    /// bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub text: Option<String>,
}

/// The step that a program reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "SubscriberState")]
pub enum ReportState {
    /// The agent has prepared, and waits for `go`.
    Ready,
    /// The agent chooses not to act.
    Refused,
    /// The event contradicts the agent's state.
    Conflict,
    /// The action has started.
    Started,
    /// The action has succeeded.
    Done,
    /// The preparation or the action has failed.
    Failed,
    /// The program woke after `not_after_us`, and did not act.
    WokeLate,
    /// The program obeyed `cancel`, and did not act.
    Cancelled,
}

impl ReportState {
    /// Returns whether a report of this step must have a start time.
    pub const fn requires_start(self) -> bool {
        matches!(self, Self::Started | Self::Done)
    }
}
