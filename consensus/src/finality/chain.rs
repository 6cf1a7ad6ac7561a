//! Finality tracking for validators: votes on executed blocks and finalises them on a quorum.
//!
//! [`ChainTracker`] is sans-IO. Its inputs are executed blocks, votes and certificates, and it
//! returns [`ChainAction`]s: sign a vote, finalise a block, request votes, report evidence or halt.
//! Blocks become final in height order, and only if the certificate matches the local result.

mod action;
mod admission;
mod agreed;
mod split_order;

use std::collections::{BTreeMap, VecDeque};

use mesh30k_ledger::block::Block;
use mesh30k_ledger::finality::{
    Certificate, Commitment, Header, Phase, SignedHeader, SignedVote, Vote,
};
use mesh30k_ledger::types::{Hash, Height, NodeId, TimeMs};

pub use action::{ChainAction, ChainError, TrackerConfig, VoteAnswer};

use super::evidence::Evidence;
use super::halt::{HaltCause, HaltLatch, HaltReport};
use super::mistake::Mistake;
use super::refusals::Refusals;
use super::retry::Retry;
use super::suspects::Suspects;
use super::tip::FinalTip;
use super::vote_set::{Added, Subject, VoteSet, votes_of};

/// Maximum number of executed blocks awaiting finality.
pub const MAX_UNFINAL: usize = 64;
/// Votes and certificates are accepted up to this many heights above the last final block.
pub const VOTE_WINDOW: u64 = 64;
/// Number of recent final blocks whose votes and certificates are kept. The tracker uses them to
/// serve peers and to detect late double votes.
pub const RECENT_FINALS: usize = 64;
/// Maximum allowed clock skew for block timestamps, in ms. If a timestamp is further ahead of the
/// local clock, the validator delays its vote until the timestamp is within this limit.
pub const MAX_AHEAD_MS: u64 = 2_000;
/// A vote does not wait for a timestamp that is further ahead than this, in ms. The validator has
/// checked the timestamp before it accepted the block, so its clock is slow or has gone back since.
/// A later block corrects a wrong time.
const VOTE_WAIT_MAX_MS: u64 = 30_000;
/// Maximum number of heights for which votes are requested at once.
pub const REQUEST_HEIGHTS: usize = 32;

#[derive(Clone, Debug)]
struct Unfinal {
    header: Header,
    block: Hash,
    commitment: Commitment,
    /// Whether this validator may vote for the block.
    is_agreed: bool,
    /// Whether the caller has been asked to sign the vote for this block.
    is_vote_requested: bool,
}

#[derive(Clone, Debug)]
struct Final {
    height: Height,
    block: Hash,
    commitment: Commitment,
    certificate: Certificate,
}

/// Sans-IO state machine that votes for ordered blocks in height order and detects when they become
/// final.
///
/// Callers may pass in unverified messages from the network. The tracker runs the cheap checks
/// first and then verifies each signature once. The protocol has a single voting phase. It is safe
/// while fewer than a third of the validators are Byzantine, and it halts if validators' execution
/// results diverge.
#[derive(Debug)]
pub struct ChainTracker {
    config: TrackerConfig,
    /// Number of matching votes needed for a certificate.
    quorum: usize,
    tip: FinalTip,
    unfinal: VecDeque<Unfinal>,
    recent: VecDeque<Final>,
    vote_set: VoteSet,
    certificates: BTreeMap<Height, Certificate>,
    suspects: Suspects,
    refusals: Refusals,
    retry: Retry,
    voting: bool,
    awaits_agreement: bool,
    /// A vote waits while its block's time is further ahead of the local clock than this.
    ahead_max_ms: u64,
    halt: HaltLatch,
    applied: u64,
    /// Headers of ordered blocks that have the right parent but failed local execution, by height.
    /// If one of them is certified anyway, this node has diverged. Entries are removed when their
    /// height becomes final.
    refused: BTreeMap<Height, Header>,
}

