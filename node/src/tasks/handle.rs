//! The task service of a node and the handle on it.

use std::sync::{Arc, Mutex};

use mesh30k_arrival::ArrivalHandle;
use mesh30k_config::TaskSettings;
use mesh30k_core::attached::Usage;
use mesh30k_core::conflict::Work;
use mesh30k_execution::{Runner, WasmiEngine};
use mesh30k_grid::GridHandle;
use mesh30k_keys::host_keys::KeyInForce;
use mesh30k_keys::identity::NodeIdentity;
use mesh30k_ledger::codec::decode;
use mesh30k_ledger::features::escrow::{Escrow, TaskReceipt};
use mesh30k_ledger::query;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{AgentId, EscrowId, Hash, TxId};
use mesh30k_ledger_service::LedgerHandle;
use mesh30k_p2p::{AcceptError, Control, Inbound, Inbox};
use mesh30k_runtime::supervise::{spawn, spawn_restarted};
use mesh30k_runtime::telemetry::Metrics;
use mesh30k_runtime::{access, lanes};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use super::agent_keys::AgentKeys;
use super::allowance::Allowance;
use super::assignments::Assignments;
use super::book::{DonePart, ReceiptBook};
use super::dispatch::{DispatchError, Dispatcher, Repeats};
use super::host::{Endings, Host};
use super::meter::EnergyMeter;
use super::refusal::TaskRefusal;
use super::running::RunningParts;
use super::seal::Seal;
use super::wire::{REQUEST_BYTES_MAX, TaskAnswer, TaskCall, TaskModule};
use crate::attached::Attached;
use crate::mesh::MeshHandle;

/// Requests of other nodes that are looked at or waited for at a time; further ones are refused as busy.
const REQUESTS_MAX: usize = 64;

/// One part to be done for an escrow.
#[derive(Clone, Debug)]
pub struct Dispatch {
    /// The escrow that pays.
    pub escrow: EscrowId,
    pub part: u32,
    pub module: TaskModule,
    pub input: Vec<u8>,
    /// Hashes of the inputs of all parts: with the module they make the name of the escrow's task.
    pub inputs: Vec<Hash>,
    /// Who is asked first; whom the registry and the freezes say when none is named, or that one fails.
    pub agent: Option<AgentId>,
}

/// A part that is done.
#[derive(Clone, Debug)]
pub struct Dispatched {
    /// Signed by host and agent; the opener of the escrow puts it into the release.
    pub receipt: TaskReceipt,
    /// What the module returned; sealed, if an attached agent did.
    pub output: Vec<u8>,
    /// Tokens that are charged, of a language model.
    pub usage: Option<Usage>,
}

impl From<DonePart> for Dispatched {
    fn from(DonePart { receipt, output, usage }: DonePart) -> Self {
        Self { receipt, output, usage }
    }
}

/// What the task service is made of.
pub struct TaskParts {
    pub ledger: LedgerHandle,
    /// The network.
    pub control: Control,
    /// Registry, freezes, mesh time.
    pub mesh: MeshHandle,
    /// Keeps the agents' reliability.
    pub arrival: ArrivalHandle,
    /// Shared with the heartbeats.
    pub running: RunningParts,
    pub attached: Attached,
    /// The node's own keys.
    pub identity: Arc<NodeIdentity>,
    /// The one of them that signs for the host.
    pub host_key: KeyInForce,
    /// The owner's limits.
    pub settings: TaskSettings,
    /// The machine's own grid, if a source is set.
    pub grid: Option<GridHandle>,
    /// Where tasks are counted.
    pub metrics: Metrics,
    /// Ends the service.
    pub shutdown: CancellationToken,
}

/// Dispatches tasks. Clones are the same.
#[derive(Clone)]
pub struct TaskHandle {
    dispatcher: Arc<Dispatcher>,
}

/// Starts serving the task lane and obeying freezes.
///
/// # Errors
/// When the lane is served already.
pub fn start(parts: TaskParts) -> Result<TaskHandle, AcceptError> {
    let inbox = parts.control.accept(lanes::TASK)?;
    let runner = Runner::new(Arc::new(WasmiEngine::new()), parts.settings.ceiling(), parts.settings.parallel);
    let host = Arc::new(Host {
        ledger: parts.ledger,
        mesh: parts.mesh,
        arrival: parts.arrival,
        allowance: Allowance::default(),
        attached: parts.attached,
        endings: Endings::default(),
        is_enabled: parts.settings.enabled,
        grants: parts.settings.granted(),
        runner,
        host_key: parts.host_key,
        seal: Seal::new(&parts.identity.transport_key()),
        agent_keys: AgentKeys::new(parts.identity),
        meter: EnergyMeter::new(),
        grid: parts.grid,
        running: parts.running,
        done: Mutex::new(ReceiptBook::default()),
        metrics: parts.metrics,
    });
    spawn_restarted("tasks", (inbox, Arc::clone(&host), parts.shutdown.clone()), |(inbox, host, shutdown)| {
        Box::pin(serve(inbox, host, shutdown))
    });
    spawn_restarted("task-freezes", (Arc::clone(&host), parts.shutdown), |(host, shutdown)| {
        Box::pin(obey_freezes(host, shutdown))
    });
    let dispatcher = Dispatcher {
        host,
        control: parts.control,
        assignments: Mutex::new(Assignments::default()),
        repeats: Repeats::default(),
        placing: tokio::sync::Mutex::new(()),
        done: Mutex::new(ReceiptBook::default()),
    };
    Ok(TaskHandle { dispatcher: Arc::new(dispatcher) })
}

