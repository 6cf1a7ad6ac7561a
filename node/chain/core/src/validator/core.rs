//! Validator core: keeps executed blocks in memory, on top of the final state, until they become
//! final.
//!
//! A block passes through three steps here:
//!
//! 1. [`Core::settle`] adds its changes to the overlay, and tells the [`ChainTracker`].
//! 2. The tracker queues a vote. The event loop takes it from [`Core::next_action`], and passes the
//!    other validators' votes in through [`Core::push`].
//! 3. When the votes form a certificate, [`Core::finalize`] moves the block from the overlay to the
//!    store.

mod agreements;
mod fsync;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use mesh30k_consensus::app::LogPosition;
use mesh30k_consensus::finality::complaint::SignedComplaint;
use mesh30k_consensus::finality::halt::HaltContext;
use mesh30k_consensus::finality::{
    ChainAction, ChainError, ChainTracker, Decision, HaltReport, Mistake, Proposer, ProposerView,
};
use mesh30k_consensus::storage::StoreError;
use mesh30k_ledger::block::{Block, MAX_BLOCK_BYTES, MAX_BLOCK_WEIGHT, MAX_TRANSACTIONS};
use mesh30k_ledger::execute::{BlockError, Execution};
use mesh30k_ledger::features::upgrades::NEWEST_VERSION;
use mesh30k_ledger::features::validators::ends_epoch;
use mesh30k_ledger::finality::{Certificate, SignedHeader};
use mesh30k_ledger::invariants::InvariantViolation;
use mesh30k_ledger::query;
use mesh30k_ledger::state::{Overlay, StateError};
use mesh30k_ledger::transaction::{MAX_TRANSACTION_BYTES, MAX_TRANSACTION_WEIGHT};
use mesh30k_ledger::types::{Height, NetworkKind, NodeId, TimeMs, TxId};

use crate::block_time::{RewindWitnesses, misdated_ms};
use crate::censorship_detector::complaint_tally::ComplaintTally;
use crate::censorship_detector::{BlockConduct, CensorshipDetector};
use crate::signature_cache::SignatureCache;
use crate::store::{FinalBlock, LedgerStore, StoredBlock};
pub use agreements::AgreementMessage;
use agreements::Agreements;

/// An executed block that is not final yet.
struct Executed {
    block: Block,
    changes: Arc<mesh30k_ledger::state::ChangeSet>,
    stored: StoredParts,
    /// The Raft log position, or `None` if a peer sent the block.
    position: Option<LogPosition>,
}

/// The results of a block's execution, which are stored with it once it is final.
struct StoredParts {
    outcomes: Vec<mesh30k_ledger::outcome::Outcome>,
    due: Vec<mesh30k_ledger::outcome::DueEvent>,
    movements: Vec<mesh30k_ledger::movement::Movement>,
    commitment: mesh30k_ledger::finality::Commitment,
    transactions: Vec<TxId>,
}

/// The result of applying a committed Raft entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Applied {
    /// The entry is a block and was executed.
    Executed(Height),
    /// The entry had no effect, for the given reason.
    NoOp(String),
}

/// A block that has just been finalised and written to storage.
#[derive(Debug)]
pub struct Finalized {
    /// The block and its certificate.
    pub stored: StoredBlock,
    pub changes: Arc<mesh30k_ledger::state::ChangeSet>,
    pub transactions: Vec<TxId>,
}

/// The ledger's constraints on the time of the next block.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timing {
    /// The time at which a block is needed even without transactions.
    pub(crate) next_due: Option<TimeMs>,
    pub(crate) min_interval_ms: u64,
}

/// A fatal storage error. The process must exit rather than continue with state it cannot read or
/// write.
#[derive(Debug, thiserror::Error)]
#[error("ledger storage failed: {0}")]
pub struct StorageFailed(pub String);

impl From<StateError> for StorageFailed {
    fn from(error: StateError) -> Self {
        Self(error.to_string())
    }
}

impl From<StoreError> for StorageFailed {
    fn from(error: StoreError) -> Self {
        Self(error.to_string())
    }
}

