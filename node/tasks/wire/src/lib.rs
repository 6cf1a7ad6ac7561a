//! Messages on the task lane.
//!
//! The lane carries the requests of tasks (`mesh30k-tasks`) and of agents' shared contexts
//! (`mesh30k-agents`). Both crates need its one table, [`TaskCall`], which pairs each request with
//! its answer and its service time.
//!
//! A requester asks for a [`HostOffer`], sends a [`RunOrder`], and watches the run until the host
//! reports a [`Delivery`]. [`mesh30k_tasks_core::run`] explains that protocol.
//!
//! Messages are encoded with Borsh, so the order of the table's rows and of each type's fields is
//! part of the wire format.
#![cfg_attr(test, allow(clippy::unwrap_used))]

mod tree_edit;
pub mod variables;

use std::time::Duration;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_agents_core::CallChain;
use mesh30k_agents_core::contexts::Version;
use mesh30k_arrival_core::event::SignedEvent;
use mesh30k_blobs::Ticket;
use mesh30k_ledger::features::escrow::{Attestation, Mandate, TaskReceipt};
use mesh30k_ledger::types::{AgentId, Hash, NodeId, Purpose, TxId, Uftns};
use mesh30k_runtime::request::DISK_TIME;
use mesh30k_runtime::{lanes, requests};
use mesh30k_tasks_core::host::pool::UsageReport;
use mesh30k_tasks_core::host::queue::{GivingWay, Holding};
use mesh30k_tasks_core::host::reservations::LONG_POLL_MS;
pub use mesh30k_tasks_core::order::ReservationId;
use mesh30k_tasks_core::order::{Quote, RunId, Signed, Work};
use mesh30k_tasks_core::run::{self, Applied, Changes, Commands, StartTimes, Superseded, Watch};
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::blob::BlobRef;
use mesh30k_types::checkpoint::Checkpoint;
use mesh30k_types::failure::Failure;
use mesh30k_types::host_dir::DirName;
use mesh30k_types::job::Job;
use mesh30k_types::live_files::{FileAnswer, FileQuery};
use mesh30k_types::native::Requirements;
use mesh30k_types::output::LogStream;

pub use self::tree_edit::{EDITED_BYTES_MAX, TreeEdit};

/// Maximum size of a request or response on the task lane, in bytes.
pub const MESSAGE_BYTES_MAX: usize = lanes::TASK.max_body_bytes();
/// Maximum number of input blobs that travel in one order.
pub const INLINE_INPUTS_MAX: usize = 16;
/// Maximum size of the answer to a [`LogRequest`], in bytes.
pub const LOG_BYTES_MAX: usize = 64 << 10;
/// Maximum number of runs in a [`RunUsageRequest`].
pub const USAGE_RUNS_MAX: usize = 256;

/// How long fetching, compiling and running a disputed job may take.
pub const CHECK_TIMEOUT: Duration = Duration::from_secs(240);
/// The service time of figures that a user waits for, and that may be missing.
const STATUS_TIME: Duration = Duration::from_secs(1);
/// The service time of a log. It is short, because a sleeping host delays the client's other
/// requests.
const LOG_TIME: Duration = Duration::from_secs(3);

/// An answer, or the other node's refusal.
pub type Refusable<T> = Result<T, Failure>;

