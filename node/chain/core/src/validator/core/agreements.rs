//! Runs the [agreement](mesh30k_consensus::finality::agreement) on each executed block before this
//! validator votes.
//!
//! The decided block is normally the one from the Raft log. Otherwise the validator fetches it from
//! a peer as a *candidate*, and replaces its non-final blocks. It can therefore keep voting even if
//! its Raft log is unusable, for example after a forged Raft snapshot. Candidates exist only for
//! the lowest non-final height, so they execute on the final state.

use std::collections::BTreeMap;

use mesh30k_backoff::Backoff;
use mesh30k_consensus::finality::agreement::{Agreement, Stance};
use mesh30k_consensus::finality::chain::VOTE_WINDOW;
use mesh30k_consensus::storage::StoreError;
use mesh30k_ledger::block::Block;
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::execute::Execution;
use mesh30k_ledger::state::Overlay;
use mesh30k_ledger::types::{BlockId, Height, NodeId, TimeMs};

use super::fsync::{Fsync, Wake};
use super::{Core, StorageFailed};
use crate::store::LedgerStore;

/// Time that Raft gets to deliver a missing block before it is fetched, in ms.
const RAFT_GRACE_MS: u64 = 250;
/// Delay before the next validator is asked for a block.
const FETCH_RETRY: Backoff = Backoff::from_millis(250, 4_000);

/// A message that the caller must send. Both kinds are repeated if they are lost.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AgreementMessage {
    /// Send this stance to all other validators, which pass it to [`Core::on_stance`].
    Stance(Box<Stance>),
    /// Request a block from validator `from`, and pass it to [`crate::SharedCore::on_candidate`].
    Fetch {
        from: NodeId,
        height: Height,
        block: BlockId,
    },
}

/// A valid block for the lowest non-final height that came from a peer. Each view of the agreement
/// adds at most one.
struct Candidate {
    block: Block,
    execution: Execution,
    /// Set when the write to disk starts.
    saved: Option<Fsync>,
}

/// The block that this validator is waiting for.
#[derive(Clone, Copy)]
struct PendingFetch {
    block: BlockId,
    /// The time of the last request, or at which the wait began.
    since: TimeMs,
    requests: u32,
}

/// The agreements on all non-final heights.
#[derive(Default)]
pub(crate) struct Agreements {
    /// This validator, or `None` if it votes without an agreement.
    me: Option<NodeId>,
    /// The Raft leader at the last censorship check.
    pub(crate) leader: Option<NodeId>,
    /// Whether the last executed block was a candidate. The next one is then fetched without
    /// waiting for Raft.
    pub(super) is_off_log: bool,
    heights: BTreeMap<Height, Agreement>,
    /// The latest fsync of each height's stance, from the last final height on.
    fsyncs: BTreeMap<Height, Fsync>,
    /// An injected bug for tests: stances count as synced without an fsync.
    pub(super) omits_fsync: bool,
    /// Whether the stances from before the last restart have been loaded.
    has_resumed: bool,
    /// The stored blocks that this validator has prevoted. Others may be locked on them, so it
    /// serves them until their height is final.
    prevoted: Vec<Block>,
    candidates: Vec<Candidate>,
    wanted: Option<PendingFetch>,
    /// Selects the validator to ask for blocks. It changes only when a request stays unanswered.
    source: usize,
}

impl Agreements {
    /// Returns whether this validator's stance for `height` may be sent and acted on.
    fn is_synced(&self, height: Height) -> Result<bool, StoreError> {
        let Some(fsync) = self.fsyncs.get(&height) else {
            return Ok(true);
        };
        fsync.is_done()
    }

    /// Returns whether a stance for the height before `height` is on disk.
    fn has_synced_parent(&self, height: Height) -> Result<bool, StoreError> {
        let Some(fsync) = self.fsyncs.get(&Height(height.0.saturating_sub(1))) else {
            return Ok(false);
        };
        fsync.is_done()
    }

