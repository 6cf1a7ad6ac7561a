//! The duty loop: submits the transactions that are due and publishes each duty's progress.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::OptionFuture;
use mesh30k_api::status::{Duty, DutyRow, DutyState};
use mesh30k_chain::LedgerHandle;
use mesh30k_home::keys::identity::NodeIdentity;
use mesh30k_ledger::features::topology::SectorAttestationRecord;
use mesh30k_ledger::operation::{AttestSector, Operation, RotateKey};
use mesh30k_ledger::query;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{AccountId, NodeId, SectorId, TimeMs, TxId};
use mesh30k_membership_core::lead::PeriodDigest;
use mesh30k_resources::grid::GridHandle;
use mesh30k_runtime::supervise::spawn_restarted;
use mesh30k_runtime::telemetry::Metrics;
use mesh30k_runtime::{clock, shared_tick};
use parking_lot::{Mutex, MutexGuard};
use tokio_util::sync::CancellationToken;

use super::absences::Absences;
use super::attestations::{AttestationScheduler, AttestationView};
use super::canaries::{CanaryScheduler, DueReport};
use super::keys::{KeyRotationScheduler, LedgerKeys};
use super::oracle::{OracleScheduler, OracleView};
use super::{lost_sectors, readiness};
use crate::sectors::{SectorHandle, away, voters};

/// Polling interval. New data from a feed also wakes the loop.
pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// Polling interval during a key rotation, whose next step `mesh30k node rotate` waits for.
const ROTATION_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Dependencies of the duties.
pub struct DutyParts {
    pub me: NodeId,
    /// The node's keys. The host and agent keys are rotated.
    pub identity: Arc<NodeIdentity>,
    pub ledger: LedgerHandle,
    /// Gives access to the sectors in which the node votes.
    pub sectors: SectorHandle,
    /// The feeds, if the node should report them as an oracle.
    pub grid: Option<GridHandle>,
    /// Prometheus metrics.
    pub metrics: Metrics,
    /// Stops the loop when cancelled.
    pub stop: CancellationToken,
}

struct Schedulers {
    anchors: AttestationScheduler,
    oracle: OracleScheduler,
    keys: KeyRotationScheduler,
    canaries: CanaryScheduler,
}

impl Schedulers {
    fn new(parts: &DutyParts) -> Self {
        Self {
            anchors: AttestationScheduler::new(parts.me),
            oracle: OracleScheduler::default(),
            keys: KeyRotationScheduler::default(),
            canaries: CanaryScheduler::new(parts.me),
        }
    }
}

/// A handle for reading the status of this node's duties. Clones share the same state.
#[derive(Clone)]
pub struct DutyHandle(Arc<Mutex<Schedulers>>);

impl DutyHandle {
    /// Returns the status of every duty.
    pub fn rows(&self) -> Vec<DutyRow> {
        let schedulers = self.schedulers();
        let rows = schedulers
            .anchors
            .rows()
            .into_iter()
            .chain(schedulers.oracle.rows())
            .chain(schedulers.keys.row());
        rows.chain(schedulers.canaries.rows()).collect()
    }

    fn schedulers(&self) -> MutexGuard<'_, Schedulers> {
        self.0.lock()
    }
}

/// Starts the duties.
pub fn start(parts: DutyParts) -> DutyHandle {
    let account = parts.ledger.wallet().account();
    let handle = DutyHandle(Arc::new(Mutex::new(Schedulers::new(&parts))));
    let parts = Arc::new(parts);

    spawn_restarted("lost-sectors", Arc::clone(&parts), |parts| {
        Box::pin(async move {
            parts
                .stop
                .run_until_cancelled(lost_sectors::run(parts))
                .await;
        })
    });
    spawn_restarted("readiness", Arc::clone(&parts), |parts| {
        Box::pin(async move {
            parts
                .stop
                .run_until_cancelled(readiness::run(&parts.ledger))
                .await;
        })
    });
    spawn_restarted("validator-key", Arc::clone(&parts), |parts| {
        Box::pin(async move {
            parts
                .stop
                .run_until_cancelled(crate::validator_key::publish(&parts.ledger))
                .await;
        })
    });

    let service = Service {
        parts,
        account,
        handle: handle.clone(),
        absences: Absences::default(),
        was_unpaid: false,
    };
    spawn_restarted("duties", service, |service| Box::pin(service.run()));
    handle
}

struct Service {
    parts: Arc<DutyParts>,
    account: AccountId,
    handle: DutyHandle,
    absences: Absences,
    was_unpaid: bool,
}

