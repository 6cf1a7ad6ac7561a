//! What a validator does with what its tracker decides, and when it proposes.

use std::sync::{Arc, Mutex, PoisonError};

use mesh30k_consensus::finality::sign_file::{DiskSignFile, SignFile};
use mesh30k_consensus::finality::{
    ChainAction, Decision, Evidence, HaltReport, SignLog, SignLogError, TermKey, TrackerConfig, VoteKey,
};
use mesh30k_ledger::block::{Block, MAX_TRANSACTIONS};
use mesh30k_ledger::execute::{Selection, select};
use mesh30k_ledger::finality::{Header, SignedVote, Vote};
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::query;
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::state::{StateError, StateRead};
use mesh30k_ledger::types::{AccountId, Height, NodeId, TimeMs};

use crate::app::Shared;
use crate::core::{Finalized, StorageFailed};
use crate::mempool::Mempool;
use crate::signature_cache::SignatureCache;

/// What is left to do outside once an action is carried out.
#[derive(Debug)]
pub enum Effect {
    /// Send this vote to all other validators; one that is lost is asked for again.
    SendVote(Box<SignedVote>),
    /// A block is final and written.
    Finalized(Box<Finalized>),
    /// Ask the other validators for their votes, or the certificate, of this height.
    AskForVotes {
        height: Height,
        /// Counts from 0, for choosing peers.
        attempt: u32,
    },
    /// This validator signs nothing any more, for this reason: say so where people look.
    StopSigning(String),
    /// Keep and spread.
    Report(Box<Evidence>),
    /// Write the report and stop serving.
    Halt(Box<HaltReport>),
}

/// What a leader does next.
#[derive(Debug)]
pub enum Proposal {
    /// It hands this block to Raft.
    Block(Box<Block>),
    /// It hands leadership on.
    StepDown {
        /// To the next validator after this one.
        to: NodeId,
    },
    /// It waits for a change, at most until then.
    Wait {
        /// When the answer changes by itself.
        until: Option<TimeMs>,
    },
}

/// A validator: the one that signs.
pub struct Validator<F: SignFile = DiskSignFile> {
    me: NodeId,
    key: SecretKey,
    context: ChainContext,
    shared: Arc<Shared>,
    /// `None`: it follows and never signs.
    sign_log: Option<SignLog<F>>,
    /// The last term it led, and whether it may sign headers in it.
    office: Option<(u64, bool)>,
}

impl<F: SignFile> Validator<F> {
    /// A validator over its core. Without a sign-log it follows and never signs.
    pub const fn new(
        me: NodeId,
        key: SecretKey,
        context: ChainContext,
        shared: Arc<Shared>,
        sign_log: Option<SignLog<F>>,
    ) -> Self {
        Self { me, key, context, shared, sign_log, office: None }
    }

    /// Carries out what the tracker decided, in order, until nothing is left that it can do alone. Waits for the disk where a
    /// vote is recorded.
    ///
    /// # Errors
    /// Storage that fails: the process must end.
    pub fn carry_out_next(&mut self) -> Result<Option<Effect>, StorageFailed> {
        loop {
            let action = self.shared.core().next_action();
            let Some(action) = action else { return Ok(None) };
            if let Some(effect) = self.carry_out(action)? {
                return Ok(Some(effect));
            }
        }
    }

    fn carry_out(&mut self, action: ChainAction) -> Result<Option<Effect>, StorageFailed> {
        Ok(match action {
            ChainAction::SignAndSendVote { vote } => self.sign(vote),
            ChainAction::Finalize { height, certificate } => {
                let now = self.shared.now();
                let mut core = self.shared.core();
                core.proposer.on_final(now);
                Some(Effect::Finalized(Box::new(core.finalize(height, certificate)?)))
            }
            ChainAction::RequestVotes { height, attempt } => Some(Effect::AskForVotes { height, attempt }),
            ChainAction::OwnVoteSeen { vote } => {
                let log = self.sign_log.as_mut();
                let witnessed = log.map(|log| log.witness(VoteKey::of(&vote), vote.signing_hash()));
                witnessed.and_then(Result::err).map(|error| self.stop_signing(&error))
            }
            ChainAction::Report { evidence } => Some(Effect::Report(evidence)),
            ChainAction::Halt { report } => Some(Effect::Halt(report)),
        })
    }

    /// The record is on disk before the vote leaves.
    fn sign(&mut self, vote: Vote) -> Option<Effect> {
        let log = self.sign_log.as_mut()?;
        if let Err(error) = log.record(VoteKey::of(&vote), vote.signing_hash()) {
            return Some(self.stop_signing(&error));
        }
        let signed = vote.sign(&self.key);
        let now = self.shared.now();
        self.shared.core().push(|tracker| tracker.on_signed(now, signed));
        Some(Effect::SendVote(Box::new(signed)))
    }

    fn stop_signing(&self, error: &SignLogError) -> Effect {
        tracing::error!(%error, "this validator stops signing");
        self.shared.core().tracker.stop_voting();
        Effect::StopSigning(error.to_string())
    }

