//! Evidence pool: holds evidence against validators and schedules its submission to the ledger. It
//! does no I/O.

use std::collections::BTreeMap;

use mesh30k_consensus::finality::Evidence;
use mesh30k_consensus::finality::complaint::COMPLAINT_WINDOW_MS;
use mesh30k_ledger::finality::{Equivocation, SigningSlot};
use mesh30k_ledger::types::{Height, NodeId, TimeMs, TxId};
use mesh30k_types::evidence::{EvidenceKind, EvidenceState};

use crate::retry_policy::{RETRY_BACKOFF, RETRY_MAX_MS, TRIES_MAX};

/// Capacity of the pool. When it is full, an entry in state `Punished` or `GivenUp` is evicted. If
/// there is none, the new entry is dropped and counted in the metrics.
pub(crate) const KEPT_MAX: usize = 256;
/// Maximum number of entries from peers for each (offender, kind) pair. This stops one offender
/// from filling the pool.
pub(crate) const PER_OFFENDER_MAX: usize = 16;
/// Delay between consecutive validators' submissions of the same evidence, in ms. Submissions are
/// staggered so that usually only one validator pays the fee.
const TURN_MS: u64 = 3_000;

/// The key of an entry. The pool holds one entry per height, offender and kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct EvidenceKey {
    pub(crate) height: Height,
    pub(crate) offender: Option<NodeId>,
    pub(crate) kind: EvidenceKind,
}

impl EvidenceKey {
    fn of(evidence: &Evidence) -> Self {
        let (kind, offender) = match evidence {
            Evidence::DoubleVote { first, .. } => {
                (EvidenceKind::DoubleVote, Some(first.vote.validator))
            }
            Evidence::DoubleHeader { first, .. } => {
                (EvidenceKind::DoubleHeader, Some(first.header.proposer))
            }
            Evidence::RefutedVote { vote, .. } => {
                (EvidenceKind::RefutedVote, Some(vote.vote.validator))
            }
            Evidence::RefutedCertificate { .. } => (EvidenceKind::RefutedCertificate, None),
            Evidence::ConflictingFinals { .. } => (EvidenceKind::ConflictingFinals, None),
            Evidence::NoQuorum { .. } => (EvidenceKind::NoQuorum, None),
            Evidence::Complaints { complaints } => (
                EvidenceKind::Complaints,
                complaints.first().map(|signed| signed.complaint.accused),
            ),
            Evidence::SplitOrder { first, .. } => {
                (EvidenceKind::SplitOrder, Some(first.header.header.proposer))
            }
        };
        Self {
            height: evidence.height(),
            offender,
            kind,
        }
    }
}

/// An entry of the pool.
#[derive(Clone, Debug)]
pub(crate) struct PoolEntry {
    pub(crate) evidence: Evidence,
    pub(crate) seen_at: TimeMs,
    pub(crate) tries: u32,
    pub(crate) state: EvidenceState,
    next_at: TimeMs,
}

/// The result of adding evidence to the pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InsertResult {
    /// The evidence is new and was stored.
    New,
    /// The evidence was already stored.
    Known,
    /// The pool is full.
    Dropped,
}

/// The ledger queries used to decide which evidence to submit.
pub(crate) trait View {
    /// Returns the transaction that punished the validator for double signing at `place`, if any.
    fn punished(&self, place: &SigningSlot) -> Option<TxId>;
    /// Returns whether this node can pay the fee for submitting `proof`.
    fn can_pay(&self, proof: &Equivocation) -> bool;
}

/// All evidence that this node holds.
#[derive(Debug, Default)]
pub(crate) struct EvidencePool {
    kept: BTreeMap<EvidenceKey, PoolEntry>,
    /// This node's id and the number of validators, used to stagger submissions among them.
    pub(crate) turn: (u64, u64),
}

