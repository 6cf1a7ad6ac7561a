//! Validator role: executes the finality tracker's actions, signs votes and proposes blocks.
//!
//! This is the only part of a validator that signs blocks and votes. The event loop calls
//! [`Validator::propose`] on the leader, and passes the block to [`crate::order()`]. Every
//! validator calls [`Validator::next_effect`], which signs the votes and stores the final blocks
//! that [`crate::Core`] has queued.
//!
//! The submodules order blocks through Raft, execute them, and watch the leader.

pub(crate) mod app;
pub(crate) mod catch_up;
pub(crate) mod censorship_check;
pub(crate) mod core;
pub(crate) mod order;
pub(crate) mod watchdog;

use std::sync::Arc;

use mesh30k_consensus::finality::sign_file::{DiskSignFile, SignFile};
use mesh30k_consensus::finality::{
    ChainAction, Decision, Evidence, HaltReport, SignLog, SignLogError, TermKey, TrackerConfig,
    VoteKey,
};
use mesh30k_ledger::block::{Block, MAX_BLOCK_BYTES, MAX_BLOCK_WEIGHT, MAX_TRANSACTIONS};
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::execute::{Selection, select};
use mesh30k_ledger::finality::{Header, SignedVote, Vote};
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::state::{StateError, StateRead};
use mesh30k_ledger::types::{Height, NodeId, Scope, TimeMs};
use parking_lot::Mutex;
use tracing::{debug, debug_span};

use self::app::SharedCore;
use self::core::{Finalized, StorageFailed, Timing};
use crate::block_time::proposed_time;
use crate::mempool::Mempool;
use crate::mempool::next_nonces::with_next_nonces;
use crate::signature_cache::SignatureCache;

/// A side effect that the caller must perform after the validator has executed an action.
#[derive(Debug)]
pub enum Effect {
    /// Send this vote to all other validators. If the message is lost, they request the vote again.
    SendVote(Box<SignedVote>),
    /// A block has been finalised and stored.
    Finalized(Box<Finalized>),
    /// Request the votes or the certificate for this height from the other validators.
    AskForVotes {
        height: Height,
        /// Attempt number, starting at 0. Used to rotate between peers.
        attempt: u32,
    },
    /// This validator has stopped signing for the given reason. Report it to the operator.
    StopSigning(String),
    /// Store and gossip this evidence.
    Report(Box<Evidence>),
    /// Write the halt report and stop serving.
    Halt(Box<HaltReport>),
}

/// The leader's next step.
#[derive(Debug)]
pub enum Proposal {
    /// Submit this block to Raft.
    Block(Box<Block>),
    /// Transfer leadership.
    StepDown {
        /// The next validator in the set.
        to: NodeId,
    },
    /// Wait for new input, or until the deadline.
    Wait {
        /// The time at which to decide again even without new input.
        until: Option<TimeMs>,
    },
}

/// The signing side of a validator. It owns the key and the sign log.
pub struct Validator<F: SignFile = DiskSignFile> {
    pub(crate) me: NodeId,
    pub(crate) key: SecretKey,
    pub(crate) context: ChainContext,
    pub(crate) shared: Arc<SharedCore>,
    /// `None` if this validator only follows the chain and never signs.
    sign_log: Option<SignLog<F>>,
    has_write_failed: bool,
    /// The last Raft term that this validator led. The flag is true if it may sign block headers in
    /// that term.
    led_term: Option<(u64, bool)>,
}

impl<F: SignFile> Validator<F> {
    /// Creates a validator on a shared core. Without a sign log, it follows the chain but never
    /// signs.
    pub const fn new(
        me: NodeId,
        key: SecretKey,
        context: ChainContext,
        shared: Arc<SharedCore>,
        sign_log: Option<SignLog<F>>,
    ) -> Self {
        Self {
            me,
            key,
            context,
            shared,
            sign_log,
            has_write_failed: false,
            led_term: None,
        }
    }

    /// Executes queued actions in order until one yields an [`Effect`] or none is left. Blocks on
    /// disk I/O while it records a vote.
    ///
    /// # Errors
    /// Fails on a storage error, after which the process must exit.
    pub fn next_effect(&mut self) -> Result<Option<Effect>, StorageFailed> {
        loop {
            let action = self.shared.core().next_action();
            let Some(action) = action else {
                return Ok(None);
            };
            if let Some(effect) = self.execute_action(action)? {
                return Ok(Some(effect));
            }
        }
    }

    fn execute_action(&mut self, action: ChainAction) -> Result<Option<Effect>, StorageFailed> {
        Ok(match action {
            ChainAction::SignAndSendVote { vote } => self.sign(vote),
            ChainAction::Finalize {
                height,
                certificate,
            } => {
                let _span = crate::block_span(height, certificate.block).entered();
                let now = self.shared.now();
                let mut core = self.shared.core();
                core.proposer.on_final(now);
                self.shared
                    .time_gate()
                    .on_final(core.tracker.tip().height, core.tracker.tip().time);
                Some(Effect::Finalized(Box::new(
                    core.finalize(height, certificate)?,
                )))
            }
            ChainAction::RequestVotes { height, attempt } => {
                Some(Effect::AskForVotes { height, attempt })
            }
            ChainAction::OwnVoteSeen { vote } => {
                let log = self.sign_log.as_mut();
                let witnessed = log.map(|log| log.witness(VoteKey::of(&vote), vote.signing_hash()));
                witnessed
                    .and_then(Result::err)
                    .map(|error| self.stop_signing(&error))
            }
            ChainAction::Report { evidence } => Some(Effect::Report(evidence)),
            ChainAction::Halt { report } => Some(Effect::Halt(report)),
        })
    }