    /// Whether [`Self::take_office`] is still to come in this term.
    #[must_use]
    pub fn is_new_leader(&self, term: u64) -> bool {
        self.office.is_none_or(|(known, _)| known != term)
    }

    /// This node leads in `term`: notes it, so that no later process signs headers in it. Waits for the disk. Where that is refused, it
    /// [steps down](Proposal::StepDown) instead of proposing; without room on the disk it does neither.
    pub fn take_office(&mut self, term: u64) {
        let key = {
            let core = self.shared.core();
            if core.is_read_only() {
                return;
            }
            let TrackerConfig { epoch, round, .. } = *core.tracker.config();
            TermKey { epoch, round, term }
        };
        let noted = self.sign_log.as_mut().map(|log| log.record_term(key));
        if let Some(Err(error)) = &noted {
            tracing::error!(%error, "this validator does not propose in this term");
        }
        self.office = Some((term, matches!(noted, Some(Ok(())))));
    }

    /// A block, when it is time for one and this node leads in `term`, for which it has [taken office](Self::take_office). It counts as
    /// proposed: hand it to Raft.
    ///
    /// # Errors
    /// Storage that fails: the process must end.
    pub fn propose(
        &self,
        term: u64,
        pool: &Mutex<Mempool>,
        signatures: &SignatureCache,
    ) -> Result<Proposal, StorageFailed> {
        let failed = |error: StateError| StorageFailed(error.to_string());
        let now = self.shared.now();
        let mut core = self.shared.core();
        if core.is_read_only() {
            return Ok(Proposal::Wait { until: None });
        }
        let next_due = query::next_due(core.state()).map_err(failed)?;
        let may_sign = self.office == Some((term, true)) && core.tracker.is_voting();
        let pause = |until| Ok(Proposal::Wait { until });
        // Asked twice: gathering candidates is work, and what waits may be ordered already, here or by another leader.
        let pooled = pool.lock().unwrap_or_else(PoisonError::into_inner).len();
        let waiting = pooled.saturating_sub(core.unfinal_transactions()).max(pooled.min(1));
        match core.decide(now, term, may_sign, waiting, next_due) {
            Decision::Propose { .. } => {}
            Decision::Wait { until, .. } => return pause(until),
            Decision::StepDown => {
                core.proposer.stepped_down(now, term);
                let next = self.next_validator(core.state()).map_err(failed)?;
                return next.map_or_else(|| pause(None), |to| Ok(Proposal::StepDown { to }));
            }
        }
        let candidates = {
            let state = core.state();
            let next_nonce = |account: &AccountId| query::next_nonce(state, account).unwrap_or(0);
            pool.lock().unwrap_or_else(PoisonError::into_inner).candidates(MAX_TRANSACTIONS, next_nonce)
        };
        let time = match core.decide(now, term, may_sign, candidates.len(), next_due) {
            Decision::Propose { time, .. } => time,
            Decision::Wait { until, .. } => return pause(until),
            // Asked a moment ago, and the core was not let go of.
            Decision::StepDown => return pause(None),
        };
        let (state, tip) = (core.state().clone(), core.tip_header());
        drop(core);
        let chosen = self.shared.work(|| select(&state, time, candidates, signatures)).map_err(failed)?;
        drop_hopeless(&chosen, pool);
        let mut core = self.shared.core();
        if core.tip_header() != tip {
            // Another block came in between: one on the old tip would change nothing.
            return pause(Some(now));
        }
        let block = self.build(core.state(), chosen, term, time).map_err(failed)?;
        core.proposer.proposed(now, term, block.header.height, block.transactions.len());
        Ok(Proposal::Block(Box::new(block)))
    }

    /// In the order of the set, round and round: were all to hand on to the same one, two that have halted would keep leadership
    /// between them.
    fn next_validator(&self, state: &dyn StateRead) -> Result<Option<NodeId>, StateError> {
        let nodes: Vec<NodeId> = query::validator_set(state)?.0.iter().map(|validator| validator.node).collect();
        let after_me = nodes.iter().skip_while(|node| **node != self.me).skip(1);
        Ok(after_me.chain(&nodes).find(|node| **node != self.me).copied())
    }

    fn build(&self, state: &dyn StateRead, chosen: Selection, term: u64, time: TimeMs) -> Result<Block, StateError> {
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
        Ok(Block::sign(header, chosen.included, &self.context, &self.key))
    }
}

/// Takes out of the pool what can never be ordered.
fn drop_hopeless(chosen: &Selection, pool: &Mutex<Mempool>) {
    for (signed, rejection) in chosen.refused.iter().filter(|(_, rejection)| !rejection.is_premature()) {
        tracing::info!(id = %signed.id(), %rejection, "a transaction can never be ordered and is dropped");
        pool.lock().unwrap_or_else(PoisonError::into_inner).remove(&signed.tx.account, signed.tx.nonce);
    }
}
