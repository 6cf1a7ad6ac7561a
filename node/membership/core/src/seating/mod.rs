//! Validator selection for a private mesh.
//!
//! A private mesh has one validator or three. Two would be worse than one, because both would have
//! to stay online. [`SeatPlanner`] decides when the set changes, and [`must_stay`] tells which
//! members the mesh cannot lose now.
//!
//! A validator keeps its seat (its place in the validator set) while it works, and does not get it
//! back after it was replaced. Over time, the seats therefore move to the machines that stay up. A
//! single validator could certify any state, so it is always an operator.

#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use mesh30k_ledger::features::members::PRIVATE_VALIDATORS;
use mesh30k_ledger::types::{NodeId, TimeMs};

/// Minimum time online before a member can become a validator. Gossip needs a moment to start on a
/// new connection, and a new validator stalls the ledger if it misses the block that appoints it.
pub const SETTLE_MS: u64 = 2_000;
/// Time offline after which a spare member replaces a validator. It is longer than a restart.
pub const REPLACE_AFTER_MS: u64 = 30_000;
/// Time offline after which a validator is removed although there is no spare. The set then shrinks
/// to one validator, which must be dependable (see [`DEPENDABLE_AFTER_MS`]). A single laptop would
/// be less available than the remaining two of three validators.
pub const SHRINK_AFTER_MS: u64 = 300_000;
/// Time online after which a reachable member counts as dependable. If only one member is
/// reachable, it counts as dependable at once, because the mesh already depends on it as a relay.
pub const DEPENDABLE_AFTER_MS: u64 = 24 * 3_600_000;
/// A longer pause between two observations means that this machine was asleep.
const ASLEEP_MS: u64 = 120_000;
/// Time online after which a reachable member takes the seat of a validator behind NAT.
pub const PROMOTE_AFTER_MS: u64 = 60_000;

/// A member, as one node sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Candidate {
    pub node: NodeId,
    pub is_validator: bool,
    pub is_operator: bool,
    /// Whether the member is connected, has the recent blocks and is able to vote.
    pub is_online: bool,
    /// Whether other members can dial it.
    pub is_reachable: bool,
    /// Whether it will be removed as soon as it is no longer a validator.
    pub is_leaving: bool,
    /// Whether it is a temporary member, which never gets a seat.
    pub is_temporary: bool,
}

/// Decides on changes of the validator set, from how long each member has been online or offline.
#[derive(Debug, Default)]
pub struct SeatPlanner {
    /// Each member, and the time at which it last went online or offline.
    members: BTreeMap<NodeId, (Candidate, TimeMs)>,
    observed_at: TimeMs,
}

impl SeatPlanner {
    /// Records the current state of all members. `now` must keep running while the machine sleeps.
    pub fn observe(&mut self, now: TimeMs, members: &[Candidate]) {
        if now.since_ms(std::mem::replace(&mut self.observed_at, now)) > ASLEEP_MS {
            self.members.clear();
        }

        let since = |member: &Candidate| match self.members.get(&member.node) {
            Some((before, since)) if before.is_online == member.is_online => *since,
            _ => now,
        };
        let permanent = members.iter().filter(|member| !member.is_temporary);
        self.members = permanent
            .map(|member| (member.node, (*member, since(member))))
            .collect();
    }

