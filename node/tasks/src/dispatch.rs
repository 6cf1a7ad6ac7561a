//! Requester-side task dispatch: places a part, sends it to the agent's host and verifies the result.

mod repeats;
mod skill;
mod unseal;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use mesh30k_ledger::codec::{CodecError, decode, encode};
use mesh30k_ledger::features::escrow::{Escrow, EscrowStatus, TaskReceipt};
use mesh30k_ledger::query;
use mesh30k_ledger::records::Regions;
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{AgentId, EscrowId, Hash, NodeId, Uftns};
use mesh30k_membership_core::health::Demand;
use mesh30k_membership_core::registry::Capabilities;
use mesh30k_p2p::{Control, RequestError};
use mesh30k_runtime::roster::Roster;
use mesh30k_runtime::{lanes, supervise};
use mesh30k_tasks_core::placement::{CarbonTable, Choice, PlacementError, PlacementRequest};

pub(super) use self::repeats::OutputHistory;
use super::assignments::{Assignee, Assignments};
use super::handle::{Dispatch, Dispatched};
use super::host::Host;
use super::receipt_cache::{DonePart, ReceiptCache};
use super::refusal::TaskRefusal;
use super::wire::{REQUEST_BYTES_MAX, TaskAnswer, TaskCall, TaskModule, TaskRequest, WorkId};

/// Maximum number of agents tried for one part, in sequence.
const TRIES_MAX: usize = 4;
/// Timeout for one request to a host.
const TRY_TIMEOUT: Duration = Duration::from_secs(20);
/// Time to wait for an escrow to become final on this node.
const ESCROW_WAIT: Duration = Duration::from_secs(5);
/// Delay before polling a host that is already running the same work.
const IN_PROGRESS_PAUSE: Duration = Duration::from_millis(200);

