//! `/v1/conflicts`: detected conflicts and their resolutions.

use mesh30k_ledger::types::{AgentId, Hash, SectorId};
use mesh30k_membership_core::conflict::{Case, ConflictId, ConflictRecord, SideMember};
use mesh30k_types::agent_name::AgentName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Maximum length of an [`Excerpt`], in bytes of the original.
pub const EXCERPT_BYTES_MAX: u64 = 200;

/// Response of `GET /v1/conflicts`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ConflictList {
    /// Open conflicts by priority, then quarantines, then closed conflicts.
    pub conflicts: Vec<ConflictRow>,
    /// Total number of matching conflicts, ignoring the limit.
    pub matching: u64,
    /// Sectors that are missing from the list because their coordinators did not respond.
    pub unanswered: Vec<SectorId>,
}

/// Response of `GET /v1/conflicts/{id}`. The id has the form `SECTOR:NUMBER`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ConflictRow {
    pub sector: SectorId,
    pub case: Case,
    /// Only for differing outputs, on the requester's node while it keeps the task, and not in a
    /// list.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trace: Option<ConflictTrace>,
}

/// What the requester's task knows about a disagreement. None of it is in the conflict log.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ConflictTrace {
    /// The task's label.
    pub label: String,
    /// The command line of a job. Empty for agents.
    pub command: Vec<String>,
    /// Absent if the blob store has evicted it.
    pub stdin: Option<Excerpt>,
    /// The name of the token that submitted the task.
    pub token: Option<AgentName>,
    /// The tasks from which it has inherited files.
    pub after: Vec<Hash>,
    /// One for each side in the log, in the same order.
    pub sides: Vec<TracedSide>,
}

/// The parts that gave the same output.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ConflictTracedSide")]
pub struct TracedSide {
    pub parts: Vec<TracedPart>,
    /// Absent if the blob store has evicted the output.
    pub stdout: Option<Excerpt>,
    /// Where the output first differs from that of the first side.
    pub divergence: Option<Divergence>,
}

/// One part of a task, and who has run it.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ConflictTracedPart")]
pub struct TracedPart {
    pub part: u32,
    pub name: String,
    pub member: SideMember,
}

/// The first 200 bytes of a text. Bytes that are not UTF-8 are replaced.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ConflictExcerpt")]
pub struct Excerpt {
    pub text: String,
    /// The size of the whole text.
    pub bytes: u64,
}

/// The first difference between two outputs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "ConflictDivergence")]
pub enum Divergence {
    /// The texts are excerpts of the line, which is counted from 1.
    Stdout {
        line: u64,
        found: String,
        instead_of: String,
    },
    /// Stdout is the same, but this file differs, or only one side has it.
    File { path: String },
}

/// Response of `GET /v1/conflicts/log`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ConflictChain {
    /// Consecutive log records. Empty at the end of the log.
    pub records: Vec<ConflictRecord>,
    /// The log's head hash from yesterday's sector attestation on the ledger. Falls back to the
    /// attestation of the day before.
    pub attested_head: Option<Hash>,
}

impl Excerpt {
    /// Returns whether the text goes on.
    pub const fn is_cut(&self) -> bool {
        self.bytes > EXCERPT_BYTES_MAX
    }
}

impl ConflictRow {
    /// Creates a row without a trace.
    pub const fn new(sector: SectorId, case: Case) -> Self {
        Self {
            sector,
            case,
            trace: None,
        }
    }

    pub const fn id(&self) -> ConflictId {
        ConflictId {
            sector: self.sector,
            number: self.case.number,
        }
    }
}

/// Query parameters of `GET /v1/conflicts`.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ConflictParams {
    /// Includes closed conflicts.
    pub all: Option<bool>,
    pub sector: Option<SectorId>,
    pub agent: Option<AgentId>,
    /// Maximum number of results, from 1 to 1000. Defaults to 50.
    pub limit: Option<u16>,
}

/// Query parameters of `GET /v1/conflicts/log`.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ConflictLogParams {
    pub sector: SectorId,
    /// Returns only records after this record number.
    pub after: Option<u64>,
}
