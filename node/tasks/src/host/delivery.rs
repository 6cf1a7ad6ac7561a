//! Signs the receipt of a finished run, and encrypts its output unless the run is free.

use std::fs::{self, File};
use std::sync::Arc;
use std::time::Duration;

use mesh30k_api::harness::Fault;
use mesh30k_blobs::Lease;
use mesh30k_ledger::features::escrow::{Seal, TaskReceipt, TaskReport};
use mesh30k_ledger::types::{Hash, NodeId};
use mesh30k_tasks_core::attached::Usage;
use mesh30k_tasks_core::order::Work;
use mesh30k_types::blob::BlobRef;
use mesh30k_types::failure::Failure;
use mesh30k_types::output::{Exit, archive};

use super::agent_keys::AgentKeys;
use super::run::{Run, Terms};
use crate::executor::Finished;
use crate::seal::{apply_keystream, apply_to_blob, output_key};
use crate::services::{Services, blocking};
use crate::wire::{DeliveredOutput, Delivery, INLINE_BYTES_MAX};

/// How long a requester may fetch an output.
const TICKET_VALID: Duration = Duration::from_secs(6 * 3_600);

/// Builds the [`Delivery`] of a finished run.
pub(super) struct DeliveryBuilder {
    services: Arc<Services>,
    agent_keys: AgentKeys,
}

impl DeliveryBuilder {
    pub(super) fn new(services: Arc<Services>) -> Self {
        Self { agent_keys: AgentKeys::new(Arc::clone(&services.identity)), services }
    }

    /// Returns the delivery of a paid run under `terms`, and the lease of the encrypted output if that is a blob.
    pub(super) async fn deliver(
        &self,
        run: &Run,
        terms: &Terms,
        finished: &Finished,
        fetch_us: u64,
    ) -> Result<(Delivery, Option<Lease>), Failure> {
        let (report, sent) = self.report(run, terms, finished)?;
        let payment = report.payment_id(&self.services.ledger.reader().context());
        let key = output_key(&self.services.identity.transport_key(), &payment);
        let (output, lease) = self.seal(run.key.0, key, sent).await?;
        let seal = Some(Seal { ciphertext: output.hash(), lock: Seal::lock_of(&key) });
        let receipt = self.sign(TaskReport { seal, ..report })?;
        let Finished { usage, compile_us, cpu_us, .. } = *finished;
        Ok((Delivery { receipt, usage, output, fetch_us, compile_us, cpu_us }, lease))
    }

    /// Returns the output of a free run, with a fresh ticket if it is a blob, and its lease.
    pub(super) async fn plain_output(
        &self,
        requester: NodeId,
        blob: BlobRef,
    ) -> Result<(DeliveredOutput, Lease), Failure> {
        let blobs = self.services.blobs.clone();
        let me = self.services.me();
        blocking(move || {
            let evicted =
                || Failure::unavailable("the host no longer has the output; its owner can raise `blobs.quota_mib`");
            let lease = blobs.get(me, &blob).ok_or_else(evicted)?;
            let output = if blob.size <= INLINE_BYTES_MAX {
                DeliveredOutput::Inline(fs::read(lease.path())?)
            } else {
                DeliveredOutput::Blob(blob, blobs.ticket(requester, &[blob], &[], TICKET_VALID))
            };
            Ok((output, lease))
        })
        .await
    }

    /// Returns the output to sign and the output to send. They are the true output unless the test harness has injected
    /// a fault.
    fn outputs(&self, run: &Run, finished: &Finished) -> Result<(Lease, Lease), Failure> {
        let services = &self.services;
        let truth = finished.output.clone();
        let has = |fault| matches!(run.work, Work::Job(_)) && services.arrival.harness().has_any(fault);
        if !has(Fault::WrongOutput) && !has(Fault::Forge) {
            return Ok((truth.clone(), truth));
        }
        let lie = services.blobs.put(services.me(), &archive(Exit::Code(0), b"a false result\n", b""))?;
        Ok((if has(Fault::WrongOutput) { lie.clone() } else { truth }, lie))
    }

    /// Returns the unsigned report of a run, and the output to send.
    pub(super) fn report(&self, run: &Run, terms: &Terms, finished: &Finished) -> Result<(TaskReport, Lease), Failure> {
        let (signed, sent) = self.outputs(run, finished)?;
        let report = TaskReport {
            task: terms.task,
            part: terms.order.receipt_part(),
            module: run.work.module(),
            input: terms.order.run.work,
            output: signed.blob().hash,
            seal: None,
            exit_code: finished.exit.code().into(),
            fuel: finished.fuel,
            tokens: finished.usage.map_or(0, Usage::tokens),
            price: run.price(finished),
            wall_us: finished.wall_us,
            peak_memory_bytes: finished.peak_memory_bytes,
            energy_mj: finished.energy.energy_mj,
            energy_method: finished.energy.method,
            intensity_mg_per_kwh: self.services.live_mg_per_kwh(),
            host: self.services.me(),
            agent: terms.order.agent,
        };
        Ok((report, sent))
    }

    /// Signs a report with the keys that are on the ledger now. The ledger would not pay for a receipt that was signed
    /// before a key rotation.
    pub(super) fn sign(&self, report: TaskReport) -> Result<TaskReceipt, Failure> {
        let services = &self.services;
        let roster = self.services.ledger.reader().roster();
        let agents = u32::try_from(roster.hosted_by(report.host).count()).unwrap_or(u32::MAX);
        let key = roster.agents.get(&report.agent).and_then(|agent| self.agent_keys.find(&agent.key, agents));
        let key = key.ok_or_else(|| Failure::failed(format!("the host has no key for agent {}", report.agent)))?;
        Ok(report.sign(&services.ledger.reader().context(), &services.host_key.get(), &key))
    }

    async fn seal(
        &self,
        requester: NodeId,
        key: Hash,
        output: Lease,
    ) -> Result<(DeliveredOutput, Option<Lease>), Failure> {
        let blobs = self.services.blobs.clone();
        let me = self.services.me();
        blocking(move || {
            if output.blob().size <= INLINE_BYTES_MAX {
                let mut sealed = Vec::new();
                apply_keystream(&key, File::open(output.path())?, &mut sealed)?;
                return Ok((DeliveredOutput::Inline(sealed), None));
            }
            let sealed = apply_to_blob(&key, &blobs, me, &output)?;
            let ticket = blobs.ticket(requester, &[sealed.blob()], &[], TICKET_VALID);
            Ok((DeliveredOutput::Blob(sealed.blob(), ticket), Some(sealed)))
        })
        .await
    }
}
