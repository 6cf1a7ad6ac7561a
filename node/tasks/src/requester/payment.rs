//! Pays for an accepted execution and decrypts its output. Every step can be repeated after a
//! restart.

use std::fs::File;
use std::io::ErrorKind;
use std::time::Duration;

use mesh30k_blobs::Lease;
use mesh30k_ledger::features::carbon::counted_energy_mj;
use mesh30k_ledger::features::escrow::{LockStatus, Seal};
use mesh30k_ledger::types::{AgentId, Hash, TxId};
use mesh30k_membership_core::conflict::{Observation, Suspicion};
use mesh30k_runtime::clock::monotonic;
use mesh30k_runtime::supervise::spawn;
use mesh30k_tasks_core::caller::Payer;
use mesh30k_tasks_core::order::Work;
use mesh30k_tasks_core::payer::LedgerView;
use mesh30k_tasks_core::record::{Accepted, Event, PartState, Settlement};
use mesh30k_tasks_core::spec::{Program, Verify};
use mesh30k_tasks_core::status::{PartResult, PartRun, Stage};
use mesh30k_types::failure::{Failure, FailureCode};
use mesh30k_types::output::OutputIndex;
use tokio::time::sleep;

use super::attempt::UnpaidRun;
use super::funding::Funding;
use crate::seal::apply_to_blob;
use crate::services::blocking;
use crate::wire::KeyRequest;

/// While at least this many parts wait, releases are sent together at this interval. They then
/// share a block, and most of the cost of a payment is per block.
const BATCH_BACKLOG_MIN: usize = 8;
const BATCH_MS: u64 = 200;
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// How long the task waits for the key of a job's output. After that, this node runs the job
/// itself.
const JOB_KEY_WAIT_MS: u64 = 3_000;
/// How long the task waits for the key of an agent's answer. It is long enough for the host to
/// restart.
const CALL_KEY_WAIT_MS: u64 = 120_000;

/// Completes one part. The error is the reason why the whole task fails. A retry of the task
/// continues from there.
pub(super) struct Payment {
    pub(super) funding: Funding,
    pub(super) part: u32,
}

impl Payment {
    /// Stores what an attempt obtained and pays for it. Without `obtained`, continues from the
    /// part's stored state.
    pub(super) async fn complete(
        &self,
        obtained: Option<(Box<Accepted>, UnpaidRun)>,
    ) -> Result<(), Failure> {
        let _output = match obtained {
            None => None,
            Some((execution, UnpaidRun { output, slot, run })) => {
                let unstored = |error: &dyn ToString| {
                    Failure::internal(format!(
                        "cannot store a result, so it was not paid: {}",
                        error.to_string()
                    ))
                };
                self.sync(&output).await.map_err(|error| unstored(&error))?;
                let accepted = Event::Accepted {
                    part: self.part,
                    execution,
                };
                self.funding
                    .task
                    .log_durably(accepted)
                    .await
                    .map_err(|error| unstored(&error))?;
                run.keep();
                drop(slot);
                Some(output)
            }
        };
        loop {
            let state = self
                .funding
                .task
                .record()
                .parts()
                .get(self.part as usize)
                .cloned();
            match state {
                Some(PartState::Accepted { execution, .. }) => {
                    self.pay(execution.receipt.report.agent).await?
                }
                Some(PartState::Paid {
                    execution,
                    tx,
                    settlement,
                }) => self.collect(&execution, tx, *settlement).await?,
                _ => return Ok(()),
            }
        }
    }