impl TaskHandle {
    /// Has one part done by the agent that is placed for it, and by others when that one fails. The same work gets the same
    /// receipt again.
    ///
    /// # Errors
    /// [`DispatchError`].
    pub async fn dispatch(&self, order: Dispatch) -> Result<Dispatched, DispatchError> {
        self.dispatcher.dispatch(order).await
    }

    /// Hash of what a task gives here, unpaid; none if this node runs no tasks, or this one does not come to its end.
    pub(crate) async fn run_again(&self, work: Work) -> Option<Hash> {
        self.dispatcher.host.run_again(work).await
    }

    /// Opens the output that `release` paid for, with the key that its host gives for that.
    ///
    /// # Errors
    /// [`DispatchError`].
    pub async fn unseal(&self, release: TxId, sealed: &[u8]) -> Result<Vec<u8>, DispatchError> {
        self.dispatcher.unseal(release, sealed).await
    }

    /// An escrow at the last final block, and the parts for which this node holds a receipt.
    ///
    /// # Errors
    /// State that can't be read.
    pub fn show(&self, escrow: &EscrowId) -> Result<Option<(Escrow, Vec<u32>)>, StateError> {
        let host = &self.dispatcher.host;
        let Some(record) = host.ledger.read(|state| query::escrow(state, escrow))? else { return Ok(None) };
        let mut parts = self.dispatcher.parts_of(escrow);
        parts.extend(host.parts_of(escrow));
        parts.sort_unstable();
        parts.dedup();
        Ok(Some((record, parts)))
    }

    /// Escrow and part of the work last done on this node, the newest first.
    #[must_use]
    pub fn done_here(&self) -> Vec<(EscrowId, u32)> {
        self.dispatcher.host.book().parts()
    }

    /// Whether this node takes tasks.
    #[must_use]
    pub fn is_enabled(&self) -> bool {
        self.dispatcher.host.is_enabled
    }

    /// The receipts of an escrow's parts that this node remembers, as host or as the requester's node, in order of part: with its
    /// own a host claims a part that its requester does not pay.
    #[must_use]
    pub fn receipts(&self, escrow: &EscrowId) -> Vec<TaskReceipt> {
        let mut receipts = self.dispatcher.host.receipts_of(escrow);
        // Its own are signed with the keys that count now, and what it remembers as a requester perhaps not.
        let is_known = |receipt: &TaskReceipt| receipts.iter().any(|own| own.report == receipt.report);
        let others = self.dispatcher.receipts_of(escrow).into_iter().filter(|receipt| !is_known(receipt));
        let others: Vec<TaskReceipt> = others.collect();
        receipts.extend(others);
        receipts.sort_by_key(|receipt| (receipt.report.part, receipt.report.input));
        receipts
    }
}

async fn serve(inbox: &mut Inbox, host: &Arc<Host>, shutdown: &CancellationToken) {
    let places = Arc::new(Semaphore::new(REQUESTS_MAX));
    loop {
        let inbound = tokio::select! {
            inbound = inbox.recv() => inbound,
            () = shutdown.cancelled() => return,
        };
        let Some(inbound) = inbound else { return };
        let admitted = inbound.admit(&access::TASK.quota);
        let Inbound { peer, body, reply: Some(reply), .. } = inbound else { continue };
        let pass = match admitted {
            Ok(pass) => pass,
            Err(over) => {
                reply.send(TaskAnswer::Refused(TaskRefusal::Busy(over.to_string())).to_bytes().into());
                continue;
            }
        };
        let Ok(place) = Arc::clone(&places).try_acquire_owned() else {
            let busy = TaskRefusal::Busy(format!("{REQUESTS_MAX} requests are being served"));
            reply.send(TaskAnswer::Refused(busy).to_bytes().into());
            continue;
        };
        let host = Arc::clone(host);
        spawn("task", async move {
            let answer = match decode::<TaskCall>(&body, REQUEST_BYTES_MAX) {
                Ok(call) => host.handle(call, Some(peer)).await,
                Err(error) => {
                    tracing::debug!(%peer, %error, "a task request can't be read");
                    TaskAnswer::Refused(TaskRefusal::Malformed(error.to_string()))
                }
            };
            reply.send(answer.to_bytes().into());
            drop((place, pass));
        });
    }
}

/// The kill switch: whatever runs for an agent that becomes frozen is stopped.
async fn obey_freezes(host: &Host, shutdown: &CancellationToken) {
    let mut changes = host.mesh.freezes().watch();
    loop {
        changes.borrow_and_update();
        host.stop_frozen();
        tokio::select! {
            changed = changes.changed() => {
                if changed.is_err() {
                    return;
                }
            }
            () = shutdown.cancelled() => return,
        }
    }
}
