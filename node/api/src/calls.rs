//! `/v1/calls`: tasks that send one text to an attached agent, or run one program, and return the
//! result.
//!
//! A call is an ordinary task with one part, so its id also works in [`crate::tasks`]. It is the
//! only kind of task that a spending token can submit: the input is part of the request, so the
//! token never gains access to the node's blobs.
//!
//! An attached agent can make calls with its own token while it holds a lease. They end when the
//! parent call ends, and count against the spending limit that the agent was attached with.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

pub use mesh30k_agents_core::names::OwnerList;
use mesh30k_agents_core::names::OwnerListError;
use mesh30k_agents_core::payload::{self, PayloadError};
use mesh30k_agents_core::{LeaseId, Usage};
use mesh30k_ledger::types::Skill;
use mesh30k_ledger::types::{AccountId, AgentId, Hash, TxId, Uftns};
use mesh30k_types::agent_name::{AgentName, NameError};
use mesh30k_types::failure::FailureCode;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Maximum size of the body of `POST /v1/calls`, in bytes. In Base64, it holds a module and files
/// of 48 MiB in total.
pub const CALL_BYTES_MAX: usize = 64 << 20;
/// Maximum total size of a program's stdout, stderr and files, in bytes.
pub const PROGRAM_OUTPUT_BYTES_MAX: u64 = 16 << 20;

/// Request body of `POST /v1/calls`. The median price of the matching agents determines the task's
/// spending limit.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CallRequest {
    /// Use only agents with this skill. Without `agent`, it must be `infer` or `review`.
    pub skill: Option<Skill>,
    /// Use only agents with this name.
    pub agent: Option<AgentAddress>,
    /// The agent's input.
    #[serde(default)]
    pub input: String,
    /// Run this program. `skill`, `agent` and `input` must then be absent.
    pub program: Option<CallProgram>,
    /// Idempotency key. A request that repeats it returns the first call.
    pub request_id: Option<String>,
    /// The call fails after this many milliseconds. The default and the maximum is 9 minutes for a
    /// language model, and an hour otherwise.
    pub timeout_ms: Option<u64>,
    /// The lease of the parent call for which an agent makes this call. Required with an agent's
    /// token, and refused with any other.
    pub lease: Option<LeaseId>,
}

/// A WASI preview 1 command or a native job, with all its input.
///
/// A WASI command may cost up to 1 FTNS, or what is left of the token's limit. If nothing is left,
/// it runs on the caller's own node, which is free. A native job is free, but needs a token with
/// job rights. It gets one core and no network.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CallProgram {
    /// The WASI module. Without it, the first of `args` is the command of a native job.
    pub module: Option<Content>,
    /// The command line, starting with the program's name.
    #[serde(default)]
    pub args: Vec<String>,
    #[serde(default)]
    pub env: BTreeMap<String, String>,
    #[serde(default)]
    pub stdin: Content,
    /// Read-only files by path, such as `data.csv` or `/usr/lib/os.py`. The working directory is
    /// `/`. The program can write to `/tmp`, and to `/out`, whose files are returned. A native job
    /// has these files and `out` in its working directory instead.
    #[serde(default)]
    pub files: BTreeMap<String, Content>,
}

/// Bytes in JSON: `{"text": "..."}` or `{"base64": "..."}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(rename = "CallContent")]
pub enum Content {
    Text(String),
    /// RFC 4648, with padding.
    Base64(String),
}

/// What a program produced.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ProgramOutput {
    /// The exit code as a shell would report it.
    pub exit_code: u8,
    /// Set if the program crashed or reached a limit.
    pub error: Option<String>,
    pub stdout: Content,
    pub stderr: Content,
    /// The files that the program wrote to `/out`, by relative path. The other files of a native
    /// program are below `job/`, `job-home/` and `job-tmp/`.
    pub files: BTreeMap<String, Content>,
}

/// An agent's name with optional owners, written as `name`, `name@ben`, `name@ben,cyd` or `name@*`.
/// An owner is a member's name or an account.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String", into = "String")]
pub struct AgentAddress {
    pub name: AgentName,
    pub owners: Option<OwnerList>,
}

