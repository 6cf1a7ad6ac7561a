//! Pending validator changes of a public network, and the rule that turns them into a validator
//! set.
//!
//! A vote or a validator only requests a change. The ledger then runs a readiness check, in which
//! the nodes of the requested set report that they are up and in sync. [`PendingSeats::next_set`]
//! decides on their reports.

use std::collections::BTreeSet;

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};

use crate::finality::{Validator, ValidatorSet};
use crate::keys::PublicKey;
use crate::rejection::{Done, Missing, Rejection};
use crate::types::{NodeId, PERIOD_MS, TimeMs};

/// Size of the smallest validator set that tolerates one Byzantine validator.
pub const BYZANTINE_SEATS: usize = 4;
/// Maximum number of validators.
pub const MAX_SEATS: usize = 21;
/// Time for which an approval lasts after the vote, and after each readiness check that the
/// candidate answers.
pub const APPROVAL_MS: u64 = 7 * PERIOD_MS;

/// The requested changes of the validator set. The record exists only while there are any.
#[derive(
    Debug, Clone, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize,
)]
pub struct PendingSeats {
    /// The approved nodes, oldest first. A validator is listed if it is approved with a new key.
    pub candidates: Vec<Candidate>,
    /// The validators that have asked to leave or were voted out.
    pub leaving: BTreeSet<NodeId>,
    /// The latest readiness check.
    pub check: ReadinessCheck,
}

/// A node that may take a seat.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize,
)]
pub struct Candidate {
    pub seat: Validator,
    /// End of the approval.
    pub expires: TimeMs,
}

/// One round of readiness reports from the requested validators.
#[derive(
    Debug, Clone, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize,
)]
pub struct ReadinessCheck {
    pub opened_at: TimeMs,
    /// Whether the ledger still collects reports.
    pub is_open: bool,
    /// The validator keys that have reported.
    pub ready: BTreeSet<PublicKey>,
}

impl ReadinessCheck {
    pub(crate) const fn open(now: TimeMs) -> Self {
        Self {
            opened_at: now,
            is_open: true,
            ready: BTreeSet::new(),
        }
    }
}

impl PendingSeats {
    /// Key of this record.
    pub(crate) const KEY: &'static [u8] = b"cV";

    /// Looks up a candidate.
    pub fn candidate(&self, node: NodeId) -> Option<&Candidate> {
        self.candidates
            .iter()
            .find(|candidate| candidate.seat.node == node)
    }

    /// Returns the seats that must report in a readiness check: the validators that stay, and the
    /// candidates.
    pub fn requested(&self, current: &ValidatorSet) -> Vec<Validator> {
        self.staying(current)
            .chain(self.candidates.iter().map(|candidate| candidate.seat))
            .collect()
    }

    /// Returns the nodes that have not answered the latest check.
    pub fn absent(&self, current: &ValidatorSet) -> BTreeSet<NodeId> {
        let requested = self.requested(current);
        let mut absent: BTreeSet<NodeId> = requested.iter().map(|seat| seat.node).collect();
        for seat in requested
            .iter()
            .filter(|seat| self.check.ready.contains(&seat.key))
        {
            absent.remove(&seat.node);
        }
        absent
    }

    /// Returns the set that should follow `current`, or `None` if no change is safe.
    ///
    /// - Only a ready candidate gets a seat. From [`BYZANTINE_SEATS`] validators on, it replaces
    ///   the first of `overdue`.
    /// - The new set never has two validators, because it would stop if either failed. One of the
    ///   two continues alone instead.
    /// - A quorum of the new set is ready.
    pub fn next_set(
        &self,
        current: &ValidatorSet,
        overdue: &[NodeId],
        is_ready: impl Fn(&Validator) -> bool,
    ) -> Option<ValidatorSet> {
        let mut seats: Vec<Validator> = self.staying(current).collect();
        let mut overdue = overdue
            .iter()
            .copied()
            .filter(|node| !self.leaving.contains(node) && self.candidate(*node).is_none());

        for joining in self
            .candidates
            .iter()
            .map(|candidate| candidate.seat)
            .filter(&is_ready)
        {
            let replaced = match current.get(joining.node) {
                Some(seat) => Some(seat.node),
                None if seats.len() >= BYZANTINE_SEATS => overdue.next(),
                None => None,
            };
            seats.retain(|seat| Some(seat.node) != replaced);
            if seats.len() < MAX_SEATS {
                seats.push(joining);
            }
        }

        seats.sort_by_key(|seat| seat.node);
        if seats == current.0 {
            return None;
        }

        if seats.len() == 2 {
            // Prefer the validator that already has a seat over a candidate.
            let is_seated = |seat: &Validator| current.get(seat.node).is_some();
            if seats.iter().any(is_seated) {
                seats.retain(is_seated);
            }
            seats.retain(&is_ready);
            seats.truncate(1);
        }

        let next = ValidatorSet(seats);
        let ready = next.0.iter().filter(|seat| is_ready(seat)).count();
        (ready > 0 && ready >= next.quorum() && next != *current).then_some(next)
    }

    /// Approves a candidate, in place of any earlier approval of its node.
    pub(crate) fn approve(&mut self, seat: Validator, now: TimeMs) {
        self.candidates
            .retain(|candidate| candidate.seat.node != seat.node);
        self.candidates.push(Candidate {
            seat,
            expires: now.plus_ms(APPROVAL_MS),
        });
    }

    /// Ends a node's approval, and marks it as leaving if it has a seat.
    pub(crate) fn dismiss(
        &mut self,
        node: NodeId,
        current: &ValidatorSet,
    ) -> Result<(), Rejection> {
        let requested = self.requested(current);
        if self.leaving.contains(&node) {
            return Err(Rejection::AlreadyDone(Done::ValidatorLeaving(node)));
        }
        if requested.iter().all(|seat| seat.node != node) {
            return Err(Rejection::Unknown(Missing::Validator(node)));
        }
        if current.get(node).is_some() {
            if requested.iter().all(|seat| seat.node == node) {
                return Err(Rejection::LastValidator(node));
            }
            self.leaving.insert(node);
        }
        self.candidates
            .retain(|candidate| candidate.seat.node != node);
        Ok(())
    }

    /// Drops the requests that `validators` fulfils. If nobody is left to take over, the leaving
    /// validators stay.
    pub(crate) fn prune(&mut self, validators: &ValidatorSet) {
        self.candidates
            .retain(|candidate| !validators.0.contains(&candidate.seat));
        self.leaving.retain(|node| validators.get(*node).is_some());
        if self.requested(validators).is_empty() {
            self.leaving.clear();
        }
    }

    fn staying(&self, current: &ValidatorSet) -> impl Iterator<Item = Validator> {
        current
            .0
            .iter()
            .copied()
            .filter(|seat| !self.leaving.contains(&seat.node))
    }
}