    /// Records which block is missing, if any. If a fetch is due, counts the attempt and returns
    /// the block's id.
    fn begin_fetch_if_due(&mut self, now: TimeMs, missing: Option<BlockId>) -> Option<BlockId> {
        let ongoing = self
            .wanted
            .take()
            .filter(|wanted| Some(wanted.block) == missing);
        let wanted = self.wanted.insert(ongoing.unwrap_or(PendingFetch {
            block: missing?,
            since: now,
            requests: 0,
        }));

        let wait_ms = match wanted.requests.checked_sub(1) {
            Some(earlier) => FETCH_RETRY.delay_ms(earlier),
            None if self.is_off_log => 0,
            None => RAFT_GRACE_MS,
        };
        if wanted.since.0.abs_diff(now.0) < wait_ms {
            return None;
        }

        self.source = self.source.wrapping_add(usize::from(wanted.requests > 0));
        wanted.since = now;
        wanted.requests = wanted.requests.saturating_add(1);
        Some(wanted.block)
    }
}

impl Core {
    /// Makes each vote wait for an agreement, if the validator set is large enough to tolerate a
    /// Byzantine member.
    pub(super) fn require_agreement(&mut self) {
        let config = self.tracker.config();
        self.agreements.me = config
            .own
            .filter(|me| config.faulty_max() > 0 && config.validators.get(*me).is_some());
        if self.agreements.me.is_some() {
            self.tracker.await_agreement();
        }
    }

    /// Records a stance from validator `from`, whom the transport has authenticated.
    pub fn on_stance(&mut self, from: NodeId, stance: Stance) {
        let depth = stance.height.0.saturating_sub(self.tracker.tip().height.0);
        if (1..=VOTE_WINDOW).contains(&depth)
            && let Some(agreement) = self.agreement(stance.height)
        {
            agreement.on_stance(from, stance);
        }
    }

    /// Returns a non-final block that a peer has requested.
    pub fn unfinal_block(&self, id: BlockId) -> Option<Block> {
        let executed = self.executed.iter().map(|executed| &executed.block);
        let candidates = self
            .agreements
            .candidates
            .iter()
            .map(|candidate| &candidate.block);
        executed
            .chain(candidates)
            .chain(&self.agreements.prevoted)
            .find(|block| block.id() == id)
            .cloned()
    }

    /// Returns the lowest non-final height and the validators that take no part in its agreement,
    /// if it waits for them.
    pub fn absent_validators(&self) -> Option<(Height, Vec<NodeId>)> {
        if !self.is_agreeing() {
            return None;
        }
        let height = self.lowest_unfinal();
        Some((height, self.agreements.heights.get(&height)?.absent()?))
    }

    /// Advances the agreements in height order, and queues the votes for decided blocks. `wake` is
    /// called when a stance has reached the disk.
    pub(crate) fn agree(
        &mut self,
        now: TimeMs,
        wake: &impl Wake,
    ) -> Result<Vec<AgreementMessage>, StoreError> {
        let mut messages = Vec::new();
        if !self.is_agreeing() {
            return Ok(messages);
        }

        self.resume_agreements(wake)?;
        self.forget_prevoted()?;

        // Forget the heights that have become final.
        let lowest = self.lowest_unfinal();
        self.agreements
            .heights
            .retain(|height, _| *height >= lowest);
        self.agreements
            .fsyncs
            .retain(|height, _| height.next() >= lowest);
        self.agreements
            .candidates
            .retain(|candidate| candidate.block.header.height == lowest);

        let leader = self.agreements.leader;
        let executed: Vec<BlockId> = self.tracker.unfinal_blocks().collect();
        for depth in 0..executed.len().max(1) {
            let height = Height(lowest.0.saturating_add(depth as u64));
            let own = executed.get(depth).copied();
            let mut held: Vec<BlockId> = own.into_iter().collect();
            if height == lowest {
                let candidates = &self.agreements.candidates;
                held.extend(candidates.iter().map(|candidate| candidate.execution.block));
            }
            let vouched = self.tracker.vouched(height);

            let Some(agreement) = self.agreement(height) else {
                break;
            };
            if let Some(block) = vouched {
                agreement.on_vouched(block);
            }

            let before = agreement.stance().clone();
            let missing = agreement.step(now, &held, leader);
            let changed = (*agreement.stance() != before).then(|| agreement.stance().clone());
            let decided = agreement.decided();

            if let Some(stance) = changed {
                let early = self.store_stance(&before, &stance, wake)?;
                messages.extend(early.map(Box::new).map(AgreementMessage::Stance));
            }
            if height == lowest {
                messages.extend(self.fetch(now, missing));
            }

            // A stance must be on disk before it is sent or leads to a vote.
            if !self.agreements.is_synced(height)? {
                break;
            }
            let due = self
                .agreement(height)
                .and_then(|agreement| agreement.due_stance(now, height == lowest));
            messages.extend(due.map(Box::new).map(AgreementMessage::Stance));

            // Vote, and continue with the next height, only if the executed block is the decided
            // one.
            if own != decided {
                break;
            }
            let Some(block) = own else { break };
            self.push(|tracker| tracker.on_agreed(now, block));
        }
        Ok(messages)
    }

