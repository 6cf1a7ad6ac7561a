//! Censorship detection: deposes a Raft leader that censors transactions or backdates blocks.
//!
//! Raft keeps a leader for as long as its heartbeats arrive. Here each follower also checks that the leader includes
//! valid transactions and that block timestamps keep up with real time. The leader is deposed once a majority of its
//! followers complain.

use std::collections::{BTreeMap, BTreeSet};

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::types::{Epoch, NodeId, Round, TimeMs, TxId};

/// Interval between censorship checks, in ms.
pub const CHECK_INTERVAL_MS: u64 = 1_000;
/// A censorship check counts as late if it runs at least this many ms after the previous one.
///
/// The time before a late check is not counted against the leader. If this validator is starved of CPU, the leader may
/// be too.
pub(crate) const LATE_MS: u64 = CHECK_INTERVAL_MS + CHECK_INTERVAL_MS / 2;
/// Censorship timeout in ms. A validator complains once a transaction has been censored for this long. Equals the idle
/// block interval.
pub const CENSORSHIP_TIMEOUT_MS: u64 = 5_000;
/// Maximum exponent of the censorship timeout's backoff. The timeout doubles each time a leader is deposed.
pub(crate) const DOUBLINGS_MAX: u32 = 4;
/// The censorship timeout resets if no leader is deposed for this many ms.
pub(crate) const BACKOFF_RESET_MS: u64 = 300_000;
/// Time to live of a complaint, in ms. Complaints are repeated at every check, so this tolerates two lost messages.
pub(crate) const COMPLAINT_MS: u64 = 3 * CHECK_INTERVAL_MS;
/// Grace period in which a deposed leader can transfer leadership voluntarily, in ms.
pub(crate) const NOTICE_MS: u64 = 2 * CHECK_INTERVAL_MS;
/// How long a validator ignores a deposed leader that has not stepped down, in ms. If no new leader is elected in that
/// time, the validator follows the old one again, so that the chain does not stall.
pub(crate) const REFUSAL_MS: u64 = 5_000;
/// A newly committed block is stale if its timestamp is more than this many ms behind the local clock. Equals the limit
/// for future timestamps.
pub(crate) const BLOCK_AGE_MAX_MS: u64 = crate::app::MAX_ORDER_AHEAD_MS;
/// Maximum number of transactions tracked at once.
pub(crate) const WATCHED_MAX: usize = 256;

/// A message that accuses the leader of a term of censoring transactions or backdating blocks. It is sent to the other
/// validators.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Complaint {
    /// The epoch of the validator set.
    pub epoch: Epoch,
    /// The round of the chain. Epoch and round identify the Raft group.
    pub round: Round,
    /// The leader's Raft term.
    pub term: u64,
}

/// A validator's current view of the Raft leader.
#[derive(Clone, Copy, Debug)]
pub struct LeaderView {
    pub term: u64,
    /// Whether this validator is the leader.
    pub is_me: bool,
    /// Number of Raft messages received from leaders so far.
    pub heard: u64,
    /// Whether the leader could propose a block now, as far as this validator knows.
    pub is_free: bool,
}

/// An action that results from a censorship check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaderAction {
    /// Send this complaint to all other validators. Repeated at every check while the cause persists.
    Complain(Complaint),
    /// The leader of this term is deposed, because enough validators have complained. If this validator is the leader,
    /// it transfers leadership.
    Depose {
        term: u64,
        /// Number of complaining validators.
        complaints: usize,
    },
    /// The deposed leader did not step down: ignore its messages.
    Refuse { term: u64 },
    /// No replacement was elected: follow the leader again.
    Follow,
}

/// Whether this validator follows the leader, and when that last changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LeaderStatus {
    Followed,
    Deposed { since_ms: u64 },
    Refused { since_ms: u64 },
}

