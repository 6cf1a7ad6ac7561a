//! Executes one order, and tells the table of runs what happens.

use std::convert::Infallible;
use std::future::pending;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use mesh30k_blobs::{BlobLease, Ticket};
use mesh30k_membership_core::conflict::{Observation, Suspicion};
use mesh30k_runtime::clock::{monotonic, monotonic_us};
use mesh30k_runtime::supervise::spawn;
use mesh30k_sandbox::{FuelMeter, StartGate};
use mesh30k_tasks_core::order::Work;
use mesh30k_tasks_core::run::{RunEvent, RunRef};
use mesh30k_tasks_wire::{RunOrder, TreeEdit};
use mesh30k_types::blob::BlobRef;
use mesh30k_types::failure::{Failure, FailureCode};
use mesh30k_types::output::Exit;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::Instrument as _;

use super::Host;
use super::admission::{AcceptedOrder, Admission};
use super::hold::Hold;
use super::payment::{Payment, PaymentTerms};
use super::results::RunResult;
use crate::executor::{Finished, HeldCheckpoint, Inputs, Origin, RunCheckpoints, RunOptions};
use crate::services::blocking;

/// Interval at which a WASI job's fuel is reported. Its requester gives up on a job that makes no
/// progress.
const PROGRESS_EVERY: Duration = Duration::from_secs(10);
/// The exits of a job that SIGTERM has ended, directly or through a shell.
const TERMINATED: [Exit; 2] = [Exit::Signal(15), Exit::Code(143)];
/// Slurm and systemd send SIGTERM to the node and its jobs together. Such a result is held back for
/// this long, so that a stopping node never reports it and the job runs again.
const TERMINATED_HOLD: Duration = Duration::from_secs(5);
/// Interval at which a run whose inputs could not be fetched looks for its requester.
const FETCH_RETRY: Duration = Duration::from_millis(250);
/// A failed fetch counts against the requester only if the requester was heard within this time.
const PRESENT_MS: u64 = 6_000;
/// A run fails after this many failed fetches from a requester that was present.
const FETCH_FAILURES_MAX: u32 = 2;

/// A run that is in progress or has a result. It does not keep its order, whose arguments can take
/// over 1 MiB.
pub(super) struct HostRun {
    pub(super) key: RunRef,
    pub(super) gate: StartGate,
    pub(super) meter: FuelMeter,
    /// Set if the run waits for a start time.
    pub(super) hold: Option<Hold>,
    /// Set if the run is paid.
    pub(super) payment: Option<Payment>,
    pub(super) result: OnceLock<RunResult>,
    pub(super) checkpoints: watch::Sender<RunCheckpoints>,
    /// The checkpoint that the requester is fetching.
    pub(super) offered: Mutex<Option<HeldCheckpoint>>,
    /// Held while the run's row is written, so that a checkpoint never replaces the result.
    pub(super) storing: Mutex<()>,
    /// Set before the run's row is first written. Most short runs never get one.
    pub(super) has_row: AtomicBool,
    /// Cancelled when the table no longer has the run.
    pub(super) forgotten: CancellationToken,
}

impl HostRun {
    pub(super) fn new(key: RunRef, payment: Option<PaymentTerms>, is_held: bool) -> Self {
        let gate = StartGate::default();
        Self {
            key,
            meter: payment.map_or_else(FuelMeter::unlimited, |terms| FuelMeter::new(terms.fuel())),
            hold: is_held.then(|| Hold::new(&gate)),
            gate,
            payment: payment.map(Payment::new),
            result: OnceLock::new(),
            checkpoints: watch::Sender::default(),
            offered: Mutex::default(),
            storing: Mutex::default(),
            has_row: AtomicBool::new(false),
            forgotten: CancellationToken::new(),
        }
    }

    /// Replaces the order of a paid run, and lets a paused job continue if the new limit pays for
    /// more fuel.
    pub(super) fn amend(&self, new: PaymentTerms) {
        let Some(payment) = &self.payment else { return };
        let terms = PaymentTerms {
            rate: payment.terms().rate,
            ..new
        };
        self.meter.grant(terms.fuel());
        payment.set_terms(terms);
    }
}