impl ChainTracker {
    /// Creates a tracker that starts at the last final block. After a restart, Raft replays the
    /// blocks that are not final yet, and the tracker asks the caller to sign their votes again.
    /// The sign-log allows this because the votes are identical to the earlier ones.
    pub fn new(config: TrackerConfig, tip: FinalTip) -> Self {
        let voting = config
            .own
            .is_some_and(|own| config.validators.get(own).is_some());
        let suspects = Suspects::new(config.validators.len());
        let quorum = config.validators.quorum();
        Self {
            config,
            quorum,
            tip,
            unfinal: VecDeque::new(),
            recent: VecDeque::new(),
            vote_set: VoteSet::default(),
            certificates: BTreeMap::new(),
            suspects,
            refusals: Refusals::default(),
            retry: Retry::votes(),
            voting,
            awaits_agreement: false,
            ahead_max_ms: MAX_AHEAD_MS,
            halt: HaltLatch::default(),
            applied: 0,
            refused: BTreeMap::new(),
        }
    }

    /// Votes for each ordered block at once. This suits a chain whose validators trust each other.
    pub const fn ignore_block_times(&mut self) {
        self.ahead_max_ms = u64::MAX;
    }

    /// Injects a protocol bug, so that tests can verify that their invariant checks detect it.
    pub fn plant(&mut self, mistake: Mistake) {
        if mistake == Mistake::SmallQuorum {
            self.quorum = self.config.validators.len().div_ceil(3);
        }
    }

    /// Restores a halt that was persisted before a restart.
    pub fn resume_halt(&mut self, report: HaltReport) {
        self.halt.latch(report);
    }

    /// Handles a block that was ordered, verified and executed locally. The block must extend the
    /// last executed block.
    pub fn on_executed(
        &mut self,
        now: TimeMs,
        position: u64,
        signed: SignedHeader,
        commitment: Commitment,
    ) -> Result<Vec<ChainAction>, ChainError> {
        if self.halt.is_halted() {
            return Err(ChainError::Halted);
        }
        if !self.has_room() {
            return Err(ChainError::TooDeep {
                depth: self.unfinal.len(),
            });
        }

        let header = signed.header;
        let height = header.height;
        if (header.epoch, header.round) != (self.config.epoch, self.config.round) {
            return Err(ChainError::OtherRound {
                height,
                epoch: header.epoch,
                round: header.round,
            });
        }
        let (tip_height, tip) = self.executed_tip();
        if height != tip_height.next() || header.parent != tip {
            return Err(ChainError::NotExtending {
                height,
                parent: header.parent,
                tip_height,
                tip,
            });
        }

        self.applied = self.applied.max(position);
        if self.unfinal.is_empty() {
            self.retry.restart(now);
        }

        let ahead_ms = header.time.since_ms(now);
        if self.voting && self.is_early(now, &header) {
            tracing::debug!(
                ahead_ms,
                limit_ms = self.ahead_max_ms,
                "vote waits: the block's time is in the future"
            );
        }

        let block = header.id();
        self.unfinal.push_back(Unfinal {
            header,
            block,
            commitment,
            is_agreed: !self.awaits_agreement,
            is_vote_requested: false,
        });

        let mut actions = self.watch_header(now, signed, true);
        actions.extend(self.advance(now));
        Ok(actions)
    }

    /// Handles an ordered entry that did not change the state. If the entry has a block header, the
    /// tracker checks it for equivocation.
    pub fn on_noop(
        &mut self,
        now: TimeMs,
        position: u64,
        signed: Option<SignedHeader>,
    ) -> Vec<ChainAction> {
        self.applied = self.applied.max(position);
        if self.halt.is_halted() {
            return Vec::new();
        }
        let Some(signed) = signed else {
            return Vec::new();
        };
        let (height, tip) = self.executed_tip();
        if signed.header.parent == tip && signed.header.height == height.next() {
            self.refused.insert(signed.header.height, signed.header);
        }
        let mut actions = self.watch_header(now, signed, false);
        if !self.halt.is_halted() {
            actions.extend(self.advance(now));
        }
        actions
    }

