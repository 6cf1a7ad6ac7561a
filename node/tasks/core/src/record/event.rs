//! The entries of a task's journal.

use std::sync::Arc;

use mesh30k_ledger::features::carbon::Footprint;
use mesh30k_ledger::features::escrow::{Mandate, TaskReceipt};
use mesh30k_ledger::types::{
    AccountId, Capabilities, EscrowId, Hash, NetworkKind, NodeId, TimeMs, TxId, Uftns,
};
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::blob::BlobRef;
use mesh30k_types::caller::{Caller, Payer};
use mesh30k_types::checkpoint::Checkpoint;
use mesh30k_types::failure::Failure;
use mesh30k_types::job::Job;
use mesh30k_types::native::ResourceRequest;
use mesh30k_types::time::MeshTimeUs;
use serde::{Deserialize, Serialize};

use crate::order::native_module;
use crate::record::{Charge, FreeOrder, Invoice, Settlement, TabId};
use crate::schedule::choice::Choice;
use crate::schedule::{Candidate, CandidateId};
use crate::spec::group::PartStart;
use crate::spec::secrets::Secrets;
use crate::spec::{AgentQuery, NewCode, Program, TaskSpec, Verify};
use crate::status::{PartResult, Stage, TaskState};
use crate::users::person::Person;

/// The first entry of a journal: the task, and what the node decided when it accepted the task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Submission {
    pub spec: TaskSpec,
    pub at: TimeMs,
    /// The order of submission on this node. It does not depend on the clock.
    pub sequence: u64,
    /// The node that owns the task.
    pub requester: NodeId,
    pub payer: AccountId,
    /// For an agent task: the query with its skill and pinned owner filled in.
    pub agents: Option<AgentQuery>,
    /// For a task with `all`: the only place where each part may run.
    #[serde(default)]
    pub pins: Vec<CandidateId>,
    /// The listing that the task's escrows name: the one from which the payer bought the program,
    /// or the agent's.
    pub listing: Option<Hash>,
    /// The highest rate that the task accepts from a host.
    pub rate_max: Uftns,
    pub max_cost: Uftns,
    pub submitter: Caller,
    /// What the submitter's token was charged in advance.
    pub advance: Uftns,
    /// The name of the submitter's token. It is kept after the token is revoked. An attached
    /// agent's calls have none.
    pub token_name: Option<AgentName>,
}

impl Submission {
    /// Applies an event that changes what the task's parts run with, and ignores all others.
    pub fn amend(self: &mut Arc<Self>, event: &Event) {
        match event {
            Event::HostsExcluded(hosts) => Arc::make_mut(self).spec.options.exclude(hosts),
            Event::StdinStored(stdin) => {
                if let Some(part) = Arc::make_mut(self).spec.parts.first_mut() {
                    part.stdin = *stdin;
                }
            }
            Event::LimitsChanged(resources) => {
                if let Program::Native(program) = &mut Arc::make_mut(self).spec.program {
                    program.resources = *resources;
                }
            }
            Event::Unblocked(Inherited {
                tree: Some(tree), ..
            }) => Arc::make_mut(self).spec.mount_last(*tree),
            Event::Revised {
                code,
                secret_names,
                inherited,
            } => {
                let spec = &mut Arc::make_mut(self).spec;
                code.apply_to(spec, *inherited);
                spec.options.secrets.clone_from(secret_names);
            }
            _ => {}
        }
    }

    /// Returns the person whose task this is.
    pub const fn person(&self) -> Person {
        Person {
            node: self.requester,
            token: self.token_name,
        }
    }

    /// Returns how the task is verified. The node fills this in when it accepts the task.
    pub fn verify(&self) -> Verify {
        self.spec.options.verify.unwrap_or_default()
    }

    /// Returns the job of a part, without secrets, or `None` if the part does not exist or the
    /// program is not WASI.
    pub fn job(&self, part: u32) -> Option<Job> {
        let Program::Wasm(program) = &self.spec.program else {
            return None;
        };
        Some(program.job(self.spec.parts.get(part as usize)?))
    }