/// An error from dispatching a part.
#[derive(Debug, thiserror::Error)]
pub enum DispatchError {
    /// The escrow is not in this node's ledger.
    #[error("escrow {0} is not on the ledger; open it first and wait until it is final")]
    UnknownEscrow(EscrowId),
    /// The escrow is closed and makes no more payments.
    #[error("escrow {escrow} is {status}")]
    EscrowClosed { escrow: EscrowId, status: &'static str },
    /// The part number is out of range.
    #[error("part {part} does not exist: the escrow has {parts} parts, numbered from 0")]
    UnknownPart { part: u32, parts: u32 },
    /// The part has already been paid, and this node has no receipt for it.
    #[error("part {0} has already been paid")]
    Released(u32),
    /// The requested agent is not on the ledger.
    #[error("agent {0} is not on the ledger; omit the agent or specify another")]
    UnknownAgent(AgentId),
    /// There is no built-in module with this name.
    #[error("unknown built-in module `{0}`")]
    UnknownModule(String),
    /// The module's hash does not match the one in the escrow.
    #[error("module mismatch: got {found}, but the escrow pays for {expected}")]
    OtherModule { found: Hash, expected: Hash },
    /// The request exceeds the size limit.
    #[error("module and input are {bytes} bytes in total, but the limit is {limit}")]
    TooLarge { bytes: usize, limit: usize },
    /// No agent can run the part.
    #[error(transparent)]
    NoEligibleAgent(#[from] PlacementError),
    /// No attached agent can run the part.
    #[error("no agent that {wanted} is available for at most {amount}; see `mesh30k mesh find --capability attached`")]
    NoAttachedAgent { wanted: String, amount: Uftns },
    /// The host refused the part, and retrying on another host would not help.
    #[error(transparent)]
    Refused(TaskRefusal),
    /// All attempts failed.
    #[error("all {tries} attempts failed; last error: {last}")]
    Exhausted { tries: usize, last: Attempt },
    #[error("the host did not provide the decryption key for the answer: {0}")]
    NoKey(Attempt),
    #[error("the key from node {0} does not decrypt the answer that the node signed")]
    WrongKey(NodeId),
    /// The ledger cannot be read.
    #[error("cannot read the ledger")]
    State(#[from] StateError),
}

/// The reason why an attempt with one agent failed.
#[derive(Debug, thiserror::Error)]
pub enum Attempt {
    #[error("{0}")]
    Refused(TaskRefusal),
    /// The agent's host was unreachable or timed out.
    #[error("agent {agent} on node {host}: {reason}")]
    Unreachable { agent: AgentId, host: NodeId, reason: String },
    /// The receipt failed verification.
    #[error("agent {agent} returned a receipt with an invalid {field}")]
    Receipt { agent: AgentId, field: &'static str },
    /// The response cannot be decoded.
    #[error("node {host} sent a malformed response")]
    Answer {
        host: NodeId,
        /// The decoding error.
        #[source]
        source: CodecError,
    },
}

/// Assigns parts to agents and sends them to their hosts.
pub(super) struct Dispatcher {
    pub(super) host: Arc<Host>,
    pub(super) control: Control,
    pub(super) assignments: Mutex<Assignments>,
    pub(super) placing: tokio::sync::Mutex<()>,
    pub(super) done: Mutex<ReceiptCache>,
    pub(super) repeats: OutputHistory,
}

impl Dispatcher {
    pub(super) async fn dispatch(&self, order: Dispatch) -> Result<Dispatched, DispatchError> {
        let module = module_hash(&order.module)?;
        let size =
            order.input.len().saturating_add(module_len(&order.module)).saturating_add(size_of_val(&*order.inputs));
        if size > WORK_BYTES_MAX {
            return Err(DispatchError::TooLarge { bytes: size, limit: WORK_BYTES_MAX });
        }
        let work = WorkId { escrow: order.escrow, part: order.part, input: Hash::of(&order.input) };
        let known = self.cache().get(&work).cloned();
        if let Some(part) = known.clone().filter(|part| self.is_signed(&part.receipt)) {
            return Ok(part.into());
        }
        let escrow = self.escrow(&order.escrow).await?;
        match (check(&order, module, &escrow), &known) {
            (Ok(()), _) => {}
            (Err(_), Some(part)) => return Ok(part.clone().into()),
            (Err(error), None) => return Err(error),
        }
        self.host.mesh.health().view().admit(&Demand::of_work(escrow.parts.into())).map_err(PlacementError::from)?;
        let part = match &order.module {
            // Hosts may report that they are busy indefinitely, so stop waiting when the escrow closes.
            TaskModule::Skill(call) => tokio::select! {
                part = self.try_attached(&order, call, &escrow) => part?,
                error = self.closed(&order) => return Err(error),
            },
            TaskModule::Builtin(_) | TaskModule::Bytes(_) => self.try_agents(&order, &escrow, work).await?,
        };
        if known.is_some() {
            // The cached receipt was signed before a key rotation. Replace it with the re-signed one.
            self.cache().keep(work, part.clone());
        } else {
            self.cache().insert(work, part.clone());
        }
        Ok(part.into())
    }

    async fn try_agents(&self, order: &Dispatch, escrow: &Escrow, work: WorkId) -> Result<DonePart, DispatchError> {
        let mut tries = 0;
        loop {
            let assignee = self.assign(order, escrow).await?;
            let request = TaskRequest {
                escrow: order.escrow,
                part: order.part,
                agent: assignee.agent,
                module: order.module.clone(),
                input: order.input.clone(),
                inputs: order.inputs.clone(),
            };
            tries += 1;
            let last = match self.ask(&request, assignee).await {
                Ok(part) => match self.check_part(&request, escrow, &work, assignee, &part) {
                    Ok(()) if self.passes_comparison(&request, &part.receipt).await => return Ok(part),
                    Ok(()) => Attempt::Receipt { agent: assignee.agent, field: "output" },
                    Err(field) => {
                        self.suspect_output(&request, &part);
                        Attempt::Receipt { agent: assignee.agent, field }
                    }
                },
                Err(Attempt::Refused(refusal)) if !refusal.is_local() => return Err(DispatchError::Refused(refusal)),
                Err(attempt) => attempt,
            };
            tracing::debug!(agent = %assignee.agent, error = %last, "attempt failed; trying the next agent");
            if tries >= TRIES_MAX {
                return Err(DispatchError::Exhausted { tries, last });
            }
            if matches!(last, Attempt::Refused(TaskRefusal::InProgress)) {
                tokio::time::sleep(IN_PROGRESS_PAUSE).await;
            } else if matches!(last, Attempt::Receipt { field: "output", .. })
                || !self.host.mesh.post().reaches(assignee.host)
            {
                // Exclude all agents on this host. If its output was wrong, the host would return the same cached
                // result for each of them. If the host is down, trying its other agents would use up all attempts.
                let roster = self.host.ledger.roster();
                roster.hosted_by(assignee.host).for_each(|agent| self.assignments().fail(order.escrow, agent.id));
            } else {
                self.assignments().fail(order.escrow, assignee.agent);
            }
        }
    }

    /// Reads the escrow at the last final block. If the escrow is missing, waits briefly for it, because this node may
    /// be a block behind the node that opened it.
    async fn escrow(&self, id: &EscrowId) -> Result<Escrow, DispatchError> {
        let mut finals = self.host.ledger.finals();
        let found = tokio::time::timeout(ESCROW_WAIT, async {
            loop {
                finals.borrow_and_update();
                if let Some(escrow) = self.host.ledger.read(|state| query::escrow(state, id))? {
                    return Ok(escrow);
                }
                if finals.changed().await.is_err() {
                    return Err(DispatchError::UnknownEscrow(*id));
                }
            }
        });
        found.await.unwrap_or(Err(DispatchError::UnknownEscrow(*id)))
    }

    async fn assign(&self, order: &Dispatch, escrow: &Escrow) -> Result<Assignee, DispatchError> {
        // Requests for the parts of one escrow arrive concurrently. The first request assigns agents to all parts while
        // the others wait.
        let _placing = self.placing.lock().await;
        let placed = self.assignments().get(&order.escrow, order.part);
        if let Some(assignee) = placed {
            if !self.host.mesh.is_isolated(assignee.agent) {
                return Ok(assignee);
            }
            self.assignments().fail(order.escrow, assignee.agent);
        }
        let failed = self.assignments().failed(&order.escrow);
        if let Some(agent) = order.agent.filter(|agent| !failed.contains(agent) && !self.host.mesh.is_isolated(*agent))
        {
            let roster = self.host.ledger.roster();
            let record = roster.agents.get(&agent).ok_or(DispatchError::UnknownAgent(agent))?;
            return Ok(Assignee { agent, host: record.node });
        }
        if failed.is_empty() {
            let choices = self.place(usize::try_from(escrow.parts).unwrap_or(usize::MAX), failed).await?;
            let mut assignments = self.assignments();
            assignments.place(order.escrow, &choices);
            return assignments.get(&order.escrow, order.part).ok_or_else(no_eligible_agent);
        }
        let substitutes = self.place(1, failed).await?;
        let choice = substitutes.first().ok_or_else(no_eligible_agent)?;
        Ok(Assignee { agent: choice.agent, host: choice.host })
    }

    async fn place(&self, parts: usize, exclude: BTreeSet<AgentId>) -> Result<Vec<Choice>, DispatchError> {
        let request = PlacementRequest { capabilities: Capabilities::COMPUTE, parts, exclude, ..Default::default() };
        let carbon = carbon_table(&self.host.ledger.read(|state| query::regions(state))?);
        Ok(crate::placement::choose(&self.host.mesh, &request, &carbon).await?)
    }

    async fn ask(&self, request: &TaskRequest, assignee: Assignee) -> Result<DonePart, Attempt> {
        match self.call(TaskCall::Work(request.clone()), assignee).await? {
            TaskAnswer::Done { receipt, output, usage } => Ok(DonePart { receipt: *receipt, output, usage }),
            TaskAnswer::Refused(refusal) => Err(Attempt::Refused(refusal)),
            TaskAnswer::Key(_) => Err(Attempt::Receipt { agent: assignee.agent, field: "form" }),
        }
    }

    async fn call(&self, call: TaskCall, assignee: Assignee) -> Result<TaskAnswer, Attempt> {
        let roster = self.host.ledger.roster();
        let unreachable = |reason: String| Attempt::Unreachable { agent: assignee.agent, host: assignee.host, reason };
        let peer = roster
            .peer_of(assignee.host)
            .ok_or_else(|| unreachable("the node is not registered on the ledger".to_owned()))?;
        if peer == self.control.local_peer_id() {
            let work = supervise::spawn("task", Arc::clone(&self.host).handle(call, None));
            work.await.map_err(|error| unreachable(error.to_string()))
        } else {
            let body = Bytes::from(encode(&call));
            let answered = self.control.request(peer, lanes::TASK, body, TRY_TIMEOUT).await;
            let bytes = answered.map_err(|error: RequestError| unreachable(error.to_string()))?;
            decode(&bytes, REQUEST_BYTES_MAX).map_err(|source| Attempt::Answer { host: assignee.host, source })
        }
    }

    fn check_part(
        &self,
        request: &TaskRequest,
        escrow: &Escrow,
        work: &WorkId,
        assignee: Assignee,
        part: &DonePart,
    ) -> Result<(), &'static str> {
        let context = self.host.ledger.context();
        let is_encrypted = matches!(request.module, TaskModule::Skill(_));
        let wanted = Wanted {
            task: escrow.task,
            module: escrow.module,
            input: work.input,
            part: request.part,
            assignee,
            is_encrypted,
        };
        check_receipt(&wanted, part, &self.host.ledger.roster(), &context)
    }

    /// Returns whether the host and the agent signed the receipt with their current keys on the ledger.
    fn is_signed(&self, receipt: &TaskReceipt) -> bool {
        check_signatures(receipt, &self.host.ledger.roster(), &self.host.ledger.context()).is_ok()
    }

    fn assignments(&self) -> MutexGuard<'_, Assignments> {
        self.assignments.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn cache(&self) -> MutexGuard<'_, ReceiptCache> {
        self.done.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn parts_of(&self, escrow: &EscrowId) -> Vec<u32> {
        self.cache().parts_of(escrow)
    }

    pub(super) fn receipts_of(&self, escrow: &EscrowId) -> Vec<TaskReceipt> {
        self.cache().receipts_of(escrow)
    }
}

/// A generous bound on the size of a request, excluding module and input.
const REQUEST_OVERHEAD_BYTES: usize = 1_024;
/// Maximum combined size in bytes of the module, one part's input and the hashes of all inputs.
pub const WORK_BYTES_MAX: usize = REQUEST_BYTES_MAX - REQUEST_OVERHEAD_BYTES;

/// The expected contents of a receipt.
struct Wanted {
    task: Hash,
    module: Hash,
    input: Hash,
    part: u32,
    assignee: Assignee,
    /// Whether the output is encrypted. If so, its hash is checked after decryption instead of here.
    is_encrypted: bool,
}

fn check(order: &Dispatch, module: Hash, escrow: &Escrow) -> Result<(), DispatchError> {
    let closed = |status| Err(DispatchError::EscrowClosed { escrow: order.escrow, status });
    match escrow.status {
        EscrowStatus::Open => {}
        EscrowStatus::Settled => return closed("settled: every part is paid"),
        EscrowStatus::Refunded => return closed("refunded: its deadline has passed"),
    }
    if order.part >= escrow.parts {
        return Err(DispatchError::UnknownPart { part: order.part, parts: escrow.parts });
    }
    if escrow.is_released(order.part) {
        return Err(DispatchError::Released(order.part));
    }
    if module != escrow.module {
        return Err(DispatchError::OtherModule { found: module, expected: escrow.module });
    }
    Ok(())
}

fn check_receipt(
    wanted: &Wanted,
    part: &DonePart,
    roster: &Roster,
    context: &ChainContext,
) -> Result<(), &'static str> {
    let TaskReceipt { report, .. } = &part.receipt;
    let fields = [
        ("task", report.task == wanted.task),
        ("module", report.module == wanted.module),
        ("part", report.part == wanted.part),
        ("input", report.input == wanted.input),
        ("output", wanted.is_encrypted || report.output == Hash::of(&part.output)),
        ("exit code", report.exit_code == 0),
        ("host", report.host == wanted.assignee.host),
        ("agent", report.agent == wanted.assignee.agent),
    ];
    if let Some((field, _)) = fields.iter().find(|(_, holds)| !holds) {
        return Err(field);
    }
    check_signatures(&part.receipt, roster, context)
}

fn check_signatures(receipt: &TaskReceipt, roster: &Roster, context: &ChainContext) -> Result<(), &'static str> {
    let host_key = roster.nodes.get(&receipt.report.host).map(|node| node.record.host_key);
    if !host_key.is_some_and(|key| receipt.is_signed_by_host(&key, context)) {
        return Err("host signature");
    }
    let agent_key = roster.agents.get(&receipt.report.agent).map(|agent| agent.key);
    if !agent_key.is_some_and(|key| receipt.is_signed_by_agent(&key, context)) {
        return Err("agent signature");
    }
    Ok(())
}

fn module_hash(module: &TaskModule) -> Result<Hash, DispatchError> {
    match (module.hash(), module) {
        (Some(hash), _) => Ok(hash),
        (None, TaskModule::Builtin(name)) => Err(DispatchError::UnknownModule(name.chars().take(64).collect())),
        (None, _) => Err(DispatchError::UnknownModule(String::new())),
    }
}

fn module_len(module: &TaskModule) -> usize {
    match module {
        TaskModule::Builtin(name) => name.len(),
        TaskModule::Bytes(bytes) => bytes.len(),
        TaskModule::Skill(_) => 0,
    }
}

/// Converts the ledger's carbon intensities to g/kWh for placement. Rounds up, so that small values do not become zero.
fn carbon_table(regions: &Regions) -> CarbonTable {
    let grams = |mg: u64| u32::try_from(mg.div_ceil(1_000)).unwrap_or(u32::MAX);
    CarbonTable {
        regions: regions.intensities_mg_per_kwh.iter().map(|(region, mg)| (*region, grams(*mg))).collect(),
        default_g_per_kwh: grams(regions.default_intensity_mg_per_kwh),
    }
}

fn no_eligible_agent() -> DispatchError {
    DispatchError::NoEligibleAgent(PlacementError::NoEligibleAgent { able: 0, active: 0, unfrozen: 0 })
}

#[cfg(test)]
mod tests;
