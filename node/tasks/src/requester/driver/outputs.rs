//! Gets a run's output into this node's blob store: from its host, or by running the job again.

use std::fs::File;
use std::io::{self, ErrorKind, Read, Seek as _, SeekFrom};
use std::path::Path;
use std::sync::Arc;

use mesh30k_agents_core::OUTPUT_BYTES_MAX;
use mesh30k_api::work::STDERR_BYTES_MAX;
use mesh30k_blobs::{BlobError, BlobLease, Ticket};
use mesh30k_ledger::features::escrow::{TaskReceipt, TaskReport};
use mesh30k_ledger::query;
use mesh30k_ledger::types::{Hash, Uftns, plain_line};
use mesh30k_membership_core::conflict::{Observation, Suspicion};
use mesh30k_runtime::supervise::spawn;
use mesh30k_sandbox::archive_bytes_max;
use mesh30k_tasks_core::driver::{AttemptError, AttemptSpec, FetchError, Stored};
use mesh30k_tasks_core::order::Work;
use mesh30k_tasks_core::placement::trust::CERTAIN_PPM;
use mesh30k_tasks_core::record::Event;
use mesh30k_tasks_core::status::Stage;
use mesh30k_tasks_wire::DeliveredOutput;
use mesh30k_types::blob::BlobRef;
use mesh30k_types::failure::Failure;
use mesh30k_types::output::{Exit, OutputIndex, archive};

use crate::executor::Inputs;
use crate::requester::shared_task::SharedTask;
use crate::services::blocking;
use crate::verifier::FUEL_MARGIN;

/// How much of the end of stderr the timeline shows for a failed run.
const STDERR_TAIL_BYTES: u64 = 300;
/// Maximum size of the archive of an attached agent's answer, with its index.
const ANSWER_BYTES_MAX: u64 = (OUTPUT_BYTES_MAX + STDERR_BYTES_MAX) as u64 + 1_024;

impl SharedTask {
    /// Stores a delivered output, and reads how its program has ended.
    pub(super) async fn fetch(
        &self,
        spec: &AttemptSpec,
        source: DeliveredOutput,
    ) -> Result<Stored<BlobLease>, FetchError> {
        let bytes_max = match &spec.work {
            Work::Job(job) => archive_bytes_max(&job.limits),
            Work::Call(_) => ANSWER_BYTES_MAX,
            // The blob store bounds a native output.
            Work::Native(_) => u64::MAX,
        };
        if source.size() > bytes_max && !spec.target.candidate.is_local {
            return Err(FetchError::Invalid(Failure::failed(format!(
                "the output has {} bytes, but the limit is {bytes_max}",
                source.size()
            ))));
        }

        let output = self
            .store(spec, &source)
            .await
            .map_err(FetchError::Obstacle)?;
        let exit = match source {
            DeliveredOutput::Inline(bytes) => read_exit(&mut bytes.as_slice()),
            DeliveredOutput::Blob(..) => {
                let path = output.path().to_owned();
                blocking(move || read_exit(&mut File::open(path)?)).await
            }
        };
        let exit = exit.map_err(FetchError::Invalid)?;
        if self.task.submission().spec.options.compare {
            self.log_digest(&output).await?;
        }
        Ok(self.stored(spec, output, exit).await)
    }

    /// Stores the output of an attached program that has failed.
    pub(super) fn store_failure(
        &self,
        spec: &AttemptSpec,
        code: u8,
        stderr: &str,
    ) -> Result<Stored<BlobLease>, Failure> {
        let services = &self.context.services;
        let exit = Exit::Code(code.max(1));
        let stderr = format!("{}\n", stderr.trim_end());
        let archive = archive(exit.clone(), b"", stderr.as_bytes());
        let output = services.blobs.put(services.me(), &archive)?;
        self.note_failure(spec, &exit, read_stderr_tail(output.path()));
        Ok(Stored {
            blob: output.blob(),
            exit,
            output,
        })
    }

    /// Decides at random whether to verify a report.
    pub(super) fn is_sampled(&self, report: &TaskReport) -> Result<bool, Failure> {
        let context = &self.context;
        let ledger = context.services.ledger.reader();
        let bond = match context.services.node(report.host) {
            Some(host) => ledger.read(|state| query::host_bond(state, &host.account))?,
            None => Uftns::ZERO,
        };

        let verify = self.task.submission().verify();
        let owner = context.host_owner(report.host)?;
        let trust = context.memory.trust(report.host);
        let check_ppm = trust.check_ppm(verify, owner, report.price, report.fuel, bond);

        let is_sampled = getrandom::u64().unwrap_or(0) % CERTAIN_PPM < check_ppm;
        tracing::debug!(
            host = %report.host,
            ?verify,
            check_ppm,
            is_sampled,
            "decided whether to verify a result"
        );
        Ok(is_sampled)
    }

