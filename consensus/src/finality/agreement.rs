//! Byzantine agreement on the block of one height. It runs after the Raft commit and before the
//! vote.
//!
//! A Byzantine Raft leader can commit different blocks on different followers. A vote cannot be
//! taken back, so honest validators that voted for them would halt the chain. They therefore first
//! agree on one block, whatever their Raft logs say.
//!
//! # Protocol
//!
//! The locking rule is Tendermint's (Buchman, Kwon and Milosevic, 2018). Bracha's amplification
//! (1987) replaces its signatures, so the transport must authenticate the sender. Of `n`
//! validators, `f = (n - 1) / 3` may be Byzantine, and a quorum is `q = ceil(2n / 3)`. Each
//! validator sends its [`Stance`] to all others whenever it changes.
//!
//! 1. **Prevote**, once per view. In view 0, a validator prevotes the block that Raft gave it.
//!    Without one, it takes the prevote of the Raft leader or of `f + 1` validators. In a later
//!    view, it takes the prevote of that view's coordinator. A locked validator prevotes another
//!    block only if it has accepted that block in a view after its lock. It prevotes only blocks
//!    that it holds and has executed.
//! 2. **Accept** a [`Ballot`] that `q` validators have prevoted, or that `f + 1` have accepted. In
//!    view 0, a validator accepts only its own current prevote. It therefore has the block, even if
//!    all others lose theirs.
//! 3. **Lock** a ballot of the current view that `q` validators have accepted. In view 0, accepting
//!    it is enough.
//! 4. **Decide** a ballot that `q` validators have locked, or a block for which `f + 1` have signed
//!    a vote.
//!
//! Without an attack, view 0 decides after two message delays. A view times out, and the
//! coordinator rotates.
//!
//! # Safety of the chain
//!
//! Certificates do not depend on this module. It only delays a vote, and the
//! [sign-log](super::sign_log) still permits one vote per height. Two quorums share `2q - n > f`
//! validators, so they share an honest one, and no height gets two certificates. That holds under
//! any timing and across crashes. A stance is not signed, so it is never evidence.
//!
//! # Why honest validators decide the same block
//!
//! The first honest validator to accept a ballot saw `q` prevotes for it. Two quorums share an
//! honest validator, so a view has at most one accepted block. If block B is decided in view `v`,
//! then every quorum includes an honest validator that locked B in `v`. Consider the first quorum
//! of prevotes for another block in a later view. That validator is in it, so it had accepted the
//! other block in a view after `v`. This needs an earlier such quorum, which is a contradiction.
//! The argument needs no bound on delays.
//!
//! Stateright checks this argument on the code below, for four validators and up to three views.
//! See "Model checking" in docs/concepts/byzantine-validators.md for the command, the results and
//! the limits.
//!
//! # Why they decide
//!
//! Assume that `q` honest validators exchange messages in time. A lock after view 0 means that
//! `f + 1` honest validators have accepted its ballot, so all of them accept it. An honest
//! coordinator waits for this, and proposes the highest ballot that `q` have accepted. No such lock
//! can then refuse the proposal. A lock of view 0 may be known only to its holder. It is then the
//! lowest possible lock, and its holder coordinates within `n` views.
//!
//! # Restarts
//!
//! Both arguments need a validator never to contradict a [stance](Agreement::stance) that it has
//! sent, even after a power failure. The caller therefore waits until a stance is on disk before it
//! sends it or votes, and [resumes](Agreement::resume) from it.
//!
//! There is one exception, so that an undisputed height takes one fsync instead of two. The prevote
//! of view 0 may be sent at once if a stance for the previous height is on disk. A validator that
//! restarts with such a stance, but without that prevote, [skips view 0](Agreement::skip_view_0).
//! It thus never prevotes twice in a view.
//!
//! The fsync of the lock is necessary. Suppose that one of four validators may have forgotten a
//! lock, that two others want another block, and that the fourth is silent. If the fourth is
//! Byzantine, the chain needs this validator to support the other block. If the fourth is only slow
//! and has voted because of the forgotten lock, that support would split the honest votes. The
//! validator cannot tell the two cases apart.

use std::collections::{BTreeMap, BTreeSet};

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::types::{BlockId, Epoch, Height, NodeId, Round, TimeMs};

use super::TrackerConfig;
use super::mistake::Mistake;