requests! {
    /// A request to a host or a validator.
    pub enum TaskCall on lanes::TASK {
        /// Asks for the price and the expected delay of parts.
        Offer(OfferRequest) -> Refusable<HostOffer>;
        /// Orders, stops and releases runs.
        Commands(Commands<RunOrder>) -> Refusable<Result<Applied, Superseded>>, within DISK_TIME;
        /// Waits for changes of the caller's runs.
        Watch(Watch) -> Refusable<Result<Changes<Delivery>, Superseded>>, within DISK_TIME;
        StartTimes(StartTimes) -> Refusable<()>;
        /// Asks a host for one receipt in place of several of its own.
        Sum(SumRequest) -> Refusable<Box<TaskReceipt>>, within DISK_TIME;
        /// Shows a host a payment, which restores the caller's credit. The host waits for its block.
        Paid(PaidRequest) -> Refusable<()>, within DISK_TIME;
        /// Asks a validator to run a job and to confirm that a receipt is false.
        Attest(AttestRequest) -> Refusable<Attestation>, within CHECK_TIMEOUT;
        /// Reads what a native run has written to a stream so far. The answer is empty if there is
        /// nothing new.
        Log(LogRequest) -> Refusable<Vec<u8>>, within LOG_TIME;
        /// Reads the ends of both streams of a native run that has no result, if the host has them.
        LogTails(LogTailsRequest) -> Refusable<Option<LogTails>>, within LOG_TIME;
        /// Takes a place in the host's queue, and waits for its turn.
        Reserve(Reservation) -> Refusable<ReservationState>,
            within Duration::from_millis(LONG_POLL_MS).saturating_add(DISK_TIME);
        /// Gives up a reservation, unless a run has taken it over.
        Unreserve(UnreserveRequest) -> Refusable<()>, within DISK_TIME;
        /// Asks a member what each person holds there, for fair shares across the pool.
        Holdings(HoldingsRequest) -> Refusable<Vec<Holding>>, within DISK_TIME;
        /// Asks a member of a private mesh for its resources and its jobs by person.
        Usage(UsageRequest) -> Refusable<UsageReport>, within STATUS_TIME;
        /// Asks which context switches the caller's agents have missed.
        Contexts(ContextsRequest) -> Refusable<ContextNews>;
        /// Asks the sender of a context for permission to fetch it. It gives none if it has
        /// cancelled the switch.
        ContextTicket(ContextTicketRequest) -> Refusable<Option<Ticket>>, within DISK_TIME;
        /// Asks for the context of each agent that the caller may use.
        ContextList(ContextListRequest) -> Refusable<Vec<(AgentId, AgentName, Option<Hash>)>>;
        /// Asks for a host's data sets, and for each path whether its jobs find it.
        Data(DataRequest) -> Refusable<(Vec<DirName>, Vec<bool>)>;
        /// Asks for the latest checkpoint of a native run.
        Checkpoint(CheckpointRequest) -> Refusable<CheckpointOffer>, within DISK_TIME;
        /// Lists or reads the files of a native run. The answer is `None` unless its program is
        /// running.
        Files(FilesRequest) -> Refusable<Option<FileAnswer>>, within DISK_TIME;
        /// Asks a requester where the ranks of a task run. Only the host of one of them gets an
        /// answer.
        Ranks(RanksRequest) -> Refusable<Vec<RankRun>>, within DISK_TIME;
        /// Asks what each of these native runs has used so far.
        RunUsage(RunUsageRequest) -> Refusable<Vec<Option<RunUsage>>>, within STATUS_TIME;
        /// Asks for how many milliseconds the programs of native jobs have not changed. There is no
        /// number if jobs can read other files than the system's.
        ProgramAge(ProgramAgeRequest) -> Refusable<Option<u64>>, within DISK_TIME;
        /// Asks at which bytes of a run's output archive its stdout and its stderr start.
        LogOffsets(LogOffsetsRequest) -> Refusable<[u64; 2]>, within DISK_TIME;
    }
}

/// The program and the shared mounts of the parts that an offer is for.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct OfferRequest {
    pub program: OfferFor,
    pub mounts: Vec<BlobRef>,
    /// The named token that submitted the task, or `None` for the node's owner.
    pub token: Option<AgentName>,
    pub purpose: Purpose,
}

impl OfferRequest {
    /// Returns the request for a host's price and load for any WASI job.
    pub fn for_quote() -> Self {
        Self {
            program: OfferFor::Wasm(BlobRef::of(b"")),
            mounts: Vec::new(),
            token: None,
            purpose: Purpose::default(),
        }
    }
}

/// See [`TaskCall::Sum`].
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct SumRequest(pub Vec<TaskReceipt>);

/// See [`TaskCall::Paid`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct PaidRequest {
    pub release: TxId,
}

/// A receipt, its job, and the permission to fetch the job's files.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct AttestRequest {
    pub receipt: TaskReceipt,
    pub job: Box<Job>,
    pub ticket: Ticket,
}