    /// Adds this validator's own vote. The caller passes it in after recording and signing it in
    /// response to `SignAndSendVote`.
    pub fn on_signed(&mut self, now: TimeMs, vote: SignedVote) -> Vec<ChainAction> {
        let block = self
            .unfinal
            .iter()
            .find(|block| block.header.height == vote.vote.height);
        let is_requested = block.is_some_and(|block| {
            block.is_vote_requested && self.vote_for(block).as_ref() == Some(&vote.vote)
        });
        if self.halt.is_halted() || !is_requested {
            return Vec::new();
        }
        self.vote_set.add(vote);
        self.advance(now)
    }

    /// Stops voting after the sign-log refused a vote. The tracker keeps following the chain, but
    /// never votes again.
    pub fn stop_voting(&mut self) {
        self.voting = false;
    }

    /// Handles a vote received from peer `from`, which is not necessarily the signer.
    pub fn on_vote(&mut self, now: TimeMs, from: NodeId, signed: SignedVote) -> Vec<ChainAction> {
        if self.halt.is_halted() {
            return Vec::new();
        }

        match self.admit_vote(&signed) {
            Ok(None) => {}
            Ok(Some(first)) => return self.on_double_vote(now, *first, signed),
            Err(refusal) => {
                self.refusals
                    .record(from, "vote", signed.vote.height, refusal);
                return Vec::new();
            }
        }

        let vote = signed.vote;
        let height = vote.height;
        let mut actions = Vec::new();
        if Some(vote.validator) == self.config.own {
            actions.push(ChainAction::OwnVoteSeen { vote });
        }
        self.vote_set.add(signed);
        if height <= self.tip.height {
            actions.extend(self.report_refuted(height));
        }
        actions.extend(self.advance(now));
        actions
    }

    /// Handles a certificate received from peer `from`.
    pub fn on_certificate(
        &mut self,
        now: TimeMs,
        from: NodeId,
        certificate: Certificate,
    ) -> Vec<ChainAction> {
        if self.halt.is_halted() {
            return Vec::new();
        }

        let subject = Subject::of_certificate(&certificate);
        let known = self.certificate_at(subject.height);
        let conflict = match self.admit_certificate(&certificate, known) {
            Ok(conflict) => conflict,
            Err(refusal) => {
                self.refusals
                    .record(from, "certificate", subject.height, refusal);
                return Vec::new();
            }
        };

        let mut actions = Vec::new();
        if let Some(first) = conflict {
            let evidence = Evidence::ConflictingFinals {
                first,
                second: certificate,
            };
            actions.extend(self.halt(
                now,
                HaltCause::ConflictingFinals,
                subject.height,
                vec![evidence],
            ));
            return actions;
        }

        // A certificate consists of votes, which may reveal that a validator has signed twice.
        for signed in votes_of(&certificate) {
            match self.vote_set.compare(&signed.vote) {
                Added::Duplicate => {}
                Added::New => {
                    if Some(signed.vote.validator) == self.config.own {
                        actions.push(ChainAction::OwnVoteSeen { vote: signed.vote });
                    }
                    self.vote_set.add(signed);
                }
                Added::Conflict(first) => actions.extend(self.on_double_vote(now, *first, signed)),
            }
        }

        if !self.halt.is_halted() {
            self.certificates.insert(subject.height, certificate);
            actions.extend(self.advance(now));
        }
        actions
    }

    /// Runs the timers. Casts votes that were delayed because the block's timestamp was in the
    /// future, and retries requests for missing votes.
    pub fn tick(&mut self, now: TimeMs) -> Vec<ChainAction> {
        if self.halt.is_halted() {
            return Vec::new();
        }
        let mut actions = self.advance(now);
        if !self.unfinal.is_empty()
            && let Some(attempt) = self.retry.due(now)
        {
            let heights = self
                .unfinal
                .iter()
                .take(REQUEST_HEIGHTS)
                .map(|block| block.header.height);
            actions.extend(heights.map(|height| ChainAction::RequestVotes { height, attempt }));
        }
        actions
    }