/// Timeout of view 0, in ms. Each later view lasts this much longer than the previous one.
///
/// View 0 must outlast a message delay and two fsyncs, or slow validators would dispute each block.
const VIEW_STEP_MS: u64 = 3_000;
/// Maximum timeout of a view, in ms.
const VIEW_MAX_MS: u64 = 60_000;
/// Interval at which an unchanged stance is sent again, in ms. The message may have been lost.
const REPEAT_MS: u64 = 200;
/// Maximum number of accepted ballots in a stance. The highest are kept. The stance then fits in
/// 1 KiB.
const ACCEPTED_MAX: usize = 16;

/// A block in a view. Ballots sort by view first.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, BorshSerialize, BorshDeserialize,
)]
pub struct Ballot {
    pub view: u32,
    pub block: BlockId,
}

/// A validator's state in the agreement on one height. It replaces the validator's earlier stances.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Stance {
    pub epoch: Epoch,
    pub round: Round,
    pub height: Height,
    pub view: u32,
    /// The prevote in `view`. The coordinator's prevote is its proposal.
    pub prevote: Option<BlockId>,
    /// The ballots that are known to have had a quorum of prevotes.
    pub accepted: BTreeSet<Ballot>,
    pub lock: Option<Ballot>,
}

impl Stance {
    /// Returns this stance with nothing but its prevote.
    pub fn prevote_only(&self) -> Self {
        Self {
            accepted: BTreeSet::new(),
            lock: None,
            ..*self
        }
    }

    const fn place(&self) -> (Epoch, Round, Height) {
        (self.epoch, self.round, self.height)
    }

    /// Returns a key that never decreases over an honest validator's stances. Messages can arrive
    /// out of order.
    fn progress(&self) -> (u32, bool, Option<Ballot>, usize) {
        (
            self.view,
            self.prevote.is_some(),
            self.lock,
            self.accepted.len(),
        )
    }

    fn prevoted(&self) -> Option<Ballot> {
        self.prevote.map(|block| Ballot {
            view: self.view,
            block,
        })
    }
}

/// One validator's sans-IO state machine for the agreement on one height.
#[derive(Clone, Debug)]
pub struct Agreement {
    me: NodeId,
    validators: Vec<NodeId>,
    quorum: usize,
    faulty_max: usize,
    own: Stance,
    peers: BTreeMap<NodeId, Stance>,
    /// The time at which a quorum had reached the current view.
    view_began: Option<TimeMs>,
    sent: Option<(TimeMs, Stance)>,
    decided: Option<BlockId>,
    /// Whether this validator may have sent a prevote of view 0 that a power failure has erased.
    may_have_prevoted: bool,
    mistake: Option<Mistake>,
}

impl Agreement {
    /// Starts the agreement on `height` for validator `me`.
    pub fn new(config: &TrackerConfig, me: NodeId, height: Height) -> Self {
        let TrackerConfig { epoch, round, .. } = *config;
        Self {
            me,
            validators: config.validators.0.iter().map(|seat| seat.node).collect(),
            quorum: config.validators.quorum(),
            faulty_max: config.faulty_max(),
            own: Stance {
                epoch,
                round,
                height,
                view: 0,
                prevote: None,
                accepted: BTreeSet::new(),
                lock: None,
            },
            peers: BTreeMap::new(),
            view_began: None,
            sent: None,
            decided: None,
            may_have_prevoted: false,
            mistake: None,
        }
    }

    /// Injects a protocol bug, so that tests can verify that the model checker detects it.
    pub fn plant(&mut self, mistake: Mistake) {
        match mistake {
            Mistake::SmallQuorum => self.quorum = self.validators.len().div_ceil(3),
            Mistake::TrustOnePeer => self.faulty_max = 0,
            _ => self.mistake = Some(mistake),
        }
    }

    /// Continues from the stance that this validator stored before a restart, unless it is from
    /// another epoch or round. Call it before the first [`Self::step`].
    pub fn resume(&mut self, stored: Stance) {
        if stored.place() == self.own.place() {
            self.own = stored;
        }
    }

    /// Makes this validator go to view 1 instead of casting a new prevote in view 0. After a
    /// restart, call it before the first [`Self::step`] if a stance for the previous height is
    /// stored.
    pub const fn skip_view_0(&mut self) {
        self.may_have_prevoted = true;
    }

    /// Returns this validator's stance. Only [`Self::step`] advances it.
    pub const fn stance(&self) -> &Stance {
        &self.own
    }

    /// Records the stance of `from`, whom the transport has authenticated. An invalid or outdated
    /// stance is ignored.
    pub fn on_stance(&mut self, from: NodeId, stance: Stance) {
        let is_peer = from != self.me && self.validators.contains(&from);
        let is_valid = stance.place() == self.own.place() && stance.accepted.len() <= ACCEPTED_MAX;
        let is_current = self
            .peers
            .get(&from)
            .is_none_or(|known| known.progress() <= stance.progress());
        if is_peer && is_valid && is_current {
            self.peers.insert(from, stance);
        }
    }