/// Selects a stream of a run, from the byte `offset`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct LogRequest {
    pub run: RunId,
    pub stream: LogStream,
    pub offset: u64,
}

/// See [`TaskCall::LogOffsets`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct LogOffsetsRequest(pub RunId);

/// See [`TaskCall::LogTails`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct LogTailsRequest(pub RunId);

/// See [`TaskCall::RunUsage`]. The answer covers the first [`USAGE_RUNS_MAX`] runs.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct RunUsageRequest(pub Vec<RunId>);

/// See [`TaskCall::Checkpoint`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct CheckpointRequest(pub RunId);

/// The answer to [`TaskCall::Checkpoint`].
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct CheckpointOffer {
    /// The host keeps this checkpoint until the next request, even if the run takes further ones.
    pub latest: Option<(Checkpoint, Ticket)>,
    /// What the job's user must know about its checkpoints.
    pub warning: Option<String>,
    /// Why the run was stopped, if that was before its program had finished.
    pub stop: Option<Failure>,
}

/// See [`TaskCall::Files`].
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct FilesRequest {
    pub run: RunId,
    pub query: FileQuery,
}

/// See [`TaskCall::Ranks`]. It names the caller's own run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct RanksRequest(pub RunId);

/// The host and the run of one rank.
pub type RankRun = (NodeId, RunId);

/// See [`TaskCall::Unreserve`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct UnreserveRequest(pub ReservationId);

/// See [`TaskCall::Holdings`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct HoldingsRequest;

/// See [`TaskCall::ProgramAge`].
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct ProgramAgeRequest {
    /// It counts even if it is not on the jobs' `PATH`.
    pub command: String,
}

/// See [`TaskCall::Data`].
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct DataRequest {
    pub paths: Vec<String>,
}

/// See [`TaskCall::Usage`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct UsageRequest;

/// See [`TaskCall::Contexts`].
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct ContextsRequest(pub Vec<ContextDigest>);

/// See [`TaskCall::ContextTicket`].
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct ContextTicketRequest(pub SignedEvent);

/// See [`TaskCall::ContextList`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct ContextListRequest;

/// The program that an offer is for.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
#[expect(clippy::large_enum_variant, reason = "a request has only one")]
pub enum OfferFor {
    /// A WASI module.
    Wasm(BlobRef),
    Native(Requirements),
    /// An agent that is attached to the host.
    Agent(AgentId),
}

/// A place in a host's queue for one free part. The requester chooses the part when the place is
/// granted.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Reservation {
    pub id: ReservationId,
    /// The named token whose tasks wait, or `None` for the node's owner.
    pub token: Option<AgentName>,
    pub program: OfferFor,
    /// The sum of a WASI job's limits on memory and output. Other work ignores it.
    pub memory_bytes: u64,
    pub purpose: Purpose,
}

/// The answer to a [`Reservation`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum ReservationState {
    /// The requester must repeat the request to keep the place.
    Queued,
    /// The host briefly holds the resources, for a run that names the reservation.
    Granted,
}

/// Everything that a host needs to carry out a run.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct RunOrder {
    pub work: Work,
    /// The checkpoint from which a native job continues. It is not part of the work's hash.
    pub resume: Option<Checkpoint>,
    /// The agent under which the work runs, and which signs the receipt. Only a node's own job may
    /// have none.
    pub agent: Option<AgentId>,
    /// `None` for a free run, which needs no transaction.
    pub payment: Option<OrderPayment>,
    /// Permission to fetch the work's blobs. A node's own run needs none.
    pub ticket: Option<Ticket>,
    /// The contents of the part's own inputs and of a project's edited files, if they are small.
    pub inputs: Vec<Vec<u8>>,
    /// Give the listings of a project's mounts, from those of its last run on this host.
    pub edits: Vec<TreeEdit>,
    /// For an attached agent: who waits for the result, and for how long.
    pub chain: CallChain,
    /// Determines the priority of the run.
    pub purpose: Purpose,
    /// The named token that submitted the task, or `None` for the node's owner.
    pub token: Option<AgentName>,
    /// The grant whose resources a free run takes over. The host ignores an unknown id.
    pub reservation: Option<ReservationId>,
    /// True if the run prepares everything, and then waits for [`StartTimes`].
    pub is_held: bool,
    /// True if the host may stop the run for more important work.
    pub may_restart: bool,
    /// True if a native job gets its stdin through a tunnel from the requester.
    pub streams_stdin: bool,
    /// True if the work lacks its environment variables, because they are those of the batch's
    /// previous order; see [`variables`].
    pub shares_variables: bool,
}

