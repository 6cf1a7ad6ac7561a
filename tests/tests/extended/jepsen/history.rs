//! The checker's input: what the clients and the nemesis did, and what was observed afterwards.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use mesh30k_ledger::records::Totals;
use mesh30k_ledger::types::{Hash, Height};

use super::schedule::FaultKind;

/// The number of parts of each task.
pub(super) const PARTS: u32 = 2;
pub(super) const TRANSFER_UFTNS: u64 = 1_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Workload {
    Wasi,
    Native,
    /// Runs a task, calls an agent that has a side effect, and appends to a file.
    Plan,
    /// Calls a model in a new conversation.
    Model,
    Blob,
    Transfer,
    /// Opens a proposal and votes on it.
    Vote,
    /// Votes a validator of a public network out, or in again.
    Election,
    /// Adds a node to a public network, from a snapshot.
    Registration,
    /// Adds a member to a private mesh, and removes it.
    Membership,
}

impl Workload {
    /// Returns whether a request leaves its tag on the ledger or in the witness agent's log.
    pub(super) const fn has_effect(self) -> bool {
        matches!(
            self,
            Self::Plan | Self::Transfer | Self::Vote | Self::Election | Self::Membership
        )
    }
}

/// One request of a client. All times count from the start of the run.
#[derive(Clone, Debug)]
pub(super) struct Request {
    /// A unique word, which appears in the request's result and effect.
    pub(super) tag: String,
    pub(super) workload: Workload,
    pub(super) node: usize,
    pub(super) began: Duration,
    pub(super) ended: Duration,
    /// The acknowledgement, such as a task's id. After an error, the request may still take effect.
    pub(super) answer: Result<String, String>,
    /// Whether the client then saw the work complete. Only probes wait for that.
    pub(super) completion: Option<Result<(), String>>,
}

impl Request {
    pub(super) const fn is_complete(&self) -> bool {
        matches!(self.completion, Some(Ok(())))
    }
}

/// Returns the correct output of a task, which has one line for each part.
pub(super) fn task_output(tag: &str) -> String {
    (0..PARTS).map(|part| format!("{tag}.{part}\n")).collect()
}

/// A fault as it happened.
#[derive(Clone, Debug)]
pub(super) struct Injection {
    pub(super) kind: FaultKind,
    pub(super) victims: Vec<usize>,
    pub(super) began: Duration,
    pub(super) ended: Duration,
    pub(super) detail: String,
    /// The file that was damaged, relative to the data directory.
    pub(super) damaged: Option<PathBuf>,
}

#[derive(Debug, Default)]
pub(super) struct History {
    pub(super) requests: Vec<Request>,
    pub(super) injections: Vec<Injection>,
}

impl History {
    /// Returns when the last fault ended.
    pub(super) fn healed_at(&self) -> Duration {
        self.injections
            .iter()
            .map(|injection| injection.ended)
            .max()
            .unwrap_or(Duration::ZERO)
    }

    pub(super) fn acknowledged(&self) -> impl Iterator<Item = (&Request, &str)> {
        self.requests
            .iter()
            .filter_map(|request| Some((request, request.answer.as_deref().ok()?)))
    }

    pub(super) fn summary(&self) -> String {
        let ended = self
            .requests
            .iter()
            .map(|request| request.ended)
            .max()
            .unwrap_or(Duration::ZERO);
        format!(
            "{} faults, {} of {} requests acknowledged, probes ended {:.1?} after the last fault",
            self.injections.len(),
            self.acknowledged().count(),
            self.requests.len(),
            ended.saturating_sub(self.healed_at())
        )
    }
}

impl fmt::Display for History {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut lines = Vec::new();
        for Request {
            tag,
            node,
            began,
            ended,
            answer,
            completion,
            ..
        } in &self.requests
        {
            lines.push((
                began,
                ended,
                format!("node {node} {tag}: {answer:?}, completion: {completion:?}"),
            ));
        }
        for Injection {
            kind,
            victims,
            began,
            ended,
            detail,
            ..
        } in &self.injections
        {
            lines.push((
                began,
                ended,
                format!("FAULT {} {victims:?} {detail}", kind.name()),
            ));
        }
        lines.sort();
        for (began, ended, text) in lines {
            writeln!(
                formatter,
                "{:7.2} {:7.2}  {text}",
                began.as_secs_f64(),
                ended.as_secs_f64()
            )?;
        }
        Ok(())
    }
}

/// The state after the run.
#[derive(Debug, Default)]
pub(super) struct Observations {
    /// Maps the tag of each acknowledged request to its stored result.
    pub(super) results: BTreeMap<String, Result<String, String>>,
    /// The tags on the ledger and in the witness agent's log, with repetitions.
    pub(super) effects: Vec<String>,
    /// The block ids that the nodes have at each height.
    pub(super) blocks: BTreeMap<Height, BTreeSet<Hash>>,
    pub(super) validator_changes: u32,
    pub(super) payments: Vec<JobPayment>,
    pub(super) tasks: Vec<TaskAccount>,
    pub(super) money: Money,
    /// Nodes that exited by themselves, and reads that failed.
    pub(super) incidents: Vec<String>,
}

impl Observations {
    pub(super) fn summary(&self) -> String {
        let Self {
            blocks,
            payments,
            validator_changes,
            ..
        } = self;
        format!(
            "{} blocks, {} paid jobs, {validator_changes} validator changes",
            blocks.len(),
            payments.len()
        )
    }
}

/// A payment from an escrow, according to the ledger.
#[derive(Clone, Copy, Debug)]
pub(super) struct JobPayment {
    pub(super) task: Hash,
    pub(super) job: Hash,
    pub(super) price_uftns: u64,
}

/// The money of one task.
#[derive(Clone, Copy, Debug)]
pub(super) struct TaskAccount {
    pub(super) task: Hash,
    pub(super) node: usize,
    pub(super) is_settled: bool,
    /// The cost according to the task's node.
    pub(super) billed_uftns: u64,
    /// What remains in its escrows according to the ledger.
    pub(super) locked_uftns: u64,
    pub(super) accused_hosts: usize,
}

/// Balances at one height.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Money {
    pub(super) totals: Totals,
    /// The sum of the balances, read account by account.
    pub(super) balances_uftns: u64,
    /// What the recipient of all transfers has gained.
    pub(super) received_uftns: u64,
}
