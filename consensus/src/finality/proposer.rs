//! Block proposal scheduling: decides when the leader proposes a block and with which timestamp.

use mesh30k_ledger::types::{Height, TimeMs};

/// The leader stops proposing while this many ordered blocks are not final.
pub const PIPELINE_DEPTH: usize = 4;
/// Minimum interval between two proposals, in ms.
pub const PROPOSAL_GAP_MS: u64 = 2;
/// Number of pending transactions at which the leader proposes without a batching delay.
pub const FULL_BATCH_TXS: usize = 500;
/// Time that the leader waits to collect more transactions, in ms. The delay applies while a block
/// is awaiting finality and fewer than `FULL_BATCH_TXS` transactions are pending. Batching saves
/// work, because even a small block costs every validator two fsyncs and an exchange of votes.
pub const BATCH_DELAY_MS: u64 = 25;
/// Maximum batching delay after a block becomes final, in ms. Clients often submit a new
/// transaction as soon as their previous one is final. The delay ends early once the number of
/// pending transactions reaches half the size of that block.
pub const RESUBMIT_WAIT_MS: u64 = 4;
/// Interval between empty blocks on an idle chain, in ms. Empty blocks keep the block time
/// advancing.
pub const IDLE_BLOCK_MS: u64 = 5_000;
/// Interval at which a leader retries a leadership transfer, in ms. The transfer request may be
/// lost.
pub const STEP_DOWN_AGAIN_MS: u64 = 500;
/// Minimum interval between leadership transfers by a halted validator, in ms. If all validators
/// have halted, every new leader steps down. This interval then limits how fast leadership rotates.
pub const HALTED_STEP_DOWN_INTERVAL_MS: u64 = IDLE_BLOCK_MS;

/// The input to the proposer. The caller builds it from the state of its Raft group and chain
/// tracker.
#[derive(Clone, Copy, Debug)]
pub struct ProposerView {
    /// Whether this validator is the leader of the global group.
    pub leader: bool,
    pub term: u64,
    /// Index of the last entry in the local Raft log.
    pub last_log_index: u64,
    /// Term and index of the last applied entry.
    pub applied: (u64, u64),
    /// Height of the last executed block, which may not be final.
    pub tip_height: Height,
    /// Timestamp of the last executed block.
    pub tip_time: TimeMs,
    /// Number of executed blocks that are not final yet.
    pub unfinal: usize,
    /// Number of mempool transactions that are not in a block yet.
    pub waiting: usize,
    /// The ledger's next deadline, such as an expiry, as of the last executed block.
    pub next_due: Option<TimeMs>,
    /// `true` if the chain is halted, or if this validator is not allowed to sign in this term.
    pub halted: bool,
    /// Whether the last executed block ended its epoch. If so, the next validator set produces the
    /// next block.
    pub epoch_over: bool,
    /// Block pacing: the minimum time since the last proposal, in ms. It does not apply once
    /// `FULL_BATCH_TXS` transactions are pending. 0 disables it.
    pub min_interval_ms: u64,
}

/// The reason for proposing a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProposalReason {
    /// Transactions are pending.
    Work,
    /// A ledger deadline, such as an expiry, has been reached.
    Due,
    /// No block was produced for `IDLE_BLOCK_MS`.
    Idle,
}

/// The reason for not proposing now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitReason {
    /// A leadership transfer is in progress.
    SteppingDown,
    /// This node is not the leader.
    NotLeader,
    /// Some log entries, from this term or earlier ones, have not been applied yet.
    LogNotApplied,
    /// The last proposal has not been ordered and executed yet.
    InFlight,
    /// The next block belongs to the next epoch.
    EpochOver,
    /// Too many blocks are awaiting finality.
    PipelineFull,
    /// The minimum proposal interval (`PROPOSAL_GAP_MS`, or block pacing) or a batching delay has
    /// not elapsed yet.
    Gap,
    /// No transactions are pending and no deadline is due.
    Idle,
}