    /// Signs a vote after recording it durably in the sign log.
    fn sign(&mut self, vote: Vote) -> Option<Effect> {
        let log = self.sign_log.as_mut()?;
        if let Err(error) = log.record(VoteKey::of(&vote), vote.signing_hash()) {
            return Some(self.stop_signing(&error));
        }

        // A validator's own vote counts towards the quorum too.
        let signed = vote.sign(&self.key);
        let now = self.shared.now();
        self.shared
            .core()
            .push(|tracker| tracker.on_signed(now, signed));
        Some(Effect::SendVote(Box::new(signed)))
    }

    /// Returns whether a write to the sign log has failed. Only a new validator with a reopened log
    /// can then sign.
    pub const fn has_write_failed(&self) -> bool {
        self.has_write_failed
    }

    fn stop_signing(&mut self, error: &SignLogError) -> Effect {
        tracing::error!(%error, "validator stopped signing");
        self.has_write_failed |= matches!(error, SignLogError::Io(_));
        self.shared.core().tracker.stop_voting();
        Effect::StopSigning(error.to_string())
    }

    /// Returns whether [`Self::record_leadership`] has yet to be called for `term`.
    pub fn is_new_leader(&self, term: u64) -> bool {
        self.led_term.is_none_or(|(led, _)| led != term)
    }

    /// Records in the sign log that this node is the leader of `term`. This prevents double
    /// signing: after a process restart, the node will not sign block headers in that term again.
    /// Blocks on disk I/O.
    ///
    /// If the sign log refuses the term, the validator [steps down](Proposal::StepDown) instead of
    /// proposing. In read-only mode this call does nothing.
    pub fn record_leadership(&mut self, term: u64) {
        let key = {
            let core = self.shared.core();
            if core.is_read_only() {
                return;
            }
            let TrackerConfig { epoch, round, .. } = *core.tracker.config();
            TermKey { epoch, round, term }
        };

        let recorded = self.sign_log.as_mut().map(|log| log.record_term(key));
        if let Some(Err(error)) = &recorded {
            tracing::error!(%error, "validator cannot propose in this term");
            self.has_write_failed |= matches!(error, SignLogError::Io(_));
        }
        self.led_term = Some((term, matches!(recorded, Some(Ok(())))));
    }

    /// Builds and signs a block if one is due.
    ///
    /// This node must be the leader of `term` and must have called [`Self::record_leadership`] for
    /// it. A returned block counts as proposed, so the caller must submit it to Raft.
    ///
    /// # Errors
    /// Fails on a storage error, after which the process must exit.
    pub fn propose(
        &self,
        term: u64,
        pool: &Mutex<Mempool>,
        signatures: &SignatureCache,
    ) -> Result<Proposal, StorageFailed> {
        let now = self.shared.now();
        let mut core = self.shared.core();
        if core.is_read_only() {
            return Ok(Proposal::Wait { until: None });
        }

        let timing = Timing {
            next_due: next_due(core.state())?,
            min_interval_ms: query::parameter(core.state(), Parameter::MinBlockIntervalMs)?,
        };
        let may_sign = self.led_term == Some((term, true)) && core.tracker.is_voting();
        let pause = |until| Ok(Proposal::Wait { until });

        // Decide whether to propose in two steps. First use the mempool size, which is cheap but
        // may include transactions in non-final blocks. Then use the actual candidates.
        let pooled = pool.lock().len();
        let waiting = pooled
            .saturating_sub(core.unfinal_transactions())
            .max(pooled.min(1));
        match core.decide(now, term, may_sign, waiting, timing) {
            Decision::Propose { .. } => {}
            Decision::Wait { until, .. } => return pause(until),
            Decision::StepDown => {
                debug!(
                    term,
                    may_sign, "leader cannot propose another block in this term"
                );
                core.proposer.stepped_down(now, term);
                let next = self.next_validator(core.state())?;
                let Some(to) = next else { return pause(None) };
                return Ok(Proposal::StepDown { to });
            }
        }

        // Take the candidates from the mempool, and decide again with their real number.
        let is_frozen = query::freeze(core.state(), &Scope::Global)?.is_some();
        let candidates = with_next_nonces(core.state(), |next_nonce| {
            pool.lock()
                .candidates(MAX_TRANSACTIONS, is_frozen, next_nonce)
        })?;
        let time = match core.decide(now, term, may_sign, candidates.len(), timing) {
            Decision::Propose { time, .. } if core.may_rewind(now, self.me) => {
                proposed_time(now, time)
            }
            Decision::Propose { time, .. } => time,
            Decision::Wait { until, .. } => return pause(until),
            // Not expected: the first decision was made under the same lock.
            Decision::StepDown => return pause(None),
        };

        // Selection executes the candidates, so it runs without the core's lock.
        let state = core.state().clone();
        let tip = core.tip_header();
        drop(core);
        let is_whole_pool = candidates.len() < MAX_TRANSACTIONS;
        let chosen = self
            .shared
            .work(|| select(&state, time, candidates, signatures))?;
        drop_unincludable(&chosen, pool);

        let mut core = self.shared.core();
        if core.tip_header() != tip {
            // The tip changed during selection, so a block on the old tip would be a no-op.
            return pause(Some(now));
        }
        log_left_out(tip.0.next(), &chosen);

        // Treat a mempool with only premature transactions as empty. They would otherwise cause one
        // empty block after another.
        let must_all_wait =
            chosen.included.is_empty() && chosen.refused.iter().all(|(_, why)| why.is_premature());
        if is_whole_pool
            && must_all_wait
            && let Decision::Wait { until, .. } = core.decide(now, term, may_sign, 0, timing)
        {
            return pause(until);
        }

        let block = self.build(core.state(), chosen, term, time)?;
        core.proposer
            .proposed(now, term, block.header.height, block.transactions.len());
        core.proposed_heavy_block = timing.min_interval_ms > 0 && is_heavy(&block);
        Ok(Proposal::Block(Box::new(block)))
    }

