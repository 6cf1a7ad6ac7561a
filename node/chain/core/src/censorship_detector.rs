//! Censorship detection: finds a Raft leader that stalls, censors transactions or misdates blocks.
//!
//! Raft keeps a leader for as long as its heartbeats arrive. Here each follower also measures how
//! long the leader delays the chain. The delay is charged to the validator and not to the term, so
//! a new term does not clear it.

pub(crate) mod complaint_tally;

use std::collections::BTreeMap;

use mesh30k_backoff::Backoff;
use mesh30k_consensus::finality::proposer::IDLE_BLOCK_MS;
use mesh30k_consensus::raft::{OffenceKind, Timing};
use mesh30k_ledger::types::{Height, NodeId, TimeMs, TxId};

/// Interval between censorship checks, in ms.
pub const CHECK_INTERVAL_MS: u64 = 1_000;
/// A censorship check counts as late if it runs at least this many ms after the previous one.
///
/// The time before a late check is not counted against the leader. If this validator is starved of
/// CPU, the leader may be too.
const LATE_MS: u64 = CHECK_INTERVAL_MS + CHECK_INTERVAL_MS / 2;
/// Censorship timeout in ms. A validator complains once the leader has caused this much delay.
///
/// On the slowest supported links and disks, a transaction can wait 3 s for the block before its
/// own, 1 s for the leader's sign log, and 3 s for its own block.
pub const CENSORSHIP_TIMEOUT_MS: u64 = 8_000;
/// The timeout doubles with each suspension, so that an overload does not get one leader after
/// another suspended.
const TIMEOUT_BACKOFF: Backoff =
    Backoff::from_millis(CENSORSHIP_TIMEOUT_MS, 10 * CENSORSHIP_TIMEOUT_MS);
/// The censorship timeout resets after this many ms without a suspension. A debt expires after the
/// same time.
const BACKOFF_RESET_MS: u64 = 300_000;
/// A newly committed block is stale if its timestamp is more than this many ms behind the local
/// clock. Equals the limit for future timestamps.
const BLOCK_AGE_MAX_MS: u64 = crate::block_time::MAX_ORDER_AHEAD_MS;
/// This validator is catching up if the age of stale blocks falls by this many ms. Block time then
/// advances faster than the clock, which a backdating leader cannot sustain.
const CATCH_UP_MS: u64 = 500;
/// Number of consecutive checks in which a majority must accuse the leader or have no leader. The
/// checks span two election timeouts, so that complaints and pre-votes from a healed partition have
/// expired.
const DESERTED_CHECKS: u64 = 2 * Timing::DEFAULT.election_timeout_ms / CHECK_INTERVAL_MS + 1;
/// Maximum number of transactions tracked at once.
pub(crate) const WATCHED_MAX: usize = 256;

/// A validator's current view of the Raft leader.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LeaderView {
    /// `None` during an election.
    pub(crate) leader: Option<NodeId>,
    /// Number of Raft messages received from leaders so far.
    pub(crate) heard: u64,
    /// Height of the last executed block.
    pub(crate) height: Height,
    /// Whether another validator leads and could propose a block now, as far as this validator
    /// knows.
    pub(crate) is_free: bool,
    /// The height of the lowest non-final block, if it lacks the leader's vote, or the votes of
    /// followers to which the leader does not replicate it. Without this check, a leader could fill
    /// the pipeline by replicating its blocks to too few followers.
    pub(crate) withheld: Option<Height>,
}

/// What a valid, committed block shows about its proposer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BlockConduct {
    pub(crate) proposer: NodeId,
    /// Whether the block had capacity for another account's transaction.
    pub(crate) had_room: bool,
    /// Time from the block's timestamp to its arrival.
    pub(crate) age_ms: u64,
    /// How much longer the votes must wait for this block's timestamp than for its parent's. For an
    /// unjustified rewind, the size of the step back.
    pub(crate) vote_delay_ms: u64,
}

/// The period in which one validator leads, over any number of consecutive terms.
#[derive(Clone, Debug, Default)]
struct Tenure {
    leader: Option<NodeId>,
    waited_ms: BTreeMap<TxId, u64>,
    since_block_ms: u64,
    /// Time since the leader's last message, up to one election timeout. It counts as delay only
    /// once the next message arrives. A crashed leader is thus not blamed, and a leader cannot hide
    /// delay by sending few heartbeats.
    silent_ms: u64,
    /// The block that waits for the leader's vote, and for how long it has waited.
    withheld: Option<(Height, u64)>,
    /// Time when the current streak of stale blocks began, and the age of its first block. If the
    /// streak lasts for the censorship timeout, `lags` is set.
    stale_streak: Option<(u64, u64)>,
    lags: bool,
    deserted_checks: u64,
}

