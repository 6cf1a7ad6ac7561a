//! The parts of the node that both sides of a task use.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use mesh30k_agents::Attached;
use mesh30k_arrival::ArrivalHandle;
use mesh30k_blobs::Blobs;
use mesh30k_chain::LedgerHandle;
use mesh30k_home::config::{NativeSettings, TaskSettings};
use mesh30k_home::keys::host_keys::ActiveHostKey;
use mesh30k_home::keys::identity::NodeIdentity;
use mesh30k_home::named_members::NamedMembers;
use mesh30k_home::store::Store;
use mesh30k_home::tokens::Tokens;
use mesh30k_ledger::features::carbon::{Footprint, Intensity, IntensitySource, Location};
use mesh30k_ledger::features::escrow::TaskReceipt;
use mesh30k_ledger::features::topology::NodeRecord;
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{AccountId, AgentId, NetworkKind, NodeId, TimeMs, Uftns};
use mesh30k_membership::mesh::MeshHandle;
use mesh30k_membership::tunnel::Tunnels;
use mesh30k_native::{Caches, Environments, Runner};
use mesh30k_p2p::Control;
use mesh30k_resources::Monitor;
use mesh30k_resources::grid::GridHandle;
use mesh30k_runtime::telemetry::Metrics;
use mesh30k_runtime::{clock, shared_tick};
use mesh30k_sandbox::Sandbox;
use mesh30k_tasks_core::order::reference_rate;
use mesh30k_tasks_core::users::right::Refusal;
use mesh30k_types::failure::Failure;
use tokio_util::sync::CancellationToken;

use crate::gate::spawn_blocking;
use crate::requester::ModelFiles;
use crate::running::RunningParts;

/// A spending token is charged this much in advance for transaction fees.
const FEE_RESERVE: Uftns = Uftns(10_000);
const TRIM_CACHES_EVERY: Duration = Duration::from_secs(30);
const BIND_NAMES_EVERY: Duration = Duration::from_secs(1);

/// The dependencies of the task service.
pub struct Services {
    pub ledger: LedgerHandle,
    /// The network handle.
    pub control: Control,
    /// Provides the registry, freezes and mesh time.
    pub mesh: MeshHandle,
    /// Tracks the reliability of agents and collects conflict reports.
    pub arrival: ArrivalHandle,
    pub blobs: Blobs,
    /// The node's own state.
    pub store: Store,
    pub sandbox: Sandbox,
    /// Runs native jobs in confinement.
    pub native: Runner,
    /// Builds and caches the environments of native jobs.
    pub environments: Environments,
    /// The writable caches of native jobs.
    pub caches: Caches,
    /// Whose native jobs the owner allows, and what they may do.
    pub native_settings: NativeSettings,
    /// The members that the names in `native_settings` stand for.
    pub named_members: NamedMembers,
    /// The model service sets this when it starts.
    pub model_files: OnceLock<Weak<dyn ModelFiles>>,
    /// Decides how much of this machine other nodes' jobs may use.
    pub resources: Monitor,
    pub attached: Attached,
    pub tokens: Tokens,
    /// The running parts, shared with the heartbeat loop.
    pub running: RunningParts,
    /// The node's keys.
    pub identity: Arc<NodeIdentity>,
    /// The current host signing key.
    pub host_key: ActiveHostKey,
    /// The limits configured by the node's owner.
    pub settings: TaskSettings,
    /// The source of carbon intensity data for this machine's power grid, if configured.
    pub grid: Option<GridHandle>,
    pub metrics: Metrics,
    /// Stops the service when cancelled.
    pub shutdown: CancellationToken,
}

impl Services {
    /// Returns this node's id.
    pub fn me(&self) -> NodeId {
        self.mesh.me()
    }

    /// Returns the node's own account.
    pub fn account(&self) -> AccountId {
        self.ledger.wallet().account()
    }

    /// Returns the handle for tunnels to other members.
    pub fn tunnels(&self) -> Tunnels {
        Tunnels {
            ledger: self.ledger.reader().clone(),
            control: self.control.clone(),
            shutdown: self.shutdown.clone(),
        }
    }

    /// Returns the kind of the network.
    pub fn kind(&self) -> NetworkKind {
        self.ledger.reader().genesis().kind()
    }

    /// Returns the quarantined agents of this node's sectors.
    pub fn quarantined(&self) -> BTreeSet<AgentId> {
        self.mesh.sectors().registry().quarantined()
    }

    /// Returns what a spending token is charged in advance for a task that may cost `max_cost`.
    pub(crate) fn token_charge(&self, max_cost: Uftns) -> Uftns {
        if self.kind().is_work_paid() {
            Uftns(max_cost.0.saturating_add(FEE_RESERVE.0))
        } else {
            max_cost
        }
    }

    /// Binds the names in the settings that are still free to the permanent members that have them.
    pub(crate) fn bind_names(&self) -> Result<(), Failure> {
        if self.named_members.is_complete() {
            return Ok(());
        }
        let mut members = self.ledger.reader().read(|state| query::members(state))?;
        members.retain(|member| !member.is_temporary && !member.is_leaving);
        let accounts = members
            .into_iter()
            .map(|it| (it.name, it.account))
            .collect();
        let bound = self.named_members.bind(&accounts);
        bound.map_err(|error| Failure::internal(error.to_string()))
    }