    /// Returns when `tick` must be called next.
    pub fn next_wakeup(&self) -> Option<TimeMs> {
        if self.halt.is_halted() {
            return None;
        }
        let retry = (!self.unfinal.is_empty()).then(|| self.retry.next());
        let delayed = self
            .unfinal
            .iter()
            .find(|block| self.voting && block.is_agreed && !block.is_vote_requested);
        let delayed =
            delayed.map(|block| TimeMs(block.header.time.0.saturating_sub(self.ahead_max_ms)));
        retry.into_iter().chain(delayed).min()
    }

    /// Returns the response to a peer's request for the votes at `height`.
    pub fn answer(&self, height: Height) -> VoteAnswer {
        match self.certificate_at(height) {
            Some(certificate) => VoteAnswer::Certificate(Box::new(certificate.clone())),
            None => VoteAnswer::Votes(self.vote_set.at(height).copied().collect()),
        }
    }

    /// Returns the tracker's configuration.
    pub fn config(&self) -> &TrackerConfig {
        &self.config
    }

    /// Returns the last final block.
    pub fn tip(&self) -> &FinalTip {
        &self.tip
    }

    /// Returns the height and id of the last executed block, which may not be final.
    pub fn executed_tip(&self) -> (Height, Hash) {
        self.unfinal
            .back()
            .map_or((self.tip.height, self.tip.block), |last| {
                (last.header.height, last.block)
            })
    }

    /// Returns the number of executed blocks that are not final yet.
    pub fn unfinal(&self) -> usize {
        self.unfinal.len()
    }

    /// Returns whether another block may be executed without exceeding `MAX_UNFINAL`.
    pub fn has_room(&self) -> bool {
        self.unfinal.len() < MAX_UNFINAL
    }

    /// Returns the Raft log index of the last entry passed to this tracker.
    pub fn applied(&self) -> u64 {
        self.applied
    }

    /// Returns whether this node is voting.
    pub fn is_voting(&self) -> bool {
        self.voting && !self.halt.is_halted()
    }

    /// Returns whether the tracker holds a certificate for this block, and the block is unaltered.
    pub fn certifies(&self, block: &Block) -> bool {
        self.certificate_at(block.header.height)
            .is_some_and(|certificate| certificate.block == block.id())
            && self.is_intact(block)
    }

    /// Returns the halt report if the tracker has halted.
    pub fn halted(&self) -> Option<&HaltReport> {
        self.halt.report()
    }

    /// Returns the counts of rejected messages by peer and reason.
    pub fn refusals(&self) -> &Refusals {
        &self.refusals
    }

    fn advance(&mut self, now: TimeMs) -> Vec<ChainAction> {
        let mut actions = Vec::new();

        // Blocks become final in order, so stop at the first one without a certificate.
        while let Some(front) = self.unfinal.front() {
            let Some(certificate) = self.certificate_for(front.header.height) else {
                break;
            };
            let subject = Subject::of_certificate(&certificate);

            // Raft delivered a different block than the certified one, and the agreement has not
            // decided yet. Do not halt: the caller will replace the block.
            if subject.block != front.block && !front.is_agreed {
                break;
            }
            if subject.block != front.block || subject.commitment != front.commitment.hash() {
                let evidence = Evidence::RefutedCertificate {
                    certificate,
                    header: front.header,
                    own: Some(front.commitment),
                };
                actions.extend(self.halt(
                    now,
                    HaltCause::ExecutionDiverged,
                    subject.height,
                    vec![evidence],
                ));
                return actions;
            }

            // A certificate from a peer means that this node is behind. Shorten the delay before it
            // requests the votes for the next heights.
            if self.certificates.contains_key(&subject.height) {
                self.retry.follow_up(now);
            } else {
                self.retry.restart(now);
            }
            actions.extend(self.finalize(certificate));
        }

        // Halt if a quorum has certified a block that this validator refused.
        if let Some(evidence) = self.refused_but_certified() {
            let height = evidence.height();
            actions.extend(self.halt(now, HaltCause::ExecutionDiverged, height, vec![evidence]));
            return actions;
        }

        // Halt if the votes are split so that no result can reach a quorum.
        if let Some(height) = self.unfinal.front().map(|front| front.header.height)
            && self.vote_set.is_split(height, &self.config.validators)
        {
            let mut evidence = vec![Evidence::NoQuorum {
                votes: self.vote_set.at(height).copied().collect(),
            }];
            evidence.extend_from_slice(self.suspects.proofs());
            actions.extend(self.halt(now, HaltCause::NoQuorum, height, evidence));
            return actions;
        }

        actions.extend(self.due_votes(now));
        actions
    }