/// The result of [`Proposer::decide`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Build a block on the tip with this timestamp, submit it to Raft and call `proposed`.
    Propose {
        /// Block timestamp, always later than the parent's.
        time: TimeMs,
        reason: ProposalReason,
    },
    /// Transfer leadership, then call `stepped_down`. There are two causes:
    ///
    /// - This validator has halted or is not allowed to sign. If it stayed leader, one faulty disk
    ///   would stop the whole chain.
    /// - This validator proposed a block in this term, and the block was ordered but did not extend
    ///   the chain. Signing another block at that height would be equivocation, so a new term is
    ///   needed.
    StepDown,
    /// Call `decide` again when the view changes, or at `until`.
    Wait {
        /// The time at which to call `decide` again, even if the view has not changed.
        until: Option<TimeMs>,
        reason: WaitReason,
    },
}

/// Decides when the leader proposes a block. At most one proposal is waiting to be ordered at a
/// time. The proposer never signs two different blocks for the same term and height, because the
/// ledger slashes that as double signing.
#[derive(Clone, Copy, Debug)]
pub struct Proposer {
    last_proposal: Option<TimeMs>,
    last_block: TimeMs,
    /// Term and height of the last block signed locally. The next block needs a later term or a
    /// greater height, even if this block was never ordered.
    signed: Option<(u64, Height)>,
    /// Term and height of the last block signed locally. Cleared when that block is executed.
    in_flight: Option<(u64, Height)>,
    /// Whether the block in `in_flight` was ordered but did not extend the chain.
    rejected: bool,
    /// Number of transactions in the last proposal.
    last_size: usize,
    last_final: Option<TimeMs>,
    /// Term and time of the last leadership transfer attempt.
    stepped_down: Option<(u64, TimeMs)>,
}

impl Proposer {
    /// Creates a proposer whose idle timer starts at `now`.
    pub fn new(now: TimeMs) -> Self {
        Self {
            last_proposal: None,
            last_block: now,
            signed: None,
            in_flight: None,
            rejected: false,
            last_size: 0,
            last_final: None,
            stepped_down: None,
        }
    }

    /// Decides whether to propose, wait or step down.
    pub fn decide(&self, now: TimeMs, view: &ProposerView) -> Decision {
        let wait = |reason, until| Decision::Wait { until, reason };
        if !view.leader {
            return wait(WaitReason::NotLeader, None);
        }

        if view.halted || self.is_spent(view.term) {
            let last = self
                .stepped_down
                .filter(|(term, _)| view.halted || *term == view.term);
            let gap_ms = |term: u64| {
                if term == view.term {
                    STEP_DOWN_AGAIN_MS
                } else {
                    HALTED_STEP_DOWN_INTERVAL_MS
                }
            };
            let again = last.and_then(|(term, at)| still_ahead(now, at, gap_ms(term)));
            return match again {
                Some(again) => wait(WaitReason::SteppingDown, Some(again)),
                None => Decision::StepDown,
            };
        }

        // Raft starts each term with a blank entry. Once an entry of this term is applied, all
        // entries of earlier terms have been applied too.
        if view.applied.0 != view.term || view.applied.1 < view.last_log_index {
            return wait(WaitReason::LogNotApplied, None);
        }
        if self.signed >= Some((view.term, view.tip_height.next())) {
            return wait(WaitReason::InFlight, None);
        }
        if view.epoch_over {
            return wait(WaitReason::EpochOver, None);
        }
        if view.unfinal >= PIPELINE_DEPTH {
            return wait(WaitReason::PipelineFull, None);
        }

        // Find a reason for a block: transactions, scheduled work, or the idle timer.
        let due = view.next_due.is_some_and(|due| due <= now);
        // If the time of the last block is in the future, the clock has stepped back. The elapsed
        // time is then unknown, so treat the idle timer as expired.
        let idle_at = if self.last_block > now {
            now
        } else {
            self.last_block.plus_ms(IDLE_BLOCK_MS)
        };
        let reason = if view.waiting > 0 {
            ProposalReason::Work
        } else if due {
            ProposalReason::Due
        } else if now >= idle_at {
            ProposalReason::Idle
        } else {
            let next = view.next_due.map_or(idle_at, |due| due.min(idle_at));
            return wait(WaitReason::Idle, Some(next));
        };

        // Leave a gap between blocks, so that transactions are batched.
        let (since, gap_ms) = self.gap(reason, view);
        let batched_until = since.and_then(|since| still_ahead(now, since, gap_ms));
        let paced_since = if view.waiting < FULL_BATCH_TXS {
            self.last_proposal
        } else {
            None
        };
        let paced_until =
            paced_since.and_then(|since| still_ahead(now, since, view.min_interval_ms));
        if let Some(until) = batched_until.max(paced_until) {
            return wait(WaitReason::Gap, Some(until));
        }

        Decision::Propose {
            time: block_time(now, view.tip_time),
            reason,
        }
    }