    /// Releases the execution's slot. Afterwards the part is paid or waits for another attempt,
    /// unless a freeze has interrupted the payment.
    async fn pay(&self, agent: AgentId) -> Result<(), Failure> {
        if self.funding.task.record().waiting().len() >= BATCH_BACKLOG_MIN {
            sleep(Duration::from_millis(BATCH_MS - monotonic().0 % BATCH_MS)).await;
        }
        let Funding { context, task } = &self.funding;
        let kill_switch = &context.executor.kill_switch;
        let may_wait = !task.submission().spec.options.fail_if_frozen;
        let must_wait =
            || may_wait && kill_switch.is_frozen(agent) && !task.record().is_cancelling();
        // The ledger would reject the receipt of a frozen agent, and the part would have to run
        // again.
        if must_wait() {
            tokio::select! {
                () = kill_switch.thawed(agent) => {}
                () = task.cancelled() => {}
            }
        }
        match self.funding.release(self.part).await {
            Err(_) if must_wait() => Ok(()),
            released => released.map_err(|failure| failure.context("cannot pay for a result")),
        }
    }

    /// Obtains the plain output of a paid execution. Afterwards the part is done or waits for
    /// another attempt.
    async fn collect(
        &self,
        execution: &Accepted,
        tx: TxId,
        settlement: Settlement,
    ) -> Result<(), Failure> {
        let services = &self.funding.context.services;
        let report = execution.receipt.report;
        let cost = settlement.price.total;
        let stored = [services.me(), report.host]
            .into_iter()
            .find_map(|owner| services.blobs.get(owner, &execution.output));
        let decrypted = match stored {
            Some(output) if execution.is_verified => {
                // The key is not needed, but the request tells the host that it was paid.
                let context = self.funding.context.clone();
                let request = KeyRequest { release: tx };
                spawn("task-key", async move {
                    context.call(report.host, request).await.is_ok()
                });
                Ok(output)
            }
            Some(sealed) => self.decrypt(execution, tx, sealed).await,
            None => Err(Failure::declined(
                "the encrypted output is no longer stored",
            )),
        };
        let is_verified = execution.is_verified || decrypted.is_err();
        let output = match (decrypted, &self.funding.task.submission().spec.program) {
            (Ok(output), _) => output,
            (Err(error), Program::Wasm(_)) => self.recompute(execution, &error).await?,
            (
                Err(Failure {
                    code: FailureCode::Declined,
                    detail: reason,
                    ..
                }),
                _,
            ) => {
                self.funding.task.log(Event::Dropped {
                    part: self.part,
                    reason: reason.clone(),
                });
                return Err(Failure::incomplete(format!(
                    "node {} was paid {cost}, but {reason}",
                    report.host
                )));
            }
            (Err(error), _) if self.may_be_unpaid(execution, &settlement)? => {
                let reason = format!("the payment is too old to be confirmed, and {error}");
                self.funding.task.log(Event::Dropped {
                    part: self.part,
                    reason: reason.clone(),
                });
                return Err(Failure::incomplete(reason));
            }
            (Err(error), _) => return Err(error.context("an answer is paid but still encrypted")),
        };
        let path = output.path().to_owned();
        let index = blocking(move || OutputIndex::read(&mut File::open(path)?)).await;
        let exit = match index {
            Ok(index) => index.exit,
            Err(error)
                if !matches!(
                    error.kind(),
                    ErrorKind::InvalidData | ErrorKind::UnexpectedEof
                ) =>
            {
                return Err(Failure::internal(format!("cannot read a result: {error}")));
            }
            Err(error) => {
                self.blame(execution, None).await;
                self.funding.task.log(Event::Dropped {
                    part: self.part,
                    reason: error.to_string(),
                });
                return Ok(());
            }
        };
        self.sync(&output)
            .await
            .map_err(|error| error.context("cannot store a result"))?;
        let payer = &self.funding.task.submission().payer;
        let energy_mj = counted_energy_mj(
            report.fuel,
            report.tokens,
            0,
            (report.energy_mj, report.energy_method),
        );
        let estimate =
            || services.footprint(energy_mj, (report.host, report.intensity_mg_per_kwh), payer);
        let run = PartRun {
            host: report.host,
            agent: Some(report.agent),
            fuel: report.fuel,
            wall_us: report.wall_us,
            cpu_us: 0,
            peak_memory_bytes: report.peak_memory_bytes,
            reported_energy_mj: report.energy_mj,
            energy_method: report.energy_method,
            footprint: settlement.footprint.or_else(estimate),
            usage: execution.usage,
            cost_uftns: cost,
            payment: Some(tx),
            is_verified,
        };
        self.funding.finish(
            self.part,
            PartResult {
                output: output.blob(),
                exit,
                run: Some(run),
            },
            output,
        );
        Ok(())
    }