    /// Runs a job on this node, and returns its output if that matches the receipt.
    pub(crate) async fn verify(
        &self,
        spec: &AttemptSpec,
        inputs: &Inputs,
        receipt: &TaskReceipt,
    ) -> Result<Stored<BlobLease>, AttemptError> {
        let context = &self.context;
        let report = &receipt.report;
        let Work::Job(job) = &spec.work else {
            return Err(Failure::internal("only a WASI job can be verified").into());
        };
        // A refusal is fatal for the task, because no other host's result could be verified either.
        let admitted = context
            .executor
            .admit_local(&self.task.submission(), &spec.work);
        let origin = admitted.map_err(|error| {
            AttemptError::Fatal(error.reworded(|why| {
                format!(
                    "this node cannot verify a result: {why}; ask for less, or use --verify never"
                )
            }))
        })?;

        let fuel_max = report.fuel.saturating_add(FUEL_MARGIN);
        let own = context.executor.rerun(job, inputs, fuel_max, origin).await;
        let own = own.map_err(|error| {
            Failure::failed(format!("this node cannot verify the result: {error}"))
        })?;
        self.count_rerun(own.as_ref().map_or(fuel_max, |own| own.fuel));

        let output = own.as_ref().map(|own| own.output.blob().hash);
        let claimed = (Some(report.output), report.fuel, report.exit_code);
        let Some(own) = own.filter(|own| (output, own.fuel, i32::from(own.exit.code())) == claimed)
        else {
            return Err(self.refute(spec.id.part, inputs, receipt, output).await);
        };
        let detail = "this node got the same output and fuel".to_owned();
        self.task.note(spec.id.part, Stage::Verified, detail);
        if context.memory.on_match(report.host, report.price) {
            context.save_memory().await;
        }
        Ok(self.stored(spec, own.output, own.exit).await)
    }

    /// Bans and reports a host whose output differs from the one that it has signed.
    pub(super) fn report_forgery(&self, receipt: &TaskReceipt, found: Hash) {
        let report = &receipt.report;
        tracing::warn!(host = %report.host, "a host sent another output than it signed");
        self.distrust(report.host);
        let observation = Observation::Output {
            receipt: Box::new(*receipt),
            found,
        };
        let context = Arc::clone(&self.context);
        context
            .services
            .arrival
            .suspect(Suspicion::new(report.agent, observation));
        spawn("task-memory", async move { context.save_memory().await });
    }

    async fn refute(
        &self,
        part: u32,
        inputs: &Inputs,
        receipt: &TaskReceipt,
        output: Option<Hash>,
    ) -> AttemptError {
        // A flipped bit on this node's own disk must not be blamed on the host.
        let inputs = inputs.clone();
        let blobs = self.context.services.blobs.clone();
        if !blocking(move || inputs.leases().all(|lease| blobs.verify(lease))).await {
            return AttemptError::Fatal(Failure::internal(
                "an input was damaged on this node's disk; run the task again",
            ));
        }

        let host = receipt.report.host;
        tracing::warn!(%host, part, "a host signed a false receipt");
        self.distrust(host);
        self.task.log(Event::Refuted {
            part,
            receipt: Box::new(*receipt),
            output,
        });
        self.context.save_memory().await;
        AttemptError::Lie
    }

    async fn store(
        &self,
        spec: &AttemptSpec,
        output: &DeliveredOutput,
    ) -> Result<BlobLease, Failure> {
        let host = spec.host();
        let services = &self.context.services;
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
                match Box::pin(self.download(spec, ticket, *blob)).await {
                    Ok(fetched) => blocking(move || blobs.adopt(fetched)).await,
                    Err(error) => Err(error),
                }
            }
            DeliveredOutput::Blob(..) => {
                return Err(Failure::failed("the output's ticket is not the host's"));
            }
        };

        stored
            .map_err(|error| Failure::failed(format!("this node cannot store the output: {error}")))
    }

    /// Fetches an output from its host, except for the bytes that came as live output.
    async fn download(
        &self,
        spec: &AttemptSpec,
        ticket: &Ticket,
        blob: BlobRef,
    ) -> Result<BlobLease, BlobError> {
        let blobs = &self.context.services.blobs;
        let holders = [spec.host()];
        let mut copies = self.take_log_spools(spec.host(), spec.id).await;
        // The result matters more than the traffic.
        if !copies.is_empty() && blobs.make_disk_room(blob.size).is_err() {
            copies.clear();
        }
        blobs
            .fetch_with_copies(ticket, blob, &holders, copies)
            .await
    }

    /// Describes a stored output, and puts the end of its stderr into the timeline if it has failed.
    async fn stored(&self, spec: &AttemptSpec, output: BlobLease, exit: Exit) -> Stored<BlobLease> {
        if !matches!(exit, Exit::Code(0) | Exit::Stopped) {
            let path = output.path().to_owned();
            let tail = blocking(move || read_stderr_tail(&path)).await;
            self.note_failure(spec, &exit, tail);
        }
        Stored {
            blob: output.blob(),
            exit,
            output,
        }
    }

    fn note_failure(&self, spec: &AttemptSpec, exit: &Exit, stderr_tail: io::Result<String>) {
        let stderr = match stderr_tail {
            // The program may have printed a secret, which must not enter the journal.
            Ok(tail) if tail.is_empty() || self.task.submission().has_secrets() => String::new(),
            Ok(tail) => format!(": {tail}"),
            Err(error) => format!("; cannot read its stderr: {error}"),
        };
        let host = self.context.name_of(spec.host());
        let detail = format!("on {host}, the program {exit}{stderr}");
        self.task.note(spec.id.part, Stage::Failed, detail);
    }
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
