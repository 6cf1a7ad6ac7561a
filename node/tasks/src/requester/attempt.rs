//! One attempt to get a part's output from one candidate, including its verification.

use std::fs::File;
use std::io::{self, ErrorKind, Read, Seek as _, SeekFrom};
use std::path::Path;
use std::sync::Arc;

use mesh30k_backoff::Backoff;
use mesh30k_blobs::{BlobError, Blobs, Lease};
use mesh30k_ledger::features::carbon::counted_energy_mj;
use mesh30k_ledger::features::escrow::{EnergyMethod, TaskReceipt};
use mesh30k_ledger::query;
use mesh30k_ledger::types::{Hash, NodeId, SpanMs, Uftns, plain_line};
use mesh30k_tasks_core::caller::Payer;
use mesh30k_tasks_core::driver::{self, AttemptError, AttemptSpec};
use mesh30k_tasks_core::order::Work;
use mesh30k_tasks_core::record::{Accepted, Event};
use mesh30k_tasks_core::run::{CallError, Phase};
use mesh30k_tasks_core::status::{PartResult, PartRun, Stage};
use mesh30k_tasks_core::trust::CERTAIN_PPM;
use mesh30k_types::blob::BlobRef;
use mesh30k_types::failure::Failure;
use mesh30k_types::job::Job;
use mesh30k_types::output::{Exit, OutputIndex, archive};
use tokio::time::sleep;

use super::attempt_state::AttemptState;
use super::backlog::HeldReservation;
use super::follow::Ordered;
use super::funding::{Funding, HeldSlot};
use super::links::RunHandle;
use crate::executor::Inputs;
use crate::services::blocking;
use crate::verifier::FUEL_MARGIN;
use crate::wire::{DeliveredOutput, Delivery};

/// Delay before an output that could not be stored is fetched again.
pub(super) const STORE_RETRY: Backoff = Backoff::from_millis(500, 30_000);
/// How much of the end of stderr the timeline shows for a failed run.
const STDERR_TAIL_BYTES: u64 = 300;

/// What a successful attempt produced.
pub(super) type Obtained = driver::Obtained<FreeRun, UnpaidRun>;

/// The output of a run that needs no payment. Dropping it lets the host delete its copy.
pub(super) struct FreeRun {
    pub(super) output: Lease,
    pub(super) run: Option<RunHandle>,
}

/// The output of a run that is to be paid. Dropping it releases the run and frees the slot.
pub(super) struct UnpaidRun {
    pub(super) output: Lease,
    pub(super) slot: HeldSlot,
    pub(super) run: RunHandle,
}

/// An attempt. Dropping its future stops it.
pub(super) struct Attempt {
    pub(super) funding: Funding,
    pub(super) spec: AttemptSpec,
    /// The resources that the host holds for this run.
    pub(super) grant: Option<HeldReservation>,
    pub(super) state: Arc<AttemptState>,
}

impl Attempt {
    pub(super) async fn run(self) -> Result<Obtained, AttemptError> {
        let context = &self.funding.context;
        if let Payer::Token(token) = self.funding.task.submission().submitter.payer()
            && self.spec.ordered_at.is_none()
        {
            context
                .uploads
                .check_outputs(token)
                .map_err(|error| AttemptError::Fatal(error.into()))?;
        }
        let inputs = context
            .executor
            .stored(&self.spec.work, context.services.me())
            .await
            .map_err(|error| {
                AttemptError::Fatal(error.reworded(|why| {
                    format!("an input is no longer stored ({why}); run the task again")
                }))
            })?;
        let obtained = Box::pin(self.obtain(&inputs)).await;
        let obtained = match obtained {
            Err(AttemptError::Call(CallError::Refused(Failure {
                exit_code: Some(code),
                detail: stderr,
                ..
            }))) if matches!(self.spec.work, Work::Call(_)) => {
                self.failure_result(code, &stderr)?
            }
            obtained => obtained?,
        };
        self.grant.iter().for_each(HeldReservation::mark_gone);
        if let Obtained::Free(result, FreeRun { output, .. }) = &obtained
            && !matches!(result.exit, Exit::Code(0) | Exit::Stopped)
        {
            self.note_failure(&result.exit, output).await;
        }
        Ok(obtained)
    }

