//! `/v1/work`: the call protocol for attached programs. Every request requires the agent's token.

use std::num::NonZeroU8;
use std::path::PathBuf;

use mesh30k_agents_core::payload::{self, PayloadError};
use mesh30k_agents_core::{LeaseId, Offer, Usage};
use mesh30k_ledger::types::Hash;
use mesh30k_models_core::calls::{Abilities, Head, ModelKind, ModelState};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Maximum size of an agent's state, in bytes.
pub const STATE_BYTES_MAX: usize = 1 << 20;
/// Maximum size of a program's stderr, and of a failed program's stdout, that the requester gets.
/// The end is kept.
pub const STDERR_BYTES_MAX: usize = 4 << 10;

/// Response of `POST /v1/work/next`. The response is `null` if no call arrived before the timeout.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct LeasedCall {
    pub lease: LeaseId,
    /// The lease expires this many milliseconds after the last heartbeat.
    pub lease_ms: u64,
    /// The agent's most recently saved state. Initially empty.
    pub state: String,
    /// The directory with the agent's shared context, on the node's machine. It does not change
    /// during the call.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub context: Option<PathBuf>,
    /// True if the program must prepare the call, and then get its start time from
    /// `POST /v1/work/{lease}/ready`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_barrier: bool,
    #[serde(flatten)]
    pub offer: Offer,
}

/// Request body of `POST /v1/work/{lease}/heartbeat`: a heartbeat that renews the lease.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct HeartbeatRequest {
    /// Lines to append to the agent's log, which only the owner can read.
    #[serde(default)]
    pub log: String,
}

/// Request body of `POST /v1/work/{lease}/chunk`: the next part of the output. The output in `done`
/// comes last.
///
/// The node responds when it has room for more, and refuses the request once the call is cancelled.
/// If the call has no `endpoint`, the node collects the parts, and the requester gets them as one
/// output.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ChunkRequest {
    /// The model server's status and format. Only the first chunk can set it. The default is plain
    /// text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub head: Option<Head>,
    /// The part as text. Exactly one of `output` and `output_base64` is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output: Option<String>,
    /// The part in Base64.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output_base64: Option<String>,
}

impl ChunkRequest {
    /// Puts `bytes` into the field that suits them.
    pub fn new(head: Option<Head>, bytes: Vec<u8>) -> Self {
        let (output, output_base64) = payload::to_fields(bytes);
        Self {
            head,
            output,
            output_base64,
        }
    }
}

/// Request body of `POST /v1/work/{lease}/done`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "DoneRequestJson", into = "DoneRequestJson")]
pub struct DoneRequest {
    pub output: Vec<u8>,
    /// Token usage, if the agent is a language model.
    pub usage: Option<Usage>,
    /// The end of the program's stderr.
    pub stderr: String,
}

impl DoneRequest {
    /// Returns a result without token usage and without a log.
    pub const fn new(output: Vec<u8>) -> Self {
        Self {
            output,
            usage: None,
            stderr: String::new(),
        }
    }
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct DoneRequestJson {
    /// The output as text. Exactly one of `output` and `output_base64` is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    output: Option<String>,
    /// The output in Base64. Use it for bytes that are not UTF-8, and for text that takes more than
    /// 3 MiB in JSON.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    output_base64: Option<String>,
    /// Token usage, if the agent is a language model.
    usage: Option<Usage>,
    /// The program's stderr. The requester of a free task in a private mesh gets the last 4 KiB,
    /// unless the agent has output checks.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    stderr: String,
}

impl From<DoneRequest> for DoneRequestJson {
    fn from(
        DoneRequest {
            output,
            usage,
            stderr,
        }: DoneRequest,
    ) -> Self {
        let (output, output_base64) = payload::to_fields(output);
        Self {
            output,
            output_base64,
            usage,
            stderr,
        }
    }
}

impl TryFrom<DoneRequestJson> for DoneRequest {
    type Error = PayloadError;

    fn try_from(json: DoneRequestJson) -> Result<Self, PayloadError> {
        let DoneRequestJson {
            output,
            output_base64,
            usage,
            stderr,
        } = json;
        Ok(Self {
            output: payload::from_fields("output", output, output_base64)?,
            usage,
            stderr,
        })
    }
}

/// Request body of `POST /v1/work/{lease}/fail`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FailRequest {
    /// Failure reason, which is shown to the requester. With `exit_code`, it is the last 4 KiB of
    /// the program's stderr.
    pub reason: String,
    /// True if the call should be retried on another agent.
    #[serde(default)]
    pub retry: bool,
    /// The program's non-zero exit code, if it ran to its end. The requester's command exits with
    /// the same code.
    pub exit_code: Option<NonZeroU8>,
    /// With `exit_code`, the program's stdout. The requester of a free task in a private mesh gets
    /// the last 4 KiB, unless the agent has output checks.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub stdout: String,
}

/// Request body of `POST /v1/work/{lease}/state`. The node responds once the state is on disk.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StateRequest {
    pub state: String,
}

/// Request body of `POST /v1/work/supervise`. The supervisor of a long-running program sends it
/// twice per second.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SuperviseRequest {
    /// The program's exit reason, if it has exited. When this is set, the node reassigns the
    /// program's calls immediately.
    pub ended: Option<String>,
    /// The program's output since the last request. It is appended to the agent's log.
    #[serde(default)]
    pub log: String,
}

/// Response of `POST /v1/work/supervise`: the node's view of a long-running program.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct SuperviseAnswer {
    /// True if the program has polled for work.
    pub has_started: bool,
    /// True if the supervisor must restart the program, because it hangs or an operator ran
    /// `doctor --fix`.
    pub restart: bool,
}

/// Request body of `POST /v1/work/model`: what the agent's model server says now. It replaces the
/// declared values until the node restarts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ModelReport {
    pub state: ModelState,
    pub kind: Option<ModelKind>,
    /// The hash of the model's file, if it is one of the mesh's.
    pub file: Option<Hash>,
    /// The size of one request's context window, if known.
    pub context_tokens: Option<u32>,
    /// The number of the model's parameters, if known.
    pub parameters: Option<u64>,
    pub abilities: Abilities,
    /// Why the model is failing. Only the node's owner can read it.
    pub failure: Option<String>,
}

impl FailRequest {
    /// Returns a failure of this agent. Another one may succeed.
    pub fn retryable(reason: impl Into<String>) -> Self {
        Self {
            reason: reason.into(),
            retry: true,
            exit_code: None,
            stdout: String::new(),
        }
    }

    /// Returns a failure that the input would cause on any agent.
    pub fn permanent(reason: impl Into<String>) -> Self {
        Self {
            retry: false,
            ..Self::retryable(reason)
        }
    }

    /// Returns the failure of a call that its requester has given up.
    pub fn cancelled() -> Self {
        Self::retryable("the work was cancelled")
    }
}

/// Returns the offer's input for an agent that accepts only text.
pub fn text_of(offer: &Offer) -> Result<&str, FailRequest> {
    std::str::from_utf8(&offer.input)
        .map_err(|_| FailRequest::permanent("this agent accepts only UTF-8 text as input"))
}

/// An empty response: `{}`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Accepted {}
