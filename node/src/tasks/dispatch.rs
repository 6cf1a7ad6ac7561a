//! The requester's side: places a part, sends it to the agent's host, checks what comes back.

mod repeats;
mod skill;
mod unseal;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use mesh30k_core::health::Demand;
use mesh30k_core::placement::{CarbonTable, Choice, PlacementError, PlacementRequest};
use mesh30k_core::registry::Capabilities;
use mesh30k_ledger::codec::{CodecError, decode, encode};
use mesh30k_ledger::features::escrow::{Escrow, EscrowStatus, TaskReceipt};
use mesh30k_ledger::query;
use mesh30k_ledger::records::Regions;
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{AgentId, EscrowId, Hash, NodeId, Uftns};
use mesh30k_p2p::{Control, RequestError};
use mesh30k_runtime::lanes;
use mesh30k_runtime::roster::Roster;
use mesh30k_runtime::supervise;

pub(super) use self::repeats::Repeats;
use super::assignments::{Assignee, Assignments};
use super::book::{DonePart, ReceiptBook};
use super::handle::{Dispatch, Dispatched};
use super::host::Host;
use super::refusal::TaskRefusal;
use super::wire::{REQUEST_BYTES_MAX, TaskAnswer, TaskCall, TaskModule, TaskRequest, WorkId};

/// Agents asked for one part, one after the other.
const TRIES_MAX: usize = 4;
/// How long one host may take for one part.
const TRY_TIMEOUT: Duration = Duration::from_secs(20);
/// How long an escrow that is not final here yet is waited for.
const ESCROW_WAIT: Duration = Duration::from_secs(5);
/// Pause before a host that is at the same work already is asked again.
const IN_PROGRESS_PAUSE: Duration = Duration::from_millis(200);

/// Why a part was not done.
#[derive(Debug, thiserror::Error)]
pub enum DispatchError {
    /// The ledger of this node does not have the escrow.
    #[error("escrow {0} is not on the ledger; open it first and wait until it is final")]
    UnknownEscrow(EscrowId),
    /// It pays nothing more.
    #[error("escrow {escrow} is {status}")]
    EscrowClosed { escrow: EscrowId, status: &'static str },
    /// There is no such part.
    #[error("part {part} does not exist: the escrow has {parts}, counted from 0")]
    UnknownPart { part: u32, parts: u32 },
    /// Paid already, and this node has no receipt of it.
    #[error("part {0} is paid already")]
    Released(u32),
    /// The agent it was to go to is not on the ledger.
    #[error("agent {0} is not on the ledger; leave it out, or name another")]
    UnknownAgent(AgentId),
    /// No module of that name.
    #[error("no module `{0}` ships with the node")]
    UnknownModule(String),
    /// The module is not the one the escrow pays for.
    #[error("the module is {found}, the escrow pays for {expected}")]
    OtherModule { found: Hash, expected: Hash },
    /// Too much to send.
    #[error("module and input have {bytes} bytes together, at most {limit} travel")]
    TooLarge { bytes: usize, limit: usize },
    /// Nobody can do it.
    #[error(transparent)]
    Nobody(#[from] PlacementError),
    /// No attached agent can.
    #[error("no agent that {wanted} is there for at most {amount}; see `mesh30k mesh find --capability attached`")]
    NobodyAttached { wanted: String, amount: Uftns },
    /// Everybody would say the same.
    #[error(transparent)]
    Refused(TaskRefusal),
    /// Several agents were asked in vain.
    #[error("{tries} agents were asked and none did it; the last one: {last}")]
    Exhausted { tries: usize, last: Attempt },
    #[error("the host gives no key for the answer now: {0}")]
    NoKey(Attempt),
    #[error("the key of node {0} does not open the answer that it signed")]
    WrongKey(NodeId),
    /// The ledger can't be read.
    #[error("the ledger can't be read")]
    State(#[from] StateError),
}

/// What came of asking one agent, when it did not do its part.
#[derive(Debug, thiserror::Error)]
pub enum Attempt {
    #[error("{0}")]
    Refused(TaskRefusal),
    /// Its host was not reached, or did not answer in time.
    #[error("agent {agent} on node {host}: {reason}")]
    Unreachable { agent: AgentId, host: NodeId, reason: String },
    /// Its receipt is not what was asked for.
    #[error("agent {agent} gave a receipt whose {field} does not hold")]
    Receipt { agent: AgentId, field: &'static str },
    /// Its answer can't be read.
    #[error("node {host} answered with something else than an answer")]
    Answer {
        host: NodeId,
        /// How it is broken.
        #[source]
        source: CodecError,
    },
}

/// Places parts and has them done.
pub(super) struct Dispatcher {
    pub(super) host: Arc<Host>,
    pub(super) control: Control,
    pub(super) assignments: Mutex<Assignments>,
    pub(super) placing: tokio::sync::Mutex<()>,
    pub(super) done: Mutex<ReceiptBook>,
    pub(super) repeats: Repeats,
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
        let known = self.book().get(&work).cloned();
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
            // Only the escrow bounds how long hosts may say that they are busy.
            TaskModule::Skill(call) => tokio::select! {
                part = self.try_attached(&order, call, &escrow) => part?,
                error = self.closed(&order) => return Err(error),
            },
            TaskModule::Builtin(_) | TaskModule::Bytes(_) => self.try_agents(&order, &escrow, work).await?,
        };
        if known.is_some() {
            // Whoever did it has other keys since, and signed it again.
            self.book().keep(work, part.clone());
        } else {
            self.book().insert(work, part.clone());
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
                    Ok(()) if self.stands_comparison(&request, &part.receipt).await => return Ok(part),
                    Ok(()) => Attempt::Receipt { agent: assignee.agent, field: "output" },
                    Err(field) => {
                        self.suspect_output(&request, &part);
                        Attempt::Receipt { agent: assignee.agent, field }
                    }
                },
                Err(Attempt::Refused(refusal)) if !refusal.is_local() => return Err(DispatchError::Refused(refusal)),
                Err(attempt) => attempt,
            };
            tracing::debug!(agent = %assignee.agent, error = %last, "a part is offered to the next agent");
            if tries >= TRIES_MAX {
                return Err(DispatchError::Exhausted { tries, last });
            }
            if matches!(last, Attempt::Refused(TaskRefusal::InProgress)) {
                tokio::time::sleep(IN_PROGRESS_PAUSE).await;
            } else if matches!(last, Attempt::Receipt { field: "output", .. })
                || !self.host.mesh.post().reaches(assignee.host)
            {
                // A host does a part once, and would give the same for each of its agents; one that is gone would use up all tries.
                let roster = self.host.ledger.roster();
                roster.hosted_by(assignee.host).for_each(|agent| self.assignments().fail(order.escrow, agent.id));
            } else {
                self.assignments().fail(order.escrow, assignee.agent);
            }
        }
    }

