//! Submits evidence of validator misbehaviour to the ledger for slashing.

use std::time::Duration;

use mesh30k_ledger::finality::{Equivocation, SigningSlot};
use mesh30k_ledger::operation::{Operation, ProveEquivocation};
use mesh30k_ledger::types::{TimeMs, TxId};
use mesh30k_runtime::clock;

use super::EvidenceStore;
use crate::role::ConsensusRole;

/// Maximum time between checks while evidence is waiting.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// Submits stored evidence to the ledger, with retries. Only validators submit, and each pays from
/// its own account. Never returns.
pub(crate) async fn run(store: EvidenceStore, role: ConsensusRole) {
    loop {
        let due = if role.validator().is_none() {
            Vec::new()
        } else {
            let mut entries = store.entries();
            let due = entries.take_due(TimeMs(clock::wall_ms()), &store);
            store.count_evidence(&entries);
            due
        };
        for proof in due {
            submit_proof(&store, &proof).await;
        }

        let next_at = store.entries().next_at();
        let filed = store.0.filed.notified();
        match next_at {
            None => filed.await,
            Some(at) => {
                let pause = Duration::from_millis(at.0.saturating_sub(clock::wall_ms()).max(1))
                    .min(CHECK_INTERVAL);
                // Wake up on new evidence or at the timeout.
                let _ = tokio::time::timeout(pause, filed).await;
            }
        }
    }
}

async fn submit_proof(store: &EvidenceStore, proof: &Equivocation) {
    let SigningSlot {
        validator: offender,
        height,
        ..
    } = proof.place();
    let on_signed = |id: TxId| {
        store.0.metrics.evidence_submitted.inc();
        tracing::warn!(%offender, %height, %id, "submitting evidence to the ledger");
    };

    let op = Operation::ProveEquivocation(ProveEquivocation(Box::new(*proof)));
    if let Err(error) = store.0.wallet.execute(op, on_signed).await {
        tracing::info!(%offender, %error, "evidence submission failed; retrying later");
    }

    let mut entries = store.entries();
    entries.settle(store);
    store.count_evidence(&entries);
}
