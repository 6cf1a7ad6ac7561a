//! The messages between a [`Link`](super::Link) and a host. `O` is an order, and `D` is the
//! delivery of a result.

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_agents_core::Usage;
use mesh30k_ledger::features::escrow::{TaskReceipt, TaskReport};
use mesh30k_ledger::keys::Signature;
use mesh30k_ledger::types::Uftns;
use mesh30k_types::failure::Failure;
use mesh30k_types::time::MeshTimeUs;

use crate::order::RunId;

/// Maximum number of runs that one request may name.
pub const COMMANDS_MAX: usize = 512;
/// Maximum encoded size of the environment variables of a batch with several orders, if each order
/// had its own copy. So a batch fits into a message even if its orders cannot share them.
pub const VARIABLE_BYTES_MAX: usize = 704 << 10;

/// Identifies one link of a requester to a host. A later link has a higher number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub struct Session(pub u64);

/// Identifies a host's state for a session. After the epoch changes, the host reports a run only
/// once the requester has sent another command for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Epoch(pub u64);

/// A host has seen this later session of the same requester, and has ignored the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Superseded(pub Session);

/// What a requester wants of one run. After any command but `Release`, the host reports the run.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Command<O> {
    /// Starts the run. If the host has it already, this is an `Amend`.
    Order(O),
    /// Replaces the price limit of a run. It never starts one.
    Amend(O),
    /// Asks for a report.
    Follow,
    /// Ends the run unless its program has started.
    Withdraw,
    /// Like `Withdraw`, but a native program that has started gets SIGTERM, and delivers the files
    /// so far.
    Stop,
    /// Removes the run with its result. The requester has stored that, or does not want it.
    Release,
}

/// A batch of commands.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Commands<O> {
    pub session: Session,
    /// Increases with each batch of the session, from 1.
    pub sequence: u64,
    pub commands: Vec<(RunId, Command<O>)>,
}

/// The answer to [`Commands`].
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Applied {
    pub epoch: Epoch,
    /// The orders that the host does not accept, and the runs that it does not have.
    pub refusals: Vec<(RunId, Failure)>,
}

/// A position in the sequence of a requester's changes on a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Cursor {
    pub epoch: Epoch,
    pub version: u64,
}

/// Asks for the runs that have changed. If there are none, the host waits for one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Watch {
    pub session: Session,
    /// The cursor of the last answer, or `None` for a report on every run that the session has
    /// named.
    pub after: Option<Cursor>,
    /// How long the host may wait, in milliseconds.
    pub hold_ms: u32,
    /// The answer ends with the report that reaches this size. The requester lowers it on a slow
    /// connection.
    pub bytes_max: u32,
}

/// The answer to a [`Watch`].
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Changes<D> {
    pub cursor: Cursor,
    pub reports: Vec<Report<D>>,
}

/// The state of one run on its host.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Report<D> {
    pub run: RunId,
    /// The price limit of the host's latest order for a paid run. The status refers to it.
    pub limit: Option<Uftns>,
    /// Set once a held run has started.
    pub start: Option<Started>,
    /// Changes whenever the host has news about the run's checkpoints. It is 0 before the first.
    pub checkpoint_version: u32,
    pub status: Status<D>,
}

/// How far a run has got.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Status<D> {
    /// The run waits for its inputs, its environment or resources.
    Queued,
    /// The run has had its resources for `running_ms`, and has used about this much fuel.
    Running {
        running_ms: u64,
        fuel: u64,
    },
    /// The held run needs only its start time.
    Ready,
    /// The run has reached its price limit. It continues with a limit of at least this amount.
    NeedsFunds(Uftns),
    /// The result exceeds the requester's credit. The delivery has the receipt, but no output.
    Withheld(D),
    Finished(D),
    Failed(Failure),
    /// The program has not started, and never will.
    Withdrawn,
}

