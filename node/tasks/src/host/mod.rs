//! The host's side of a task: quotes a price, admits orders, runs them, and keeps each result until
//! it is delivered.
//!
//! [`HostRuns`] decides what happens to each run. This module connects it to the task lane, the
//! executor, the ledger and the store. This node's own runs take the same path, without the lane.
//!
//! - [`admission`] checks an order, before the table sees it.
//! - [`run`] executes one order, with the optional steps [`hold`] and [`payment`].
//! - [`results`] stores a result, and [`delivery`] signs it. [`checkpoint`] keeps a job's progress.
//! - [`billing`] sums receipts, and credits payments.

mod admission;
mod agent_keys;
mod billing;
mod checkpoint;
mod delivery;
mod hold;
mod offer;
mod payment;
mod reservations;
mod results;
mod run;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use mesh30k_ledger::features::escrow::{TaskReceipt, TaskReport};
use mesh30k_ledger::features::topology::NodeRecord;
use mesh30k_ledger::types::{AccountId, NodeId, Uftns};
use mesh30k_p2p::PeerId;
use mesh30k_payments::{Credit, CreditLimits, UnpaidTime};
use mesh30k_runtime::budget::KeyedBudget;
use mesh30k_runtime::clock::monotonic;
use mesh30k_runtime::shared_tick;
use mesh30k_tasks_core::run::{
    Admitted, Applied, COMMANDS_MAX, Changes, Commands, HostAction, HostRuns, Limits, Report,
    RunAtRisk, RunEvent, RunRef, StartTimes, Status, Superseded, Watch,
};
use mesh30k_tasks_core::users::right::Refusal;
use mesh30k_tasks_wire::{Delivery, RunOrder, variables};
use mesh30k_types::failure::Failure;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};

use self::admission::{AcceptedOrder, Admission};
use self::delivery::DeliveryBuilder;
use self::run::HostRun;
use crate::executor::{Executor, Origin};
use crate::services::{Services, now};

/// Time to wait for funds or a payment to become final on this node, which may be distant
/// and have a slow disk. It is below the service time of the requests that wait.
const LEDGER_WAIT: Duration = Duration::from_secs(6);
/// A watch is held for at most this long, whatever its requester asks.
const HOLD_MAX: Duration = Duration::from_secs(10);
const SWEEP_EVERY: Duration = Duration::from_secs(2);

/// Serves orders.
pub struct Host {
    services: Arc<Services>,
    executor: Arc<Executor>,
    builder: DeliveryBuilder,
    table: Mutex<Table>,
    listing_readers: KeyedBudget<NodeId>,
}

/// What a host has done for other nodes since it started.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HostedWork {
    /// Number of runs that have finished.
    pub runs: u64,
    /// How many of those have a price.
    pub priced_runs: u64,
    /// The accounts that have not paid for all their results and tokens, with the amounts.
    pub debts: Vec<(AccountId, Uftns)>,
}

/// The state machine, and what changes together with it.
struct Table {
    machine: HostRuns<Box<AcceptedOrder>>,
    /// The runs that are in progress or have a result, by serial number.
    runs: BTreeMap<u64, Arc<HostRun>>,
    /// Wakes the watch of each requester.
    watchers: BTreeMap<NodeId, watch::Sender<()>>,
    unpaid_time: UnpaidTime,
    finished_runs: u64,
    priced_runs: u64,
}

impl Host {
    /// Creates the host, with the results that it has stored before a restart.
    pub(crate) fn open(services: Arc<Services>, executor: Arc<Executor>) -> Arc<Self> {
        let limits = if services.kind().is_work_paid() {
            CreditLimits::PUBLIC
        } else {
            CreditLimits::NONE
        };
        let credit = Credit::new(limits, services.ledger.reader().tip().height);

        let table = Table {
            // Starting from the time keeps serial numbers and epochs unique across restarts.
            machine: HostRuns::new(now().0 << 20, credit),
            runs: BTreeMap::new(),
            watchers: BTreeMap::new(),
            unpaid_time: UnpaidTime::default(),
            finished_runs: 0,
            priced_runs: 0,
        };

        let host = Arc::new(Self {
            builder: DeliveryBuilder::new(Arc::clone(&services)),
            services,
            executor,
            table: Mutex::new(table),
            listing_readers: offer::listing_readers(),
        });
        host.restore_results();
        host
    }

    pub(crate) fn me(&self) -> NodeId {
        self.services.me()
    }

    pub(crate) const fn executor(&self) -> &Arc<Executor> {
        &self.executor
    }