    /// Binds each name as soon as a member has it, even if that member never sends a job.
    pub(crate) async fn follow_names(&self) {
        while !self.shutdown.is_cancelled() {
            if let Err(error) = self.bind_names() {
                tracing::warn!(rate_limited = true, %error, "cannot save whom native.allow names");
            }
            if self.named_members.is_complete() {
                return;
            }
            let pause = shared_tick::sleep(BIND_NAMES_EVERY);
            self.shutdown.run_until_cancelled(pause).await;
        }
    }

    /// Keeps the jobs' caches within their quota and the disk, until the node stops.
    pub(crate) async fn trim_caches(&self) {
        while self
            .shutdown
            .run_until_cancelled(shared_tick::sleep(TRIM_CACHES_EVERY))
            .await
            .is_some()
        {
            let caches = self.caches.clone();
            blocking(move || caches.trim()).await;
        }
    }

    /// Looks up a node in the roster.
    pub fn node(&self, id: NodeId) -> Option<NodeRecord> {
        self.ledger
            .reader()
            .roster()
            .nodes
            .get(&id)
            .map(|node| node.record.clone())
    }

    /// Returns a member's name, or else its node's number.
    pub fn name_of(&self, node: NodeId) -> String {
        match self
            .ledger
            .reader()
            .read(|state| query::member(state, node))
        {
            Ok(Some(member)) => member.name.to_string(),
            Ok(None) | Err(_) => format!("node {node}"),
        }
    }

    /// Checks that a node was not removed. It may still be registered, until others have replaced
    /// it as a validator.
    ///
    /// # Errors
    /// The right is unknown if the ledger cannot be read.
    pub fn check_member(&self, id: NodeId) -> Result<(), Refusal> {
        let ledger = self.ledger.reader();
        if ledger.roster().is_removed(id) || ledger.is_leaving(id)? {
            let reason = format!("node {id} was removed from the mesh");
            return Err(Refusal::Withdrawn(Failure::declined(reason)));
        }
        Ok(())
    }

    /// Returns whether a receipt has valid signatures of the host and the agent that it names.
    pub fn is_signed(&self, receipt: &TaskReceipt) -> bool {
        let context = self.ledger.reader().context();
        let roster = self.ledger.reader().roster();
        let report = &receipt.report;
        roster
            .nodes
            .get(&report.host)
            .is_some_and(|node| receipt.is_signed_by_host(&node.record.host_key, &context))
            && roster
                .agents
                .get(&report.agent)
                .is_some_and(|agent| receipt.is_signed_by_agent(&agent.key, &context))
    }

    /// Returns the price of 10^9 fuel that governance has set as the reference.
    pub(crate) fn reference_rate(&self) -> Result<Uftns, StateError> {
        self.ledger
            .reader()
            .read(|state| query::parameter(state, Parameter::TaskUnitPrice))
            .map(reference_rate)
    }

    /// Returns a fresh reading of this machine's grid in mg of CO2e per kWh, if it has a feed.
    pub fn live_mg_per_kwh(&self) -> Option<u64> {
        self.grid.as_ref()?.live_mg_per_kwh(now())
    }

    /// Returns a host's location, grid intensity and attested renewable share, as the ledger would
    /// apply them. Only a private mesh uses the host's own `reading`.
    pub fn power(
        &self,
        host: &NodeRecord,
        reading: Option<u64>,
    ) -> Result<(Location, Intensity, u32), StateError> {
        let location = self
            .ledger
            .reader()
            .read(|state| query::location(state, host))?;
        let intensity = match reading.filter(|_| self.kind().trusts_reports()) {
            Some(mg_per_kwh) => Intensity {
                mg_per_kwh,
                source: IntensitySource::Host,
            },
            None => self
                .ledger
                .reader()
                .read(|state| query::intensity(state, location.zone))?,
        };
        Ok((location, intensity, host.renewable_ppm))
    }

    /// Estimates a part's footprint as the ledger would. Returns `None` if the host is unknown or
    /// the state is unreadable.
    pub fn footprint(
        &self,
        energy_mj: u64,
        (host, reading): (NodeId, Option<u64>),
        payer: &AccountId,
    ) -> Option<Footprint> {
        let host = self.node(host)?;
        let footprint = self.power(&host, reading).and_then(|power| {
            self.ledger.reader().read(|state| {
                let region = query::baseline_region(state, payer)?;
                Ok(Footprint::new(
                    energy_mj,
                    power,
                    region,
                    &query::regions(state)?,
                ))
            })
        });
        footprint
            .inspect_err(|error| tracing::debug!(%error, "cannot estimate a footprint"))
            .ok()
    }
}

/// Returns the time on the system clock.
pub fn now() -> TimeMs {
    TimeMs(clock::wall_ms())
}

/// Runs file I/O on the blocking thread pool. An API request first waits at the [`crate::gate`].
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match spawn_blocking("task-files", work)
        .await
        .map_err(tokio::task::JoinError::try_into_panic)
    {
        Ok(value) => value,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The runtime is shutting down and is about to drop the caller.
        Err(Err(_)) => std::future::pending().await,
    }
}