    fn finalize(&mut self, certificate: Certificate) -> Vec<ChainAction> {
        let Some(front) = self.unfinal.pop_front() else {
            return Vec::new();
        };

        let height = front.header.height;
        self.tip = FinalTip::of(&front.header, &certificate);
        self.recent.push_back(Final {
            height,
            block: front.block,
            commitment: front.commitment,
            certificate: certificate.clone(),
        });
        if self.recent.len() > RECENT_FINALS {
            self.recent.pop_front();
        }

        self.certificates = self.certificates.split_off(&self.tip.height.next());
        self.refused = self.refused.split_off(&self.tip.height.next());

        let mut actions = vec![ChainAction::Finalize {
            height,
            certificate,
        }];
        actions.extend(self.report_refuted(height));

        let oldest = self.recent.front().map_or(height, |oldest| oldest.height);
        self.vote_set.prune_below(oldest);
        self.suspects.prune_below(oldest);
        actions
    }

    /// Returns evidence of divergence if the validators certified a block that local execution
    /// rejected. If this node executed a block at that height, this returns `None` and `advance`
    /// compares the results instead.
    fn refused_but_certified(&self) -> Option<Evidence> {
        if !self.unfinal.is_empty() {
            return None;
        }
        let height = self.tip.height.next();
        let header = self.refused.get(&height)?;
        let certificate = self.certificate_for(height)?;
        let same = Subject::of_certificate(&certificate).block == header.id();
        same.then_some(Evidence::RefutedCertificate {
            certificate,
            header: *header,
            own: None,
        })
    }

    /// Returns the votes to sign now, in strict height order. This validator votes for a block only
    /// if it has voted for the parent or the parent is already final.
    fn due_votes(&mut self, now: TimeMs) -> Vec<ChainAction> {
        let mut actions = Vec::new();
        if !self.voting {
            return actions;
        }
        for index in 0..self.unfinal.len() {
            let Some(block) = self.unfinal.get(index) else {
                break;
            };
            if block.is_vote_requested {
                continue;
            }
            if !block.is_agreed || self.is_early(now, &block.header) {
                break;
            }
            actions.extend(
                self.vote_for(block)
                    .map(|vote| ChainAction::SignAndSendVote { vote }),
            );
            if let Some(block) = self.unfinal.get_mut(index) {
                block.is_vote_requested = true;
            }
        }
        actions
    }

    /// Returns whether the vote for a block must wait for the block's time.
    fn is_early(&self, now: TimeMs, header: &Header) -> bool {
        let ahead_ms = header.time.since_ms(now);
        self.ahead_max_ms < ahead_ms && ahead_ms <= VOTE_WAIT_MAX_MS
    }

    fn vote_for(&self, block: &Unfinal) -> Option<Vote> {
        Some(Vote {
            phase: Phase::First,
            context: self.config.context,
            epoch: block.header.epoch,
            round: block.header.round,
            height: block.header.height,
            block: block.block,
            parent: block.header.parent,
            commitment: block.commitment.hash(),
            lock: None,
            validator: self.config.own?,
        })
    }
}
