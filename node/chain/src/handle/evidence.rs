//! Stores evidence of validator misbehaviour and submits it to the ledger for slashing.

use std::time::Duration;

use mesh30k_consensus::finality::Evidence;
use mesh30k_ledger::finality::{Equivocation, SigningSlot};
use mesh30k_ledger::operation::{Operation, ProveEquivocation};
use mesh30k_ledger::query;
use mesh30k_ledger::types::{NodeId, TimeMs, TxId};
use mesh30k_runtime::clock;

use super::LedgerHandle;
use crate::evidence::pool::{self, EvidencePool, InsertResult, View};
use crate::evidence::{EvidenceRow, file};

/// Maximum time between checks while evidence is waiting.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

impl LedgerHandle {
    /// Stores and gossips evidence found by this node. The evidence must already be verified. Blocks on disk I/O.
    pub(crate) fn keep_evidence(&self, evidence: &Evidence) {
        if self.file_evidence(evidence) == InsertResult::New {
            self.gossip_evidence(evidence);
        }
    }

    /// Stores verified evidence and writes it to disk before returning.
    pub(super) fn file_evidence(&self, evidence: &Evidence) -> InsertResult {
        let store = self.evidence_store();
        let mut entries = store.entries();
        let taken = entries.keep(TimeMs(clock::wall_ms()), evidence.clone());
        match taken {
            InsertResult::Known => {}
            InsertResult::Dropped => self.metrics().count_drops("evidence", 1),
            InsertResult::New => {
                if let Err(error) = file::write(&store.path, &entries) {
                    tracing::error!(path = %store.path.display(), %error, "cannot write the evidence file");
                }
                self.count_evidence(&entries);
                store.filed.notify_one();
            }
        }
        taken
    }

    /// Returns all evidence that this node holds against validators, in height order.
    #[must_use]
    pub fn evidence(&self) -> Vec<EvidenceRow> {
        let mut entries = self.evidence_store().entries();
        entries.settle(&LedgerView { ledger: self });
        let row = |(place, kept): (&pool::EvidenceKey, &pool::PoolEntry)| EvidenceRow {
            height: place.height,
            kind: place.kind,
            offender: place.offender,
            seen_at: kept.seen_at,
            state: kept.state,
            tries: kept.tries,
            evidence_hex: hex::encode(kept.evidence.encode()),
        };
        entries.iter().map(row).collect()
    }

    /// Sets this validator's position in the staggered schedule for submitting evidence.
    pub(crate) fn set_evidence_turn(&self, me: NodeId, validators: usize) {
        self.evidence_store().entries().turn = (me.0, validators as u64);
    }

    fn count_evidence(&self, entries: &EvidencePool) {
        let metrics = self.metrics();
        metrics.evidence_kept.set(i64::try_from(entries.iter().count()).unwrap_or(i64::MAX));
        metrics.evidence_unsettled.set(i64::try_from(entries.unsettled()).unwrap_or(i64::MAX));
    }
}

/// Answers the pool's queries from the ledger.
struct LedgerView<'a> {
    ledger: &'a LedgerHandle,
}

impl View for LedgerView<'_> {
    fn punished(&self, place: &SigningSlot) -> Option<TxId> {
        let found = self.ledger.read(|state| query::punished(state, place));
        found.unwrap_or_else(|error| {
            tracing::error!(%error, "cannot read the ledger state");
            None
        })
    }

    fn can_pay(&self, proof: &Equivocation) -> bool {
        let op = Operation::ProveEquivocation(ProveEquivocation(Box::new(*proof)));
        self.ledger.wallet().can_pay(op)
    }
}

/// Submits stored evidence to the ledger, with retries. Only validators submit, and each pays from its own account.
/// Never returns.
pub(crate) async fn run_submitter(ledger: LedgerHandle) {
    loop {
        let due = if ledger.validator().is_none() {
            Vec::new()
        } else {
            let mut entries = ledger.evidence_store().entries();
            let due = entries.due(TimeMs(clock::wall_ms()), &LedgerView { ledger: &ledger });
            ledger.count_evidence(&entries);
            due
        };
        for proof in due {
            submit_proof(&ledger, &proof).await;
        }
        let next_at = ledger.evidence_store().entries().next_at();
        let filed = ledger.evidence_store().filed.notified();
        match next_at {
            None => filed.await,
            Some(at) => {
                let pause = Duration::from_millis(at.0.saturating_sub(clock::wall_ms()).max(1)).min(CHECK_INTERVAL);
                // Wake up on new evidence or at the timeout.
                let _ = tokio::time::timeout(pause, filed).await;
            }
        }
    }
}

async fn submit_proof(ledger: &LedgerHandle, proof: &Equivocation) {
    let SigningSlot { validator: offender, height, .. } = proof.place();
    let on_signed = |id: TxId| {
        ledger.metrics().evidence_submitted.inc();
        tracing::warn!(%offender, %height, %id, "submitting evidence to the ledger");
    };
    let op = Operation::ProveEquivocation(ProveEquivocation(Box::new(*proof)));
    if let Err(error) = ledger.wallet().execute(op, on_signed).await {
        tracing::info!(%offender, %error, "evidence submission failed; retrying later");
    }
    let mut entries = ledger.evidence_store().entries();
    entries.settle(&LedgerView { ledger });
    ledger.count_evidence(&entries);
}
