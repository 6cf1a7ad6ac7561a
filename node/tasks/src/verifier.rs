//! Checks a receipt for a third party: as a validator who attests that it is false, or as a
//! sector's coordinator.

use std::sync::Arc;

use mesh30k_api::resources::ResourceOffer;
use mesh30k_blobs::BlobLease;
use mesh30k_blobs::Ticket;
use mesh30k_ledger::features::escrow::{Attestation, TaskReceipt, TaskReport};
use mesh30k_ledger::query;
use mesh30k_ledger::types::NodeId;
use mesh30k_tasks_core::order::Work;
use mesh30k_tasks_core::placement::trust::PROOF_FUEL_MAX;
use mesh30k_tasks_wire::CHECK_TIMEOUT;
use mesh30k_types::failure::Failure;
use mesh30k_types::job::Job;
use tokio::sync::Mutex;

use crate::executor::{DEFAULT_PRIORITY, Executor, Finished, Origin};
use crate::services::Services;

/// Maximum size of the module and stdin of a disputed job, in bytes. The blob quota and the timeout
/// limit its mounts.
const INPUT_BYTES_MAX: u64 = 256 << 20;
/// A run continues this far beyond the fuel in question, because the sandbox meters in slices.
pub(crate) const FUEL_MARGIN: u64 = 1_000_000_000;

/// Runs disputed jobs, one at a time and without payment.
pub(crate) struct Verifier {
    services: Arc<Services>,
    executor: Arc<Executor>,
    running: Mutex<()>,
}

impl Verifier {
    pub(crate) const fn new(services: Arc<Services>, executor: Arc<Executor>) -> Self {
        Self {
            services,
            executor,
            running: Mutex::const_new(()),
        }
    }

    /// Signs an attestation if running the job contradicts the receipt.
    pub(crate) async fn attest(
        &self,
        sender: NodeId,
        receipt: &TaskReceipt,
        job: Job,
        ticket: &Ticket,
    ) -> Result<Attestation, Failure> {
        let services = &self.services;
        let report = &receipt.report;

        if services
            .ledger
            .reader()
            .read(|state| query::validator_set(state))?
            .get(services.me())
            .is_none()
        {
            return Err(Failure::declined("this node is not a validator"));
        }
        if !services
            .ledger
            .reader()
            .read(|state| query::is_slashable_receipt(state, receipt))?
        {
            return Err(Failure::declined("the receipt is not signed by its host"));
        }

        if !self.has_other_result(sender, report, job, ticket).await? {
            return Err(Failure::declined("the receipt is correct"));
        }
        Ok(services.ledger.wallet().attest(services.me(), report))
    }

    /// Runs a report's job, and returns whether the result differs.
    async fn has_other_result(
        &self,
        sender: NodeId,
        report: &TaskReport,
        job: Job,
        ticket: &Ticket,
    ) -> Result<bool, Failure> {
        if report.input != job.hash() {
            return Err(Failure::declined("the receipt is for another job"));
        }
        match self.run(sender, job, ticket, report.fuel).await? {
            Some(run) => Ok((run.output.blob().hash, run.fuel) != (report.output, report.fuel)),
            None if report.fuel > PROOF_FUEL_MAX => Err(Failure::declined(format!(
                "the job uses more than {PROOF_FUEL_MAX} fuel, which is the limit for a proof"
            ))),
            None => Ok(true),
        }
    }

    /// Fetches and runs a job. Returns `None` if it uses clearly more than `fuel_max` or
    /// [`PROOF_FUEL_MAX`].
    pub(crate) async fn run(
        &self,
        sender: NodeId,
        job: Job,
        ticket: &Ticket,
        fuel_max: u64,
    ) -> Result<Option<Finished<BlobLease>>, Failure> {
        check_owner(ticket, sender)?;
        // Only a private mesh lets the owner refuse a check. On a public network it is a duty,
        // because a proof needs a quorum of the validators.
        if self.services.kind().trusts_reports() && sender != self.services.me() {
            check_offer(&self.services.resources.latest().offer)?;
            self.executor.check_not_draining()?;
        }

        self.executor.check_limits(&job)?;
        let bytes = job
            .blobs()
            .fold(0, |sum: u64, blob| sum.saturating_add(blob.size));
        if bytes > INPUT_BYTES_MAX {
            let reason = format!(
                "the job's files have {bytes} bytes, but the limit for a proof is {INPUT_BYTES_MAX}"
            );
            return Err(Failure::declined(reason));
        }

        let run = async {
            // The files are fetched first, so that a slow sender does not hold up other proofs.
            let inputs = self
                .executor
                .fetch_for_check(&Work::Job(job.clone()), ticket)
                .await?;
            let _running = self.running.lock().await;
            let origin = Origin::foreign(DEFAULT_PRIORITY);
            self.executor
                .rerun(
                    &job,
                    &inputs,
                    fuel_max.min(PROOF_FUEL_MAX) + FUEL_MARGIN,
                    origin,
                )
                .await
        };

        tokio::time::timeout(CHECK_TIMEOUT, run)
            .await
            .map_err(|_| too_slow())?
    }
}

fn too_slow() -> Failure {
    Failure::failed(format!(
        "the check took more than {} s",
        CHECK_TIMEOUT.as_secs()
    ))
}

/// Checks that the node that asks for a run owns its inputs. The result would otherwise reveal
/// another node's data.
fn check_owner(ticket: &Ticket, sender: NodeId) -> Result<(), Failure> {
    if ticket.owner == sender {
        return Ok(());
    }
    Err(Failure::declined(format!(
        "the ticket is from node {}, but node {sender} must send its own",
        ticket.owner
    )))
}

/// Fails while the owner's settings, including `tasks.enabled`, allow no new jobs.
fn check_offer(offer: &ResourceOffer) -> Result<(), Failure> {
    if offer.slots == 0 {
        return Err(Failure::unavailable(format!(
            "the node checks no jobs for other members: {}",
            offer.reason
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use mesh30k_api::resources::OfferState;
    use mesh30k_ledger::codec::{decode, encode};
    use mesh30k_ledger::keys::Signature;
    use mesh30k_ledger::types::{Hash, TimeMs};

    use super::*;

    #[test]
    fn only_the_owner_of_a_ticket_may_ask_for_a_check() {
        let fields = (
            NodeId(1),
            NodeId(2),
            vec![Hash::ZERO],
            TimeMs(0),
            Signature([0; 64]),
        );
        let ticket: Ticket = decode(&encode(&fields), 1_024).unwrap();
        assert!(check_owner(&ticket, NodeId(1)).is_ok());
        assert!(check_owner(&ticket, NodeId(3)).is_err());
    }

    #[test]
    fn disabled_or_paused_node_refuses_checks() {
        let offer = |state, slots| ResourceOffer {
            state,
            slots,
            memory_mib: 0,
            reason: String::new(),
        };
        for state in [OfferState::Disabled, OfferState::Hot, OfferState::OnBattery] {
            assert!(check_offer(&offer(state, 0)).is_err());
        }
        assert!(check_offer(&offer(OfferState::Saturated, 1)).is_ok());
    }
}
