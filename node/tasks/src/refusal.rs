//! Reasons why a host did not complete a part.

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::types::{AgentId, EscrowId, Hash, NodeId, TxId};
use mesh30k_sandbox::ExecutionError;

/// The reason why a host did not complete a part. It is sent back to the requester's node.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, thiserror::Error)]
pub enum TaskRefusal {
    /// The host's owner has disabled tasks.
    #[error("node {0} does not accept tasks (its tasks.enabled is false)")]
    Disabled(NodeId),
    /// The escrow is not in the host's ledger.
    #[error("escrow {0} is not final on the host's ledger")]
    NoEscrow(EscrowId),
    /// The escrow is closed.
    #[error("escrow {escrow} is {status} and makes no more payments")]
    EscrowClosed { escrow: EscrowId, status: String },
    /// The part number is out of range.
    #[error("part {part} of escrow {escrow} does not exist: the escrow has {parts} parts, numbered from 0")]
    UnknownPart { escrow: EscrowId, part: u32, parts: u32 },
    /// The part has already been paid.
    #[error("part {part} of escrow {escrow} has already been paid")]
    Released { escrow: EscrowId, part: u32 },
    /// The module's hash does not match the one in the escrow.
    #[error("module mismatch: got {found}, but the escrow pays for {expected}")]
    OtherModule { found: Hash, expected: Hash },
    /// The host has no built-in module with this name.
    #[error("the host has no built-in module `{0}`; send the module's binary instead")]
    UnknownModule(String),
    /// The agent is on a different host.
    #[error("agent {agent} is not hosted by node {host}")]
    NotHosted { agent: AgentId, host: NodeId },
    /// The agent's key is not on this host.
    #[error("the host does not have the key of agent {0}")]
    NoKey(AgentId),
    /// The agent is frozen.
    #[error("agent {agent} is frozen: {reason}")]
    Frozen { agent: AgentId, reason: String },
    /// The same work is already running on this host.
    #[error("this part is already running on the host; repeat the request to get its receipt")]
    InProgress,
    /// The host is at capacity, or the requester has reached a limit.
    #[error("the host cannot accept the task now: {0}")]
    Busy(String),
    /// The task was stopped by a freeze, a shutdown or a host-specific limit.
    #[error("the task was stopped on its host: {0}")]
    Stopped(String),
    /// The module exceeded its limits or trapped. The result would be the same on every host.
    #[error("{0}")]
    Execution(String),
    /// The module exited with a non-zero code.
    #[error("the module failed with exit code {0}")]
    Failed(i32),
    /// The output exceeds the response size limit.
    #[error("the response is {bytes} bytes, but the limit is {limit}")]
    AnswerTooLarge { bytes: u64, limit: u64 },
    /// The request is malformed.
    #[error("malformed request: {0}")]
    Malformed(String),
    /// The host had an internal error.
    #[error("the host failed: {0}")]
    Host(String),
    /// The escrow cannot cover the part's carbon charge on this host, so the ledger would reject the whole payment.
    #[error("the escrow cannot cover the part's carbon charge on this host, so the output is withheld: {0}")]
    ReserveShort(String),
    /// The request does not match the work that the escrow pays for. The host checks this because any node can refer to
    /// any escrow in a request.
    #[error(
        "escrow {0} does not pay for this work: it was opened for another input or skill, or for less than the price"
    )]
    OtherWork(EscrowId),
    #[error("no program with that name, skill and price is currently attached as agent {0}")]
    NotAttached(AgentId),
    #[error("all slots of agent {0} are in use")]
    Occupied(AgentId),
    /// An attached agent started the work but did not finish it.
    #[error("agent {agent} failed: {reason}")]
    AgentFailed { agent: AgentId, reason: String, retry: bool },
    #[error("agent {0} is quarantined; see `mesh30k conflict list --agent {0}`")]
    Quarantined(AgentId),
    #[error("transaction {0} is not a final payment for a part; an answer can be decrypted only after payment")]
    Unpaid(TxId),
    #[error(
        "escrow {0} pays only one account, the seller of its market order or the winner of its auction; use \
         one of that account's agents"
    )]
    OtherPayee(EscrowId),
}

impl TaskRefusal {
    /// Returns whether the refusal is specific to this host or agent. If so, retrying elsewhere may succeed.
    #[must_use]
    pub const fn is_local(&self) -> bool {
        match self {
            Self::AgentFailed { retry, .. } => *retry,
            Self::Disabled(_)
            | Self::NotAttached(_)
            | Self::Occupied(_)
            | Self::NoEscrow(_)
            | Self::UnknownModule(_)
            | Self::NotHosted { .. }
            | Self::NoKey(_)
            | Self::Unpaid(_)
            | Self::OtherPayee(_)
            | Self::Frozen { .. }
            | Self::Quarantined(_)
            | Self::InProgress
            | Self::Busy(_)
            | Self::Stopped(_)
            | Self::ReserveShort(_)
            | Self::Host(_) => true,
            Self::EscrowClosed { .. }
            | Self::UnknownPart { .. }
            | Self::Released { .. }
            | Self::OtherModule { .. }
            | Self::Execution(_)
            | Self::Failed(_)
            | Self::OtherWork(_)
            | Self::AnswerTooLarge { .. }
            | Self::Malformed(_) => false,
        }
    }
}

impl From<ExecutionError> for TaskRefusal {
    fn from(error: ExecutionError) -> Self {
        let reason = error.to_string();
        match error {
            ExecutionError::Busy { .. } => Self::Busy(reason),
            ExecutionError::Cancelled => Self::Stopped(reason),
            ExecutionError::Engine { .. } => Self::Host(reason),
            // Timeouts and resource ceilings are host-specific, so another host may succeed.
            ExecutionError::Timeout { .. } | ExecutionError::AboveCeiling { .. } => Self::Stopped(reason),
            _ => Self::Execution(reason),
        }
    }
}