    async fn obtain(&self, inputs: &Inputs) -> Result<Obtained, AttemptError> {
        let _resumed = self.lease_resumed().await?;
        let mut ordered = Box::pin(self.order(inputs)).await?;
        let mut delivery = match self.spec.work.checkpoint_policy() {
            Some(policy) => Box::pin(self.follow_with_checkpoints(&mut ordered, policy)).await?,
            None => Box::pin(self.follow(&mut ordered)).await?,
        };
        // The ledger bounds the figures of a paid run.
        let bounded = |delivery: &Delivery| {
            if self.spec.is_free {
                self.funding.bounded(&delivery.report)
            } else {
                delivery.report
            }
        };
        let report = bounded(&delivery);
        self.note_run(
            delivery.fetch_us,
            delivery.compile_us,
            report.wall_us,
            report.fuel,
        );
        let reported = (report.energy_mj, report.energy_method);
        let energy_mj = counted_energy_mj(
            report.fuel,
            report.tokens,
            if self.spec.is_free {
                delivery.cpu_us
            } else {
                0
            },
            reported,
        );
        self.state.set_energy_mj(energy_mj);

        let (output, is_verified) = match (&self.spec.work, delivery.receipt()) {
            (Work::Job(job), Some(receipt)) if self.is_sampled(&receipt)? => {
                (Box::pin(self.verify(job, inputs, &receipt)).await?, true)
            }
            _ => (
                Box::pin(self.collect(&mut ordered, &mut delivery)).await?,
                false,
            ),
        };
        let Ordered { run, paid } = ordered;
        let report = bounded(&delivery);
        if let Some(((slot, _), receipt)) = paid.zip(delivery.receipt()) {
            let deficit_ug = self.funding.task.record().bill().deficit_ug();
            let execution = Box::new(Accepted {
                slot: slot.slot,
                receipt,
                usage: delivery.usage,
                output: output.blob(),
                is_verified,
                footprint: self.funding.footprint(report.host, energy_mj),
                deficit_ug,
                extra_ug: self.funding.task.take_extra_ug(),
            });
            return Ok(Obtained::Payable(
                execution,
                UnpaidRun { output, slot, run },
            ));
        }

        let exit = match &delivery.output {
            DeliveredOutput::Inline(bytes) if !is_verified => read_exit(&mut bytes.as_slice())?,
            _ => {
                let path = output.path().to_owned();
                blocking(move || read_exit(&mut File::open(path)?)).await?
            }
        };
        if output.blob().hash != report.output || i32::from(exit.code()) != report.exit_code {
            return Err(Failure::failed("the output does not match the receipt").into());
        }
        // The stop was asked for before a restart. Its reason no longer holds, so the part must run
        // again.
        if exit == Exit::Stopped && !self.state.stop.is_cancelled() {
            return Err(Failure::unavailable("the run was stopped before it had finished").into());
        }
        let grid = (report.host, report.intensity_mg_per_kwh);
        let measured = PartRun {
            agent: if self.spec.target.candidate.is_local {
                self.spec.target.candidate.id.agent
            } else {
                Some(report.agent)
            },
            fuel: report.fuel,
            wall_us: report.wall_us,
            cpu_us: delivery.cpu_us,
            peak_memory_bytes: report.peak_memory_bytes,
            reported_energy_mj: report.energy_mj,
            energy_method: report.energy_method,
            footprint: self.funding.context.services.footprint(
                energy_mj,
                grid,
                &self.funding.task.submission().payer,
            ),
            usage: delivery.usage,
            is_verified,
            ..self.unmeasured_run()
        };
        Ok(free_result(output, exit, measured, Some(run)))
    }

    /// Stores an output. A patient attempt keeps trying, so that a full disk or a sleeping host
    /// loses no result.
    async fn collect(
        &self,
        ordered: &mut Ordered,
        delivery: &mut Arc<Delivery>,
    ) -> Result<Lease, AttemptError> {
        let mut retries = 0_u32;
        loop {
            let obstacle = match self.store(&delivery.output).await {
                Ok(output) => return Ok(output),
                Err(obstacle) => obstacle,
            };
            *delivery = self.ask_again(ordered, obstacle, retries).await?;
            retries = retries.saturating_add(1);
        }
    }

    /// Waits after a failed download from a run that has ended, and asks for its delivery again.
    pub(super) async fn ask_again(
        &self,
        ordered: &mut Ordered,
        obstacle: Failure,
        retries: u32,
    ) -> Result<Arc<Delivery>, AttemptError> {
        let is_patient = self.spec.is_free
            && self
                .funding
                .task
                .submission()
                .is_patient(self.funding.context.services.kind());
        self.state.set_obstacle(obstacle.clone());
        if !is_patient {
            return Err(obstacle.into());
        }
        if self
            .state
            .stop
            .run_until_cancelled(sleep(STORE_RETRY.delay(retries)))
            .await
            .is_none()
        {
            // A retry follows only the runs on other nodes.
            return Err(if self.spec.target.candidate.is_local {
                obstacle.into()
            } else {
                ordered.run.detach()
            });
        }
        self.follow_again(ordered).await
    }