    /// Loads what this validator stored before it restarted. Only the first call has an effect.
    fn resume_agreements(&mut self, wake: &impl Wake) -> Result<(), StoreError> {
        if self.agreements.has_resumed {
            return Ok(());
        }

        let mut stances = self.overlay.base().stances()?;
        let config = self.tracker.config();
        stances.retain(|stance| (stance.epoch, stance.round) == (config.epoch, config.round));
        self.agreements.prevoted = self.overlay.base().prevoted_blocks()?;

        for stance in stances {
            // The process may have been killed before its last fsync.
            if stance.height >= self.lowest_unfinal() {
                self.sync_stance(stance.height, wake);
            }
            if let Some(next) = self.agreement(stance.height.next()) {
                next.skip_view_0();
            }
            if let Some(agreement) = self.agreement(stance.height) {
                agreement.resume(stance);
            }
        }

        self.agreements.has_resumed = true;
        Ok(())
    }

    /// Stores a stance. Also stores the block that it prevotes, unless Raft will replay that block
    /// after a restart.
    ///
    /// Starts an fsync, unless the only change is an *early* prevote: a first prevote for a block
    /// from the Raft log, after the stance for the parent has been synced. If the stance has both
    /// an early prevote and a lock, returns the prevote-only part, which may be sent before the
    /// fsync.
    fn store_stance(
        &mut self,
        before: &Stance,
        stance: &Stance,
        wake: &impl Wake,
    ) -> Result<Option<Stance>, StoreError> {
        let is_prevoted = |block: &Block| Some(block.id()) == stance.prevote;
        let mut logged = self
            .executed
            .iter()
            .take_while(|executed| executed.position.is_some());
        let is_replayed = stance.view == 0 && logged.any(|executed| is_prevoted(&executed.block));
        let survives_restart = is_replayed || self.agreements.prevoted.iter().any(is_prevoted);
        let block = if survives_restart {
            None
        } else {
            stance.prevote.and_then(|id| self.unfinal_block(id))
        };
        self.overlay.base().store_stance(stance, block.as_ref())?;
        self.agreements.prevoted.extend(block);

        let is_early = is_replayed
            && before.prevote.is_none()
            && self.agreements.has_synced_parent(stance.height)?;
        let early = is_early.then(|| stance.prevote_only());
        if early.as_ref() == Some(stance) {
            return Ok(None);
        }
        self.sync_stance(stance.height, wake);
        Ok(early)
    }

    fn sync_stance(&mut self, height: Height, wake: &impl Wake) {
        let (fsync, done) = Fsync::new(wake);
        if self.agreements.omits_fsync {
            done(Ok(()));
        } else {
            self.overlay.base().flush(done);
        }
        self.agreements.fsyncs.insert(height, fsync);
    }

    /// Deletes the prevoted blocks whose height is final in the store.
    fn forget_prevoted(&mut self) -> Result<(), StoreError> {
        if !self.is_stored() {
            return Ok(());
        }
        let lowest = self.lowest_unfinal();
        for block in self
            .agreements
            .prevoted
            .iter()
            .filter(|block| block.header.height < lowest)
        {
            self.overlay.base().forget_prevoted(block)?;
        }
        self.agreements
            .prevoted
            .retain(|block| block.header.height >= lowest);
        Ok(())
    }

    /// Returns the state on which to execute `block`, if this validator is waiting for it.
    pub(crate) fn state_for_candidate(&self, block: &Block) -> Option<LedgerStore> {
        (self.wants(block) && self.is_stored()).then(|| self.overlay.base().clone())
    }