impl Host {
    /// Starts to execute an order that the table of runs has accepted.
    pub(super) fn spawn_run(
        self: &Arc<Self>,
        key: RunRef,
        accepted: AcceptedOrder,
    ) -> Arc<HostRun> {
        let run = Arc::new(HostRun::new(
            key,
            accepted.admission.payment,
            accepted.order.is_held,
        ));
        if accepted.order.work.checkpoint_policy().is_some() {
            self.spawn_checkpoint_keeper(&run, &accepted.order);
        }

        let span = tracing::debug_span!(
            parent: None,
            "run",
            requester = %key.requester,
            task = %key.id.task.short(),
            part = key.id.part
        );
        let limit_uftns = accepted.admission.payment.map(|terms| terms.limit.0);
        tracing::debug!(parent: &span, limit_uftns, "admitted an order");

        let host = Arc::clone(self);
        let supervised = Arc::clone(&run);
        let supervise = Box::pin(async move {
            let outcome = Box::pin(host.supervise(&supervised, accepted)).await;
            host.conclude(&supervised, outcome);
        });
        spawn(
            "task-run",
            self.services
                .shutdown
                .clone()
                .run_until_cancelled_owned(supervise)
                .instrument(span),
        );
        run
    }

    /// Executes an order, unless the run is forgotten, denied or will not be paid. Each of these
    /// kills its program at once, because nobody will get its files.
    async fn supervise(
        self: &Arc<Self>,
        run: &HostRun,
        accepted: AcceptedOrder,
    ) -> Result<RunResult, Failure> {
        let AcceptedOrder {
            mut order,
            admission,
        } = accepted;
        let inline = (
            std::mem::take(&mut order.inputs),
            std::mem::take(&mut order.edits),
        );
        let work = &order.work;
        let _running = order.agent.map(|agent| self.services.running.enter(agent));

        tokio::select! {
            biased;
            () = run.forgotten.cancelled() => Err(Failure::unavailable("the run was cancelled")),
            refusal = self.executor.kill_switch.enforce(order.agent, work, &run.gate) => Err(refusal),
            refusal = Box::pin(self.wait_until_abandoned(run)) => Err(refusal),
            result = Box::pin(self.execute(run, &order, inline, admission)) => result,
            never = Box::pin(self.report_progress(run, work)) => match never {},
        }
    }

    /// Reports how a run has ended.
    fn conclude(self: &Arc<Self>, run: &HostRun, outcome: Result<RunResult, Failure>) {
        // A short run ends before its start is reported.
        if let Some(start) = run.hold.as_ref().and_then(Hold::started) {
            self.report(run, RunEvent::Running);
            self.report(run, RunEvent::Started(start));
        }
        if let Some(payment) = &run.payment {
            payment.on_ended(outcome.as_ref().err());
        }

        let result = match outcome {
            Ok(result) => run.result.get_or_init(|| result),
            Err(failure) => {
                // With an exit code, the detail is the program's stderr, which must not be logged.
                let reason = failure
                    .exit_code
                    .is_none()
                    .then_some(failure.detail.as_str());
                tracing::debug!(code = ?failure.code, reason, "a run has failed");
                return self.report(run, RunEvent::Failed(failure));
            }
        };
        let price = result.report.price;
        if run.key.requester != self.me() {
            self.count_finished(!price.is_zero());
        }

        let output_bytes = result.output.size();
        tracing::debug!(
            exit_code = result.report.exit_code,
            %price,
            output_bytes,
            "a run has finished"
        );
        self.report(
            run,
            RunEvent::Finished {
                output_bytes,
                price,
            },
        );
    }

    /// Fetches a run's inputs and runs it. The owner sees the job, and can interrupt it, during
    /// both steps.
    async fn execute(
        &self,
        run: &HostRun,
        order: &RunOrder,
        (inline, edits): (Vec<Vec<u8>>, Vec<TreeEdit>),
        Admission { origin, payer, .. }: Admission,
    ) -> Result<RunResult, Failure> {
        let RunRef { requester, id, .. } = run.key;
        let work = &order.work;
        let _claimed = self.executor.claim(requester, origin.reservation);
        let options = RunOptions {
            meter: run.meter.clone(),
            origin,
            chain: order.chain.clone(),
            gate: run.gate.clone(),
            is_withdrawable: run.payment.is_none(),
            resume: order.resume,
            streams_stdin: order.streams_stdin,
            checkpoints: run.checkpoints.clone(),
        };
        let mut listed = self
            .executor
            .list_run((requester, id), work, &options, payer)?;

        let started_us = monotonic_us();
        let _inline = self.store_inputs(run, inline).await?;
        let _listings = self.executor.apply_edits(requester, edits).await;
        let needed = work.with_checkpoint_as_input(order.resume);
        let inputs = match &order.ticket {
            Some(ticket) => {
                listed
                    .unless_interrupted(Box::pin(self.fetch(run, &needed, ticket, origin)))
                    .await?
            }
            None => self.executor.stored(&needed, requester).await?,
        };
        let fetch_us = monotonic_us().saturating_sub(started_us);

        let execution = Box::pin(self.executor.run(listed, id, work, &inputs, options));
        let finished = match &run.hold {
            Some(hold) => self.run_held(hold, execution).await,
            None => execution.await,
        };

        self.note_reliability(run, order, &finished);
        let finished = finished?;

        if matches!(work, Work::Native(_)) && TERMINATED.contains(&finished.exit) {
            sleep(TERMINATED_HOLD).await;
        }
        Ok(self.builder.result(run, order, finished, fetch_us))
    }