impl RunOrder {
    /// Returns the size of what the order carries so that the host need not fetch it.
    pub fn inline_bytes(&self) -> usize {
        let edits = self.edits.iter().map(TreeEdit::encoded_bytes);
        self.inputs.iter().map(Vec::len).chain(edits).sum()
    }

    /// Returns what happens to the run if more important work needs its resources.
    pub fn giving_way(&self) -> GivingWay {
        match &self.work {
            _ if !self.may_restart => GivingWay::Never,
            Work::Call(_) => GivingWay::Never,
            // A host is paid only for a result, so it keeps the work that it has done.
            Work::Job(_) if self.payment.is_some() => GivingWay::Suspend,
            Work::Native(job) if job.checkpoint.is_some() => GivingWay::Checkpoint,
            Work::Job(_) | Work::Native(_) => GivingWay::Restart,
        }
    }
}

/// How a run will be paid. A later order for the same run replaces the limit.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct OrderPayment {
    /// The price of 10^9 fuel, of 1,000 tokens or of one call, depending on the work.
    pub rate: Uftns,
    /// The highest price that the requester pays. The host pauses a job that reaches it.
    pub limit: Uftns,
    /// The host's own quote. Required for a WASI job.
    pub quote: Option<Signed<Quote>>,
    /// Set if another account than the requester's pays.
    pub mandate: Option<Mandate>,
}

/// What a host knows about the context of one of its agents.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct ContextDigest {
    pub agent: AgentId,
    pub name: AgentName,
    /// The latest switch that the agent has made, refused or is catching up with.
    pub known: Option<Version>,
}

/// The answer to [`TaskCall::Contexts`].
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct ContextNews {
    /// Later switches that the answering host has made, and that select one of the caller's agents.
    pub missed: Vec<SignedEvent>,
    /// The contexts of the answering host's agents with the same names.
    pub current: Vec<(AgentName, Option<Hash>)>,
}

/// What a native run has used so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct RunUsage {
    pub wall_us: u64,
    pub cpu_us: u64,
    pub peak_memory_bytes: u64,
}

/// The ends of both streams of a run.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct LogTails {
    pub stdout: LogTail,
    pub stderr: LogTail,
}

/// The end of one stream.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct LogTail {
    /// Number of earlier bytes.
    pub offset: u64,
    pub bytes: Vec<u8>,
}

/// A host's price and current load.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct HostOffer {
    pub quote: Signed<Quote>,
    /// Number of such parts that the host runs at the same time.
    pub slots: u32,
    /// The work that is running or waiting, in the unit of `slots`.
    pub queued: u32,
    /// Number of further parts that could start if less important jobs gave way to them.
    pub displaceable: u32,
    /// Bytes of the module and the mounts that the host does not have from this requester.
    pub missing_bytes: u64,
    pub is_compiled: bool,
    /// The host's live reading of its grid in mg of CO2e per kWh. Only a private mesh believes it.
    pub intensity_mg_per_kwh: Option<u64>,
    /// Identifies the version of the native command, or of the agent's program, if the host knows
    /// it.
    pub fingerprint: Option<Hash>,
}

/// A finished run: its report and its output.
pub type Delivery = run::Delivery<DeliveredOutput>;

/// An output archive.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum DeliveredOutput {
    Inline(Vec<u8>),
    /// A blob that the requester fetches from the host.
    Blob(BlobRef, Ticket),
}

impl DeliveredOutput {
    /// Returns the size in bytes.
    pub const fn size(&self) -> u64 {
        match self {
            Self::Inline(bytes) => bytes.len() as u64,
            Self::Blob(blob, _) => blob.size,
        }
    }
}

/// Identifies a run on a host.
pub type RunKey = (NodeId, RunId);