/// The validator's state machine. It holds the final state and the non-final blocks, tracks
/// finality, and decides when to propose.
pub struct Core {
    /// Tracks each block from Raft commit to finality.
    pub tracker: ChainTracker,
    pub proposer: Proposer,
    pub(crate) kind: NetworkKind,
    /// Whether this validator's last block was at least half full by weight or size. A backlog of
    /// heavy transactions may be short, so the proposer's count does not detect it.
    pub(crate) proposed_heavy_block: bool,
    pub(crate) censorship: CensorshipDetector,
    pub(crate) complaints: ComplaintTally,
    rewind_witnesses: RewindWitnesses,
    pub(crate) agreements: Agreements,
    /// The final state, with one layer for each block in `executed`.
    overlay: Overlay<LedgerStore>,
    /// The non-final blocks, lowest first.
    executed: VecDeque<Executed>,
    /// The tracker's actions that the event loop has not executed yet.
    actions: VecDeque<ChainAction>,
    /// Set while the disk is full. This validator's votes are then queued in `held` instead of
    /// being sent. There is at most one vote per executed block.
    is_read_only: bool,
    held: VecDeque<ChainAction>,
    /// The position of the last applied Raft entry.
    applied: LogPosition,
    pub(crate) signatures: Arc<SignatureCache>,
    mistake: Option<Mistake>,
    has_ended: bool,
    supported_version: u64,
    /// Whether the last executed block activated a protocol version above `supported_version`.
    is_outdated: bool,
}

impl Core {
    /// Creates a core on top of the last final block of `store`.
    pub fn new(
        tracker: ChainTracker,
        proposer: Proposer,
        store: LedgerStore,
        signatures: Arc<SignatureCache>,
    ) -> Self {
        Self {
            tracker,
            proposer,
            kind: NetworkKind::Public,
            proposed_heavy_block: false,
            censorship: CensorshipDetector::default(),
            complaints: ComplaintTally::default(),
            rewind_witnesses: RewindWitnesses::default(),
            agreements: Agreements::default(),
            overlay: Overlay::new(store),
            executed: VecDeque::new(),
            actions: VecDeque::new(),
            is_read_only: false,
            held: VecDeque::new(),
            applied: LogPosition { term: 0, index: 0 },
            signatures,
            mistake: None,
            has_ended: false,
            supported_version: NEWEST_VERSION,
            is_outdated: false,
        }
    }

    /// Sets the highest supported protocol version.
    ///
    /// If a block activates a higher version, the core stops after that block.
    #[must_use]
    pub fn supporting(self, supported_version: u64) -> Self {
        Self {
            supported_version,
            ..self
        }
    }

    /// Applies the rules for block time of this kind of network. The default is a public one.
    ///
    /// On a public network, this also makes votes wait for the agreement, which
    /// [`crate::SharedCore::agree`] runs. Call it before the first block is executed.
    pub fn set_network_kind(&mut self, kind: NetworkKind) {
        self.kind = kind;
        if kind.trusts_reports() {
            self.tracker.ignore_block_times();
        } else {
            self.require_agreement();
        }
    }

    /// Returns the number of Byzantine validators that this chain tolerates.
    pub(crate) fn faulty_max(&self) -> usize {
        if self.kind.trusts_reports() {
            0
        } else {
            self.tracker.config().faulty_max()
        }
    }

    /// Injects a bug, to test that the invariant checks detect it.
    pub fn plant(&mut self, mistake: Mistake) {
        self.mistake = Some(mistake);
        self.tracker.plant(mistake);
        self.agreements.omits_fsync = mistake == Mistake::UnsyncedStance;
    }

    /// Returns the state after the last executed block, whether final or not.
    ///
    /// A clone is cheap and does not change as blocks are finalised.
    pub const fn state(&self) -> &Overlay<LedgerStore> {
        &self.overlay
    }

    /// Advances the applied position past a Raft entry that carries no block.
    pub fn skip(&mut self, position: LogPosition) {
        self.applied = position;
    }

    /// Returns whether another entry may be applied now.
    ///
    /// This is the backpressure on Raft: entries wait until a block is finalised or disk space is
    /// available.
    pub fn has_room(&self) -> bool {
        !self.is_read_only
            && (self.tracker.has_room() || self.tracker.halted().is_some() || self.has_ended)
    }

    /// Enables or disables read-only mode, which is used when the disk is nearly full.
    ///
    /// In read-only mode nothing is executed, signed or proposed. Other validators' votes can still
    /// finalise blocks that were executed earlier. There are few such blocks, so they fit in the
    /// reserved disk space.
    pub fn set_read_only(&mut self, read_only: bool) {
        self.is_read_only = read_only;
        if !read_only {
            let tip = self.tracker.tip().height;
            let is_voting = self.tracker.is_voting();
            let is_due = |action: &ChainAction| {
                is_voting
                    && matches!(action, ChainAction::SignAndSendVote { vote } if vote.height > tip)
            };

            // Queue the held votes first, because votes must be recorded in height order.
            let due = std::mem::take(&mut self.held).into_iter().filter(is_due);
            self.actions = due.chain(std::mem::take(&mut self.actions)).collect();
        }
    }