/// Detects censorship by the leader and counts complaints against it.
///
/// A transaction's waiting time increases only while three conditions hold: the leader is reachable, its blocks have
/// spare capacity, and this validator's checks run on time. Deposing a leader requires complaints from a majority of
/// its followers, and from at least two. The tolerated number of Byzantine validators is below this threshold, so they
/// cannot depose an honest leader.
#[derive(Clone, Debug)]
pub struct CensorshipDetector {
    me: NodeId,
    epoch: Epoch,
    round: Round,
    others: BTreeSet<NodeId>,
    checked_at: Option<TimeMs>,
    /// Internal monotonic time. It does not jump when the clock is set or the process is paused.
    passed_ms: u64,
    heard: u64,
    term: u64,
    saw_room: bool,
    saw_none: bool,
    waited_ms: BTreeMap<TxId, u64>,
    /// Time when the current streak of stale blocks began. If the streak lasts for the censorship timeout, `lags` is
    /// set.
    lags_since_ms: Option<u64>,
    lags: bool,
    complaints: BTreeMap<NodeId, u64>,
    status: LeaderStatus,
    timeout_ms: u64,
    /// Number of leaders deposed since the backoff was last reset.
    depositions: u32,
    deposed_ms: u64,
}

impl CensorshipDetector {
    /// Creates the detector for validator `me` in the given validator set.
    #[must_use]
    pub fn new(me: NodeId, epoch: Epoch, round: Round, validators: impl IntoIterator<Item = NodeId>) -> Self {
        Self {
            me,
            epoch,
            round,
            others: validators.into_iter().filter(|node| *node != me).collect(),
            checked_at: None,
            passed_ms: 0,
            heard: 0,
            term: 0,
            saw_room: false,
            saw_none: false,
            waited_ms: BTreeMap::new(),
            lags_since_ms: None,
            lags: false,
            complaints: BTreeMap::new(),
            status: LeaderStatus::Followed,
            timeout_ms: CENSORSHIP_TIMEOUT_MS,
            depositions: 0,
            deposed_ms: 0,
        }
    }

    /// Returns whether the next check is due.
    #[must_use]
    pub fn is_due(&self, now: TimeMs) -> bool {
        self.checked_at.is_none_or(|at| now < at || now >= at.plus_ms(CHECK_INTERVAL_MS))
    }

    /// Records a committed block of `term`. `had_room` is true if the block had capacity for another account's
    /// transaction.
    pub fn on_block(&mut self, term: u64, had_room: bool) {
        // A block from an earlier term is not evidence against the current leader. It only shows that this validator is
        // still applying older log entries.
        let is_proof = had_room && term == self.term;
        self.saw_room |= is_proof;
        self.saw_none |= !is_proof;
    }

    /// Records the age of a block of `term`, measured from its timestamp to its arrival.
    ///
    /// A single stale block is harmless and is accepted. However, freezes, governance votes and deadlines depend on
    /// block time. A leader could delay them by backdating all its blocks.
    pub fn on_block_age(&mut self, term: u64, age_ms: u64) {
        if term != self.term {
            return;
        }
        if age_ms <= BLOCK_AGE_MAX_MS {
            (self.lags_since_ms, self.lags) = (None, false);
            return;
        }
        let since_ms = *self.lags_since_ms.get_or_insert(self.passed_ms);
        self.lags = self.passed_ms - since_ms >= self.timeout_ms;
    }

    /// Records a complaint from another validator.
    pub fn on_complaint(&mut self, from: NodeId, complaint: Complaint) {
        // It is safe to drop a complaint about an unknown term, because the sender repeats it.
        if complaint == self.complaint() && self.others.contains(&from) {
            self.complaints.insert(from, self.passed_ms);
        }
    }