impl EvidencePool {
    /// Stores verified evidence.
    pub(crate) fn keep(&mut self, at: TimeMs, evidence: Evidence) -> InsertResult {
        let mut result = InsertResult::Known;
        for (key, evidence) in pieces(evidence) {
            if self.knows(&key, &evidence) {
                continue;
            }

            // New complaints about a validator replace the earlier ones.
            if key.kind == EvidenceKind::Complaints {
                self.kept
                    .retain(|other, _| (other.offender, other.kind) != (key.offender, key.kind));
            }
            if !self.make_room() {
                return InsertResult::Dropped;
            }

            let state = match key.kind {
                EvidenceKind::DoubleVote | EvidenceKind::DoubleHeader => EvidenceState::Waiting,
                _ => EvidenceState::ForOperators,
            };
            let next_at = at.plus_ms(self.turns_before(key.height).saturating_mul(TURN_MS));
            self.kept.insert(
                key,
                PoolEntry {
                    evidence,
                    seen_at: at,
                    tries: 0,
                    state,
                    next_at,
                },
            );
            result = InsertResult::New;
        }
        result
    }

    /// Returns whether evidence from a peer is worth verifying. It must be new and within the
    /// per-offender limit.
    pub(crate) fn wants(&self, evidence: &Evidence) -> bool {
        let key = EvidenceKey::of(evidence);
        let is_alike =
            |other: &&EvidenceKey| (other.offender, other.kind) == (key.offender, key.kind);
        !self.knows(&key, evidence) && self.kept.keys().filter(is_alike).count() < PER_OFFENDER_MAX
    }

    /// Returns whether the pool already holds this evidence. Each validator assembles its own set
    /// of complaints about an incident, so the pool keeps only one set per offender, for the latest
    /// incident.
    fn knows(&self, key: &EvidenceKey, evidence: &Evidence) -> bool {
        let Some(new) = evidence.suspension().map(|new| new.complaint) else {
            return self.kept.contains_key(key);
        };
        let mut known = self
            .kept
            .values()
            .filter_map(|entry| Some(entry.evidence.suspension()?.complaint));
        known.any(|known| {
            known.accused == new.accused && new.time.since_ms(known.time) <= COMPLAINT_WINDOW_MS
        })
    }

    /// If the pool is full, evicts the lowest-height entry in state `Punished` or `GivenUp`.
    /// Returns whether there is capacity.
    fn make_room(&mut self) -> bool {
        if self.kept.len() < KEPT_MAX {
            return true;
        }
        let settled = |(key, entry): (&EvidenceKey, &PoolEntry)| {
            matches!(
                entry.state,
                EvidenceState::Punished(_) | EvidenceState::GivenUp
            )
            .then_some(*key)
        };
        let key = self.kept.iter().find_map(settled);
        key.is_some_and(|key| self.kept.remove(&key).is_some())
    }

    /// Returns how many validators come before this one in the submission order for `height`.
    fn turns_before(&self, height: Height) -> u64 {
        let (me, validators) = self.turn;
        me.wrapping_add(height.0)
            .checked_rem(validators)
            .unwrap_or(0)
    }

    /// Returns the time of the next scheduled submission.
    pub(crate) fn next_at(&self) -> Option<TimeMs> {
        self.kept
            .values()
            .filter(|entry| entry.state == EvidenceState::Waiting)
            .map(|entry| entry.next_at)
            .min()
    }

    /// Sets entries to `Punished` if the ledger has punished the offence. It does not matter which
    /// node submitted the evidence.
    pub(crate) fn settle(&mut self, view: &dyn View) {
        for entry in self
            .kept
            .values_mut()
            .filter(|entry| entry.state != EvidenceState::ForOperators)
        {
            if let Some(by) = entry
                .proof()
                .and_then(|proof| view.punished(&proof.place()))
            {
                entry.state = EvidenceState::Punished(by);
            }
        }
    }

