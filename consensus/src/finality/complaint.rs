//! Signed complaints about a validator's conduct as Raft leader or candidate.
//!
//! Stalling and censorship leave no signed message behind. The evidence is instead that enough
//! other validators complained at the same time. Such evidence suspends the accused from
//! leadership, but never costs it any stake.

use std::collections::BTreeSet;
use std::time::Duration;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::finality::ValidatorSet;
use mesh30k_ledger::keys::{SecretKey, Signature, verify};
use mesh30k_ledger::signing::{ChainContext, Domain, signing_hash};
use mesh30k_ledger::types::{Epoch, Hash, Height, NodeId, TimeMs};

use crate::raft::{Offence, OffenceKind, SUSPENSION_BACKOFF};

/// Complaints count together only if their times are at most this many ms apart.
pub const COMPLAINT_WINDOW_MS: u64 = 30_000;

/// One validator's accusation of another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Complaint {
    /// The epoch of the validator set.
    pub epoch: Epoch,
    pub accuser: NodeId,
    pub accused: NodeId,
    pub kind: OffenceKind,
    /// The number of the accused's offences according to the accuser, including this one.
    pub count: u32,
    /// The accuser's Raft term. Complaints from different terms count together.
    pub term: u64,
    /// The accuser's last final height.
    pub height: Height,
    /// The time on the accuser's clock.
    pub time: TimeMs,
}

/// A complaint signed with the accuser's validator key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct SignedComplaint {
    pub complaint: Complaint,
    pub signature: Signature,
}

impl Complaint {
    /// Signs the complaint for this chain.
    pub fn sign(self, context: &ChainContext, key: &SecretKey) -> SignedComplaint {
        SignedComplaint {
            complaint: self,
            signature: key.sign(self.signing_hash(context).as_bytes()),
        }
    }

    fn signing_hash(&self, context: &ChainContext) -> Hash {
        signing_hash(Domain::Complaint, context, &encode(self))
    }
}

impl SignedComplaint {
    /// Returns whether one member of `set` has signed this complaint about another.
    pub fn is_valid(&self, set: &ValidatorSet, context: &ChainContext) -> bool {
        let Complaint {
            accuser, accused, ..
        } = self.complaint;
        if accuser == accused || set.get(accused).is_none() {
            return false;
        }
        set.get(accuser).is_some_and(|seat| {
            verify(
                &seat.key,
                self.complaint.signing_hash(context).as_bytes(),
                &self.signature,
            )
        })
    }
}

/// Returns the number of complaints that suspend a validator: a majority of the others, and at
/// least two. The tolerated number of Byzantine validators is below this threshold.
pub fn complaints_needed(validators: usize) -> usize {
    (validators.saturating_sub(1) / 2 + 1).max(2)
}

/// The suspension from leadership that a set of complaints establishes. Every node derives the same
/// one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Suspension {
    /// The earliest complaint, with its `count` replaced by the lowest among all complaints. A
    /// Byzantine accuser therefore cannot prolong the suspension.
    pub complaint: Complaint,
    pub accusers: BTreeSet<NodeId>,
}

impl Suspension {
    /// Summarises the complaints without verifying them. Returns `None` unless they are by
    /// different accusers, about one validator in one epoch, and within [`COMPLAINT_WINDOW_MS`].
    pub fn of(complaints: &[SignedComplaint]) -> Option<Self> {
        let all = || complaints.iter().map(|signed| signed.complaint);
        let first = all().min_by_key(|one| one.time)?;
        let count = all().map(|one| one.count).min()?;

        let is_related = |one: Complaint| {
            (one.epoch, one.accused) == (first.epoch, first.accused)
                && one.time.since_ms(first.time) <= COMPLAINT_WINDOW_MS
        };
        let accusers: BTreeSet<NodeId> = all().map(|one| one.accuser).collect();
        (accusers.len() == complaints.len() && all().all(is_related)).then_some(Self {
            complaint: Complaint { count, ..first },
            accusers,
        })
    }