    /// Runs a censorship check and returns the resulting actions.
    ///
    /// `fit` lists the transactions that this validator would include in a block. They must have been forwarded to the
    /// leader.
    pub fn check(&mut self, now: TimeMs, view: LeaderView, fit: impl IntoIterator<Item = TxId>) -> Vec<LeaderAction> {
        let passed_ms = self.pass(now);
        if view.term != self.term {
            self.begin(view.term);
        }
        let is_heard = std::mem::replace(&mut self.heard, view.heard) != view.heard;
        // If the leader produced no block, assume that it had capacity. It should have produced a block for the pending
        // transactions.
        let had_room = self.saw_room || !self.saw_none;
        (self.saw_room, self.saw_none) = (false, false);
        let is_in_time = passed_ms < LATE_MS;
        let counted_ms = if is_in_time && is_heard && had_room && view.is_free && !view.is_me { passed_ms } else { 0 };
        let before = std::mem::take(&mut self.waited_ms);
        let waited = |id| (id, before.get(&id).map_or(0, |waited_ms| waited_ms + counted_ms));
        self.waited_ms = fit.into_iter().take(WATCHED_MAX).map(waited).collect();
        let leaves_out = self.waited_ms.values().any(|waited_ms| *waited_ms >= self.timeout_ms);
        let complains = !view.is_me && (leaves_out || self.lags);
        if complains {
            self.complaints.insert(self.me, self.passed_ms);
        } else {
            self.complaints.remove(&self.me);
        }
        let at_ms = self.passed_ms;
        self.complaints.retain(|_, since_ms| at_ms - *since_ms < COMPLAINT_MS);
        let complaint = complains.then(|| LeaderAction::Complain(self.complaint()));
        complaint.into_iter().chain(self.judge(view.is_me)).collect()
    }

    /// Returns the number of complaints needed to depose a leader: a majority of its followers, and at least two.
    #[must_use]
    pub fn needed(&self) -> usize {
        (self.others.len() / 2 + 1).max(2)
    }

    const fn complaint(&self) -> Complaint {
        Complaint { epoch: self.epoch, round: self.round, term: self.term }
    }

    /// Advances the internal clock. Returns the time since the previous check, capped at two check intervals.
    fn pass(&mut self, now: TimeMs) -> u64 {
        let since = self.checked_at.replace(now).unwrap_or(now);
        let passed_ms = now.0.saturating_sub(since.0).min(2 * CHECK_INTERVAL_MS);
        self.passed_ms += passed_ms;
        if self.depositions > 0 && self.passed_ms - self.deposed_ms >= BACKOFF_RESET_MS {
            (self.depositions, self.timeout_ms) = (0, CENSORSHIP_TIMEOUT_MS);
        }
        passed_ms
    }

    /// Resets all per-term state.
    fn begin(&mut self, term: u64) {
        self.term = term;
        self.waited_ms.clear();
        (self.lags_since_ms, self.lags) = (None, false);
        self.complaints.clear();
        self.status = LeaderStatus::Followed;
        self.timeout_ms = CENSORSHIP_TIMEOUT_MS << self.depositions.min(DOUBLINGS_MAX);
    }

    fn judge(&mut self, is_me: bool) -> Option<LeaderAction> {
        let (term, complaints, now_ms) = (self.term, self.complaints.len(), self.passed_ms);
        let has_to_go = complaints >= self.needed();
        match self.status {
            LeaderStatus::Followed if has_to_go => {
                self.status = LeaderStatus::Deposed { since_ms: now_ms };
                self.depositions = self.depositions.saturating_add(1);
                self.deposed_ms = now_ms;
                Some(LeaderAction::Depose { term, complaints })
            }
            LeaderStatus::Deposed { since_ms } if now_ms - since_ms >= NOTICE_MS => {
                if has_to_go && !is_me {
                    self.status = LeaderStatus::Refused { since_ms: now_ms };
                    return Some(LeaderAction::Refuse { term });
                }
                self.begin(term);
                None
            }
            LeaderStatus::Refused { since_ms } if now_ms - since_ms >= REFUSAL_MS => {
                self.begin(term);
                Some(LeaderAction::Follow)
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests;
