//! Turns a finished run into its report, and that into a delivery: signed if it must be, and
//! encrypted if it is paid.

use std::sync::Arc;
use std::time::Duration;

use mesh30k_api::harness::Fault;
use mesh30k_blobs::Lease;
use mesh30k_ledger::features::escrow::{Seal, TaskReceipt, TaskReport};
use mesh30k_ledger::types::{AgentId, NodeId, Uftns};
use mesh30k_tasks_core::attached::Usage;
use mesh30k_tasks_core::order::Work;
use mesh30k_tasks_core::run::KEEP_MS;
use mesh30k_types::failure::Failure;
use mesh30k_types::output::{Exit, archive};

use super::agent_keys::AgentKeys;
use super::payment::PaymentTerms;
use super::results::RunResult;
use super::run::Run;
use crate::executor::{Archive, Finished};
use crate::seal::{apply_keystream, apply_to_blob, output_key};
use crate::services::{Services, blocking};
use crate::wire::{DeliveredOutput, Delivery, RunOrder};

/// A requester may fetch an output for as long as this host keeps it.
const TICKET_VALID: Duration = Duration::from_millis(KEEP_MS);

/// Builds the [`Delivery`] of a finished run.
pub(super) struct DeliveryBuilder {
    services: Arc<Services>,
    agent_keys: AgentKeys,
}

impl DeliveryBuilder {
    pub(super) fn new(services: Arc<Services>) -> Self {
        Self {
            agent_keys: AgentKeys::new(Arc::clone(&services.identity)),
            services,
        }
    }

    /// Returns the result of a run. It is the true one unless the test harness has injected a
    /// fault.
    pub(super) fn result(
        &self,
        run: &Run,
        order: &RunOrder,
        finished: Finished,
        fetch_us: u64,
    ) -> RunResult {
        let services = &self.services;
        let Finished {
            output: truth,
            exit,
            fuel,
            usage,
            wall_us,
            cpu_us,
            compile_us,
            peak_memory_bytes,
            energy,
        } = finished;
        let is_refutable = matches!(order.work, Work::Job(_)) && run.key.requester != services.me();
        let has = |fault| is_refutable && services.arrival.harness().has_any(fault);
        let lie = || Archive::Small(archive(Exit::Code(0), b"a false result\n", b""));
        let reported = if has(Fault::WrongOutput) {
            lie().blob()
        } else {
            truth.blob()
        };
        let output = if has(Fault::WrongOutput) || has(Fault::Forge) {
            lie()
        } else {
            truth
        };
        let rate = run
            .payment
            .as_ref()
            .map_or(Uftns::ZERO, |payment| payment.terms().rate);
        let report = TaskReport {
            task: run.key.id.task,
            part: run.key.id.part,
            module: order.work.module(),
            input: run.key.id.work,
            output: reported.hash,
            seal: None,
            exit_code: exit.code().into(),
            fuel,
            tokens: usage.map_or(0, Usage::tokens),
            price: order.work.price(rate, fuel, usage),
            wall_us,
            peak_memory_bytes,
            energy_mj: energy.energy_mj,
            energy_method: energy.method,
            intensity_mg_per_kwh: services.live_mg_per_kwh(),
            host: services.me(),
            agent: order.agent.unwrap_or(AgentId(0)),
        };
        RunResult {
            report,
            is_refutable,
            usage,
            fetch_us,
            compile_us,
            cpu_us,
            output,
        }
    }

    /// Returns what the requester of a finished run gets.
    pub(super) fn delivery(&self, run: &Run) -> Result<Delivery, Failure> {
        let unfinished = || Failure::internal("the run has no result");
        if let Some(payment) = &run.payment {
            return payment.delivery().ok_or_else(unfinished);
        }
        let result = run.result.get().ok_or_else(unfinished)?;
        let receipt = result
            .is_refutable
            .then(|| self.sign(result.report))
            .transpose()?;
        Ok(delivery(
            result,
            receipt,
            self.offer(run.key.requester, &result.output),
        ))
    }

    /// Returns the delivery of a paid result under `terms`, and the lease of the encrypted output
    /// if that is a blob.
    pub(super) async fn seal(
        &self,
        requester: NodeId,
        result: &RunResult,
        terms: &PaymentTerms,
    ) -> Result<(Delivery, Option<Lease>), Failure> {
        let services = &self.services;
        let report = TaskReport {
            task: terms.task,
            part: terms.order.slot.index,
            ..result.report
        };
        let key = output_key(
            &services.identity.transport_key(),
            &report.payment_id(&services.ledger.reader().context()),
        );
        let sealed = match &result.output {
            Archive::Small(plain) => {
                let mut sealed = Vec::new();
                apply_keystream(&key, plain.as_slice(), &mut sealed)?;
                Archive::Small(sealed)
            }
            Archive::Large(plain) => {
                let blobs = services.blobs.clone();
                let me = services.me();
                let plain = plain.clone();
                Archive::Large(blocking(move || apply_to_blob(&key, &blobs, me, &plain)).await?)
            }
        };
        let output = self.offer(requester, &sealed);
        let seal = Some(Seal {
            ciphertext: output.hash(),
            lock: Seal::lock_of(&key),
        });
        let receipt = self.sign(TaskReport { seal, ..report })?;
        let lease = if let Archive::Large(lease) = sealed {
            Some(lease)
        } else {
            None
        };
        Ok((delivery(result, Some(receipt), output), lease))
    }

    /// Signs a report with the keys that are on the ledger now. The ledger would not pay for a
    /// receipt that was signed before a key rotation.
    pub(super) fn sign(&self, report: TaskReport) -> Result<TaskReceipt, Failure> {
        let services = &self.services;
        let roster = self.services.ledger.reader().roster();
        let agents = u32::try_from(roster.hosted_by(report.host).count()).unwrap_or(u32::MAX);
        let key = roster
            .agents
            .get(&report.agent)
            .and_then(|agent| self.agent_keys.find(&agent.key, agents));
        let key = key.ok_or_else(|| {
            Failure::failed(format!("the host has no key for agent {}", report.agent))
        })?;
        Ok(report.sign(
            &services.ledger.reader().context(),
            &services.host_key.get(),
            &key,
        ))
    }

    fn offer(&self, requester: NodeId, output: &Archive) -> DeliveredOutput {
        match output {
            Archive::Small(bytes) => DeliveredOutput::Inline(bytes.clone()),
            Archive::Large(lease) => {
                let blob = lease.blob();
                DeliveredOutput::Blob(
                    blob,
                    self.services
                        .blobs
                        .ticket(requester, &[blob], &[], TICKET_VALID),
                )
            }
        }
    }
}

fn delivery(result: &RunResult, receipt: Option<TaskReceipt>, output: DeliveredOutput) -> Delivery {
    Delivery {
        report: receipt.map_or(result.report, |receipt| receipt.report),
        signatures: receipt.map(|receipt| (receipt.host_signature, receipt.agent_signature)),
        usage: result.usage,
        output,
        fetch_us: result.fetch_us,
        compile_us: result.compile_us,
        cpu_us: result.cpu_us,
    }
}