    /// Applies another node's commands.
    pub(crate) async fn apply(
        self: &Arc<Self>,
        peer: PeerId,
        from: &NodeRecord,
        mut batch: Commands<RunOrder>,
    ) -> Result<Result<Applied, Superseded>, Failure> {
        let count = batch.commands.len();
        if count > COMMANDS_MAX {
            return Err(Failure::declined(format!(
                "the batch has {count} commands, but the limit is {COMMANDS_MAX}"
            )));
        }
        variables::restore(&mut batch)?;

        // Check the orders concurrently and without the table's lock. Then apply the whole batch at
        // once.
        let orders = batch
            .commands
            .iter()
            .filter_map(|(id, command)| Some((*id, command.order()?)));
        let checks = orders.map(|(id, order)| Box::pin(self.admit(peer, from, id, order)));
        let mut admissions = join_all(checks).await.into_iter();
        let batch = batch.map(|_, order| {
            let admission = admissions
                .next()
                .unwrap_or_else(|| Err(Failure::internal("an order was not checked")))?;
            Ok(AcceptedOrder::admitted(order, admission))
        });

        Ok(self.on_commands(from.id, batch))
    }

    /// Applies this node's own commands. Each order comes with whom it runs for.
    pub(crate) fn apply_own(
        self: &Arc<Self>,
        batch: Commands<(RunOrder, Origin)>,
    ) -> Result<Applied, Superseded> {
        let account = self.services.account();
        let batch = batch.map(|_, (order, origin)| {
            Ok(AcceptedOrder::admitted(
                order,
                Admission::own(origin, account),
            ))
        });
        self.on_commands(self.me(), batch)
    }

    /// Waits briefly until a run of `from` has changed, and returns the changes.
    pub(crate) async fn watch(
        self: &Arc<Self>,
        from: NodeId,
        watch: Watch,
    ) -> Result<Changes<Delivery>, Superseded> {
        self.update(from, |machine| machine.on_watch(from, &watch, monotonic()))?;

        let mut wakes = self
            .table
            .lock()
            .watchers
            .entry(from)
            .or_default()
            .subscribe();

        // After the first change, wait a little longer, so that one answer carries several.
        let round_trip_ms = self.round_trip_ms(from);
        let has_changes = async {
            let mut first_change = None;
            loop {
                let delay_ms =
                    self.table
                        .lock()
                        .machine
                        .batch_delay_ms(from, &watch, round_trip_ms);
                let Some(delay_ms) = delay_ms else {
                    drop(wakes.changed().await);
                    continue;
                };
                let due = *first_change.get_or_insert_with(Instant::now)
                    + Duration::from_millis(delay_ms);
                if due <= Instant::now() || timeout_at(due, wakes.changed()).await.is_err() {
                    return;
                }
            }
        };
        drop(
            timeout(
                HOLD_MAX.min(Duration::from_millis(watch.hold_ms.into())),
                has_changes,
            )
            .await,
        );

        let mut table = self.table.lock();
        let Changes { cursor, reports } = table.machine.changes(from, &watch, monotonic())?;

        let find = |run: RunRef| {
            table
                .runs
                .get(&run.serial)
                .cloned()
                .ok_or_else(|| Failure::internal("no such run"))
        };
        let finished: Vec<_> = reports
            .into_iter()
            .map(|report| report.deliver(find))
            .collect();

        // Signing needs no lock.
        drop(table);
        let deliver = |report: Report<Arc<HostRun>>| {
            let is_withheld = matches!(report.status, Status::Withheld(_));
            if is_withheld {
                let run = report.run;
                tracing::debug!(
                    requester = %from,
                    task = %run.task.short(),
                    part = run.part,
                    "withholding an output that exceeds the credit"
                );
            }
            report.deliver(|run| self.builder.delivery(&run, is_withheld))
        };
        let reports = finished.into_iter().map(deliver).collect();
        Ok(Changes { cursor, reports })
    }

    pub(crate) fn set_start_times(self: &Arc<Self>, from: NodeId, times: StartTimes) {
        self.update(from, |machine| machine.on_start_times(from, times));
    }

    /// Returns the runs that have started, and whose results are not known to be collected.
    pub(crate) fn runs_at_risk(&self) -> Vec<RunAtRisk> {
        self.table.lock().machine.at_risk()
    }

    /// Applies the timeouts and ends the jobs whose right was withdrawn, until the node stops.
    pub(crate) async fn sweep(self: &Arc<Self>) {
        let mut timer = shared_tick::interval(SWEEP_EVERY);
        let mut policy = self.services.mesh.freezes().watch();
        loop {
            tokio::select! {
                biased;
                () = self.services.shutdown.cancelled() => return,
                Ok(()) = policy.changed() => {}
                _ = timer.tick() => {}
            }

            self.executor.end_withdrawn_jobs();
            self.executor.trim_projects(None);
            self.executor.sweep_reservations();
            let others: Vec<_> = self
                .table
                .lock()
                .machine
                .requesters()
                .filter(|node| *node != self.me())
                .collect();
            for requester in others {
                match self.services.check_member(requester) {
                    // Nobody can collect its results.
                    Err(Refusal::Withdrawn(_)) => {
                        self.update(requester, |machine| machine.on_removed(requester))
                    }
                    Ok(()) | Err(Refusal::Unknown(_)) => self.note_presence(requester),
                }
            }
            // This wakes only this node's own watch. Other requesters learn of the changes when
            // their long poll ends.
            self.update(self.me(), |machine| machine.sweep(monotonic()));
            self.table
                .lock()
                .watchers
                .retain(|_, watcher| watcher.receiver_count() > 0);
        }
    }