    /// Returns the key of a part in the result cache, or `None` if its results are not cached.
    ///
    /// Each token has its own keys, because a hit would reveal that another person has run the same
    /// job.
    pub fn cache_key(&self, part: u32) -> Option<Hash> {
        let part = self.spec.parts.get(part as usize)?;
        let job = match &self.spec.program {
            _ if self.has_secrets() || self.spec.options.is_group() => None,
            Program::Wasm(program) => Some(program.job(part).hash()),
            // These inputs can change under their names.
            Program::Native(program)
                if program.needs_network
                    || !program.data.is_empty()
                    || !program.caches.is_empty() =>
            {
                None
            }
            Program::Native(program) => program.is_idempotent.then(|| program.job(part).hash()),
            Program::Agent(_) => None,
        }?;

        let Payer::Token(token) = self.submitter.payer() else {
            return Some(job);
        };
        Some(Hash::derive(
            "mesh30k token result v1",
            &[token.as_bytes(), job.as_bytes()],
        ))
    }

    /// Returns whether the task has secrets. A stored submission holds only their names.
    pub fn has_secrets(&self) -> bool {
        !self.spec.options.secrets.is_empty()
    }

    /// Returns whether the task runs a native program.
    pub const fn is_native(&self) -> bool {
        matches!(self.spec.program, Program::Native(_))
    }

    /// Returns whether the task's free runs outlast a silent host and a full disk.
    pub const fn is_patient(&self, kind: NetworkKind) -> bool {
        kind.is_membership_closed() && self.spec.is_patient() && !self.spec.options.at_most_once
    }

    /// Returns whether a run on this candidate needs no payment.
    pub fn is_free_on(&self, candidate: &Candidate, kind: NetworkKind) -> bool {
        candidate.is_local || self.is_native() || !kind.is_work_paid() && candidate.rate.is_zero()
    }

    /// Returns the module hash and the capability that the task's escrows carry.
    pub fn program(&self) -> (Hash, Capabilities) {
        let skill = self
            .agents
            .and_then(|agents| agents.skill)
            .unwrap_or_default();
        match &self.spec.program {
            Program::Wasm(program) => (program.module.hash, Capabilities::COMPUTE),
            Program::Native(_) => (native_module(), Capabilities::COMPUTE),
            Program::Agent(_) => (skill.module(), skill.capability()),
        }
    }
}

/// What a task has [inherited](crate::spec::inheritance) from its dependencies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inherited {
    /// `None` if there are no files.
    pub tree: Option<BlobRef>,
    /// How the files differ from those that the same commands would have left on one machine.
    pub warnings: Vec<String>,
}

