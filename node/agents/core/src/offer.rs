//! Work items for attached agents, and their results.

use std::fmt;
use std::num::ParseIntError;
use std::str::FromStr;

use mesh30k_ledger::types::{AgentId, Hash, TimeMs};
use mesh30k_types::failure::Failure;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Endpoint;
use super::Usage;
use super::payload::{self, PayloadError};

/// Maximum size of an input, in bytes.
pub const INPUT_BYTES_MAX: usize = 2 << 20;
/// Maximum size of an output, in bytes.
pub const OUTPUT_BYTES_MAX: usize = 2 << 20;

/// The purpose of a work item.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum OfferKind {
    /// One part of a task.
    Task,
    /// A trial run requested by the agent's owner.
    Trial,
}

/// A work item offered to an attached agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "OfferJson", into = "OfferJson")]
pub struct Offer {
    /// Idempotency key. The same work has the same key on every node and in every retry.
    pub key: Hash,
    pub kind: OfferKind,
    pub input: Vec<u8>,
    /// Set if the input is the body of a request to this endpoint, and the requester reads the
    /// answer as a stream.
    pub endpoint: Option<Endpoint>,
    /// The time at which the requester gives up, on the local machine's clock.
    pub deadline: Option<TimeMs>,
    /// The agents that wait for this call, outermost first.
    pub callers: Vec<AgentId>,
    /// True if the call has effects, so that the agent must not start it again after a crash.
    pub at_most_once: bool,
}

#[derive(Serialize, Deserialize, JsonSchema)]
struct OfferJson {
    /// Idempotency key. The same work has the same key on every node and in every retry.
    key: Hash,
    kind: OfferKind,
    /// The input, if it is UTF-8 text that takes at most 3 MiB in JSON.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    input: Option<String>,
    /// Any other input, in Base64.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    input_base64: Option<String>,
    /// Set if the input is the body of a request to this endpoint, and the requester reads the
    /// answer as a stream.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    endpoint: Option<Endpoint>,
    /// The time at which the requester gives up, on the local machine's clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    deadline: Option<TimeMs>,
    /// The agents that wait for this call, outermost first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    callers: Vec<AgentId>,
    /// True if the call has effects, so that the agent must not start it again after a crash.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    at_most_once: bool,
}

impl From<Offer> for OfferJson {
    fn from(
        Offer {
            key,
            kind,
            input,
            endpoint,
            deadline,
            callers,
            at_most_once,
        }: Offer,
    ) -> Self {
        let (input, input_base64) = payload::to_fields(input);
        Self {
            key,
            kind,
            input,
            input_base64,
            endpoint,
            deadline,
            callers,
            at_most_once,
        }
    }
}

impl TryFrom<OfferJson> for Offer {
    type Error = PayloadError;

    fn try_from(json: OfferJson) -> Result<Self, PayloadError> {
        let OfferJson {
            key,
            kind,
            input,
            input_base64,
            endpoint,
            deadline,
            callers,
            at_most_once,
        } = json;
        let input = payload::from_fields("input", input, input_base64)?;
        Ok(Self {
            key,
            kind,
            input,
            endpoint,
            deadline,
            callers,
            at_most_once,
        })
    }
}

impl Offer {
    /// Creates an offer to process `input`.
    pub const fn new(kind: OfferKind, key: Hash, input: Vec<u8>) -> Self {
        Self {
            key,
            kind,
            input,
            endpoint: None,
            deadline: None,
            callers: Vec::new(),
            at_most_once: false,
        }
    }
}

/// Identifies one attempt to process an offer. It is a string in JSON, because large JSON numbers
/// lose precision.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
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

/// The result of completed work.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Done {
    pub output: Vec<u8>,
    /// Token usage as reported by the program; unverified.
    pub usage: Option<Usage>,
    /// Time from the start to the end of the lease, in microseconds.
    pub wall_us: u64,
}

/// An error in queueing, running or completing a work item.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WorkError {
    /// No program is polling for this agent's work. The work did not start.
    #[error("no program is polling for this agent's work")]
    Absent,
    /// The agent is already running its maximum number of concurrent calls (slots). The work did
    /// not start.
    #[error("all slots of the agent are in use")]
    Busy,
    /// The agent's circuit breaker is open. The work did not start.
    #[error(
        "the agent's circuit breaker is open, because too many of its answers failed its owner's \
         output checks"
    )]
    BreakerOpen,
    /// The answer failed a blocking output check of the agent's owner.
    #[error("the agent's owner blocked the answer: {0}")]
    Blocked(String),
    #[error("the agent's program stopped responding before it finished the work")]
    Lost,
    /// The program reported a failure. `retry` is set if another agent might succeed. If the
    /// program exited with a non-zero `exit_code`, then `reason` is the end of its stderr and may
    /// be empty.
    #[error("{}", describe_failure(.reason, *.exit_code))]
    Failed {
        reason: String,
        retry: bool,
        exit_code: Option<u8>,
    },
    #[error(
        "this agent does not hold that lease, because the call was completed, was cancelled or has \
         expired; stop working on the call"
    )]
    NoLease,
}

impl WorkError {
    /// Returns the failure that the requester of `agent` gets.
    pub fn into_failure(self, agent: AgentId) -> Failure {
        let detail = format!("agent {agent}: {self}");
        match self {
            Self::Absent | Self::BreakerOpen => Failure::absent(detail),
            Self::Busy => Failure::busy(detail),
            Self::Failed { retry: true, .. } | Self::Lost | Self::NoLease => {
                Failure::failed(detail)
            }
            Self::Failed {
                reason,
                exit_code: Some(code @ 1..),
                ..
            } => Failure::of_exit(code, reason),
            Self::Failed { .. } => Failure::invalid(detail),
            Self::Blocked(_) => Failure::blocked(detail),
        }
    }
}

/// Describes a failed call in one sentence.
fn describe_failure(reason: &str, exit_code: Option<u8>) -> String {
    match (
        exit_code,
        reason.lines().rfind(|line| !line.trim().is_empty()),
    ) {
        (None, _) => reason.to_owned(),
        (Some(code), None) => format!("the program exited with code {code}"),
        (Some(code), Some(last)) => format!("the program exited with code {code}: {last}"),
    }
}