    /// Returns the proofs to submit now and schedules their retries.
    pub(crate) fn take_due(&mut self, now: TimeMs, view: &dyn View) -> Vec<Equivocation> {
        self.settle(view);

        let mut due = Vec::new();
        for entry in self
            .kept
            .values_mut()
            .filter(|entry| entry.state == EvidenceState::Waiting && entry.next_at <= now)
        {
            let Some(proof) = entry.proof() else { continue };
            if entry.tries >= TRIES_MAX {
                entry.state = EvidenceState::GivenUp;
            } else if view.can_pay(&proof) {
                entry.next_at = now.plus_ms(RETRY_BACKOFF.delay_ms(entry.tries));
                entry.tries = entry.tries.saturating_add(1);
                due.push(proof);
            } else {
                // Check again later. The account may be funded by then, or another validator may
                // have submitted the proof.
                entry.next_at = now.plus_ms(RETRY_MAX_MS);
            }
        }
        due
    }

    /// Iterates over the entries in height order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&EvidenceKey, &PoolEntry)> {
        self.kept.iter()
    }

    /// Returns the number of entries whose offence has not been punished. Complaints are settled by
    /// the suspension.
    pub(crate) fn unsettled(&self) -> usize {
        let others = self
            .iter()
            .filter(|(key, _)| key.kind != EvidenceKind::Complaints);
        others
            .filter(|(_, entry)| !matches!(entry.state, EvidenceState::Punished(_)))
            .count()
    }
}

impl PoolEntry {
    /// Returns the equivocation proof for the ledger, if this kind of evidence has one.
    fn proof(&self) -> Option<Equivocation> {
        match self.evidence {
            Evidence::DoubleVote { first, second } => Some(Equivocation::Votes { first, second }),
            Evidence::DoubleHeader { first, second } => {
                Some(Equivocation::Headers { first, second })
            }
            _ => None,
        }
    }
}

/// Expands evidence into pool entries. Two conflicting certificates of one round also prove a
/// double vote by every validator that signed both.
fn pieces(evidence: Evidence) -> Vec<(EvidenceKey, Evidence)> {
    let key = EvidenceKey::of(&evidence);
    let mut pieces = Vec::new();
    if let Evidence::ConflictingFinals { .. } = &evidence {
        for votes in evidence.equivocations().into_iter().map(Evidence::from) {
            pieces.push((EvidenceKey::of(&votes), votes));
        }
    }
    pieces.push((key, evidence));
    pieces
}

#[cfg(test)]
mod tests {
    use super::*;
    use mesh30k_consensus::finality::complaint::Complaint;
    use mesh30k_consensus::raft::OffenceKind;
    use mesh30k_ledger::finality::{Certificate, Header, Phase, SignedHeader, SignedVote, Vote};
    use mesh30k_ledger::keys::SecretKey;
    use mesh30k_ledger::signing::ChainContext;
    use mesh30k_ledger::types::{ChainId, Epoch, Hash, Round};

    const NOW: TimeMs = TimeMs(1_000_000);

    fn context() -> ChainContext {
        ChainContext {
            chain: ChainId::new("test").unwrap(),
            genesis: Hash::ZERO,
        }
    }

    fn vote(node: u64, height: u64, block: &[u8]) -> SignedVote {
        let vote = Vote {
            phase: Phase::First,
            context: context(),
            epoch: Epoch(0),
            round: Round(0),
            height: Height(height),
            block: Hash::of(block),
            parent: Hash::ZERO,
            commitment: Hash::ZERO,
            lock: None,
            validator: NodeId(node),
        };
        vote.sign(&SecretKey::from_seed([node as u8; 32]))
    }

    fn double(node: u64, height: u64) -> Evidence {
        Evidence::DoubleVote {
            first: vote(node, height, b"one"),
            second: vote(node, height, b"other"),
        }
    }

    fn certificate(block: &[u8]) -> Certificate {
        Certificate::assemble(&[1, 2, 3].map(|node| vote(node, 7, block))).unwrap()
    }

    fn double_header(node: u64, height: u64) -> Evidence {
        let signed = |parent: &[u8]| {
            let header = Header {
                chain: context().chain,
                epoch: Epoch(0),
                round: Round(0),
                height: Height(height),
                parent: Hash::of(parent),
                tx_root: Hash::ZERO,
                parent_state_root: Hash::ZERO,
                next_validators_hash: Hash::ZERO,
                time: NOW,
                term: 3,
                proposer: NodeId(node),
                reset: None,
            };
            let message = header.signing_hash(&context());
            SignedHeader {
                header,
                signature: SecretKey::from_seed([node as u8; 32]).sign(message.as_bytes()),
            }
        };
        Evidence::DoubleHeader {
            first: signed(b"one"),
            second: signed(b"other"),
        }
    }

