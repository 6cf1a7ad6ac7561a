//! Turns a finished run into its report, and that into a delivery.

use std::fs::File;
use std::io::Seek as _;
use std::sync::Arc;
use std::time::Duration;

use mesh30k_agents_core::Usage;
use mesh30k_api::harness::Fault;
use mesh30k_ledger::features::escrow::{ModelCalls, TaskReceipt, TaskReport};
use mesh30k_ledger::types::{AgentId, NodeId, Uftns};
use mesh30k_tasks_core::order::{RunId, Work};
use mesh30k_tasks_core::run::KEEP_MS;
use mesh30k_tasks_wire::{DeliveredOutput, Delivery, RunOrder};
use mesh30k_types::failure::Failure;
use mesh30k_types::output::{Exit, OutputIndex, archive};

use super::Host;
use super::agent_keys::AgentKeys;
use super::results::RunResult;
use super::run::HostRun;
use crate::executor::{Archive, Finished};
use crate::services::{Services, blocking};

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

    /// Returns the result of a run. The test harness can inject a fault that makes it false.
    pub(super) fn result(
        &self,
        run: &HostRun,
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
        let model_agent = order.agent.filter(|_| usage.is_some());
        let listing = model_agent.and_then(|agent| services.attached.model_listing(agent));
        let report = TaskReport {
            task: run.key.id.task,
            // A paid receipt is for the only part of an escrow.
            part: if run.payment.is_some() {
                0
            } else {
                run.key.id.part
            },
            module: order.work.module(),
            input: run.key.id.work,
            output: reported.hash,
            runs: 1,
            exit_code: exit.code().into(),
            fuel,
            tokens: usage.map_or(0, Usage::tokens),
            price: order.work.price(rate, fuel, usage),
            wall_us,
            peak_memory_bytes,
            energy_mj: energy.energy_mj,
            energy_method: energy.method,
            intensity_mg_per_kwh: services.live_mg_per_kwh(),
            model: listing.map(|listing| ModelCalls { listing, calls: 1 }),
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
    pub(super) fn delivery(&self, run: &HostRun, is_withheld: bool) -> Result<Delivery, Failure> {
        let result = run.result.get();
        let result = result.ok_or_else(|| Failure::internal("the run has no result"))?;
        let is_signed = result.is_refutable || run.payment.is_some();
        let receipt = is_signed.then(|| self.sign(result.report)).transpose()?;
        let is_withheld = is_withheld
            || run.payment.is_some()
                && self
                    .services
                    .arrival
                    .harness()
                    .has_any(Fault::WithholdOutput);

        Ok(Delivery {
            report: result.report,
            signatures: receipt.map(|receipt| (receipt.host_signature, receipt.agent_signature)),
            usage: result.usage,
            output: (!is_withheld).then(|| self.offer(run.key.requester, &result.output)),
            output_bytes: result.output.size(),
            fetch_us: result.fetch_us,
            compile_us: result.compile_us,
            cpu_us: result.cpu_us,
        })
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

impl Host {
    /// Returns a run of the requester `from`.
    pub(super) fn find_run(&self, from: NodeId, id: RunId) -> Result<Arc<HostRun>, Failure> {
        let table = self.table.lock();
        let found = table.machine.find(from, id);
        let run = found.and_then(|run| table.runs.get(&run.serial).cloned());
        run.ok_or_else(|| Failure::unavailable("the host no longer has the run"))
    }

    /// Returns where stdout and stderr start in a run's output blob, so that its requester need not
    /// fetch the bytes that it has followed.
    pub(crate) async fn log_offsets(&self, from: NodeId, id: RunId) -> Result<[u64; 2], Failure> {
        let run = self.find_run(from, id)?;
        let Some(Archive::Large(lease)) = run.result.get().map(|it| it.output.clone()) else {
            return Err(Failure::unavailable("the run has no output blob"));
        };
        blocking(move || {
            let mut archive = File::open(lease.path())?;
            let index = OutputIndex::read(&mut archive)?;
            let start = archive.stream_position()?;
            Ok([start, start.saturating_add(index.stdout_bytes)])
        })
        .await
    }
}
