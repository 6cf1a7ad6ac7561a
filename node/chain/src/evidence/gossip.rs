//! Evidence gossip: a node publishes the evidence it finds, and receivers verify it before
//! relaying.

use bytes::Bytes;
use mesh30k_consensus::finality::Evidence;
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::Epoch;
use mesh30k_p2p::{PeerId, ValidationResult};
use mesh30k_runtime::{access, lanes};

use super::EvidenceStore;
use crate::evidence::pool::InsertResult;

/// The reason gossiped evidence is not stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Refusal {
    /// The evidence is invalid. The peer should not have relayed it.
    Invalid,
    /// This node cannot use the evidence, but the sender may have relayed it in good faith.
    Useless,
    /// Like `Useless`, but decided without verifying a signature. For example, this node has not
    /// reached the evidence's epoch.
    Unchecked,
}

impl EvidenceStore {
    /// Publishes evidence if it can be verified from signatures alone.
    pub(super) fn gossip_evidence(&self, evidence: &Evidence) {
        if epoch_of(evidence).is_some() {
            // Publishing fails without subscribed peers. Validators still submit the evidence to
            // the ledger.
            let _ = self
                .0
                .control
                .publish(lanes::TOPIC_EVIDENCE, Bytes::from(evidence.encode()));
        }
    }

    /// Handles gossiped evidence.
    ///
    /// New, valid evidence is written to disk before this returns, and only then relayed. A peer
    /// that relays invalid evidence is penalised.
    pub fn on_gossip(&self, from: PeerId, data: &[u8]) -> ValidationResult {
        let decoded = Evidence::decode(data).map_err(|error| {
            if error.is_unknown_variant() {
                Refusal::Useless
            } else {
                Refusal::Invalid
            }
        });

        let checked = decoded.and_then(|evidence| {
            let is_wanted = self.entries().wants(&evidence);
            if !is_wanted {
                return Err(Refusal::Unchecked);
            }

            // Verify the evidence even if the sender is over its rate limit, because gossipsub
            // drops later copies. Verification takes milliseconds, so penalise such a sender if the
            // evidence turns out not to be new and valid.
            let is_over_limit = self
                .0
                .control
                .admit(from, &access::TOPIC_EVIDENCE.quota)
                .is_err();
            let is_new = self
                .check_evidence(&evidence)
                .map(|()| self.file_evidence(&evidence) == InsertResult::New);
            if is_over_limit && !matches!(is_new, Ok(true) | Err(Refusal::Unchecked)) {
                self.0.control.blame(from);
            }
            is_new
        });

        match checked {
            Ok(true) => ValidationResult::Accept,
            Ok(false) | Err(Refusal::Useless | Refusal::Unchecked) => ValidationResult::Ignore,
            Err(Refusal::Invalid) => {
                self.0.metrics.conduct.false_evidence.inc();
                tracing::warn!(%from, "rejected invalid evidence");
                ValidationResult::Reject
            }
        }
    }

    /// Verifies evidence against the validator set of its epoch. Evidence is refused once that
    /// epoch's unbonding period has ended. Complaints must also hold under the current set, because
    /// false ones cost a former validator nothing.
    fn check_evidence(&self, evidence: &Evidence) -> Result<(), Refusal> {
        let epoch = epoch_of(evidence).ok_or(Refusal::Invalid)?;
        let epoch_info = self.0.reader.read(|state| {
            let window_ms = query::parameter(state, Parameter::UnbondingMs)?;
            Ok::<_, StateError>((
                query::epoch_validators(state, epoch)?,
                query::tip(state)?.time,
                window_ms,
            ))
        });
        // The sender may be in an epoch that this node has not reached yet.
        let Ok((Some(record), now, window_ms)) = epoch_info else {
            return Err(Refusal::Unchecked);
        };
        if !record.accepts_evidence(now, window_ms) {
            return Err(Refusal::Unchecked);
        }

        evidence
            .verify(&record.validators, &self.0.reader.context())
            .map_err(|_| Refusal::Invalid)?;
        if matches!(evidence, Evidence::Complaints { .. }) {
            let seated = self
                .0
                .reader
                .read(query::validator_set)
                .map_err(|_| Refusal::Useless)?;
            evidence
                .verify(&seated, &self.0.reader.context())
                .map_err(|_| Refusal::Useless)?;
        }
        Ok(())
    }
}

/// Returns the epoch of the evidence, or `None` if verifying it needs more than signatures.
/// Evidence that depends on an execution result is not gossiped, because a peer could claim any
/// result.
fn epoch_of(evidence: &Evidence) -> Option<Epoch> {
    match evidence {
        Evidence::DoubleVote { first, .. } => Some(first.vote.epoch),
        Evidence::DoubleHeader { first, .. } => Some(first.header.epoch),
        Evidence::ConflictingFinals { first, .. } => Some(first.epoch),
        Evidence::Complaints { complaints } => {
            complaints.first().map(|signed| signed.complaint.epoch)
        }
        Evidence::SplitOrder { first, .. } => Some(first.vote.vote.epoch),
        Evidence::RefutedVote { .. }
        | Evidence::RefutedCertificate { .. }
        | Evidence::NoQuorum { .. } => None,
    }
}