    /// Returns the start and the length (in ms) of the delay before the next proposal.
    fn gap(&self, reason: ProposalReason, view: &ProposerView) -> (Option<TimeMs>, u64) {
        let is_pipeline_empty = view.unfinal == 0;
        if reason != ProposalReason::Work || view.waiting >= FULL_BATCH_TXS {
            (self.last_proposal, PROPOSAL_GAP_MS)
        } else if !is_pipeline_empty {
            (self.last_proposal, BATCH_DELAY_MS)
        } else if view.waiting.saturating_mul(2) < self.last_size {
            (self.last_final, RESUBMIT_WAIT_MS)
        } else {
            (self.last_proposal, PROPOSAL_GAP_MS)
        }
    }

    /// Records that a block became final on this node.
    pub fn on_final(&mut self, now: TimeMs) {
        self.last_final = Some(now);
    }

    /// Records that a block of `size` transactions was signed for `height` in `term`.
    ///
    /// No other block may be signed for this term and height. The caller must therefore resubmit
    /// this block until it is ordered or the term ends, even if Raft reports that it was not
    /// stored. If Raft orders the block twice, the second copy is a no-op.
    pub fn proposed(&mut self, now: TimeMs, term: u64, height: Height, size: usize) {
        self.last_size = size;
        self.last_proposal = Some(now);
        self.signed = Some((term, height));
        self.in_flight = self.signed;
        self.rejected = false;
    }

    /// Records that a leadership transfer was requested in `term`. A later `ProposerView` shows
    /// whether the transfer succeeded.
    pub fn stepped_down(&mut self, now: TimeMs, term: u64) {
        self.stepped_down = Some((term, now));
    }

    /// Records that a committed block from any proposer was applied. `executed` is false if the
    /// block did not extend the chain. If this node proposed such a block, it must step down,
    /// because it cannot sign another block for the same term and height. See
    /// [`Decision::StepDown`].
    pub fn on_block(&mut self, now: TimeMs, executed: bool, term: u64, height: Height) {
        let own = self.in_flight == Some((term, height));
        if executed {
            self.last_block = now;
        }
        match (own, executed) {
            (true, true) => self.in_flight = None,
            (true, false) => self.rejected = true,
            (false, _) => {}
        }
    }

    /// Records that the executed blocks from `height` on were discarded. If this node has signed a
    /// block above that height, it must step down, because it cannot sign the replacement in the
    /// same term.
    pub fn on_discarded(&mut self, height: Height) {
        if self.signed.is_some_and(|(_, signed)| signed > height) {
            self.in_flight = self.signed;
            self.rejected = true;
        }
    }

    /// Returns whether this node proposed a block in `term` that was ordered but did not extend the
    /// chain.
    fn is_spent(&self, term: u64) -> bool {
        self.rejected && self.in_flight.is_some_and(|(built, _)| built == term)
    }
}

/// Returns the deadline `since + gap_ms` if it is still in the future. A deadline more than
/// `gap_ms` away means that the clock stepped back, so it is treated as expired.
fn still_ahead(now: TimeMs, since: TimeMs, gap_ms: u64) -> Option<TimeMs> {
    Some(since.plus_ms(gap_ms))
        .filter(|until| now < *until && until.0 <= now.0.saturating_add(gap_ms))
}

/// Returns the timestamp for a new block: the leader's clock, but at least 1 ms after the parent.
pub fn block_time(now: TimeMs, parent: TimeMs) -> TimeMs {
    now.max(parent.plus_ms(1))
}
