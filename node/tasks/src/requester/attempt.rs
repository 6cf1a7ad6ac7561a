//! One attempt to get a part's output from one candidate, including its verification.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use mesh30k_blobs::Lease;
use mesh30k_ledger::features::escrow::{EnergyMethod, TaskReceipt};
use mesh30k_ledger::operation::RecordOwnWork;
use mesh30k_ledger::query;
use mesh30k_ledger::types::{AgentId, Hash, SpanMs, Uftns};
use mesh30k_sandbox::FuelMeter;
use mesh30k_tasks_core::attached::Usage;
use mesh30k_tasks_core::order::{RunId, Work};
use mesh30k_tasks_core::record::{Accepted, Event};
use mesh30k_tasks_core::status::{PartResult, PartRun, Stage};
use mesh30k_tasks_core::trust::CERTAIN_PPM;
use mesh30k_types::failure::Failure;
use mesh30k_types::job::Job;
use mesh30k_types::output::{Exit, archive};

use super::context::CallError;
use super::funding::{Funding, HeldSlot};
use super::remote_run::{AttemptError, RemoteRun};
use super::survey::Target;
use crate::executor::{Finished, Inputs, Origin};
use crate::services::blocking;
use crate::verifier::FUEL_MARGIN;
use crate::wire::{Delivery, INLINE_BYTES_MAX, SealedOutput};

/// What a successful attempt produced.
pub(super) enum Obtained {
    /// A result that needs no payment.
    Free(Box<PartResult>, Lease),
    /// An execution to pay for. Dropping it cancels the run and frees the slot.
    Payable { execution: Box<Accepted>, output: Lease, slot: HeldSlot, run: Box<RemoteRun> },
}

/// An attempt. Dropping its future stops it.
pub(super) struct Attempt {
    pub(super) funding: Funding,
    pub(super) part: u32,
    pub(super) work: Work,
    pub(super) target: Target,
    /// The most fuel that a part of this task has used so far.
    pub(super) fuel_seen: u64,
    /// True if no other candidate can run the part.
    pub(super) is_last_host: bool,
    /// Set when the attempt starts to verify a receipt.
    pub(super) is_verifying: Arc<AtomicBool>,
}

impl Attempt {
    pub(super) async fn run(self) -> Result<Obtained, AttemptError> {
        let context = &self.funding.context;
        let id = RunId { task: self.funding.task.id(), part: self.part, work: self.work.hash() };
        let inputs = context.executor.stored(&self.work, context.services.me()).await.map_err(|error| {
            AttemptError::Fatal(
                error.reworded(|why| format!("an input is no longer stored ({why}); run the task again")),
            )
        })?;
        let obtained = if self.target.candidate.is_local {
            self.run_here(id, &inputs).await
        } else {
            self.run_there(id, &inputs).await
        };
        match obtained {
            Err(AttemptError::Call(CallError::Refused(Failure { exit_code: Some(code), detail: stderr, .. })))
                if matches!(self.work, Work::Call(_)) =>
            {
                Ok(self.failure_result(code, &stderr)?)
            }
            obtained => obtained,
        }
    }

    async fn run_here(&self, id: RunId, inputs: &Inputs) -> Result<Obtained, AttemptError> {
        let services = &self.funding.context.services;
        let executor = &self.funding.context.executor;
        self.funding.task.mark_sent(self.part).await.map_err(AttemptError::Fatal)?;
        let run = executor.run(id, &self.work, inputs, FuelMeter::unlimited(), Origin::Own, self.funding.task.chain());
        let finished = match self.target.agent {
            None => run.await,
            Some(agent) => {
                let _running = services.running.enter(agent);
                tokio::select! {
                    biased;
                    refusal = executor.stopped(agent) => Err(refusal),
                    finished = run => finished,
                }
            }
        }?;
        self.note_run(0, finished.compile_us, finished.wall_us, finished.fuel);
        let Finished { output, exit, fuel, usage, wall_us, energy, .. } = finished;
        let reported_energy_mj = energy.energy_mj;
        let energy_method = energy.method;
        let submission = &self.funding.task.submission;
        let tokens = usage.map_or(0, Usage::tokens);
        let reading = services.live_mg_per_kwh();
        self.funding.context.own_work.add(RecordOwnWork {
            agent: self.target.agent.unwrap_or(AgentId(0)),
            purpose: submission.spec.options.purpose.unwrap_or_default(),
            method: energy_method,
            parts: 1,
            fuel,
            tokens,
            wall_us,
            energy_mj: reported_energy_mj,
            intensity_mg_per_kwh: reading,
        });
        let footprint = services.footprint((fuel, tokens), (services.me(), reading), &submission.payer);
        let run = PartRun { fuel, wall_us, reported_energy_mj, energy_method, footprint, usage, ..self.free_run() };
        Ok(Obtained::Free(Box::new(PartResult { output: output.blob(), exit, run: Some(run) }), output))
    }