/// The reason why a text is not an [`AgentAddress`].
#[derive(Debug, thiserror::Error)]
pub enum AgentAddressError {
    #[error(transparent)]
    Name(#[from] NameError),
    #[error(transparent)]
    Owners(#[from] OwnerListError),
}

/// Response to `POST /v1/calls` and `GET /v1/calls/{id}`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct CallRow {
    /// The task's id.
    pub id: Hash,
    #[serde(flatten)]
    pub state: CallState,
}

/// The state of a call. It has failed if the task failed or was cancelled, or if the agent's exit
/// code is not 0. A program that has run is done, whatever its exit code.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "state", rename_all = "lowercase")]
pub enum CallState {
    Working,
    Done(CallResult),
    Failed {
        failure_code: FailureCode,
        reason: String,
    },
}

/// The result of a successful call.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct CallResult {
    /// The agent's output. Invalid UTF-8 is replaced with U+FFFD. Empty for a call with `program`.
    pub output: String,
    /// Set only for a call with `program`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub program: Option<Box<ProgramOutput>>,
    /// The billed token counts. Set only for language models.
    pub usage: Option<Usage>,
    pub bill: CallBill,
}

/// The cost of a call.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct CallBill {
    pub agent: Option<AgentId>,
    /// Total of the price, carbon charge and fees.
    pub cost_uftns: Uftns,
    /// Energy in millijoules, as the host reported it. It moves no money.
    pub energy_mj: u64,
    /// The source and the uncertainty of `energy_mj`.
    pub energy_method: String,
    /// Emissions in micrograms of CO2e, estimated from fuel, tokens and hosts' reports of native
    /// jobs; uncertain by a factor of 1.5 to 10. 0 for unmetered work.
    pub carbon_ug: u64,
    /// Id of the payment transaction. `None` if the agent is on the caller's own node, where work
    /// is free.
    pub payment: Option<TxId>,
}

/// Response to `GET /v1/budget`: a spending token's limit and spending.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct BudgetAnswer {
    /// The node's account, which pays for calls.
    pub account: AccountId,
    pub balance_uftns: Uftns,
    pub limit_uftns: Uftns,
    /// Amount spent, including the maximum cost of running calls.
    pub spent_uftns: Uftns,
}

impl Content {
    /// Returns text if `bytes` are UTF-8 and take at most 3 MiB in JSON, and Base64 otherwise.
    pub fn new(bytes: Vec<u8>) -> Self {
        let (text, encoded) = payload::to_fields(bytes);
        match text {
            Some(text) => Self::Text(text),
            None => Self::Base64(encoded.unwrap_or_default()),
        }
    }

    /// Returns the bytes.
    pub fn into_bytes(self) -> Result<Vec<u8>, PayloadError> {
        match self {
            Self::Text(text) => Ok(text.into_bytes()),
            Self::Base64(encoded) => payload::from_fields("content", None, Some(encoded)),
        }
    }
}

impl Default for Content {
    fn default() -> Self {
        Self::Text(String::new())
    }
}

impl FromStr for AgentAddress {
    type Err = AgentAddressError;

    fn from_str(text: &str) -> Result<Self, AgentAddressError> {
        let (name, owners) = match text.split_once('@') {
            Some((name, owners)) => (name, Some(owners)),
            None => (text, None),
        };
        Ok(Self {
            name: name.parse()?,
            owners: owners.map(str::parse::<OwnerList>).transpose()?,
        })
    }
}

impl TryFrom<String> for AgentAddress {
    type Error = AgentAddressError;

    fn try_from(text: String) -> Result<Self, AgentAddressError> {
        text.parse()
    }
}

impl From<AgentAddress> for String {
    fn from(address: AgentAddress) -> Self {
        address.to_string()
    }
}

impl fmt::Display for AgentAddress {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.owners {
            Some(owners) => write!(formatter, "{}@{owners}", self.name),
            None => write!(formatter, "{}", self.name),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_has_optional_owners() {
        let account = AccountId([7; 20]);
        for text in [
            "poet",
            "poet@*",
            "poet@ben,cyd",
            &format!("poet@{account}"),
            &format!("poet@ben,{account}"),
        ] {
            let address: AgentAddress = text.parse().unwrap();
            assert_eq!(address.name.as_str(), "poet");
            assert_eq!(address.to_string(), text);
        }
        for invalid in [
            "poet@",
            "poet@ben,",
            "poet@ben,*",
            "poet@a,b,c,d,e,f,g,h,i",
            &format!("@{account}"),
            &format!("poet@{account}@{account}"),
        ] {
            assert!(invalid.parse::<AgentAddress>().is_err(), "{invalid}");
        }
    }
}
