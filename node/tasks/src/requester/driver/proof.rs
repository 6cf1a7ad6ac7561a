//! Proves a false receipt to the validators, which costs its host the bond.

use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt as _};
use mesh30k_api::tasks::ProofRow;
use mesh30k_blobs::Ticket;
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::features::escrow::{Attestation, TaskReceipt};
use mesh30k_ledger::finality::Validator;
use mesh30k_ledger::operation::{Operation, ProveFalseReceipt};
use mesh30k_ledger::outcome::Outcome;
use mesh30k_ledger::query;
use mesh30k_ledger::types::{NodeId, TxId};
use mesh30k_membership_core::conflict::{Observation, Suspicion, Work};
use mesh30k_tasks_core::order;
use mesh30k_tasks_core::record::FalseReceipt;
use mesh30k_tasks_core::run::CallError;
use mesh30k_tasks_wire::AttestRequest;
use mesh30k_types::failure::Failure;
use mesh30k_types::job::Job;

use crate::payment::of_wallet;
use crate::requester::context::Context;

/// How long validators and the coordinator may fetch the job's files.
const TICKET_VALID: Duration = Duration::from_secs(900);

/// The evidence that one receipt is false.
pub(crate) struct Proof<'a> {
    pub(crate) context: &'a Context,
    pub(crate) lie: FalseReceipt,
    pub(crate) job: Job,
}

impl Proof<'_> {
    /// Discloses the job to the validators and to the coordinator of the host's sector, and submits
    /// the proof.
    pub(crate) async fn submit(self) -> ProofRow {
        self.report_conflict().await;
        let proven = prove(self.context, &self.lie.receipt, &self.job).await;
        let (transaction, outcome) = proven.map_or_else(
            |failure| (None, failure.to_string()),
            |(tx, outcome)| (Some(tx), outcome),
        );
        ProofRow {
            host: self.lie.receipt.report.host,
            part: self.lie.part,
            transaction,
            outcome,
        }
    }

    /// Reports the receipt with its job, so that the coordinator can check it and quarantine the
    /// agent.
    async fn report_conflict(&self) {
        let services = &self.context.services;
        let receipt = self.lie.receipt;
        let sector = services
            .ledger
            .reader()
            .roster()
            .agents
            .get(&receipt.report.agent)
            .map(|agent| agent.cluster.sector);
        let Some(sector) = sector else { return };

        let coordinator = services.mesh.sectors().coordinators().look_up(sector).await;
        if let (Some(coordinator), Some(expected)) = (coordinator, self.lie.output) {
            let work = Some(Work {
                job: self.job.clone(),
                ticket: encode(&self.ticket(coordinator.node)),
            });
            let observation = Observation::Repeat {
                receipt: Box::new(receipt),
                expected,
            };
            services.arrival.suspect(Suspicion {
                agent: receipt.report.agent,
                observation,
                work,
            });
        }
    }

    fn ticket(&self, grantee: NodeId) -> Ticket {
        self.context
            .ticket(grantee, &order::Work::Job(self.job.clone()), TICKET_VALID)
    }
}

/// Collects the attestations of a quorum of validators and submits the proof. Returns its
/// transaction and its effect.
async fn prove(
    context: &Context,
    receipt: &TaskReceipt,
    job: &Job,
) -> Result<(TxId, String), Failure> {
    let ledger = &context.services.ledger;
    let validators = ledger.reader().read(|state| query::validator_set(state))?;
    let mut answers: FuturesUnordered<_> = validators
        .0
        .iter()
        .map(|validator| request_attestation(context, validator, receipt, job))
        .collect();

    let mut attestations = Vec::new();
    let mut last_error = String::new();
    while attestations.len() < validators.quorum() {
        match answers.next().await {
            Some(Ok(attestation)) => attestations.push(attestation),
            Some(Err(error)) => last_error = error.to_string(),
            None => {
                let confirmed = attestations.len();
                let quorum = validators.quorum();
                return Err(Failure::failed(format!(
                    "{confirmed} validators confirmed the proof, but {quorum} are needed; {last_error}"
                )));
            }
        }
    }

    attestations.sort_by_key(|attestation: &Attestation| attestation.validator);
    let proof = Operation::ProveFalseReceipt(ProveFalseReceipt {
        receipt: Box::new(*receipt),
        attestations,
    });
    let executed = ledger
        .wallet()
        .execute(proof, |_| ())
        .await
        .map_err(|error| of_wallet(&error))?;
    match executed.outcome {
        Outcome::Executed { effect, .. } => Ok((executed.id, effect.to_string())),
        rejected @ Outcome::Rejected { .. } => Err(Failure::invalid(rejected.to_string())),
    }
}

async fn request_attestation(
    context: &Context,
    validator: &Validator,
    receipt: &TaskReceipt,
    job: &Job,
) -> Result<Attestation, Failure> {
    let services = &context.services;
    let node = validator.node;
    let ticket = context.ticket(node, &order::Work::Job(job.clone()), TICKET_VALID);
    let job = job.clone();

    let attestation = if node == services.me() {
        context
            .verifier
            .attest(node, receipt, job, &ticket)
            .await
            .map_err(CallError::from)
    } else {
        context
            .call(
                node,
                AttestRequest {
                    receipt: *receipt,
                    job: Box::new(job),
                    ticket,
                },
            )
            .await
    };
    let attestation = attestation.map_err(|error| error.into_failure(node))?;

    let is_valid = attestation.validator == node
        && attestation.is_valid(
            &receipt.report,
            &services.ledger.reader().context(),
            &validator.key,
        );
    if is_valid {
        Ok(attestation)
    } else {
        Err(Failure::failed(format!(
            "node {node} sent an invalid attestation"
        )))
    }
}
