//! `GET /v1/event-log`: the node's event log of state changes and their reasons.

use std::cmp::Reverse;

use mesh30k_ledger::types::{ProposalId, TimeMs};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The category of a state change.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum ChangeKind {
    Failure,
    Breaker,
    Mode,
    Conflict,
    Quarantine,
    Heal,
    Freeze,
    Member,
    Validator,
    Calibration,
    Proposal,
    Vote,
    Role,
    Operator,
    Parameter,
    Log,
}

impl ChangeKind {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Failure => "failure",
            Self::Breaker => "breaker",
            Self::Mode => "mode",
            Self::Conflict => "conflict",
            Self::Quarantine => "quarantine",
            Self::Heal => "heal",
            Self::Freeze => "freeze",
            Self::Member => "member",
            Self::Validator => "validator",
            Self::Calibration => "calibration",
            Self::Proposal => "proposal",
            Self::Vote => "vote",
            Self::Role => "role",
            Self::Operator => "operator",
            Self::Parameter => "parameter",
            Self::Log => "log",
        }
    }

    /// Returns whether `gov watch` prints this kind. That includes the gaps in the log.
    pub const fn is_governance(self) -> bool {
        matches!(
            self,
            Self::Proposal
                | Self::Vote
                | Self::Role
                | Self::Operator
                | Self::Parameter
                | Self::Validator
                | Self::Member
                | Self::Freeze
                | Self::Log
        )
    }
}

/// A state change as seen by the queried node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Change {
    /// Sequence number, starting at 1 when the node starts. The oldest entries are discarded. It is 0
    /// in an entry that the CLI adds.
    pub sequence: u64,
    pub at: TimeMs,
    pub kind: ChangeKind,
    /// The subject of the change, such as `global`, `sector:3`, `cluster:3-2`, `agent:17` or
    /// `node:5`.
    pub subject: String,
    /// The new state, such as `open` or `down`.
    pub state: String,
    pub reason: String,
    /// True if the new state is worse than the previous one.
    pub is_warning: bool,
    /// The proposal that the change is about, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proposal: Option<ProposalId>,
}

/// A position in a node's event log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "EventLogCursor")]
pub struct Cursor {
    /// Identifies the node's process. It changes when the node restarts with an empty log.
    pub run: u64,
    /// The sequence number of the last entry that was read.
    pub after: u64,
}

/// Query of `GET /v1/event-log/next`.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct NextChanges {
    /// `next.run` of the previous page. With any other value, the node returns all entries at once.
    pub run: u64,
    /// `next.after` of the previous page.
    pub after: u64,
    /// Time to wait for an entry, in milliseconds. Capped at one minute.
    pub wait_ms: u64,
}

/// Response of `GET /v1/event-log/next`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct EventLogPage {
    /// The entries after the requested position, oldest first.
    pub changes: Vec<Change>,
    /// The kinds of which the node has discarded entries after that position.
    pub missed: Vec<ChangeKind>,
    /// The position for the next request.
    pub next: Cursor,
}

/// Keeps the newest `limit` entries, newest first. Votes displace at most half of the others,
/// because anyone can cast many.
pub fn keep_newest(changes: &mut Vec<Change>, limit: usize) {
    changes.sort_by_key(|change| Reverse(change.sequence));

    let others = changes
        .iter()
        .filter(|it| it.kind != ChangeKind::Vote)
        .count();
    let votes_max = limit.saturating_sub(others).max(limit / 2);
    let mut votes = 0;
    changes.retain(|change| {
        votes += usize::from(change.kind == ChangeKind::Vote);
        change.kind != ChangeKind::Vote || votes <= votes_max
    });
    changes.truncate(limit);
}