    async fn run_there(&self, id: RunId, inputs: &Inputs) -> Result<Obtained, AttemptError> {
        let stdin = inputs
            .leases()
            .find(|lease| lease.blob() == self.work.stdin() && lease.blob().size <= INLINE_BYTES_MAX)
            .cloned();
        let stdin = blocking(move || stdin.map(|lease| std::fs::read(lease.path())).transpose())
            .await
            .map_err(Failure::from)?;
        let run = Box::new(RemoteRun::new(self.funding.clone(), self.target, id, self.work.clone()));
        let (Delivery { receipt, usage, output, fetch_us, compile_us }, slot) =
            run.follow(stdin, self.fuel_seen, self.is_last_host).await?;
        self.note_run(fetch_us, compile_us, receipt.report.wall_us, receipt.report.fuel);
        let (output, is_verified) = match &self.work {
            Work::Job(job) if self.is_sampled(&receipt)? => (self.verify(job, inputs, &receipt).await?, true),
            _ => (self.store(output).await?, false),
        };
        let execution = Box::new(Accepted { slot: slot.slot, receipt, usage, output: output.blob(), is_verified });
        Ok(Obtained::Payable { execution, output, slot, run })
    }

    /// Draws whether to verify a receipt. The draw comes after the receipt, so the host cannot predict it.
    fn is_sampled(&self, receipt: &TaskReceipt) -> Result<bool, Failure> {
        let context = &self.funding.context;
        let report = &receipt.report;
        let account = context.services.node(report.host).map(|node| node.account);
        let bond = account.map_or(Ok(Uftns::ZERO), |account| {
            context.services.ledger.read(|state| query::host_bond(state, &account))
        })?;
        let verify = self.funding.task.submission.verify();
        let check_ppm = context.memory.trust(report.host).check_ppm(verify, report.price, report.fuel, bond);
        Ok(getrandom::u64().unwrap_or(0) % CERTAIN_PPM < check_ppm)
    }

    /// Runs the job on this node, and returns its output if that matches the receipt.
    async fn verify(&self, job: &Job, inputs: &Inputs, receipt: &TaskReceipt) -> Result<Lease, AttemptError> {
        let context = &self.funding.context;
        let report = &receipt.report;
        self.is_verifying.store(true, Ordering::Relaxed);
        let own = context.executor.rerun(job, inputs, report.fuel.saturating_add(FUEL_MARGIN), Origin::Own).await;
        let own = own.map_err(|error| Failure::failed(format!("this node cannot verify the result: {error}")))?;
        let output = own.as_ref().map(|own| own.output.blob().hash);
        match own {
            Some(own)
                if (output, own.fuel, i32::from(own.exit.code()))
                    == (Some(report.output), report.fuel, report.exit_code) =>
            {
                self.funding.task.note(self.part, Stage::Verified, "this node got the same output and fuel".to_owned());
                if context.memory.on_match(report.host, report.price) {
                    context.save_memory().await;
                }
                Ok(own.output)
            }
            _ => Err(self.refute(inputs, receipt, output).await),
        }
    }

    async fn refute(&self, inputs: &Inputs, receipt: &TaskReceipt, output: Option<Hash>) -> AttemptError {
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
        tracing::warn!(host = %report.host, part = self.part, "a host signed a false receipt");
        context.memory.on_lie(report.host);
        self.funding.task.log(Event::Refuted { part: self.part, receipt: Box::new(*receipt), output });
        context.save_memory().await;
        AttemptError::Lie
    }

    /// Puts an encrypted output into this node's blob store.
    async fn store(&self, output: SealedOutput) -> Result<Lease, Failure> {
        let services = &self.funding.context.services;
        let host = self.target.candidate.id.host;
        let blobs = services.blobs.clone();
        let me = services.me();
        let stored = match output {
            SealedOutput::Inline(bytes) => blocking(move || blobs.put(me, &bytes)).await,
            SealedOutput::Blob(blob, ticket) if ticket.owner == host => blobs.fetch(&ticket, blob, &[host]).await,
            SealedOutput::Blob(..) => {
                return Err(Failure::failed("the output's ticket is not the host's"));
            }
        };
        stored.map_err(|error| Failure::failed(format!("this node cannot store the output: {error}")))
    }

    /// Returns the result of an attached program that failed. It has no output, and is not paid.
    fn failure_result(&self, code: u8, stderr: &str) -> Result<Obtained, Failure> {
        let services = &self.funding.context.services;
        let exit = Exit::Code(code.max(1));
        let stderr = format!("{}\n", stderr.trim_end());
        let output = services.blobs.put(services.me(), &archive(exit.clone(), b"", stderr.as_bytes()))?;
        Ok(Obtained::Free(Box::new(PartResult { output: output.blob(), exit, run: Some(self.free_run()) }), output))
    }

    const fn free_run(&self) -> PartRun {
        PartRun {
            host: self.target.candidate.id.host,
            agent: self.target.candidate.id.agent,
            fuel: 0,
            wall_us: 0,
            reported_energy_mj: 0,
            energy_method: EnergyMethod::ClassDefault,
            footprint: None,
            usage: None,
            cost_uftns: Uftns::ZERO,
            payment: None,
            is_verified: false,
        }
    }

    fn note_run(&self, fetch_us: u64, compile_us: u64, wall_us: u64, fuel: u64) {
        let task = &self.funding.task;
        let host = self.target.candidate.id.host;
        let span = |us: u64| SpanMs(us.div_ceil(1_000));
        if !self.target.candidate.is_local {
            task.note(self.part, Stage::Fetched, format!("node {host} had the inputs after {}", span(fetch_us)));
        }
        let fuel = if fuel == 0 { String::new() } else { format!(", {fuel} fuel") };
        let compiled =
            if compile_us == 0 { String::new() } else { format!(", after compiling for {}", span(compile_us)) };
        task.note(self.part, Stage::Ran, format!("on node {host} for {}{fuel}{compiled}", span(wall_us)));
    }
}
