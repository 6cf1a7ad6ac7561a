//! Task receipts: signed reports of completed work.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::codec::encode;
use crate::keys::{PublicKey, SecretKey, Signature, verify};
use crate::signing::{ChainContext, Domain, signing_hash};
use crate::types::{AgentId, Hash, NodeId, Uftns};

/// Metered fuel in one unit of work.
pub const FUEL_PER_UNIT: u64 = 1_000_000;
/// Maximum number of runs whose sums one report can state.
pub const MAX_RECEIPT_RUNS: u32 = 256;

/// Methods of determining energy use, from most to least accurate.
#[derive(
    Debug,
    Clone,
    Copy,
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
pub enum EnergyMethod {
    /// Measured: the job's share of the processors' counters (RAPL), and the power of its GPUs
    /// (NVML).
    Counters,
    /// Modelled from CPU time, memory and the processor's thermal design power, as in Green
    /// Algorithms.
    Tdp,
    /// The same model with a default power per core.
    UnknownProcessor,
    /// Guessed from wall time and the typical power of the agent's class or of a GPU.
    ClassDefault,
    /// Estimated from a language model's tokens, and from its number of parameters if that is
    /// known.
    PerToken,
}

impl EnergyMethod {
    /// Returns a human-readable name for the source of an energy figure.
    pub const fn source(self) -> &'static str {
        match self {
            Self::Counters => "measured by energy counters",
            Self::Tdp => "modelled from CPU time and TDP",
            Self::UnknownProcessor => "modelled for an unknown processor",
            Self::ClassDefault => "guessed from run time",
            Self::PerToken => "estimated from tokens and model size",
        }
    }

    /// States the source of a figure and its uncertainty. The carbon guide gives the reasons for
    /// the factors.
    pub fn describe(self) -> String {
        let factor = match self {
            Self::Counters => "1.5",
            Self::Tdp => "2",
            Self::UnknownProcessor => "3",
            Self::ClassDefault | Self::PerToken => "10",
        };
        format!("{}, uncertain by a factor of about {factor}", self.source())
    }
}

/// Calls that a host has answered with a listed model. The host asserts this: the ledger cannot see
/// which file has answered.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct ModelCalls {
    /// The listing of the model's file. The ledger ignores any other id, so that a host cannot make
    /// its requester's payment fail.
    pub listing: Hash,
    /// The number of calls that have begun since the last payment. It moves no money.
    pub calls: u32,
}

/// A report on one run of a task's part, or on the sums of several runs. The host and the agent
/// both sign it.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct TaskReport {
    /// The task id from the escrow.
    pub task: Hash,
    /// Zero-based index of the escrow's part that pays for the report.
    pub part: u32,
    /// Hash of the module that ran.
    pub module: Hash,
    /// Hash of the part's job, which covers all of its inputs. Zero for several runs.
    pub input: Hash,
    /// Hash of the part's output. Zero for several runs.
    pub output: Hash,
    /// The number of runs whose sums the report states, from 1 to 256. A host can claim any number,
    /// so it appears in statistics, but moves no money and weighs no rating.
    pub runs: u32,
    /// Exit code. A part that failed is paid like any other.
    pub exit_code: i32,
    /// Metered fuel.
    pub fuel: u64,
    /// Prompt tokens plus generated tokens of a language model, and otherwise 0.
    pub tokens: u64,
    /// The base price that the host asks. Must not exceed the escrow's `amount_per_part`.
    pub price: Uftns,
    /// Wall time in microseconds.
    pub wall_us: u64,
    /// Peak memory of the sandbox in bytes.
    pub peak_memory_bytes: u64,
    /// Energy in millijoules, as the host measured or estimated it. It is reported, but moves no
    /// money.
    pub energy_mj: u64,
    /// The method used to determine the energy use.
    pub energy_method: EnergyMethod,
    /// The host's live reading of its grid's intensity in milligrams of CO2e per kilowatt-hour, if
    /// it has a feed. On a public network it is reported, but moves no money.
    pub intensity_mg_per_kwh: Option<u64>,
    /// The listed model that produced the tokens. The host pays its royalty out of `price`.
    pub model: Option<ModelCalls>,
    /// The node that ran the part.
    pub host: NodeId,
    /// The agent that ran the part.
    pub agent: AgentId,
}

/// A task report signed by the host and the agent.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct TaskReceipt {
    /// The signed report.
    pub report: TaskReport,
    /// Signature by the node's host key.
    pub host_signature: Signature,
    /// Signature by the agent's key.
    pub agent_signature: Signature,
}

impl TaskReport {
    /// Returns the hash that the host and the agent sign.
    pub fn signing_hash(&self, context: &ChainContext) -> Hash {
        signing_hash(Domain::TaskReceipt, context, &encode(self))
    }

    /// Signs the report with the host key and the agent key.
    pub fn sign(self, context: &ChainContext, host: &SecretKey, agent: &SecretKey) -> TaskReceipt {
        let message = self.signing_hash(context);
        TaskReceipt {
            report: self,
            host_signature: host.sign(message.as_bytes()),
            agent_signature: agent.sign(message.as_bytes()),
        }
    }
}

impl TaskReceipt {
    /// Returns whether the host signature is valid for `key`.
    pub fn is_signed_by_host(&self, key: &PublicKey, context: &ChainContext) -> bool {
        verify(
            key,
            self.report.signing_hash(context).as_bytes(),
            &self.host_signature,
        )
    }

    /// Returns whether the agent signature is valid for `key`.
    pub fn is_signed_by_agent(&self, key: &PublicKey, context: &ChainContext) -> bool {
        verify(
            key,
            self.report.signing_hash(context).as_bytes(),
            &self.agent_signature,
        )
    }
}

/// Converts fuel to units of work, rounded up and at least 1.
pub const fn task_units(fuel: u64) -> u64 {
    let units = fuel.div_ceil(FUEL_PER_UNIT);
    if units == 0 { 1 } else { units }
}