    /// Returns the new validators in ascending order, or `None` if the set should stay. All of them
    /// are online.
    pub fn plan(&self, now: TimeMs) -> Option<Vec<NodeId>> {
        // Rank the members that can have a seat. With fewer than three, only an operator can.
        let mut eligible: Vec<_> = self
            .members
            .values()
            .filter(|(member, _)| member.is_online && !member.is_leaving)
            .collect();
        eligible.retain(|(member, since)| member.is_validator || now.since_ms(*since) >= SETTLE_MS);
        let has_three = eligible.len() >= PRIVATE_VALIDATORS;
        eligible.retain(|(member, _)| has_three || member.is_operator);
        let must_shrink = !has_three && self.lost_validator(now, SHRINK_AFTER_MS);
        eligible.sort_by_key(|member @ (it, since)| {
            let is_chosen_alone = must_shrink && self.is_dependable(now, member);
            (
                Reverse((
                    is_chosen_alone,
                    it.is_reachable,
                    it.is_validator,
                    it.is_operator,
                )),
                *since,
                it.node,
            )
        });
        let best = eligible.first()?;

        // Keep the current set unless something is wrong with it.
        let is_short = self.lost_validator(now, REPLACE_AFTER_MS)
            || self.validators().count() < PRIVATE_VALIDATORS;
        let current: BTreeSet<NodeId> = self.validators().map(|(it, _)| it.node).collect();
        let must_change = self
            .validators()
            .any(|(member, _)| member.is_leaving || (current.len() == 1 && !member.is_operator))
            // The only validator has rotated its key.
            || current.is_empty()
            || (has_three && is_short)
            || (must_shrink && self.is_dependable(now, best))
            || self.has_better_spare(now);

        let seats = if has_three { PRIVATE_VALIDATORS } else { 1 };
        let chosen: BTreeSet<NodeId> = eligible
            .iter()
            .take(seats)
            .map(|(member, _)| member.node)
            .collect();
        if !must_change || chosen == current {
            return None;
        }
        Some(chosen.into_iter().collect())
    }

    /// Returns whether another validator's plan is as good as this node's own. The two may choose
    /// different spares.
    pub fn approves(&self, now: TimeMs, proposed: &[NodeId]) -> bool {
        let Some(own) = self.plan(now) else {
            return false;
        };
        let count_retained = |plan: &[NodeId]| {
            self.validators()
                .filter(|(member, _)| plan.contains(&member.node))
                .count()
        };
        let is_online = |node: &NodeId| {
            self.members
                .get(node)
                .is_some_and(|(member, _)| member.is_online)
        };
        proposed.len() == own.len()
            && proposed.iter().all(is_online)
            && count_retained(proposed) >= count_retained(&own)
    }

    fn validators(&self) -> impl Iterator<Item = &(Candidate, TimeMs)> {
        self.members
            .values()
            .filter(|(member, _)| member.is_validator)
    }

    fn lost_validator(&self, now: TimeMs, for_ms: u64) -> bool {
        self.validators()
            .any(|(member, since)| !member.is_online && now.since_ms(*since) >= for_ms)
    }

    fn is_dependable(&self, now: TimeMs, (member, since): &(Candidate, TimeMs)) -> bool {
        let is_only_relay = self
            .members
            .values()
            .filter(|(member, _)| member.is_reachable)
            .count()
            == 1;
        member.is_reachable && (is_only_relay || now.since_ms(*since) >= DEPENDABLE_AFTER_MS)
    }

    fn has_better_spare(&self, now: TimeMs) -> bool {
        let is_better = |(member, since): &(Candidate, TimeMs)| {
            let is_spare = member.is_online && !member.is_validator && !member.is_leaving;
            is_spare && member.is_reachable && now.since_ms(*since) >= PROMOTE_AFTER_MS
        };
        self.validators().all(|(member, _)| member.is_online)
            && self.validators().any(|(member, _)| !member.is_reachable)
            && self.members.values().any(is_better)
    }
}

/// Returns the online members whose loss would stop the mesh: the validators of a bare majority,
/// and the only member that can relay for the others. The `non_voting` members are online, but
/// cannot vote.
pub fn must_stay(members: &[Candidate], non_voting: &BTreeSet<NodeId>) -> Vec<NodeId> {
    let online = || members.iter().filter(|member| member.is_online);
    let seats = members.iter().filter(|member| member.is_validator).count();

    let votes = |member: &Candidate| member.is_validator && !non_voting.contains(&member.node);
    let voting = online().filter(|member| votes(member)).count();
    let has_majority = voting.saturating_mul(2) > seats;
    let has_spare_vote = voting.saturating_sub(1).saturating_mul(2) > seats;
    let has_one_relay =
        online().filter(|member| member.is_reachable).count() == 1 && online().count() > 2;

    let is_seat_needed = |member: &Candidate| {
        if has_majority {
            votes(member) && !has_spare_vote
        } else {
            member.is_validator
        }
    };
    let is_needed =
        |member: &&Candidate| is_seat_needed(member) || (member.is_reachable && has_one_relay);
    online()
        .filter(is_needed)
        .map(|member| member.node)
        .collect()
}