    /// Returns whether the payment was only presumed: this node has not seen its outcome, and the
    /// ledger has deleted its escrow. If it never executed, its key will never come.
    fn may_be_unpaid(
        &self,
        execution: &Accepted,
        settlement: &Settlement,
    ) -> Result<bool, Failure> {
        let is_outcome_unknown = settlement.footprint.is_none();
        Ok(is_outcome_unknown
            && self
                .funding
                .context
                .services
                .status(&execution.slot.escrow)?
                .is_none())
    }

    /// Gets the key and decrypts the output. `Declined` means that trying again is useless.
    async fn decrypt(
        &self,
        execution: &Accepted,
        tx: TxId,
        sealed: Lease,
    ) -> Result<Lease, Failure> {
        let context = &self.funding.context;
        let key = match self.key(execution, tx).await {
            Ok(key) => key,
            Err(failure) => {
                // The host may still publish a key, and that key may open wrong bytes.
                self.funding.claim_refund(self.part, tx, sealed, None);
                return Err(failure);
            }
        };
        let blobs = context.services.blobs.clone();
        let me = context.services.me();
        let evidence = sealed.clone();
        let decrypt = move || {
            Ok::<_, Failure>((
                apply_to_blob(&key, &blobs, me, &sealed)?,
                blobs.verify(&sealed),
            ))
        };
        let (output, is_intact) = blocking(decrypt).await?;
        if output.blob().hash != execution.receipt.report.output {
            if is_intact {
                self.funding
                    .claim_refund(self.part, tx, evidence, Some(key));
                self.blame(execution, Some(output.blob().hash)).await;
            }
            return Err(Failure::declined("its output does not match its receipt"));
        }
        Ok(output)
    }