    /// Signs a report as this host and as the agent that it names.
    ///
    /// # Errors
    /// Fails if this host lacks the agent's key.
    pub fn sign(&self, report: TaskReport) -> Result<TaskReceipt, Failure> {
        self.builder.sign(report)
    }

    pub(crate) fn hosted(&self) -> HostedWork {
        let table = self.table.lock();
        HostedWork {
            runs: table.finished_runs,
            priced_runs: table.priced_runs,
            debts: table.machine.credit.debts().collect(),
        }
    }

    /// Returns the measured round trip to a node, or 0 without a measurement.
    fn round_trip_ms(&self, node: NodeId) -> u64 {
        let peer = self.services.ledger.reader().roster().peer_of(node);
        let rtt = peer.and_then(|peer| self.services.control.peer(&peer)?.rtt);
        rtt.map_or(0, |rtt| u64::try_from(rtt.as_millis()).unwrap_or(u64::MAX))
    }

    fn on_commands(
        self: &Arc<Self>,
        from: NodeId,
        batch: Commands<Result<Admitted<Box<AcceptedOrder>>, Failure>>,
    ) -> Result<Applied, Superseded> {
        let limits = Limits {
            result_bytes: self.services.blobs.quota_bytes(),
            sandbox_slots: self.services.sandbox.foreign_load().slots,
        };
        let applied = self.update(from, |machine| {
            machine.on_commands(from, batch, limits, monotonic())
        })?;

        for (run, reason) in &applied.refusals {
            tracing::debug!(
                requester = %from,
                task = %run.task.short(),
                part = run.part,
                %reason,
                "refused a command"
            );
        }
        Ok(applied)
    }

    /// Tells the state machine what has happened to a run.
    fn report(self: &Arc<Self>, run: &HostRun, event: RunEvent) {
        self.update(run.key.requester, |machine| {
            machine.on_event(run.key, event, monotonic())
        });
    }

    /// Gives the state machine an input, carries out its actions, and wakes the watch of
    /// `requester`.
    fn update<T>(
        self: &Arc<Self>,
        requester: NodeId,
        input: impl FnOnce(&mut HostRuns<Box<AcceptedOrder>>) -> T,
    ) -> T {
        let mut table = self.table.lock();
        let value = input(&mut table.machine);
        while let Some((key, action)) = table.machine.next_action() {
            if let Some(event) = self.carry_out(&mut table, key, action) {
                table.machine.on_event(key, event, monotonic());
            }
        }
        if let Some(watcher) = table.watchers.get(&requester) {
            watcher.send_replace(());
        }
        value
    }

    /// Executes an action of the state machine. Returns the resulting event if it is known at once.
    fn carry_out(
        self: &Arc<Self>,
        table: &mut Table,
        key: RunRef,
        action: HostAction<Box<AcceptedOrder>>,
    ) -> Option<RunEvent> {
        let run = || table.runs.get(&key.serial);
        match action {
            HostAction::Execute(order) => {
                _ = table.runs.insert(key.serial, self.spawn_run(key, *order))
            }
            HostAction::Amend(order) => run()?.amend(order.admission.payment?),
            HostAction::Withdraw => return run()?.gate.withdraw().then_some(RunEvent::Withdrawn),
            HostAction::Terminate => run()?.gate.stop(),
            HostAction::Schedule(at) => {
                return self
                    .schedule(run()?.hold.as_ref()?, at)
                    .err()
                    .map(RunEvent::Failed);
            }
            HostAction::Store { after_ms } => {
                self.spawn_store(run()?, Duration::from_millis(after_ms))
            }
            HostAction::Forget | HostAction::ForgetDelivered => {
                let run = table.runs.remove(&key.serial)?;
                self.forget(&run);
                run.payment.as_ref()?.account_for(
                    &mut table.unpaid_time,
                    matches!(action, HostAction::ForgetDelivered),
                );
            }
        }
        None
    }

    fn count_finished(&self, is_priced: bool) {
        let mut table = self.table.lock();
        table.finished_runs += 1;
        table.priced_runs += u64::from(is_priced);
    }

    /// Marks a connected requester as online during a drain. A draining host gets no orders, so
    /// only the connection shows that the requester could collect its results.
    fn note_presence(&self, requester: NodeId) {
        let peer = self.services.ledger.reader().roster().peer_of(requester);
        if self.executor.is_draining()
            && peer.is_some_and(|peer| self.services.control.is_connected(&peer))
        {
            self.table.lock().machine.on_present(requester, monotonic());
        }
    }
}