impl Tenure {
    /// Returns how long the most overdue transaction, idle block or vote has waited, and the
    /// offence that this would be.
    fn delay(&self) -> (u64, OffenceKind) {
        let longest_ms = self.waited_ms.values().copied().max().unwrap_or(0);
        let withheld_ms = self.withheld.map_or(0, |(_, waited_ms)| waited_ms);
        let stalled_ms = self.since_block_ms.max(withheld_ms);
        let kind = if stalled_ms * 2 >= longest_ms {
            OffenceKind::Stalled
        } else {
            OffenceKind::Censored
        };
        (
            longest_ms
                .max(withheld_ms)
                .max(self.since_block_ms.saturating_sub(IDLE_BLOCK_MS)),
            kind,
        )
    }
}

/// Delay that stays charged to a validator: from its postdated blocks and from its earlier tenures.
#[derive(Clone, Copy, Debug)]
struct Debt {
    delay_ms: u64,
    kind: OffenceKind,
    raised_at_ms: u64,
}

/// Measures the delay that each leader causes.
///
/// Waiting time counts only while three conditions hold: the leader is reachable, its blocks have
/// spare capacity, and this validator is neither late with its checks nor catching up.
#[derive(Clone, Debug, Default)]
pub(crate) struct CensorshipDetector {
    checked_at: Option<TimeMs>,
    /// Internal monotonic time. It does not jump when the clock is set or the process is paused.
    passed_ms: u64,
    heard: u64,
    height: Height,
    saw_room: bool,
    saw_no_room: bool,
    is_catching_up: bool,
    tenure: Tenure,
    debts: BTreeMap<NodeId, Debt>,
    /// Number of suspensions since the backoff was last reset.
    suspensions: u32,
    suspended_at_ms: u64,
}

impl CensorshipDetector {
    /// Returns whether the next check is due.
    pub(crate) fn is_due(&self, now: TimeMs) -> bool {
        self.checked_at
            .is_none_or(|at| now < at || now >= at.plus_ms(CHECK_INTERVAL_MS))
    }

    /// Records a block that Raft has committed and that has extended the chain.
    ///
    /// A single stale block is harmless. However, freezes, governance votes and deadlines depend on
    /// block time. A leader could delay them by backdating all its blocks.
    pub(crate) fn on_block(&mut self, block: BlockConduct) {
        self.charge(
            block.proposer,
            block.vote_delay_ms,
            OffenceKind::InvalidEntry,
        );

        // An earlier leader's block is not evidence against the current leader. It only shows that
        // this validator is still applying older log entries.
        let is_by_leader = Some(block.proposer) == self.tenure.leader;
        self.saw_room |= is_by_leader && block.had_room;
        self.saw_no_room |= !(is_by_leader && block.had_room);

        if is_by_leader {
            let is_stale = block.age_ms > BLOCK_AGE_MAX_MS;
            let streak = self.tenure.stale_streak;
            let has_gained = streak
                .is_some_and(|(_, first_ms)| first_ms.saturating_sub(block.age_ms) >= CATCH_UP_MS);
            self.is_catching_up |= is_stale && has_gained;

            let streak = match streak {
                _ if !is_stale => None,
                Some(streak) if !has_gained => Some(streak),
                _ => Some((self.passed_ms, block.age_ms)),
            };
            self.tenure.lags =
                streak.is_some_and(|(since_ms, _)| self.passed_ms - since_ms >= self.timeout_ms());
            self.tenure.stale_streak = streak;
        }
    }

    /// Returns whether the leader has produced a block with spare capacity since the last check.
    pub(crate) const fn saw_room(&self) -> bool {
        self.saw_room
    }

    /// Records that a validator was suspended. This clears its debt and doubles the censorship
    /// timeout.
    pub(crate) fn on_suspension(&mut self, node: NodeId) {
        self.debts.remove(&node);
        if self.tenure.leader == Some(node) {
            self.tenure = Tenure::default();
        }
        self.suspensions = self.suspensions.saturating_add(1);
        self.suspended_at_ms = self.passed_ms;
    }

