//! Messages on the model lane.

use std::time::Duration;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_agents_core::{Endpoint, Usage};
use mesh30k_ledger::features::escrow::TaskReceipt;
use mesh30k_ledger::types::{AgentId, Hash, Height, Purpose, TxId, Uftns};
use mesh30k_models_core::calls::{Head, Load, ModelInfo};
use mesh30k_runtime::request::DISK_TIME;
use mesh30k_runtime::{lanes, requests};
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::caller::CallerKind;
use mesh30k_types::failure::Failure;

/// Maximum number of agents in one [`DescribeAgents`]. It keeps the response below 256 KiB.
pub(super) const DESCRIBED_MAX: usize = 48;

/// Identifies one call among a requester's calls to a host.
pub(super) type CallId = u64;

/// An agent and the price of 1,000 of its tokens. A requester has one tab for each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub(super) struct Terms {
    pub(super) agent: AgentId,
    pub(super) rate: Uftns,
}

/// The service time of a call's messages. The host holds a read for a second, and a model may use
/// all its cores.
pub(super) const READ_TIME: Duration = Duration::from_secs(4);

/// An operator holds a request for its scores this long, unless they change.
pub(super) const SCORES_HOLD: Duration = Duration::from_secs(50);

pub(super) type Refusable<T> = Result<T, Failure>;

requests! {
    pub(super) enum ModelRequest on lanes::MODEL {
        /// Asks for the models that the sender may call.
        DescribeModels -> Refusable<Vec<Served>>;
        /// Starts a call, and reads its first batch if the request is complete.
        Start { open: Open, read: Read } -> Refusable<Option<Batch>>, within READ_TIME;
        Read(Read) -> Refusable<Batch>, within READ_TIME;
        /// Ends a call, and stops its generation. The answer is its final charge.
        Close { id: CallId } -> Refusable<(Usage, Consumption)>, within READ_TIME;
        /// Asks for a receipt for at most this many of the tokens that the sender owes, if any.
        GetReceipt { terms: Terms, tokens_max: u64 } -> Refusable<Option<Box<TaskReceipt>>>,
            within DISK_TIME;
        /// Names the transaction that paid the last receipt. The host waits for its block.
        Paid { terms: Terms, release: TxId } -> Refusable<()>, within DISK_TIME;
        /// Sends the next piece of a call's request. It may be repeated.
        Piece { id: CallId, offset: u32, piece: Vec<u8> } -> Refusable<()>, within READ_TIME;
        /// The answer for an agent is `None` if it is gone, or if the sender may not call it.
        DescribeAgents { agents: Vec<AgentId> } -> Refusable<Vec<Option<Described>>>;
        /// Asks for the scores that an operator shares, as JSON. This is a long poll. The
        /// answer is `None` if that JSON still has the hash `known`.
        GetScores { known: Hash } -> Refusable<Option<Vec<u8>>>,
            within SCORES_HOLD.saturating_add(READ_TIME);
    }
}

#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(super) struct Open {
    pub(super) terms: Terms,
    /// The host checks the name, because agent ids are reused.
    pub(super) name: AgentName,
    pub(super) endpoint: Endpoint,
    /// Who made the call on the requester's node.
    pub(super) caller: CallerKind,
    /// The name of the token that pays. Each one has its own fair share of the slots.
    pub(super) token: Option<AgentName>,
    /// Sets the call's priority, if the requester's account may use this purpose.
    pub(super) purpose: Purpose,
    /// Set in a private mesh, whose members share the names of model files.
    pub(super) listed: Option<ListedFile>,
    /// A small request. A large one follows in pieces.
    pub(super) body: Vec<u8>,
    /// The size of the whole request.
    pub(super) body_bytes: u32,
}

/// The file that a model's name stands for on the requester's ledger.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(super) struct ListedFile {
    /// `None` if no file has the name.
    pub(super) file: Option<Hash>,
    /// The requester's last final block.
    pub(super) height: Height,
}

/// A long poll for the next batch. Repeating an index returns the same batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(super) struct Read {
    pub(super) id: CallId,
    pub(super) index: u64,
    /// The number of generated tokens that the requester can pay for, from the start of the answer.
    pub(super) tokens_max: u32,
}

/// The next part of an answer. It is empty if nothing was ready in time.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(super) struct Batch {
    /// Set from the first token on.
    pub(super) head: Option<Head>,
    /// The hash of the model file that answers, if the host runs its server. Set with `head`.
    pub(super) file: Option<Hash>,
    /// Set once the agent has the job.
    pub(super) consumption: Consumption,
    pub(super) bytes: Vec<u8>,
    /// The charge from the start of the answer to the end of this batch.
    pub(super) usage: Usage,
    pub(super) load: Load,
    /// True if the host continues only after a payment, or after a read with a higher `tokens_max`.
    pub(super) wants_payment: bool,
    /// Set in the last batch.
    pub(super) end: Option<Result<Completed, Failure>>,
}

/// The host's inputs for estimating the emissions of an answer. Its receipts carry the same values.
/// They do not affect the price.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(super) struct Consumption {
    /// The model's number of parameters, if known.
    pub(super) parameters: Option<u64>,
    /// The host's live reading of its grid's intensity, if it has a feed.
    pub(super) live_mg_per_kwh: Option<u64>,
}

/// The end of a complete answer.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(super) struct Completed {
    /// The time that the agent took, without the wait for a slot.
    pub(super) wall_us: u64,
    /// The owner's checks that failed without blocking the answer.
    pub(super) flags: Vec<String>,
}

/// What an owner says about an agent. The receiver validates the texts.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(super) struct Described {
    /// The receiver checks the name, because agent ids are reused.
    pub(super) name: AgentName,
    pub(super) description: Option<String>,
    pub(super) input_schema: Option<String>,
}

/// An agent that serves a model.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(super) struct Served {
    pub(super) terms: Terms,
    pub(super) model: ModelInfo,
    pub(super) slots: u32,
    pub(super) queued: u32,
    pub(super) tokens_per_s: Option<u32>,
    /// The host's live reading of its grid's intensity, if it has a feed.
    pub(super) live_mg_per_kwh: Option<u64>,
}