impl Service {
    async fn run(&mut self) {
        *self.handle.schedulers() = Schedulers::new(&self.parts);
        let stop = self.parts.stop.clone();
        loop {
            self.check_co_voters();
            if stop
                .run_until_cancelled(self.report_canaries())
                .await
                .is_none()
            {
                return;
            }

            let due = self.due(TimeMs(clock::wall_ms()));
            let interval = if due.iter().any(|(duty, _)| matches!(duty, Duty::Keys)) {
                ROTATION_POLL_INTERVAL
            } else {
                POLL_INTERVAL
            };
            for op in due {
                tokio::select! {
                    () = stop.cancelled() => return,
                    () = submit_operation(&self.parts, op) => {}
                }
            }
            self.publish_status();

            let polled = OptionFuture::from(self.parts.grid.as_ref().map(GridHandle::polled));
            tokio::select! {
                () = stop.cancelled() => return,
                () = shared_tick::sleep(interval) => {}
                Some(()) = polled => {}
            }
        }
    }

    /// Records which other agentless voters are disconnected. Dials any that have been disconnected
    /// for a long time.
    fn check_co_voters(&mut self) {
        let roster = self.parts.sectors.transport().roster().load();
        let transport = self.parts.sectors.transport();
        let is_agentless = |node: &NodeId| {
            roster
                .nodes
                .get(node)
                .is_some_and(|node| node.record.sector.is_none())
        };
        let co_voters = roster
            .sectors_voted_in_by(self.parts.me)
            .flat_map(|sector| voters(&roster, sector))
            .copied();
        let missing = co_voters.filter(|node| is_agentless(node) && !transport.reaches(*node));

        for peer in self
            .absences
            .note(clock::monotonic(), missing)
            .into_iter()
            .filter_map(|node| roster.peer_of(node))
        {
            // If the command queue is full, the next iteration retries.
            let _ = transport.control().connect(peer);
        }
    }

    fn due(&self, now: TimeMs) -> Vec<(Duty, Operation)> {
        let sealed = self.sealed(now);
        let oracle = self.oracle_view(now);
        let ledger = &self.parts.ledger;
        let mut schedulers = self.handle.schedulers();

        let mut due: Vec<_> = schedulers
            .anchors
            .due(
                now,
                &sealed,
                &View {
                    ledger,
                    sectors: &self.parts.sectors,
                    absences: &self.absences,
                },
            )
            .into_iter()
            .map(|anchor| (Duty::Attestation, Operation::AttestSector(anchor)))
            .collect();

        if let Some(view) = oracle {
            due.extend(
                schedulers
                    .oracle
                    .due(now, view, |op| ledger.wallet().can_pay(op.clone())),
            );
        }

        let rotations = self.rotations(now, &mut schedulers.keys);
        due.extend(
            rotations
                .into_iter()
                .map(|op| (Duty::Keys, Operation::RotateKey(op))),
        );
        due
    }

    /// Measures and reports the canaries whose measurement has ended. The reports have a deadline,
    /// so they are submitted concurrently.
    async fn report_canaries(&self) {
        let DutyParts {
            ledger, sectors, ..
        } = &*self.parts;
        let Ok(running) = ledger
            .reader()
            .read(query::running_canaries)
            .inspect_err(unreadable)
        else {
            return;
        };

        let due = self.handle.schedulers().canaries.due(
            sectors.transport().now().to_ms(),
            &running,
            |sector| {
                sectors
                    .coordinators()
                    .get(sector)
                    .map(|coordinator| coordinator.node)
            },
            |report| ledger.wallet().can_pay(Operation::ReportCanary(report)),
        );

        let submit = |due: DueReport| async move {
            let (counts, is_complete) = sectors
                .slis()
                .canary_counts(due.proposal, due.sector, &due.sources)
                .await;
            if let Some(report) = due.report(&counts, is_complete) {
                submit_operation(&self.parts, (Duty::Canary, Operation::ReportCanary(report)))
                    .await;
            }
        };
        futures::future::join_all(due.into_iter().map(submit)).await;
    }

    /// Returns the key rotations to submit, after creating a new key generation if one is due.
    fn rotations(&self, now: TimeMs, scheduler: &mut KeyRotationScheduler) -> Vec<RotateKey> {
        let roster = self.parts.ledger.reader().roster();
        let keys = self.parts.identity.host_keys();
        let Some(node) = roster.nodes.get(&self.parts.me) else {
            return Vec::new();
        };

        let agents = roster
            .hosted_by(self.parts.me)
            .map(|agent| (agent.id, agent.key))
            .collect();
        let hosted = LedgerKeys {
            host: node.record.host_key,
            agents,
        };

        // Create a new generation if the keys are too old, or if the ledger has a host key that
        // this node lacks.
        let newest = keys.reload().and_then(|()| {
            let is_known = keys.host(&hosted.host).is_some();
            if !scheduler.needs_new_generation(TimeMs(clock::system_ms()), &hosted, is_known) {
                return Ok(keys.newest());
            }
            let renewed = keys.renew()?;
            if !is_known {
                scheduler.on_lost_key_replaced(&hosted);
            }
            Ok(renewed)
        });

        match newest {
            Ok(newest) => scheduler.due(now, &newest, &hosted, |op| {
                self.parts
                    .ledger
                    .wallet()
                    .can_pay(Operation::RotateKey(op.clone()))
            }),
            Err(error) => {
                tracing::error!(%error, "cannot rotate host and agent keys");
                Vec::new()
            }
        }
    }

