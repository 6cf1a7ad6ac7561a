//! Messages on the task lane.

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_blobs::Ticket;
use mesh30k_ledger::features::escrow::{Attestation, TaskReceipt};
use mesh30k_ledger::types::{Hash, NodeId, TxId, Uftns};
use mesh30k_runtime::lanes;
use mesh30k_tasks_core::attached::{CallChain, Usage};
use mesh30k_tasks_core::order::{Order, Quote, RunId, Signed, Work};
use mesh30k_types::blob::BlobRef;
use mesh30k_types::failure::Failure;
use mesh30k_types::job::Job;

/// Maximum size of a request or response on the task lane, in bytes.
pub const MESSAGE_BYTES_MAX: usize = lanes::TASK.max_body_bytes();
/// Inputs and outputs of up to this many bytes travel inside the message, which saves a blob transfer.
pub(crate) const INLINE_BYTES_MAX: u64 = 64 << 10;

/// A request to a host or a validator.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum TaskCall {
    /// Asks for the price and the expected delay of jobs that use this module and these mounts.
    Offer { module: BlobRef, mounts: Vec<BlobRef> },
    /// Starts a run and waits briefly for its result. The requester repeats the request to keep waiting.
    Run(Box<RunRequest>),
    /// Stops a run, which is then not paid.
    Cancel(RunId),
    /// Asks for the key of the output that the transaction `release` paid for.
    Key { release: TxId },
    /// Asks a validator to run a job and to confirm that the receipt for it is false.
    Attest { receipt: Box<TaskReceipt>, job: Box<Job>, ticket: Box<Ticket> },
}

/// An order with everything that a host needs to carry it out.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct RunRequest {
    pub order: Signed<Order>,
    pub work: Work,
    /// The host's own quote. Required for a job, unless the escrow is prepaid.
    pub quote: Option<Signed<Quote>>,
    /// Permission to fetch the work's blobs.
    pub ticket: Ticket,
    /// The content of stdin, if it is small.
    pub stdin: Option<Vec<u8>>,
    /// For an attached agent: who waits for the result, and for how long.
    pub chain: CallChain,
}

/// A response to a [`TaskCall`].
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum TaskAnswer {
    Offer(HostOffer),
    /// The run is in progress and has used about this much fuel.
    Running {
        fuel: u64,
    },
    /// The run has reached the order's limit. It continues with an order whose limit is at least this amount.
    NeedsFunds(Uftns),
    Done(Box<Delivery>),
    Cancelled,
    Key(Hash),
    Attestation(Attestation),
    Refused(Failure),
}

/// A host's price and current load.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct HostOffer {
    pub quote: Signed<Quote>,
    /// Number of jobs that the host runs at the same time.
    pub slots: u32,
    /// Number of jobs that are running or waiting.
    pub queued: u32,
    /// Bytes of the module and the mounts that the host does not have from this requester.
    pub missing_bytes: u64,
    pub is_compiled: bool,
    /// The host's live reading of its grid in mg of CO2e per kWh. Only a private mesh believes it.
    pub intensity_mg_per_kwh: Option<u64>,
}

/// A finished run: its receipt and its encrypted output.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Delivery {
    pub receipt: TaskReceipt,
    /// The billed token counts. Set only for language models.
    pub usage: Option<Usage>,
    pub output: SealedOutput,
    /// Time spent fetching the inputs, in microseconds.
    pub fetch_us: u64,
    /// Time spent compiling the module, in microseconds.
    pub compile_us: u64,
}

/// An encrypted output archive.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum SealedOutput {
    Inline(Vec<u8>),
    /// A blob that the requester fetches from the host.
    Blob(BlobRef, Ticket),
}

impl SealedOutput {
    /// Returns the size in bytes, which is also the size of the decrypted archive.
    #[must_use]
    pub const fn size(&self) -> u64 {
        match self {
            Self::Inline(bytes) => bytes.len() as u64,
            Self::Blob(blob, _) => blob.size,
        }
    }
}

/// Identifies a run on a host.
pub(crate) type RunKey = (NodeId, RunId);