    /// Runs a censorship check. Returns the leader and its offence if it has exceeded the
    /// censorship timeout.
    ///
    /// `includable` lists the transactions that this validator would include in a block. They must
    /// have been forwarded to the leader.
    pub(crate) fn check(
        &mut self,
        now: TimeMs,
        view: LeaderView,
        includable: impl IntoIterator<Item = TxId>,
    ) -> Option<(NodeId, OffenceKind)> {
        let passed_ms = self.advance_clock(now);
        let is_same_leader = view.leader == self.tenure.leader;
        if view.leader.is_some() && !is_same_leader {
            self.begin_tenure(view.leader);
        }
        let is_heard = std::mem::replace(&mut self.heard, view.heard) != view.heard;
        let has_advanced = std::mem::replace(&mut self.height, view.height) != view.height;

        // If the leader produced no block, assume that it had capacity. It should have produced a
        // block for the pending transactions.
        let had_room = self.saw_room || !self.saw_no_room;
        self.saw_room = false;
        self.saw_no_room = false;

        // Count only the time for which this validator was up to date and heard from the leader.
        let is_current = !std::mem::take(&mut self.is_catching_up) && passed_ms < LATE_MS;
        if is_current && is_same_leader {
            self.tenure.silent_ms =
                (self.tenure.silent_ms + passed_ms).min(Timing::DEFAULT.election_timeout_ms);
        }
        let led_ms = if is_heard {
            std::mem::take(&mut self.tenure.silent_ms)
        } else {
            0
        };
        let counted_ms = if had_room && view.is_free { led_ms } else { 0 };

        let tenure = &mut self.tenure;
        tenure.withheld = match tenure.withheld {
            Some((height, waited_ms)) if view.withheld == Some(height) => {
                Some((height, waited_ms + led_ms))
            }
            _ => view.withheld.map(|height| (height, 0)),
        };

        let previous_waits = std::mem::take(&mut tenure.waited_ms);
        for id in includable.into_iter().take(WATCHED_MAX) {
            let waited_ms = previous_waits
                .get(&id)
                .map_or(0, |waited_ms| waited_ms + counted_ms);
            tenure.waited_ms.insert(id, waited_ms);
        }

        tenure.since_block_ms = if has_advanced {
            0
        } else {
            tenure.since_block_ms + counted_ms
        };

        self.accusation()
    }

    /// Records whether, at this check, a majority accuses the leader or has no leader. Returns
    /// whether that has been true for [`DESERTED_CHECKS`] consecutive checks.
    pub(crate) const fn record_desertion(&mut self, is_deserted: bool) -> bool {
        self.tenure.deserted_checks = if is_deserted {
            self.tenure.deserted_checks + 1
        } else {
            0
        };
        self.tenure.deserted_checks >= DESERTED_CHECKS
    }

    fn accusation(&self) -> Option<(NodeId, OffenceKind)> {
        let leader = self.tenure.leader?;
        // Report stale blocks as a stall, and not as a wrong timestamp, because slow replication
        // causes them too.
        if self.tenure.lags {
            return Some((leader, OffenceKind::Stalled));
        }
        let (delay_ms, kind) = self.tenure.delay();
        let (debt_ms, debt_kind) = self
            .debts
            .get(&leader)
            .map_or((0, kind), |debt| (debt.delay_ms, debt.kind));
        if delay_ms.saturating_add(debt_ms) < self.timeout_ms() {
            return None;
        }
        Some((leader, if debt_ms > delay_ms { debt_kind } else { kind }))
    }

    fn timeout_ms(&self) -> u64 {
        TIMEOUT_BACKOFF.delay_ms(self.suspensions)
    }

    /// Advances the internal clock. Returns the time since the previous check, capped at two check
    /// intervals.
    fn advance_clock(&mut self, now: TimeMs) -> u64 {
        let since = self.checked_at.replace(now).unwrap_or(now);
        let passed_ms = now.since_ms(since).min(2 * CHECK_INTERVAL_MS);
        self.passed_ms += passed_ms;
        if self.passed_ms - self.suspended_at_ms >= BACKOFF_RESET_MS {
            self.suspensions = 0;
        }
        self.debts
            .retain(|_, debt| self.passed_ms - debt.raised_at_ms < BACKOFF_RESET_MS);
        passed_ms
    }

    /// Starts a tenure. The previous leader's delay becomes a debt. Otherwise it could avoid every
    /// complaint by stepping down just before the timeout.
    fn begin_tenure(&mut self, leader: Option<NodeId>) {
        let ended = std::mem::replace(
            &mut self.tenure,
            Tenure {
                leader,
                ..Tenure::default()
            },
        );
        if let Some(previous) = ended.leader {
            let (delay_ms, kind) = ended.delay();
            self.charge(previous, delay_ms, kind);
        }
    }

    fn charge(&mut self, node: NodeId, delay_ms: u64, kind: OffenceKind) {
        if delay_ms > 0 {
            let delay_ms = self
                .debts
                .get(&node)
                .map_or(0, |debt| debt.delay_ms)
                .saturating_add(delay_ms);
            self.debts.insert(
                node,
                Debt {
                    delay_ms,
                    kind,
                    raised_at_ms: self.passed_ms,
                },
            );
        }
    }
}

#[cfg(test)]
mod tests;