    /// Returns the last period's digest for each sector in which this node votes.
    fn sealed(&self, now: TimeMs) -> BTreeMap<SectorId, Option<PeriodDigest>> {
        let Some(period) = AttestationScheduler::period(now) else {
            return BTreeMap::new();
        };
        let roster = self.parts.sectors.transport().roster().load();
        let voter_states = self.parts.sectors.voter_groups().states().into_iter();
        let voting =
            voter_states.filter(|(sector, _)| voters(&roster, *sector).contains(&self.parts.me));
        voting
            .map(|(sector, voter_state)| (sector, voter_state.lock().state.seal(period)))
            .collect()
    }

    /// Returns `None` if the node has no feeds or the ledger cannot be read.
    fn oracle_view(&self, now: TimeMs) -> Option<OracleView> {
        let grid = self.parts.grid.as_ref()?;
        self.parts
            .ledger
            .reader()
            .read(|state| OracleView::read(state, grid, &self.account, now))
            .inspect_err(unreadable)
            .ok()
    }

    /// Updates the duty metrics, and logs a warning once when the account cannot pay a fee.
    fn publish_status(&mut self) {
        let rows = self.handle.rows();
        let metrics = &self.parts.metrics.duties;
        let count = |state| rows.iter().filter(|row| row.state == state).count();
        let unpaid = count(DutyState::Unpaid);
        let given_up = count(DutyState::Abandoned);
        metrics
            .unpaid
            .set(i64::try_from(unpaid).unwrap_or(i64::MAX));
        metrics
            .given_up
            .set(i64::try_from(given_up).unwrap_or(i64::MAX));

        let disputed = self.handle.schedulers().anchors.disagreements();
        metrics
            .anchors_disputed
            .set(i64::try_from(disputed).unwrap_or(i64::MAX));

        for duty in [Duty::Attestation, Duty::Intensity, Duty::Keys] {
            let done = rows
                .iter()
                .filter(|row| row.duty == duty)
                .filter_map(|row| row.last_done)
                .max();
            if let Some(at) = done {
                metrics.set_done(duty.as_str(), at.0);
            }
        }

        if unpaid > 0 && !self.was_unpaid {
            let account = self.account;
            tracing::warn!(%account, unpaid, "node account cannot pay the fees for duties; duties \
                are paused until it is funded");
        }
        self.was_unpaid = unpaid > 0;
    }
}

pub(super) async fn submit_operation(parts: &DutyParts, (duty, op): (Duty, Operation)) {
    let on_signed = |id: TxId| {
        parts.metrics.duties.count(duty.as_str());
        tracing::info!(duty = duty.as_str(), %id, "duty is submitting a transaction");
    };
    // The schedulers read the result from the ledger state.
    if let Err(error) = parts.ledger.wallet().execute(op, on_signed).await {
        tracing::info!(duty = duty.as_str(), %error, "transaction submission failed; will retry");
    }
}

pub(super) fn unreadable(error: &StateError) {
    tracing::warn!(rate_limited = true, %error, "cannot read the ledger");
}

/// Reads sector attestations from the ledger, and checks whether the node's account can pay for
/// one.
struct View<'a> {
    ledger: &'a LedgerHandle,
    sectors: &'a SectorHandle,
    absences: &'a Absences,
}

impl AttestationView for View<'_> {
    fn attestations(&self, period: u64, sector: SectorId) -> Option<SectorAttestationRecord> {
        let record = self
            .ledger
            .reader()
            .read(|state| query::anchor(state, period, sector));
        record.map_err(|error| unreadable(&error)).ok().flatten()
    }

    fn away(&self, sector: SectorId) -> BTreeSet<NodeId> {
        let roster = self.sectors.transport().roster().load();
        let now = clock::monotonic();
        let mut nodes = away(
            &roster,
            &self.sectors.registry().view(sector),
            self.sectors.transport().now(),
        );
        nodes.extend(
            voters(&roster, sector)
                .iter()
                .filter(|voter| self.absences.is_away(now, **voter)),
        );
        nodes
    }

    fn can_pay(&self, anchor: &AttestSector) -> bool {
        self.ledger
            .wallet()
            .can_pay(Operation::AttestSector(anchor.clone()))
    }
}