    /// Stores the inputs that came with the order, so that they need not be fetched.
    async fn store_inputs(
        &self,
        run: &HostRun,
        inputs: Vec<Vec<u8>>,
    ) -> Result<Vec<BlobLease>, Failure> {
        let blobs = &self.services.blobs;
        let requester = run.key.requester;
        let stored = inputs
            .iter()
            .map(|bytes| blobs.get_if_verified(requester, &BlobRef::of(bytes)));
        if let Some(leases) = stored.collect() {
            return Ok(leases);
        }
        let blobs = blobs.clone();
        blocking(move || {
            inputs
                .iter()
                .map(|bytes| Ok(blobs.put(requester, bytes)?))
                .collect()
        })
        .await
    }

    /// Fetches the inputs. After a failure, waits until the requester is heard again, because it
    /// may have gone to sleep.
    async fn fetch(
        &self,
        run: &HostRun,
        work: &Work,
        ticket: &Ticket,
        origin: Origin,
    ) -> Result<Inputs, Failure> {
        let silent_ms = || self.silent_ms(run);
        let mut failures = 0;
        loop {
            let failure = match self
                .executor
                .fetch(work, ticket, origin.reservation.is_some())
                .await
            {
                Ok(inputs) => return Ok(inputs),
                Err(failure) => failure,
            };

            // A failure counts only while the requester is present.
            failures += u32::from(silent_ms() < PRESENT_MS);
            if failures >= FETCH_FAILURES_MAX {
                return Err(failure);
            }

            let failed_at = monotonic();
            while silent_ms() >= monotonic().since_ms(failed_at) {
                sleep(FETCH_RETRY).await;
            }
        }
    }

    /// Reports the start of a run, and what it does until it ends.
    async fn report_progress(self: &Arc<Self>, run: &HostRun, work: &Work) -> Infallible {
        run.gate.started().await;
        self.report(run, RunEvent::Running);
        let fuel = async {
            let Work::Job(_) = work else { return };
            loop {
                sleep(PROGRESS_EVERY).await;
                self.report(
                    run,
                    RunEvent::Progress {
                        fuel: run.meter.used(),
                    },
                );
            }
        };
        let barrier = async {
            let Some(hold) = &run.hold else { return };
            hold.ready().await;
            self.report(run, RunEvent::Ready);
            self.report(run, RunEvent::Started(hold.start().await));
        };
        tokio::join!(fuel, barrier, self.report_pauses(run));
        pending().await
    }

    /// Updates an agent's reliability after a run. A job that fails, or an input that a program
    /// refuses, does not count against the agent, because any requester can send those.
    fn note_reliability(
        &self,
        run: &HostRun,
        order: &RunOrder,
        finished: &Result<Finished, Failure>,
    ) {
        if run.key.requester == self.me() {
            return;
        }
        let Some(agent) = order.agent else {
            return;
        };
        match (finished, &order.work) {
            (Ok(_), Work::Job(_)) => self.services.arrival.note_outcome(agent, true),
            (
                Err(Failure {
                    code: FailureCode::Failed,
                    ..
                }),
                Work::Call(_),
            ) => {
                let task = run.key.id.task;
                self.services
                    .arrival
                    .suspect(Suspicion::new(agent, Observation::Failure { task }));
            }
            _ => {}
        }
    }

    /// Returns for how long the requester of a run has been silent, in milliseconds.
    pub(super) fn silent_ms(&self, run: &HostRun) -> u64 {
        self.table
            .lock()
            .machine
            .silent_ms(run.key, monotonic())
            .unwrap_or(u64::MAX)
    }
}