/// A change to a task. An event about a transaction is written before the transaction is submitted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Event {
    /// A timeline entry that changes nothing else.
    Note {
        part: Option<u32>,
        stage: Stage,
        detail: String,
    },
    /// A deferred task has stopped waiting for cleaner power.
    Started {
        detail: String,
    },
    /// The task's dependencies have succeeded, or have failed and the task allows that.
    Unblocked(Inherited),
    /// A freeze holds up all of the task's work. Its timeout stops running.
    Frozen {
        detail: String,
    },
    /// The task is no longer held up by a freeze.
    Thawed,
    /// A run was ordered. The part's free runs on other candidates continue.
    Placed {
        part: u32,
        on: CandidateId,
        /// The hash of the work that was ordered.
        work: Hash,
        /// The attempt number in the run's id.
        attempt: u32,
        /// `None` for a paid run.
        free: Option<FreeOrder>,
        /// Empty for a repeated placement, which the timeline omits.
        detail: String,
        /// Set for a call that had several copies of its agent to choose from.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        choice: Option<Box<Choice>>,
    },
    /// A part's run on a candidate has been running for this long. A short run has no such event.
    Running {
        part: u32,
        on: CandidateId,
        running_ms: u64,
    },
    /// Sets the start time of a gang. It applies only to the current runs of the waiting parts. The
    /// event is on disk before any host learns the time.
    Scheduled {
        start_at: MeshTimeUs,
    },
    /// A host has reported the start of a gang's part.
    PartStarted {
        part: u32,
        start: PartStart,
    },
    /// A part's run on a candidate was withdrawn, was stopped or has failed. The next run there
    /// gets a new id.
    Abandoned {
        part: u32,
        on: CandidateId,
    },
    /// The task ends before a run's host has delivered. The host keeps the result, and a retry
    /// follows the run again.
    Detached {
        part: u32,
        on: CandidateId,
    },
    /// This node has all files of a checkpoint on its disk.
    Checkpointed {
        part: u32,
        checkpoint: Checkpoint,
    },
    /// A file of the part's checkpoint is missing or damaged.
    CheckpointLost {
        part: u32,
    },
    /// Something has happened that the task's user must know, although the task goes on.
    Warned {
        warning: String,
    },
    /// The model calls of the task's jobs have cost at most this much in all.
    ModelCallsCharged {
        total: Uftns,
    },
    /// A part has ended without a result. The other parts go on.
    PartFailed {
        part: u32,
        failure: Failure,
    },
    /// A client has read an output, so the blob store may evict it.
    OutputRead {
        part: u32,
    },
    /// An unread output was missing after a restart. The part returns to its host, which may still
    /// have the result.
    OutputLost {
        part: u32,
    },
    /// A host has delivered its first result with this version of the program. `member` is its
    /// name.
    Fingerprint {
        member: String,
        fingerprint: Hash,
    },
    /// A part of an at-most-once task is about to be sent. From now on, it may have had its effect.
    Sending {
        part: u32,
    },
    /// The part that was sent has certainly not started.
    NotStarted {
        part: u32,
        failure: Failure,
    },
    /// The task owes a host the price of a run.
    Charged(Box<Charge>),
    /// The payment of a tab begins.
    Invoiced {
        tab: TabId,
        invoice: Box<Invoice>,
    },
    EscrowSigned {
        tab: TabId,
        escrow: EscrowId,
    },
    /// From now on, the escrow may have been released. This is on disk before the release is signed.
    EscrowOpened {
        tab: TabId,
    },
    FeePaid(Uftns),
    /// The ledger has paid the tab's invoice. This node may have missed the details.
    Paid {
        tab: TabId,
        release: Option<TxId>,
        settlement: Option<Settlement>,
    },
    /// The tab's invoice, if it has one, is certainly unpaid. Its charges stay on the tab.
    PaymentFailed {
        tab: TabId,
        failure: Failure,
    },
    Finished {
        part: u32,
        result: PartResult,
    },
    /// A part takes its result from the cache. `result` names the run of the earlier task.
    Cached {
        part: u32,
        result: PartResult,
    },
    /// A run has used energy without giving a part its result: it verified one, failed, or lost
    /// against another attempt.
    ExtraRun {
        footprint: Option<Footprint>,
    },
    /// The requester's own run contradicted a receipt. `output` is the hash of the true output, if
    /// the run got that far.
    Refuted {
        part: u32,
        receipt: Box<TaskReceipt>,
        output: Option<Hash>,
    },
    /// A host was caught lying, in this task or in another. Its unverified results run again, or
    /// else the task's warnings name them.
    Distrusted {
        host: NodeId,
    },
    /// A client asked to cancel the task.
    Cancelling,
    /// The submitter's right was withdrawn. Like [`Self::Cancelling`], but the runs are killed
    /// without a grace period.
    Revoked {
        reason: Failure,
    },
    Ended {
        state: TaskState,
        failure: Option<Failure>,
    },
    /// The task has ended, and has paid its hosts or has given that up.
    Settled,
    /// Clients have read all outputs, so the blob store may evict them.
    Read,
    /// The parts of a native task ask for these resources from now on. It precedes a retry.
    LimitsChanged(ResourceRequest),
    /// These nodes get no more parts. It precedes a retry.
    HostsExcluded(Vec<NodeId>),
    /// The parts of a native task run this code from now on. It precedes a retry.
    Revised {
        code: Box<NewCode>,
        /// All secrets of the task, with empty values.
        secret_names: Secrets,
        /// The tree that the task has inherited.
        inherited: Option<BlobRef>,
    },
    Retried {
        max_cost: Option<Uftns>,
        mandate: Option<Mandate>,
        /// Whether the parts with a non-zero exit code run again too.
        failed: bool,
    },
    /// A part's program has failed, but its host may be at fault. The part waits for another run.
    Doubted {
        part: u32,
        result: PartResult,
    },
    /// The user has chosen from which checkpoint a part continues, if from any. It precedes a
    /// retry.
    CheckpointChosen {
        part: u32,
        checkpoint: Option<Checkpoint>,
    },
    /// A dashboard login has asked for the retry that follows.
    RetriedByLogin,
    /// In a task with `compare`, the output in this archive votes with this digest. It precedes the
    /// part's result.
    OutputDigest {
        archive: Hash,
        digest: Hash,
    },
    /// A streamed stdin has ended, and this node has all of it on its disk.
    StdinStored(BlobRef),
    /// A streamed stdin has broken off. Like [`Self::Cancelling`], but the task fails unless its
    /// part has a result.
    StdinCut(Failure),
}