/// A finished run: its report, and the source `S` of its output.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Delivery<S> {
    pub report: TaskReport,
    /// The signatures of the host and the agent. Only a paid run and another node's WASI job have
    /// them, because only their receipts can be paid or refuted.
    pub signatures: Option<(Signature, Signature)>,
    /// The billed token counts. Set only for language models.
    pub usage: Option<Usage>,
    /// `None` while the host withholds the output.
    pub output: Option<S>,
    /// The size of the output archive.
    pub output_bytes: u64,
    /// Time spent fetching the inputs, in microseconds.
    pub fetch_us: u64,
    /// Time spent compiling the module, in microseconds.
    pub compile_us: u64,
    /// The measured CPU time of a native run, in microseconds. It is 0 for other work.
    pub cpu_us: u64,
}

/// The start of a held run, as its host observed it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Started {
    /// The observed start minus the requested one, on the host's mesh clock.
    pub error_us: i64,
    /// The error bound of that clock, if it is known.
    pub clock_bound_us: Option<u32>,
}

/// Gives ready runs their start times. It is a request of its own, so that it never waits behind a
/// slow order.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct StartTimes(pub Vec<(RunId, MeshTimeUs)>);

impl<S> Delivery<S> {
    /// Returns the signed report.
    pub fn receipt(&self) -> Option<TaskReceipt> {
        let (host_signature, agent_signature) = self.signatures?;
        Some(TaskReceipt {
            report: self.report,
            host_signature,
            agent_signature,
        })
    }
}

impl<O> Command<O> {
    /// Returns the order, if the command has one.
    pub const fn order(&self) -> Option<&O> {
        if let Self::Order(order) | Self::Amend(order) = self {
            Some(order)
        } else {
            None
        }
    }

    /// Like [`Self::order`], for changing it.
    pub const fn order_mut(&mut self) -> Option<&mut O> {
        if let Self::Order(order) | Self::Amend(order) = self {
            Some(order)
        } else {
            None
        }
    }

    /// Replaces the order, if the command has one.
    pub fn map<P>(self, replace: impl FnOnce(O) -> P) -> Command<P> {
        match self {
            Self::Order(order) => Command::Order(replace(order)),
            Self::Amend(order) => Command::Amend(replace(order)),
            Self::Follow => Command::Follow,
            Self::Withdraw => Command::Withdraw,
            Self::Stop => Command::Stop,
            Self::Release => Command::Release,
        }
    }
}

impl<O> Command<Option<O>> {
    /// Returns `None` if the command lacks its order.
    pub fn transpose(self) -> Option<Command<O>> {
        Some(match self {
            Self::Order(order) => Command::Order(order?),
            Self::Amend(order) => Command::Amend(order?),
            Self::Follow => Command::Follow,
            Self::Withdraw => Command::Withdraw,
            Self::Stop => Command::Stop,
            Self::Release => Command::Release,
        })
    }
}

impl<O> Commands<O> {
    /// Replaces each order.
    pub fn map<P>(self, mut replace: impl FnMut(RunId, O) -> P) -> Commands<P> {
        let commands = self
            .commands
            .into_iter()
            .map(|(run, command)| (run, command.map(|order| replace(run, order))));
        Commands {
            session: self.session,
            sequence: self.sequence,
            commands: commands.collect(),
        }
    }
}

impl<D> Report<D> {
    /// Replaces a finished run's delivery. If `deliver` fails, so does the run.
    pub fn deliver<E>(self, deliver: impl FnOnce(D) -> Result<E, Failure>) -> Report<E> {
        let status = match self.status {
            Status::Queued => Status::Queued,
            Status::Running { running_ms, fuel } => Status::Running { running_ms, fuel },
            Status::Ready => Status::Ready,
            Status::NeedsFunds(least) => Status::NeedsFunds(least),
            Status::Finished(result) => {
                deliver(result).map_or_else(Status::Failed, Status::Finished)
            }
            Status::Withheld(result) => {
                deliver(result).map_or_else(Status::Failed, Status::Withheld)
            }
            Status::Failed(failure) => Status::Failed(failure),
            Status::Withdrawn => Status::Withdrawn,
        };
        Report {
            run: self.run,
            limit: self.limit,
            start: self.start,
            checkpoint_version: self.checkpoint_version,
            status,
        }
    }
}