    /// Draws whether to verify a receipt. The draw comes after the receipt, so the host cannot
    /// predict it.
    fn is_sampled(&self, receipt: &TaskReceipt) -> Result<bool, Failure> {
        let context = &self.funding.context;
        let report = &receipt.report;
        let account = context.services.node(report.host).map(|node| node.account);
        let bond = account.map_or(Ok(Uftns::ZERO), |account| {
            context
                .services
                .ledger
                .reader()
                .read(|state| query::host_bond(state, &account))
        })?;
        let verify = self.funding.task.submission().verify();
        let owner = context.host_owner(report.host)?;
        let trust = context.memory.trust(report.host);
        let check_ppm = trust.check_ppm(verify, owner, report.price, report.fuel, bond);
        Ok(getrandom::u64().unwrap_or(0) % CERTAIN_PPM < check_ppm)
    }

    /// Runs the job on this node, and returns its output if that matches the receipt.
    async fn verify(
        &self,
        job: &Job,
        inputs: &Inputs,
        receipt: &TaskReceipt,
    ) -> Result<Lease, AttemptError> {
        let context = &self.funding.context;
        let report = &receipt.report;
        // No other host's result could be verified either.
        let origin = context
            .executor
            .admit_local(&self.funding.task.submission(), &self.spec.work)
            .map_err(|error| {
                AttemptError::Fatal(error.reworded(|why| {
                    format!(
                        "this node cannot verify a result: {why}; ask for less, or use --verify \
                         never"
                    )
                }))
            })?;
        self.state.set_phase(Phase::Verifying);
        let fuel_max = report.fuel.saturating_add(FUEL_MARGIN);
        let own = context.executor.rerun(job, inputs, fuel_max, origin).await;
        let own = own.map_err(|error| {
            Failure::failed(format!("this node cannot verify the result: {error}"))
        })?;
        self.funding
            .count_rerun(own.as_ref().map_or(fuel_max, |own| own.fuel));
        let output = own.as_ref().map(|own| own.output.blob().hash);
        match own {
            Some(own)
                if (output, own.fuel, i32::from(own.exit.code()))
                    == (Some(report.output), report.fuel, report.exit_code) =>
            {
                self.funding.task.note(
                    self.spec.id.part,
                    Stage::Verified,
                    "this node got the same output and fuel".to_owned(),
                );
                if context.memory.on_match(report.host, report.price) {
                    context.save_memory().await;
                }
                Ok(own.output)
            }
            _ => Err(self.refute(inputs, receipt, output).await),
        }
    }

    async fn refute(
        &self,
        inputs: &Inputs,
        receipt: &TaskReceipt,
        output: Option<Hash>,
    ) -> AttemptError {
        let context = &self.funding.context;
        let report = &receipt.report;
        let inputs = inputs.clone();
        // A flipped bit on this node's own disk must not be blamed on the host.
        let blobs = context.services.blobs.clone();
        if !blocking(move || inputs.leases().all(|lease| blobs.verify(lease))).await {
            return AttemptError::Fatal(Failure::internal(
                "an input was damaged on this node's disk; run the task again",
            ));
        }
        tracing::warn!(host = %report.host, part = self.spec.id.part, "a host signed a false receipt");
        self.funding.distrust(report.host);
        self.funding.task.log(Event::Refuted {
            part: self.spec.id.part,
            receipt: Box::new(*receipt),
            output,
        });
        context.save_memory().await;
        AttemptError::Lie
    }

    /// Puts an output into this node's blob store.
    async fn store(&self, output: &DeliveredOutput) -> Result<Lease, Failure> {
        let services = &self.funding.context.services;
        let host = self.host();
        let blobs = services.blobs.clone();
        let me = services.me();
        let stored = match output {
            DeliveredOutput::Inline(bytes) => {
                match blobs.get_if_verified(me, &BlobRef::of(bytes)) {
                    Some(lease) => Ok(lease),
                    None => {
                        let bytes = bytes.clone();
                        blocking(move || blobs.put(me, &bytes)).await
                    }
                }
            }
            DeliveredOutput::Blob(blob, _) if host == me => blobs
                .keep_result(me, blob)
                .ok_or(BlobError::Missing(blob.hash)),
            DeliveredOutput::Blob(blob, ticket) if ticket.owner == host => {
                match blobs.fetch(ticket, *blob, &[host]).await {
                    Ok(fetched) if self.spec.is_free => {
                        blocking(move || adopt(&blobs, me, &fetched)).await
                    }
                    fetched => fetched,
                }
            }
            DeliveredOutput::Blob(..) => {
                return Err(Failure::failed("the output's ticket is not the host's"));
            }
        };
        stored
            .map_err(|error| Failure::failed(format!("this node cannot store the output: {error}")))
    }

