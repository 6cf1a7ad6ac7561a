//! `/v1/work/events`: how a subscriber's program takes part in events. Every request requires an
//! agent's token, which may cover a group of agents.
//!
//! The node tells the program to prepare, and the program reports `ready`. Shortly before the
//! target time T, the node tells it to go. The program acts at T by its own timer, and reports its
//! start and its end. All times are on the local machine's clock, in microseconds since the Unix
//! epoch.

use std::path::PathBuf;

use mesh30k_arrival_core::event::EventId;
pub use mesh30k_arrival_core::hosted::{Report, ReportState};
use mesh30k_ledger::types::AgentId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Maximum length of a session's name, in bytes.
pub const SESSION_BYTES_MAX: usize = 64;
/// Maximum number of reports in one request.
pub const REPORTS_MAX: usize = 16_384;

/// Request body of `POST /v1/work/events/next`. Keep one such request open at all times: the node
/// treats a broken connection as the end of the program, unless the session polls again.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NoticesRequest {
    /// A random text of 1 to 64 bytes that identifies the process.
    pub session: String,
    /// The `seq` of the last notice that the process has handled, or 0.
    pub after: u64,
}

/// Response of `POST /v1/work/events/next`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct NoticesAnswer {
    /// The notices in ascending order of `seq`. The list is empty if none arrived in time.
    pub notices: Vec<Notice>,
}

/// An instruction to some of the token's agents. One event may have several notices of a kind, for
/// different agents.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "EventNotice")]
pub struct Notice {
    /// Sequence number. It increases, with gaps, also across a restart of the node.
    pub seq: u64,
    pub event: EventId,
    pub agents: Vec<AgentId>,
    #[serde(flatten)]
    pub kind: NoticeKind,
}

/// What the agents of a notice must do.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "snake_case")]
#[schemars(rename = "EventNoticeKind")]
pub enum NoticeKind {
    /// Prepare without causing any effect, then report `ready`, `refused`, `conflict` or `failed`.
    /// A restarted node repeats the notice; then only repeat the report.
    Prepare {
        /// The expected target time. The `go` notice has the exact one.
        at_us: i64,
        /// The payload, if it is UTF-8 text.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        input: Option<String>,
        /// Any other payload, in Base64.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        input_base64: Option<String>,
        /// The directory that becomes the agents' context at the target time.
        context: Option<PathBuf>,
    },
    /// Act at `at_us`. After `not_after_us`, do not act, and report `woke_late`.
    Go { at_us: i64, not_after_us: i64 },
    /// Do not act, and report `cancelled`. It has no effect on an action that has started.
    Cancel,
}

/// Request body of `POST /v1/work/events/report`. Repeating a request has no further effect.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ReportsRequest {
    /// The session that polls for the notices.
    pub session: String,
    /// At most 16,384 reports, oldest first.
    pub reports: Vec<Report>,
}