    /// Returns the mode last set by [`Self::set_read_only`].
    pub const fn is_read_only(&self) -> bool {
        self.is_read_only
    }

    /// Decodes a committed Raft entry into a block. The caller executes the block on
    /// [`Self::state`] and passes the result to [`Self::settle`].
    ///
    /// Returns `None` if the entry is not a block or needs a newer protocol version. In the second
    /// case, the node replays the entry from the Raft log after it has been upgraded.
    pub(crate) fn ordered_block(
        &mut self,
        now: TimeMs,
        position: LogPosition,
        entry: &[u8],
    ) -> Option<Block> {
        let block = mesh30k_ledger::codec::decode::<Block>(entry, MAX_BLOCK_BYTES).ok();
        if block.is_none() || self.is_outdated {
            self.applied = position;
            self.push(|tracker| tracker.on_noop(now, position.index, None));
            return None;
        }
        block
    }

    /// Summarises, for the censorship detector, a block that is about to be executed. `bytes` is
    /// its encoded size.
    pub(crate) fn conduct(&self, now: TimeMs, block: &Block, bytes: usize) -> BlockConduct {
        let proposer = block.header.proposer;
        let had_room = has_room_for_another(block, bytes);
        // Among validators that trust each other, a wrong clock is not an offence.
        if self.kind.trusts_reports() {
            return BlockConduct {
                proposer,
                had_room,
                age_ms: 0,
                vote_delay_ms: 0,
            };
        }

        let time = block.header.time;
        let vote_delay_ms = misdated_ms(now, self.tip_header().1, time);
        BlockConduct {
            proposer,
            had_room,
            age_ms: now.since_ms(time),
            vote_delay_ms,
        }
    }

    /// Records a complaint that validator `from` has sent. An invalid complaint is ignored.
    pub fn on_complaint(&mut self, now: TimeMs, from: NodeId, signed: SignedComplaint) {
        if self.tracker.config().validators.get(from).is_some() {
            let (_, tip) = self.tip_header();
            self.rewind_witnesses
                .on_clock(now, tip, from, signed.complaint.time);
        }
        self.complaints
            .add(now, from, signed, self.tracker.config());
    }

    /// Returns whether the leader `me` may rewind block time to its own clock. This needs a quorum
    /// of agreeing clocks, unless the chain tolerates no Byzantine validator. In that case
    /// followers eventually accept a single leader's time, so a wrong rewind cannot halt the chain.
    pub(crate) fn may_rewind(&self, now: TimeMs, me: NodeId) -> bool {
        self.faulty_max() == 0
            || self.rewind_witnesses.count(now, me) >= self.tracker.config().validators.quorum()
    }

    /// Passes the certificate of a peer's block to the tracker, and returns whether to execute the
    /// block. A lagging validator needs such blocks once their entries have been purged from the
    /// Raft log.
    ///
    /// Only the next block of the chain is accepted. An invalid certificate is recorded as
    /// misbehaviour by the peer.
    pub(crate) fn on_certified_block(
        &mut self,
        now: TimeMs,
        from: NodeId,
        block: &Block,
        certificate: Certificate,
    ) -> bool {
        let (height, tip) = self.tracker.executed_tip();
        let is_next = block.header.height == height.next() && block.header.parent == tip;
        let is_for_block =
            (certificate.height, certificate.block) == (block.header.height, block.id());
        if !is_next
            || !is_for_block
            || self.is_outdated
            || !self.has_room()
            || self.tracker.halted().is_some()
        {
            return false;
        }

        self.push(|tracker| tracker.on_certificate(now, from, certificate));
        self.tracker.certifies(block)
    }

    /// Records the result of executing a block: appends the block to the chain, or treats it as a
    /// no-op.
    ///
    /// # Errors
    /// Fails on a storage error, after which the process must exit.
    pub(crate) fn settle(
        &mut self,
        now: TimeMs,
        position: Option<LogPosition>,
        block: Block,
        executed: Result<Execution, BlockError>,
    ) -> Result<Applied, StorageFailed> {
        self.applied = position.unwrap_or(self.applied);
        let header = block.header;
        let applied = self.append_or_refuse(now, position, block, executed)?;

        if position.is_some() {
            let is_executed = matches!(applied, Applied::Executed(_));
            self.agreements.is_off_log &= !is_executed;
            self.proposer
                .on_block(now, is_executed, header.term, header.height);
        }
        Ok(applied)
    }