    /// Returns the result of an attached program that failed. It has no output, and is not paid.
    fn failure_result(&self, code: u8, stderr: &str) -> Result<Obtained, Failure> {
        let services = &self.funding.context.services;
        let exit = Exit::Code(code.max(1));
        let stderr = format!("{}\n", stderr.trim_end());
        let output = services.blobs.put(
            services.me(),
            &archive(exit.clone(), b"", stderr.as_bytes()),
        )?;
        Ok(free_result(output, exit, self.unmeasured_run(), None))
    }

    const fn unmeasured_run(&self) -> PartRun {
        PartRun {
            host: self.host(),
            agent: self.spec.target.candidate.id.agent,
            fuel: 0,
            wall_us: 0,
            cpu_us: 0,
            peak_memory_bytes: 0,
            reported_energy_mj: 0,
            energy_method: EnergyMethod::ClassDefault,
            footprint: None,
            usage: None,
            cost_uftns: Uftns::ZERO,
            payment: None,
            is_verified: false,
        }
    }

    async fn note_failure(&self, exit: &Exit, output: &Lease) {
        let path = output.path().to_owned();
        let stderr = match blocking(move || read_stderr_tail(&path)).await {
            // The program may have printed a secret, which must not enter the journal.
            Ok(tail) if tail.is_empty() || self.funding.task.submission().has_secrets() => {
                String::new()
            }
            Ok(tail) => format!(": {tail}"),
            Err(error) => format!("; cannot read its stderr: {error}"),
        };
        let host = self.funding.context.name_of(self.host());
        self.funding.task.note(
            self.spec.id.part,
            Stage::Failed,
            format!("on {host}, the program {exit}{stderr}"),
        );
    }

    /// A repeated order enters the timeline only when its run starts, so that refusals do not fill
    /// it.
    pub(super) fn note_start(&self) {
        if self.state.mark_started() && self.spec.is_repeating {
            let host = self.host();
            let from = self
                .spec
                .resume
                .map(|it| format!("from its checkpoint after {}, ", SpanMs(it.progress_ms)));
            let detail = format!("{}on node {host} again", from.unwrap_or_default());
            self.funding
                .task
                .note(self.spec.id.part, Stage::Placed, detail);
        }
    }

    fn note_run(&self, fetch_us: u64, compile_us: u64, wall_us: u64, fuel: u64) {
        self.note_start();
        let task = &self.funding.task;
        let host = self.host();
        let span = |us: u64| SpanMs(us.div_ceil(1_000));
        if !self.spec.target.candidate.is_local {
            task.note(
                self.spec.id.part,
                Stage::Fetched,
                format!("node {host} had the inputs after {}", span(fetch_us)),
            );
        }
        let fuel = if fuel == 0 {
            String::new()
        } else {
            format!(", {fuel} fuel")
        };
        let compiled = if compile_us == 0 {
            String::new()
        } else {
            format!(", after compiling for {}", span(compile_us))
        };
        task.note(
            self.spec.id.part,
            Stage::Ran,
            format!("on node {host} for {}{fuel}{compiled}", span(wall_us)),
        );
    }
}

fn free_result(output: Lease, exit: Exit, measured: PartRun, run: Option<RunHandle>) -> Obtained {
    let result = Box::new(PartResult {
        output: output.blob(),
        exit,
        run: Some(measured),
    });
    Obtained::Free(result, FreeRun { output, run })
}

/// Makes a blob that was fetched from a host this node's own.
pub(super) fn adopt(blobs: &Blobs, me: NodeId, fetched: &Lease) -> Result<Lease, BlobError> {
    let file = blobs.temp_link(fetched.path())?;
    blobs.import(me, file.path())
}

fn read_exit(archive: &mut impl Read) -> Result<Exit, Failure> {
    match OutputIndex::read(archive) {
        Ok(index) => Ok(index.exit),
        Err(error)
            if matches!(
                error.kind(),
                ErrorKind::InvalidData | ErrorKind::UnexpectedEof
            ) =>
        {
            Err(Failure::failed(error.to_string()))
        }
        Err(error) => Err(error.into()),
    }
}

/// Returns the end of stderr as one printable line.
fn read_stderr_tail(archive: &Path) -> io::Result<String> {
    let mut file = File::open(archive)?;
    let index = OutputIndex::read(&mut file)?;
    let tail_bytes = index.stderr_bytes.min(STDERR_TAIL_BYTES);
    let start = file
        .stream_position()?
        .saturating_add(index.stdout_bytes)
        .saturating_add(index.stderr_bytes - tail_bytes);
    file.seek(SeekFrom::Start(start))?;
    let mut tail = Vec::new();
    file.take(tail_bytes).read_to_end(&mut tail)?;
    Ok(plain_line(String::from_utf8_lossy(&tail).trim()))
}
