//! The task service and its handle.

use std::sync::{Arc, Mutex};

use mesh30k_arrival::ArrivalHandle;
use mesh30k_chain::LedgerHandle;
use mesh30k_config::TaskSettings;
use mesh30k_grid::GridHandle;
use mesh30k_keys::host_keys::ActiveHostKey;
use mesh30k_keys::identity::NodeIdentity;
use mesh30k_ledger::codec::decode;
use mesh30k_ledger::features::escrow::{Escrow, TaskReceipt};
use mesh30k_ledger::query;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{AgentId, EscrowId, Hash, TxId};
use mesh30k_membership::mesh::MeshHandle;
use mesh30k_membership_core::conflict::Work;
use mesh30k_p2p::{AcceptError, Control, Inbound, Inbox};
use mesh30k_runtime::supervise::{spawn, spawn_restarted};
use mesh30k_runtime::telemetry::Metrics;
use mesh30k_runtime::{access, lanes};
use mesh30k_sandbox::{Runner, WasmiEngine};
use mesh30k_tasks_core::attached::Usage;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use super::agent_keys::AgentKeys;
use super::allowance::Allowance;
use super::assignments::Assignments;
use super::dispatch::{DispatchError, Dispatcher, OutputHistory};
use super::host::{Host, PartFailures};
use super::meter::EnergyMeter;
use super::receipt_cache::{DonePart, ReceiptCache};
use super::refusal::TaskRefusal;
use super::running::RunningParts;
use super::seal::AnswerKeys;
use super::wire::{REQUEST_BYTES_MAX, TaskAnswer, TaskCall, TaskModule};
use crate::attached::Attached;

/// Maximum number of concurrent requests from other nodes. Further requests are refused as busy.
const REQUESTS_MAX: usize = 64;

/// A request to run one part of an escrow's task.
#[derive(Clone, Debug)]
pub struct Dispatch {
    /// The escrow that pays for the part.
    pub escrow: EscrowId,
    pub part: u32,
    pub module: TaskModule,
    pub input: Vec<u8>,
    /// The hashes of all parts' inputs. Together with the module they determine the escrow's task id.
    pub inputs: Vec<Hash>,
    /// The preferred agent. If it is `None` or the agent fails, another agent is chosen based on the registry and the
    /// active freezes.
    pub agent: Option<AgentId>,
}

/// The result of a completed part.
#[derive(Clone, Debug)]
pub struct Dispatched {
    /// The receipt, signed by the host and the agent. The requester includes it in the transaction that pays for the
    /// part.
    pub receipt: TaskReceipt,
    /// The output. It is encrypted if an attached agent produced it.
    pub output: Vec<u8>,
    /// The billed token counts. Set only for language models.
    pub usage: Option<Usage>,
}

impl From<DonePart> for Dispatched {
    fn from(DonePart { receipt, output, usage }: DonePart) -> Self {
        Self { receipt, output, usage }
    }
}

/// Dependencies of the task service.
pub struct TaskParts {
    pub ledger: LedgerHandle,
    /// The network handle.
    pub control: Control,
    /// Provides the registry, freezes and mesh time.
    pub mesh: MeshHandle,
    /// Tracks the reliability of agents.
    pub arrival: ArrivalHandle,
    /// The running parts, shared with the heartbeat loop.
    pub running: RunningParts,
    pub attached: Attached,
    /// The node's keys.
    pub identity: Arc<NodeIdentity>,
    /// The current host signing key.
    pub host_key: ActiveHostKey,
    /// The limits configured by the node's owner.
    pub settings: TaskSettings,
    /// The source of carbon intensity data for this machine's power grid, if configured.
    pub grid: Option<GridHandle>,
    /// Prometheus metrics.
    pub metrics: Metrics,
    /// Stops the service when cancelled.
    pub shutdown: CancellationToken,
}

/// A handle for dispatching tasks. Clones share the same state.
#[derive(Clone)]
pub struct TaskHandle {
    dispatcher: Arc<Dispatcher>,
}