    fn append_or_refuse(
        &mut self,
        now: TimeMs,
        position: Option<LogPosition>,
        block: Block,
        executed: Result<Execution, BlockError>,
    ) -> Result<Applied, StorageFailed> {
        let height = block.header.height;
        let signed = SignedHeader::of(&block);
        // A leader can send a valid header with a tampered body. Do not report such a header to the
        // tracker as refused, or a later certificate for it would halt this validator.
        let is_altered = executed.is_err() && !self.tracker.is_intact(&block);

        let refusal = match executed {
            Ok(execution) => match self.append(now, position, signed, block, execution) {
                Ok(()) => {
                    let protocol = query::protocol(&self.overlay)?;
                    self.is_outdated = protocol.check(self.supported_version).is_err();
                    return Ok(Applied::Executed(height));
                }
                Err(error) => error.to_string(),
            },
            Err(BlockError::State(error)) => return Err(error.into()),
            Err(BlockError::Broken(breach)) => return self.halt(now, height, &breach),
            Err(error) => error.to_string(),
        };

        let index = self.applied.index;
        self.push(|tracker| tracker.on_noop(now, index, (!is_altered).then_some(signed)));
        tracing::debug!(reason = %refusal, "block refused");
        Ok(Applied::NoOp(refusal))
    }

    /// Halts the validator because a block violated a ledger invariant.
    fn halt(
        &mut self,
        now: TimeMs,
        height: Height,
        breach: &InvariantViolation,
    ) -> Result<Applied, StorageFailed> {
        let context = query::context(&self.overlay)?;
        let tip = self.tracker.tip();
        let at = HaltContext {
            context: &context,
            last_final: (tip.height, tip.block),
            reporter: None,
            now,
        };
        let report = HaltReport::invariant_violated(height, &breach.to_string(), &at);
        let sentence = report.sentence.clone();

        // Log entries are still applied after a halt and may fail too. Keep only the first report.
        if self.tracker.halted().is_none() {
            self.tracker.resume_halt(report.clone());
            self.actions.push_back(ChainAction::Halt {
                report: Box::new(report),
            });
        }
        Ok(Applied::NoOp(sentence))
    }

    /// Adds an executed block to the non-final chain, unless the tracker refuses it.
    fn append(
        &mut self,
        now: TimeMs,
        position: Option<LogPosition>,
        signed: SignedHeader,
        block: Block,
        execution: Execution,
    ) -> Result<(), ChainError> {
        let actions =
            self.tracker
                .on_executed(now, self.applied.index, signed, execution.commitment)?;

        let changes = Arc::new(execution.changes);
        self.overlay.push(Arc::clone(&changes));
        let stored = StoredParts {
            outcomes: execution.outcomes,
            due: execution.due,
            movements: execution.movements,
            commitment: execution.commitment,
            transactions: execution.transactions,
        };
        self.executed.push_back(Executed {
            block,
            changes,
            stored,
            position,
        });
        self.actions.extend(actions);
        Ok(())
    }

    /// Passes an input to the tracker and queues the actions it returns.
    pub fn push(&mut self, input: impl FnOnce(&mut ChainTracker) -> Vec<ChainAction>) {
        let actions = input(&mut self.tracker);
        self.actions.extend(actions);
    }

    /// Returns the number of transactions in executed, non-final blocks.
    pub fn unfinal_transactions(&self) -> usize {
        self.executed
            .iter()
            .map(|executed| executed.stored.transactions.len())
            .sum()
    }

    /// Returns whether any action is queued.
    pub fn has_actions(&self) -> bool {
        !self.actions.is_empty()
    }

    /// Removes and returns the next queued action.
    pub fn next_action(&mut self) -> Option<ChainAction> {
        loop {
            match self.actions.pop_front()? {
                vote @ ChainAction::SignAndSendVote { .. } if self.is_read_only => {
                    self.held.push_back(vote)
                }
                ChainAction::SignAndSendVote { vote } if self.is_superseded(vote.height) => {}
                action => return Some(action),
            }
        }
    }

    /// Returns whether `height` is final and a later vote is waiting. Each vote takes an fsync, so
    /// a validator with a slow disk can keep up with the others only if it skips such votes.
    fn is_superseded(&self, height: Height) -> bool {
        height <= self.tracker.tip().height
            && self
                .actions
                .iter()
                .any(|action| matches!(action, ChainAction::SignAndSendVote { .. }))
    }

