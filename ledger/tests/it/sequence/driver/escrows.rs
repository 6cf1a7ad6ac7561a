//! Random operations for mandates and false receipts.

use super::Draft;
use super::client::{Client, remember};
use crate::common::{id_of, key};
use mesh30k_ledger::features::escrow::{Attestation, MandateTerms};
use mesh30k_ledger::operation::{EscrowOpen, Operation, ProveFalseReceipt};
use mesh30k_ledger::types::{Hash, NodeId, Uftns};
use rand::RngExt;
use rand_chacha::ChaCha8Rng;

impl Client {
    /// Opens an escrow under a mandate. Most mandates are used repeatedly, until they are exhausted
    /// or expired.
    pub fn spend_mandate(&mut self, rng: &mut ChaCha8Rng) -> Option<Draft> {
        if self.mandates.is_empty() || rng.random_ratio(1, 4) {
            let payer = self.well_off(rng);
            let terms = MandateTerms {
                payer: id_of(&payer),
                spender: id_of(&self.random_sender(rng)),
                task: Hash(rng.random()),
                limit: Uftns(rng.random_range(0..300_000)),
                expires: self.now.plus_ms(rng.random_range(0..90_000)),
            };
            remember(&mut self.mandates, terms.sign(&self.context, &[&payer]));
        }
        let mandate = self.mandates.last()?.clone();
        let from = if rng.random_ratio(1, 10) {
            self.random_sender(rng)
        } else {
            self.signer(&mandate.terms.spender)?
        };
        let op = EscrowOpen {
            task: mandate.terms.task,
            parts: rng.random_range(1..5),
            mandate: Some(mandate),
            ..self.escrow_terms(rng)
        };
        Some(Draft {
            from,
            op: Operation::EscrowOpen(op),
        })
    }

    /// Accuses a host, with a quorum of attestations in half of the cases.
    pub fn accuse(&self, rng: &mut ChaCha8Rng) -> Option<Draft> {
        let (_, receipt) = self.receipt(rng)?;
        let attest = |n: u8| {
            Attestation::sign(
                NodeId(u64::from(n)),
                &receipt.report,
                &self.context,
                &key(n + 50),
            )
        };
        let attestations = (1..=rng.random_range(1..=4)).map(attest).collect();
        let op = ProveFalseReceipt {
            receipt: Box::new(receipt),
            attestations,
        };
        Some(Draft {
            from: self.random_sender(rng),
            op: Operation::ProveFalseReceipt(op),
        })
    }
}