    /// Returns the suspension as an offence for the Raft group, or `None` if it is not in force at
    /// `now`.
    pub fn offence(&self, now: TimeMs) -> Option<Offence> {
        let Complaint {
            accused,
            kind,
            count,
            term,
            time,
            ..
        } = self.complaint;

        let length = SUSPENSION_BACKOFF.delay(count.saturating_sub(1));
        let remaining = length.saturating_sub(Duration::from_millis(now.since_ms(time)));
        if time > now.plus_ms(COMPLAINT_WINDOW_MS) || remaining.is_zero() {
            return None;
        }

        let accusers: Vec<String> = self.accusers.iter().map(ToString::to_string).collect();
        let evidence = format!("signed complaints of validators {}", accusers.join(", "));
        Some(Offence {
            member: accused.0,
            kind,
            term,
            count,
            evidence,
            remaining,
        })
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::finality::Validator;
    use mesh30k_ledger::types::{AccountId, ChainId};

    use super::*;
    use crate::finality::Evidence;
    use crate::raft::SUSPENSION;

    const NOW: TimeMs = TimeMs(1_000_000);

    fn key(node: u8) -> SecretKey {
        SecretKey::from_seed([node; 32])
    }

    fn context() -> ChainContext {
        ChainContext {
            chain: ChainId::new("test").unwrap(),
            genesis: Hash::ZERO,
        }
    }

    /// Returns a complaint about validator 1, edited by `change` before it is signed.
    fn complaint(accuser: u8, change: impl FnOnce(&mut Complaint)) -> SignedComplaint {
        let mut complaint = Complaint {
            epoch: Epoch(0),
            accuser: NodeId(accuser.into()),
            accused: NodeId(1),
            kind: OffenceKind::Stalled,
            count: 2,
            term: 7,
            height: Height(9),
            time: NOW,
        };
        change(&mut complaint);
        complaint.sign(&context(), &key(accuser))
    }

    #[test]
    fn evidence_needs_concurrent_complaints_of_enough_validators() {
        let seat = |n: u8| Validator {
            node: NodeId(n.into()),
            key: key(n).public(),
            account: AccountId([n; 20]),
        };
        let set = ValidatorSet((1..=4).map(seat).collect());
        let culprits = |complaints| {
            Some(
                Evidence::Complaints { complaints }
                    .verify(&set, &context())
                    .ok()?
                    .culprits,
            )
        };
        let honest = complaint(2, |_| {});
        assert_eq!(
            culprits(vec![honest, complaint(3, |one| one.term = 8)]),
            Some(vec![NodeId(1)])
        );
        assert_eq!((culprits(vec![]), culprits(vec![honest])), (None, None));
        for invalid in [
            honest,
            complaint(1, |_| {}),
            complaint(5, |_| {}),
            complaint(3, |one| one.accuser = NodeId(4)),
            complaint(3, |one| one.accused = NodeId(4)),
            complaint(3, |one| one.epoch = Epoch(1)),
            complaint(3, |one| one.time = NOW.plus_ms(COMPLAINT_WINDOW_MS + 1)),
        ] {
            assert_eq!(culprits(vec![honest, invalid]), None, "{invalid:?}");
        }
    }

    #[test]
    fn one_accuser_cannot_prolong_suspension() {
        let inflated = complaint(3, |one| {
            (one.count, one.time) = (u32::MAX, NOW.plus_ms(COMPLAINT_WINDOW_MS))
        });
        let suspension = Suspension::of(&[inflated, complaint(2, |_| {})]).unwrap();
        assert_eq!(suspension.offence(NOW).unwrap().remaining, 2 * SUSPENSION);
        assert_eq!(
            (
                suspension.offence(NOW.plus_ms(1_200_000)),
                suspension.offence(TimeMs(0))
            ),
            (None, None)
        );
    }
}