    /// The escrow at the last final block, waited for a little: whoever opened it may be a block ahead.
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
        // Parts of one escrow come together: the first places them all, the others wait for that.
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
            return assignments.get(&order.escrow, order.part).ok_or_else(nobody);
        }
        let substitutes = self.place(1, failed).await?;
        let choice = substitutes.first().ok_or_else(nobody)?;
        Ok(Assignee { agent: choice.agent, host: choice.host })
    }

    async fn place(&self, parts: usize, exclude: BTreeSet<AgentId>) -> Result<Vec<Choice>, DispatchError> {
        let request = PlacementRequest { capabilities: Capabilities::COMPUTE, parts, exclude, ..Default::default() };
        let carbon = carbon_table(&self.host.ledger.read(|state| query::regions(state))?);
        Ok(self.host.mesh.place(&request, &carbon).await?)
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
        let peer =
            roster.peer_of(assignee.host).ok_or_else(|| unreachable("the ledger has no such node".to_owned()))?;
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
        let is_sealed = matches!(request.module, TaskModule::Skill(_));
        let wanted = Wanted {
            task: escrow.task,
            module: escrow.module,
            input: work.input,
            part: request.part,
            assignee,
            is_sealed,
        };
        check_receipt(&wanted, part, &self.host.ledger.roster(), &context)
    }

    /// Whether host and agent signed it with the keys that the ledger has now.
    fn is_signed(&self, receipt: &TaskReceipt) -> bool {
        check_signatures(receipt, &self.host.ledger.roster(), &self.host.ledger.context()).is_ok()
    }

    fn assignments(&self) -> MutexGuard<'_, Assignments> {
        self.assignments.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn book(&self) -> MutexGuard<'_, ReceiptBook> {
        self.done.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn parts_of(&self, escrow: &EscrowId) -> Vec<u32> {
        self.book().parts_of(escrow)
    }

    pub(super) fn receipts_of(&self, escrow: &EscrowId) -> Vec<TaskReceipt> {
        self.book().receipts_of(escrow)
    }
}

/// Bytes of a request beside module and input, generously.
const REQUEST_OVERHEAD_BYTES: usize = 1_024;
/// Bytes of a module, the input of one part and the hashes of all inputs together, at most.
pub const WORK_BYTES_MAX: usize = REQUEST_BYTES_MAX - REQUEST_OVERHEAD_BYTES;

/// What a receipt must say.
struct Wanted {
    task: Hash,
    module: Hash,
    input: Hash,
    part: u32,
    assignee: Assignee,
    /// The output is checked when it is opened.
    is_sealed: bool,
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
        ("output", wanted.is_sealed || report.output == Hash::of(&part.output)),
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

/// The ledger's table in the unit of the placement: grams, rounded up, so that little does not become nothing.
fn carbon_table(regions: &Regions) -> CarbonTable {
    let grams = |mg: u64| u32::try_from(mg.div_ceil(1_000)).unwrap_or(u32::MAX);
    CarbonTable {
        regions: regions.intensities_mg_per_kwh.iter().map(|(region, mg)| (*region, grams(*mg))).collect(),
        default_g_per_kwh: grams(regions.default_intensity_mg_per_kwh),
    }
}

fn nobody() -> DispatchError {
    DispatchError::Nobody(PlacementError::Nobody { able: 0, active: 0, unfrozen: 0 })
}

#[cfg(test)]
mod tests;