/// Starts the task service. It serves task requests from other nodes and stops the tasks of frozen agents.
///
/// # Errors
/// Fails if the task lane already has a handler.
pub fn start(parts: TaskParts) -> Result<TaskHandle, AcceptError> {
    let inbox = parts.control.accept(lanes::TASK)?;
    let runner = Runner::new(Arc::new(WasmiEngine::new()), parts.settings.ceiling(), parts.settings.parallel);
    let host = Arc::new(Host {
        ledger: parts.ledger,
        mesh: parts.mesh,
        arrival: parts.arrival,
        allowance: Allowance::default(),
        attached: parts.attached,
        endings: PartFailures::default(),
        is_enabled: parts.settings.enabled,
        grants: parts.settings.granted(),
        runner,
        host_key: parts.host_key,
        seal: AnswerKeys::new(&parts.identity.transport_key()),
        agent_keys: AgentKeys::new(parts.identity),
        meter: EnergyMeter::new(),
        grid: parts.grid,
        running: parts.running,
        done: Mutex::new(ReceiptCache::default()),
        metrics: parts.metrics,
    });
    spawn_restarted("tasks", (inbox, Arc::clone(&host), parts.shutdown.clone()), |(inbox, host, shutdown)| {
        Box::pin(serve(inbox, host, shutdown))
    });
    spawn_restarted("task-freezes", (Arc::clone(&host), parts.shutdown), |(host, shutdown)| {
        Box::pin(enforce_freezes(host, shutdown))
    });
    let dispatcher = Dispatcher {
        host,
        control: parts.control,
        assignments: Mutex::new(Assignments::default()),
        repeats: OutputHistory::default(),
        placing: tokio::sync::Mutex::new(()),
        done: Mutex::new(ReceiptCache::default()),
    };
    Ok(TaskHandle { dispatcher: Arc::new(dispatcher) })
}

impl TaskHandle {
    /// Runs one part on its assigned agent, failing over to other agents if necessary.
    ///
    /// This is idempotent: repeating the same work returns the same receipt.
    ///
    /// # Errors
    /// Returns [`DispatchError`] if the escrow does not cover the part or no agent completes it.
    pub async fn dispatch(&self, order: Dispatch) -> Result<Dispatched, DispatchError> {
        self.dispatcher.dispatch(order).await
    }

    /// Re-executes a task locally without payment and returns the hash of its output.
    ///
    /// Returns `None` if tasks are disabled on this node or the task fails.
    pub async fn re_execute(&self, work: Work) -> Option<Hash> {
        self.dispatcher.host.re_execute(work).await
    }

    /// Decrypts an output, using a key fetched from the host. `release` is the transaction that paid for the output.
    ///
    /// # Errors
    /// Returns [`DispatchError`] if the payment is not final, or the host provides no key or a wrong one.
    pub async fn unseal(&self, release: TxId, sealed: &[u8]) -> Result<Vec<u8>, DispatchError> {
        self.dispatcher.unseal(release, sealed).await
    }

    /// Returns an escrow as of the last final block, and the parts for which this node has a receipt.
    ///
    /// # Errors
    /// Fails if the ledger state cannot be read.
    pub fn show(&self, escrow: &EscrowId) -> Result<Option<(Escrow, Vec<u32>)>, StateError> {
        let host = &self.dispatcher.host;
        let Some(record) = host.ledger.read(|state| query::escrow(state, escrow))? else { return Ok(None) };
        let mut parts = self.dispatcher.parts_of(escrow);
        parts.extend(host.parts_of(escrow));
        parts.sort_unstable();
        parts.dedup();
        Ok(Some((record, parts)))
    }

    /// Returns the escrow and part number of the work recently completed on this node, newest first.
    #[must_use]
    pub fn done_here(&self) -> Vec<(EscrowId, u32)> {
        self.dispatcher.host.cache().parts()
    }

    /// Returns whether this node accepts tasks.
    #[must_use]
    pub fn is_enabled(&self) -> bool {
        self.dispatcher.host.is_enabled
    }

    /// Returns the cached receipts for an escrow, sorted by part. This includes receipts that this node issued as host
    /// and those that it received as requester.
    ///
    /// If the requester does not pay, a host uses its own receipt to claim the payment.
    #[must_use]
    pub fn receipts(&self, escrow: &EscrowId) -> Vec<TaskReceipt> {
        let mut receipts = self.dispatcher.host.receipts_of(escrow);
        // Prefer the receipts that this node issued as host, because they are signed with the current keys. Receipts
        // cached as requester may predate a key rotation.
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
            let busy = TaskRefusal::Busy(format!("{REQUESTS_MAX} requests are already in progress"));
            reply.send(TaskAnswer::Refused(busy).to_bytes().into());
            continue;
        };
        let host = Arc::clone(host);
        spawn("task", async move {
            let answer = match decode::<TaskCall>(&body, REQUEST_BYTES_MAX) {
                Ok(call) => host.handle(call, Some(peer)).await,
                Err(error) => {
                    tracing::debug!(%peer, %error, "cannot decode task request");
                    TaskAnswer::Refused(TaskRefusal::Malformed(error.to_string()))
                }
            };
            reply.send(answer.to_bytes().into());
            drop((place, pass));
        });
    }
}

/// The kill switch: stops an agent's running tasks when the agent is frozen.
async fn enforce_freezes(host: &Host, shutdown: &CancellationToken) {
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