    /// Commits the lowest non-final block to the final state.
    ///
    /// The overlay keeps the block's layer until the write completes, so readers always see its
    /// changes.
    ///
    /// # Errors
    /// Fails on a storage error or if the block was not executed here. The process must then exit.
    pub fn finalize(
        &mut self,
        height: Height,
        certificate: Certificate,
    ) -> Result<Finalized, StorageFailed> {
        let Some(lowest) = self
            .executed
            .pop_front()
            .filter(|lowest| lowest.block.header.height == height)
        else {
            return Err(StorageFailed(format!(
                "block {height} is final but was not executed on this node"
            )));
        };

        let StoredParts {
            outcomes,
            due,
            movements,
            commitment,
            transactions,
        } = lowest.stored;
        let stored = StoredBlock {
            block: lowest.block,
            certificate,
            outcomes,
            due,
            movements,
            commitment,
        };
        let block = FinalBlock {
            stored: &stored,
            changes: &lowest.changes,
            transactions: &transactions,
            position: lowest.position,
        };

        let write = if self.mistake == Some(Mistake::TornCommit) {
            LedgerStore::commit_torn
        } else {
            LedgerStore::commit
        };
        write(self.overlay.base(), &block)?;

        self.overlay.pop_lowest();
        self.has_ended =
            ends_epoch(&lowest.changes) || (self.is_outdated && self.executed.is_empty());
        Ok(Finalized {
            stored,
            changes: lowest.changes,
            transactions,
        })
    }

    /// Returns the height of the executed, non-final block that contains this transaction.
    pub fn ordered(&self, id: &TxId) -> Option<Height> {
        let holds = |executed: &&Executed| executed.stored.transactions.contains(id);
        self.executed
            .iter()
            .find(holds)
            .map(|executed| executed.block.header.height)
    }

    /// Returns the height and timestamp of the last executed block.
    pub fn tip_header(&self) -> (Height, TimeMs) {
        match self.executed.back() {
            Some(executed) => (executed.block.header.height, executed.block.header.time),
            None => (self.tracker.tip().height, self.tracker.tip().time),
        }
    }

    /// Returns whether the core has executed its last block: one that ends the epoch or activates
    /// an unsupported protocol version.
    pub fn is_epoch_over(&self) -> bool {
        self.has_ended
            || self.is_outdated
            || self
                .executed
                .back()
                .is_some_and(|last| ends_epoch(&last.changes))
    }

    /// Returns whether the core's last block is final. Later blocks need a new core.
    pub const fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// Decides whether this validator, as the leader of `term`, should propose a block now.
    pub(crate) fn decide(
        &self,
        now: TimeMs,
        term: u64,
        may_sign: bool,
        waiting: usize,
        timing: Timing,
    ) -> Decision {
        let (tip_height, tip_time) = self.tip_header();
        let view = ProposerView {
            leader: true,
            term,
            last_log_index: self.applied.index,
            applied: if self.mistake == Some(Mistake::EarlyLeader) {
                (term, self.applied.index)
            } else {
                (self.applied.term, self.applied.index)
            },
            tip_height,
            tip_time,
            unfinal: self.tracker.unfinal(),
            waiting,
            next_due: timing.next_due,
            min_interval_ms: if self.proposed_heavy_block {
                0
            } else {
                timing.min_interval_ms
            },
            halted: self.tracker.halted().is_some() || !may_sign,
            epoch_over: self.is_epoch_over(),
        };
        self.proposer.decide(now, &view)
    }
}

/// Returns whether the block had capacity for a transaction from another account.
///
/// An honest proposer selects transactions round-robin across accounts. If a block contains two
/// transactions from one account, the second could have been replaced. Such a block has capacity
/// even at the transaction count limit.
fn has_room_for_another(block: &Block, bytes: usize) -> bool {
    let accounts = || {
        block
            .transactions
            .iter()
            .map(|signed| signed.tx.account)
            .collect::<BTreeSet<_>>()
            .len()
    };
    let count = block.transactions.len();
    bytes.saturating_add(MAX_TRANSACTION_BYTES) <= MAX_BLOCK_BYTES
        && block.weight().saturating_add(MAX_TRANSACTION_WEIGHT) <= MAX_BLOCK_WEIGHT
        && (count < MAX_TRANSACTIONS || accounts() < count)
}

#[cfg(test)]
mod tests;