    /// Decides a block for which an honest validator has signed a vote.
    pub fn on_vouched(&mut self, block: BlockId) {
        self.decided = self.decided.or(Some(block));
    }

    /// Applies the protocol's rules. Returns a block that this validator needs and must fetch from
    /// a peer.
    ///
    /// `held` lists the valid blocks that this validator has for the height, beginning with the one
    /// from Raft. `leader` is the Raft leader. Keep calling this until the height is final, because
    /// other validators may not have decided.
    pub fn step(
        &mut self,
        now: TimeMs,
        held: &[BlockId],
        leader: Option<NodeId>,
    ) -> Option<BlockId> {
        // Skip view 0 if a prevote in it may have been lost. Do so only once there is a block,
        // because entering view 1 would start the agreement on an idle height.
        if self.may_have_prevoted && self.own.prevote.is_none() && !held.is_empty() {
            self.enter_view(1);
        }
        self.change_view(now);

        // Step 1 of the protocol: prevote.
        let proposal = self
            .proposal(now, held, leader)
            .filter(|block| self.may_prevote(*block));
        if let Some(block) = proposal.filter(|block| held.contains(block)) {
            self.own.prevote = Some(block);
        }

        // Step 2: accept.
        self.accept();

        // Step 3: lock.
        let view = self.own.view;
        let current = self
            .own
            .accepted
            .iter()
            .copied()
            .find(|ballot| ballot.view == view || self.mistake == Some(Mistake::LockInAnyView));
        if let Some(ballot) = current
            && (view == 0 || self.acceptors(ballot) >= self.quorum)
        {
            self.own.lock = Some(ballot);
        }

        // Step 4: decide.
        let committed = self
            .stances()
            .filter_map(|stance| stance.lock)
            .find(|lock| self.lockers(*lock) >= self.quorum);
        self.decided = self.decided.or(committed.map(|ballot| ballot.block));

        self.decided
            .or(proposal)
            .filter(|block| !held.contains(block))
    }

    /// Returns the block that this validator may vote for.
    pub fn decided(&self) -> Option<BlockId> {
        self.decided
    }

    /// Returns the stance to send to all other validators, if it has changed. With `repeats`, an
    /// unchanged stance is also returned at regular intervals.
    pub fn due_stance(&mut self, now: TimeMs, repeats: bool) -> Option<Stance> {
        let is_due = self.sent.as_ref().is_none_or(|(at, sent)| {
            *sent != self.own || (repeats && at.0.abs_diff(now.0) >= REPEAT_MS)
        });
        if !is_due || !self.has_begun() {
            return None;
        }
        self.sent = Some((now, self.own.clone()));
        Some(self.own.clone())
    }

    /// Returns the validators that have sent no stance, if the agreement waits because too few take
    /// part.
    pub fn absent(&self) -> Option<Vec<NodeId>> {
        let waits =
            self.has_begun() && self.decided.is_none() && self.stances().count() < self.quorum;
        let is_absent = |node: &NodeId| *node != self.me && !self.peers.contains_key(node);
        waits.then(|| self.validators.iter().copied().filter(is_absent).collect())
    }

    /// Returns whether an honest validator is known to have a block. Byzantine followers alone
    /// cannot start a height.
    fn has_begun(&self) -> bool {
        self.own.prevote.is_some() || self.own.view > 0 || self.peers.len() > self.faulty_max
    }

    fn stances(&self) -> impl Iterator<Item = &Stance> {
        self.peers.values().chain([&self.own])
    }

    fn count(&self, matches: impl Fn(&Stance) -> bool) -> usize {
        self.stances().filter(|stance| matches(stance)).count()
    }

    fn prevoters(&self, ballot: Ballot) -> usize {
        self.count(|stance| stance.prevoted() == Some(ballot))
    }

    fn acceptors(&self, ballot: Ballot) -> usize {
        self.count(|stance| stance.accepted.contains(&ballot))
    }

    fn lockers(&self, ballot: Ballot) -> usize {
        self.count(|stance| stance.lock == Some(ballot))
    }

    /// Counts the validators that are in `view` or a later one.
    fn reached(&self, view: u32) -> usize {
        self.count(|stance| stance.view >= view)
    }

    fn timeout_ms(&self) -> u64 {
        ((u64::from(self.own.view) + 1) * VIEW_STEP_MS).min(VIEW_MAX_MS)
    }