    /// Returns the key that opens the receipt's hash lock, from the host or from the ledger.
    async fn key(&self, execution: &Accepted, tx: TxId) -> Result<Hash, Failure> {
        let context = &self.funding.context;
        let report = &execution.receipt.report;
        let lock = report.seal.map(|seal| seal.lock);
        let started = monotonic();
        let wait_ms = if self.funding.task.submission().agents.is_some() {
            CALL_KEY_WAIT_MS
        } else {
            JOB_KEY_WAIT_MS
        };
        loop {
            match context.services.lock_status(report)? {
                Some(LockStatus::Revealed(key)) => return Ok(key),
                Some(LockStatus::Refunded) => {
                    return Err(Failure::declined(
                        "it did not deliver, so the ledger has refunded the payment",
                    ));
                }
                Some(LockStatus::Unrevealed) | None => {}
            }
            let error = match context.call(report.host, KeyRequest { release: tx }).await {
                Ok(key) if lock == Some(Seal::lock_of(&key)) => return Ok(key),
                Ok(_) => Failure::declined("the key does not open the receipt's lock"),
                Err(error) => error.into(),
            };
            if monotonic().since_ms(started) > wait_ms || self.funding.task.record().is_cancelling()
            {
                return Err(Failure::unavailable(format!(
                    "node {} did not send the key: {error}",
                    report.host
                )));
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Runs a paid job on this node, because its host's output cannot be read. The part is then not
    /// paid again.
    async fn recompute(&self, execution: &Accepted, why: &Failure) -> Result<Lease, Failure> {
        let context = &self.funding.context;
        let task = &self.funding.task;
        task.note(
            self.part,
            Stage::Retried,
            format!("running the job on this node: {why}"),
        );
        let failed = |error: Failure| {
            error.context(format_args!(
                "a result is paid, but {why}, and this node cannot compute it"
            ))
        };
        let mut job = task
            .submission()
            .job(self.part)
            .ok_or_else(|| why.clone())?;
        task.secrets().await.map_err(failed)?.add_to(&mut job.env);
        let work = Work::Job(job.clone());
        let origin = context
            .executor
            .admit_local(&task.submission(), &work)
            .map_err(failed)?;
        let inputs = context
            .executor
            .stored(&work, context.services.me())
            .await
            .map_err(failed)?;
        let own = tokio::select! {
            own = context.executor.rerun(&job, &inputs, u64::MAX, origin) => own.map_err(failed)?.ok_or_else(|| why.clone())?,
            () = task.cancelled() => return Err(why.clone()),
        };
        self.funding.count_rerun(own.fuel);
        // After a retry, a job with secrets is not the one that the host has run.
        let report = &execution.receipt.report;
        if job.hash() == report.input && own.output.blob().hash != report.output {
            self.blame(execution, None).await;
            let receipt = Box::new(execution.receipt);
            let output = Some(own.output.blob().hash);
            task.log(Event::Refuted {
                part: self.part,
                receipt,
                output,
            });
        }
        Ok(own.output)
    }

    /// Avoids a host that was paid for something other than a valid output, and reports it.
    async fn blame(&self, execution: &Accepted, found: Option<Hash>) {
        let context = &self.funding.context;
        let receipt = execution.receipt;
        self.funding.distrust(receipt.report.host);
        let detail = format!(
            "node {} was paid for an invalid output, and gets no more work",
            receipt.report.host
        );
        self.funding.task.note(self.part, Stage::Refuted, detail);
        if let Some(found) = found {
            let observation = Observation::Output {
                receipt: Box::new(receipt),
                found,
            };
            context
                .services
                .arrival
                .suspect(Suspicion::new(receipt.report.agent, observation));
        }
        context.save_memory().await;
    }

    async fn sync(&self, output: &Lease) -> Result<(), Failure> {
        let blobs = self.funding.context.services.blobs.clone();
        let output = output.clone();
        Ok(blocking(move || blobs.sync(&output)).await?)
    }
}

impl Funding {
    /// Gives a part its result.
    pub(super) fn finish(&self, part: u32, result: PartResult, output: Lease) {
        self.remember(part, &result);
        self.keep_output(part, output);
        if result.exit.code() == 0 {
            self.task.checkpoints().remove(&part);
        }
        let free_run = result.run.filter(|run| run.payment.is_none());
        self.task.log(Event::Finished { part, result });
        // Where work is paid, free runs stay off the ledger, and the next payment states the extra
        // runs.
        if let Some(run) = free_run.filter(|_| !self.context.services.kind().is_work_paid()) {
            let purpose = self
                .task
                .submission()
                .spec
                .options
                .purpose
                .unwrap_or_default();
            let submitter = self.task.submission().person().submitter();
            self.context
                .free_work
                .add_part(&run, submitter, purpose, self.task.take_extra_ug());
        }
    }

    /// Protects an output from eviction until a client reads it, and counts it against the storage
    /// of its token.
    pub(super) fn keep_output(&self, part: u32, output: Lease) {
        if let Payer::Token(token) = self.task.submission().submitter.payer() {
            self.context.uploads.count_output(token, output.blob());
        }
        self.task.outputs().insert(part, output);
    }

    /// Adds a result to the cache, if the program allows that. A native failure may be the fault of
    /// its host.
    pub(super) fn remember(&self, part: u32, result: &PartResult) {
        let submission = &self.task.submission();
        let Some(key) = submission.cache_key(part) else {
            return;
        };
        if submission.is_native() && result.exit.code() != 0 {
            return;
        }
        let is_own = result
            .run
            .is_some_and(|run| run.host == submission.requester);
        let verify = if is_own {
            Verify::Always
        } else {
            submission.verify()
        };
        self.context
            .memory
            .remember(key, result, verify, submission.at);
    }
}