    /// Keeps a valid block, unless the chain has moved on during its execution.
    pub(crate) fn add_candidate(&mut self, block: Block, execution: Execution) {
        if self.wants(&block) {
            self.agreements.wanted = None;
            self.agreements.candidates.push(Candidate {
                block,
                execution,
                saved: None,
            });
        }
    }

    /// Returns the decided block of the lowest non-final height, if it can now replace what this
    /// validator has executed.
    pub(crate) fn replacement(&self) -> Option<BlockId> {
        let decided = self
            .agreements
            .heights
            .get(&self.lowest_unfinal())?
            .decided()?;
        let is_executed = self.tracker.unfinal_blocks().next() == Some(decided);
        (!is_executed && self.is_agreeing() && self.is_stored()).then_some(decided)
    }

    /// Discards the non-final blocks, and continues with the `decided` candidate once it is on
    /// disk. `wake` is called when a write has completed. The caller must hold the execution lock.
    ///
    /// A recovery statement must contain every non-final block that this validator has voted for. A
    /// candidate is not in the Raft log, so it is stored before the vote.
    pub(crate) fn replace(
        &mut self,
        now: TimeMs,
        decided: BlockId,
        wake: &impl Wake,
    ) -> Result<(), StorageFailed> {
        let store = self.overlay.base().clone();
        if !self.executed.is_empty() {
            let height = self.lowest_unfinal();
            tracing::warn!(%height, %decided, "the validators agreed on another block than the one in the Raft log");
            self.proposer.on_discarded(height);
            self.tracker.discard_unfinal();
            self.executed.clear();
            self.overlay = Overlay::new(store.clone());
            self.is_outdated = false;
        }

        let candidates = &mut self.agreements.candidates;
        let found = candidates
            .iter_mut()
            .enumerate()
            .find(|(_, candidate)| candidate.execution.block == decided);
        let Some((index, Candidate { block, saved, .. })) = found else {
            return Ok(());
        };

        let saved = saved.get_or_insert_with(|| {
            let (fsync, done) = Fsync::new(wake);
            store.store_candidate(block, done);
            fsync
        });
        if !saved.is_done()? {
            return Ok(());
        }

        let Candidate {
            block, execution, ..
        } = candidates.swap_remove(index);
        // Report the block to the censorship detector, even though its proposer bypassed the Raft
        // log.
        let conduct = self.conduct(now, &block, encode(&block).len());
        self.censorship.on_block(conduct);
        self.agreements.is_off_log = true;
        self.settle(now, None, block, Ok(execution)).map(drop)
    }

    fn lowest_unfinal(&self) -> Height {
        self.tracker.tip().height.next()
    }

    /// Returns whether this validator takes part in the agreement. A read-only validator does not:
    /// it would complete the quorum that starts the view timers, but never prevote.
    fn is_agreeing(&self) -> bool {
        self.agreements.me.is_some()
            && self.tracker.halted().is_none()
            && !self.has_ended
            && !self.is_read_only
    }

    /// Returns whether every final block has been written to the store.
    fn is_stored(&self) -> bool {
        self.executed.len() == self.tracker.unfinal()
    }

    fn wants(&self, block: &Block) -> bool {
        let id = block.id();
        let is_wanted = self
            .agreements
            .wanted
            .is_some_and(|wanted| wanted.block == id);
        let is_executed = self.tracker.unfinal_blocks().next() == Some(id);
        is_wanted && !is_executed && block.header.height == self.lowest_unfinal()
    }

    fn agreement(&mut self, height: Height) -> Option<&mut Agreement> {
        let me = self.agreements.me?;
        let config = self.tracker.config();
        Some(
            self.agreements
                .heights
                .entry(height)
                .or_insert_with(|| Agreement::new(config, me, height)),
        )
    }

    fn fetch(&mut self, now: TimeMs, missing: Option<BlockId>) -> Option<AgreementMessage> {
        let block = self.agreements.begin_fetch_if_due(now, missing)?;
        let validators = self
            .tracker
            .config()
            .validators
            .0
            .iter()
            .map(|seat| seat.node);
        let peers: Vec<NodeId> = validators
            .filter(|node| Some(*node) != self.agreements.me)
            .collect();
        let from = *peers.get(self.agreements.source.checked_rem(peers.len())?)?;
        Some(AgreementMessage::Fetch {
            from,
            height: self.lowest_unfinal(),
            block,
        })
    }
}