    /// Mock ledger. The fields are the punished validators and whether this node can pay fees.
    struct Ledger(Vec<NodeId>, bool);

    impl View for Ledger {
        fn punished(&self, place: &SigningSlot) -> Option<TxId> {
            self.0.contains(&place.validator).then_some(Hash::ZERO)
        }
        fn can_pay(&self, _: &Equivocation) -> bool {
            self.1
        }
    }

    fn states(entries: &EvidencePool) -> Vec<EvidenceState> {
        entries.iter().map(|(_, kept)| kept.state).collect()
    }

    #[test]
    fn evidence_is_deduplicated_per_validator_and_height() {
        let mut entries = EvidencePool::default();
        assert_eq!(entries.keep(NOW, double(2, 9)), InsertResult::New);
        assert_eq!(entries.keep(NOW, double(2, 9)), InsertResult::Known);
        assert_eq!(entries.keep(NOW, double(2, 10)), InsertResult::New);
        assert_eq!(entries.keep(NOW, double(3, 9)), InsertResult::New);
        assert_eq!(entries.iter().count(), 3);
    }

    #[test]
    fn only_latest_complaints_about_validator_are_kept() {
        let complaints = |accused: u64, time: TimeMs| {
            let accused = NodeId(accused);
            let kind = OffenceKind::Stalled;
            let height = Height(9);
            let by = |accuser| Complaint {
                epoch: Epoch(0),
                accuser,
                accused,
                kind,
                count: 1,
                term: 1,
                height,
                time,
            };
            let signed = [3, 4]
                .map(|node| by(NodeId(node)).sign(&context(), &SecretKey::from_seed([0; 32])));
            Evidence::Complaints {
                complaints: signed.to_vec(),
            }
        };
        let mut entries = EvidencePool::default();
        let later = NOW.plus_ms(COMPLAINT_WINDOW_MS + 1);
        let sent = [
            (1, NOW, true),
            (1, NOW.plus_ms(1), false),
            (2, NOW, true),
            (1, later, true),
            (1, NOW, false),
        ];
        for (accused, time, is_new) in sent {
            assert_eq!(entries.wants(&complaints(accused, time)), is_new);
            entries.keep(NOW, complaints(accused, time));
        }
        let kept: Vec<Evidence> = entries
            .iter()
            .map(|(_, kept)| kept.evidence.clone())
            .collect();
        assert_eq!(
            (kept, entries.unsettled()),
            (vec![complaints(1, later), complaints(2, NOW)], 0)
        );
    }

    #[test]
    fn double_header_and_double_vote_are_both_submitted() {
        let mut entries = EvidencePool::default();
        assert_eq!(
            [double(2, 9), double_header(2, 9)].map(|one| entries.keep(NOW, one)),
            [InsertResult::New; 2]
        );
        let due = entries.take_due(NOW, &Ledger(Vec::new(), true));
        assert_eq!(
            due.into_iter().map(Evidence::from).collect::<Vec<_>>(),
            [double(2, 9), double_header(2, 9)]
        );
        entries.settle(&Ledger(vec![NodeId(2)], true));
        assert_eq!(states(&entries), [EvidenceState::Punished(Hash::ZERO); 2]);
    }