    /// Returns the validator after this one in the set, wrapping around. Rotating through the set
    /// prevents two halted validators from passing leadership back and forth forever.
    fn next_validator(&self, state: &dyn StateRead) -> Result<Option<NodeId>, StateError> {
        let nodes: Vec<NodeId> = query::validator_set(state)?
            .0
            .iter()
            .map(|validator| validator.node)
            .collect();
        let after_me = nodes.iter().skip_while(|node| **node != self.me).skip(1);
        Ok(after_me
            .chain(&nodes)
            .find(|node| **node != self.me)
            .copied())
    }

    /// Builds and signs the block that follows `state`.
    fn build(
        &self,
        state: &dyn StateRead,
        chosen: Selection,
        term: u64,
        time: TimeMs,
    ) -> Result<Block, StateError> {
        let tip = query::tip(state)?;
        let header = Header {
            chain: self.context.chain,
            epoch: query::epoch(state)?,
            round: tip.round,
            height: tip.height.next(),
            parent: tip.block,
            tx_root: Block::transactions_root(&chosen.included),
            parent_state_root: tip.state_root,
            next_validators_hash: query::next_validator_set(state)?.hash(),
            time,
            term,
            proposer: self.me,
            reset: None,
        };
        Ok(Block::sign(
            header,
            chosen.included,
            &self.context,
            &self.key,
        ))
    }
}

/// Returns the time at which a block is needed even without transactions.
///
/// A private mesh produces the last block of an epoch and the first of the next without delay. It
/// changes validators because a member is gone or leaving, and cannot tolerate another failure
/// until the change is complete.
fn next_due(state: &dyn StateRead) -> Result<Option<TimeMs>, StateError> {
    if query::network_kind(state)?.is_membership_closed() {
        let is_last = query::next_validator_set(state)? != query::validator_set(state)?;
        if is_last || query::epoch_validators(state, query::epoch(state)?)?.is_none() {
            return Ok(Some(TimeMs(0)));
        }
    }
    query::next_due(state)
}

/// Returns whether the block is at least half full by weight or size.
fn is_heavy(block: &Block) -> bool {
    block.weight() >= MAX_BLOCK_WEIGHT / 2 || encode(block).len() >= MAX_BLOCK_BYTES / 2
}

/// Logs why the block at `height` leaves transactions in the mempool.
fn log_left_out(height: Height, chosen: &Selection) {
    let _span = debug_span!("block", height = height.0).entered();
    if chosen.included.len() >= MAX_TRANSACTIONS {
        debug!(
            transactions_max = MAX_TRANSACTIONS,
            "block is full; other transactions wait for the next one"
        );
    }

    for signed in &chosen.left {
        let _span = debug_span!("transaction", id = %signed.id()).entered();
        debug!(
            weight = signed.tx.weight(),
            block_weight_max = MAX_BLOCK_WEIGHT,
            block_bytes_max = MAX_BLOCK_BYTES,
            "transaction waits: the block is full"
        );
    }

    for (signed, reason) in chosen
        .refused
        .iter()
        .filter(|(_, rejection)| rejection.is_premature())
    {
        let _span = debug_span!("transaction", id = %signed.id()).entered();
        debug!(%reason, "transaction waits: it is not valid yet");
    }
}

/// Removes permanently invalid transactions from the mempool.
fn drop_unincludable(chosen: &Selection, pool: &Mutex<Mempool>) {
    for (signed, rejection) in chosen
        .refused
        .iter()
        .filter(|(_, rejection)| !rejection.is_premature())
    {
        tracing::info!(id = %signed.id(), %rejection, "dropping transaction that can never be included");
        pool.lock().remove(&signed.tx.account, signed.tx.nonce);
    }
}