    /// Returns how long a quorum has been in the current view. A step of the clock in either
    /// direction counts as time.
    fn elapsed_ms(&self, now: TimeMs) -> u64 {
        self.view_began.map_or(0, |began| began.0.abs_diff(now.0))
    }

    /// Enters the next view after a timeout, or jumps to a view that an honest validator has
    /// reached. The timer runs only once a quorum is in the current view, so no validator runs
    /// ahead alone.
    fn change_view(&mut self, now: TimeMs) {
        let has_expired = self.decided.is_none() && self.elapsed_ms(now) >= self.timeout_ms();
        let reached = self
            .peers
            .values()
            .map(|stance| stance.view)
            .filter(|view| self.reached(*view) > self.faulty_max)
            .max()
            .unwrap_or(0);
        let view = self
            .own
            .view
            .saturating_add(u32::from(has_expired))
            .max(reached);
        self.enter_view(view);

        if self.view_began.is_none() && self.reached(view) >= self.quorum {
            self.view_began = Some(now);
        }
    }

    /// Moves to `view`, unless this validator has already reached it.
    fn enter_view(&mut self, view: u32) {
        if view > self.own.view {
            self.own.view = view;
            self.own.prevote = None;
            self.view_began = None;
        }
    }

    /// Returns the prevote of a peer in the current view.
    fn prevote_of(&self, node: NodeId) -> Option<BlockId> {
        self.peers
            .get(&node)
            .filter(|stance| stance.view == self.own.view)?
            .prevote
    }

    /// Returns the block that is proposed in the current view, as far as this validator knows.
    fn proposal(&self, now: TimeMs, held: &[BlockId], leader: Option<NodeId>) -> Option<BlockId> {
        let view = self.own.view;
        let own = held.first().copied();
        if view == 0 {
            let mut prevotes = self.peers.values().filter_map(Stance::prevoted);
            let backed = prevotes.find(|ballot| self.prevoters(*ballot) > self.faulty_max);
            return own
                .or(backed.map(|ballot| ballot.block))
                .or_else(|| self.prevote_of(leader?));
        }

        // The coordinator rotates with the height and the view.
        let turn = self
            .own
            .height
            .0
            .wrapping_add(u64::from(view))
            .checked_rem(self.validators.len() as u64)?;
        let coordinator = *self.validators.get(usize::try_from(turn).ok()?)?;
        if coordinator != self.me {
            return self.prevote_of(coordinator);
        }

        // This validator is the coordinator. Wait for part of the timeout, so that the locks of the
        // previous view are known before it proposes.
        if self.elapsed_ms(now) < self.timeout_ms() / 9 {
            return None;
        }

        let confirmed = self
            .own
            .accepted
            .iter()
            .copied()
            .filter(|ballot| self.acceptors(*ballot) >= self.quorum);
        confirmed
            .chain(self.own.lock)
            .max()
            .map(|ballot| ballot.block)
            .or(own)
    }

    /// The locking rule: a validator prevotes once per view, and only as its lock allows.
    fn may_prevote(&self, block: BlockId) -> bool {
        let is_first = self.own.prevote.is_none() || self.mistake == Some(Mistake::SecondPrevote);
        is_first
            && self
                .own
                .lock
                .is_none_or(|lock| lock.block == block || self.overrides(block, lock))
    }

    /// Returns whether this validator has accepted `block` in a view after that of `lock`.
    fn overrides(&self, block: BlockId, lock: Ballot) -> bool {
        let mut accepted = self
            .own
            .accepted
            .iter()
            .filter(|ballot| ballot.block == block);
        match self.mistake {
            Some(Mistake::IgnoreLock) => true,
            Some(Mistake::UnlockByOlderBallot) => accepted.next().is_some(),
            _ => accepted.any(|ballot| ballot.view > lock.view),
        }
    }

    /// Step 2 of the protocol: accepts each ballot with `q` prevotes or `f + 1` acceptances.
    fn accept(&mut self) {
        let mentioned = self
            .stances()
            .flat_map(|stance| stance.accepted.iter().copied().chain(stance.prevoted()));
        let proven: Vec<Ballot> = mentioned
            .filter(|ballot| !self.own.accepted.contains(ballot))
            .filter(|ballot| ballot.view > 0 || self.own.prevoted() == Some(*ballot))
            .filter(|ballot| {
                self.prevoters(*ballot) >= self.quorum || self.acceptors(*ballot) > self.faulty_max
            })
            .collect();

        self.own.accepted.extend(proven);
        while self.own.accepted.len() > ACCEPTED_MAX {
            self.own.accepted.pop_first();
        }
    }
}
