//! Standbys: candidates that take a seat only from a validator that is dead or leaves.
//!
//! While there is a standby, a readiness check runs every [`STANDBY_CHECK_MS`]. A validator is dead
//! once it has missed every check for [`DEAD_AFTER_MS`]. The check that finds this changes the set
//! as any other does: in a block that the sitting quorum certifies. A halted chain, or the minority
//! side of a partition, therefore seats nobody.

use std::collections::{BTreeMap, BTreeSet};

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};

use super::pending::{Candidate, PendingSeats};
use crate::finality::{Validator, ValidatorSet};
use crate::types::{NodeId, TimeMs};

/// Interval of the readiness checks while there is a standby.
pub const STANDBY_CHECK_MS: u64 = 120_000;
/// Time after its first missed check from which a validator counts as dead. A reboot takes less.
pub const DEAD_AFTER_MS: u64 = 300_000;

/// Marks some of the candidates in [`PendingSeats`] as standbys. The record exists only while there
/// are any.
#[derive(
    Debug, Clone, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize,
)]
pub struct Standbys {
    pub nodes: BTreeSet<NodeId>,
    /// For each validator that missed the latest check, the end of the first check that it missed.
    pub absent_since: BTreeMap<NodeId, TimeMs>,
}

impl Standbys {
    /// Key of this record.
    pub(crate) const KEY: &'static [u8] = b"cB";

    /// Returns the set that should follow `current`, or `None` if no change is due or safe.
    ///
    /// Each ready standby replaces one validator: first those that leave, then those that are dead.
    /// Without such a vacancy, the result is that of [`PendingSeats::next_set`] for the other
    /// candidates.
    pub fn next_set(
        &self,
        pending: &PendingSeats,
        current: &ValidatorSet,
        overdue: &[NodeId],
        now: TimeMs,
        is_ready: impl Fn(&Validator) -> bool,
    ) -> Option<ValidatorSet> {
        let (standbys, others): (Vec<Candidate>, Vec<Candidate>) = pending
            .candidates
            .iter()
            .partition(|candidate| self.nodes.contains(&candidate.seat.node));
        let dead = self.dead(now).filter(|it| !pending.leaving.contains(it));
        let vacancies = pending.leaving.iter().copied().chain(dead);
        let ready = standbys.into_iter().filter(|it| is_ready(&it.seat));

        let mut handover = PendingSeats::default();
        for (vacant, standby) in vacancies.zip(ready) {
            handover.leaving.insert(vacant);
            handover.candidates.push(standby);
        }
        if !handover.candidates.is_empty() {
            handover.leaving.extend(&pending.leaving);
            return handover.next_set(current, &[], is_ready);
        }

        let without_standbys = PendingSeats {
            candidates: others,
            ..pending.clone()
        };
        without_standbys.next_set(current, overdue, is_ready)
    }

    /// Returns the validators that have missed every check for [`DEAD_AFTER_MS`].
    pub(super) fn dead(&self, now: TimeMs) -> impl Iterator<Item = NodeId> {
        self.absent_since
            .iter()
            .filter(move |(_, since)| now.since_ms(**since) >= DEAD_AFTER_MS)
            .map(|(node, _)| *node)
    }

    /// Records which validators have missed the check that ends at `now`.
    pub(super) fn note_absent(&mut self, absent: impl Iterator<Item = NodeId>, now: TimeMs) {
        let since = |node| self.absent_since.get(&node).copied().unwrap_or(now);
        self.absent_since = absent.map(|node| (node, since(node))).collect();
    }

    /// Forgets the nodes that are no longer candidates, or no longer validators.
    pub(super) fn prune(&mut self, pending: &PendingSeats, validators: &ValidatorSet) {
        self.nodes
            .retain(|node| pending.candidate(*node).is_some() && validators.get(*node).is_none());
        self.absent_since
            .retain(|node, _| validators.get(*node).is_some());
    }
}