    #[test]
    fn submission_retries_with_backoff_up_to_limit() {
        let mut entries = EvidencePool::default();
        entries.keep(NOW, double(2, 9));
        let nobody = Ledger(Vec::new(), true);
        let mut at = NOW;
        let mut pauses = Vec::new();
        for _ in 0..TRIES_MAX {
            assert_eq!(entries.next_at(), Some(at));
            assert_eq!(entries.take_due(at, &nobody).len(), 1);
            assert!(
                entries.take_due(at.plus_ms(1), &nobody).is_empty(),
                "once a pause"
            );
            let next = entries.next_at().unwrap();
            pauses.push(next.since_ms(at));
            at = next;
        }
        assert_eq!(
            pauses[..6],
            [30_000, 60_000, 120_000, 240_000, 480_000, 600_000]
        );
        assert!(entries.take_due(at, &nobody).is_empty());
        assert_eq!(
            (states(&entries), entries.next_at()),
            (vec![EvidenceState::GivenUp], None)
        );
        // Another node eventually submits the proof.
        entries.settle(&Ledger(vec![NodeId(2)], true));
        assert_eq!(
            (states(&entries), entries.unsettled()),
            (vec![EvidenceState::Punished(Hash::ZERO)], 0)
        );
    }

    #[test]
    fn unfunded_validator_postpones_submission() {
        let mut entries = EvidencePool::default();
        entries.keep(NOW, double(2, 9));
        assert!(entries.take_due(NOW, &Ledger(Vec::new(), false)).is_empty());
        let later = NOW.plus_ms(RETRY_MAX_MS);
        assert_eq!(
            (entries.next_at(), entries.iter().next().unwrap().1.tries),
            (Some(later), 0)
        );
        assert_eq!(entries.take_due(later, &Ledger(Vec::new(), true)).len(), 1);
    }

    #[test]
    fn validators_stagger_submissions() {
        let firsts: Vec<u64> = (1..=4)
            .map(|me| {
                let mut entries = EvidencePool {
                    turn: (me, 4),
                    ..EvidencePool::default()
                };
                entries.keep(NOW, double(2, 9));
                entries.next_at().unwrap().since_ms(NOW)
            })
            .collect();
        assert_eq!(firsts, [6_000, 9_000, 0, 3_000]);
        let mut last = EvidencePool {
            turn: (2, 4),
            ..EvidencePool::default()
        };
        last.keep(NOW, double(2, 9));
        assert!(
            last.take_due(NOW.plus_ms(9_000), &Ledger(vec![NodeId(2)], true))
                .is_empty(),
            "it was punished meanwhile"
        );
    }

    #[test]
    fn conflicting_certificates_convict_common_signers() {
        let mut entries = EvidencePool::default();
        entries.keep(
            NOW,
            Evidence::ConflictingFinals {
                first: certificate(b"one"),
                second: certificate(b"other"),
            },
        );
        let against: Vec<_> = entries
            .iter()
            .map(|(place, kept)| (place.offender, kept.state))
            .collect();
        let waiting = [1, 2, 3].map(|node| (Some(NodeId(node)), EvidenceState::Waiting));
        assert_eq!(
            against.iter().filter(|one| waiting.contains(one)).count(),
            3
        );
        assert!(against.contains(&(None, EvidenceState::ForOperators)));
        for proof in entries.take_due(NOW, &Ledger(Vec::new(), true)) {
            let key = SecretKey::from_seed([proof.place().validator.0 as u8; 32]).public();
            assert!(proof.is_signed_by(&key, &context()));
        }
    }

    #[test]
    fn one_offender_cannot_fill_pool() {
        let mut entries = EvidencePool::default();
        assert!(entries.wants(&double(2, 0)));
        for height in 0..PER_OFFENDER_MAX as u64 {
            assert!(entries.wants(&double(2, height)));
            assert_eq!(entries.keep(NOW, double(2, height)), InsertResult::New);
            assert!(!entries.wants(&double(2, height)), "known");
        }
        assert!(!entries.wants(&double(2, 99)) && entries.wants(&double(3, 99)));
    }

    #[test]
    fn full_pool_evicts_only_settled_entries() {
        let mut entries = EvidencePool::default();
        for height in 0..KEPT_MAX as u64 {
            assert_eq!(entries.keep(NOW, double(2, height)), InsertResult::New);
        }
        assert_eq!(entries.keep(NOW, double(3, 1)), InsertResult::Dropped);
        entries.settle(&Ledger(vec![NodeId(2)], true));
        assert_eq!(entries.keep(NOW, double(3, 1)), InsertResult::New);
        assert_eq!(entries.iter().count(), KEPT_MAX);
    }
}
