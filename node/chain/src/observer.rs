//! The observer's event loop: a non-voting node that receives certified blocks, executes them and
//! checks the results.

use std::time::Duration;

use mesh30k_chain_core::{
    ApplySetChangeError, FinalBlock, RecoveryFollower, StoredBlock, ValidatorSetProof, block_span,
};
use mesh30k_consensus::finality::halt::HaltContext;
use mesh30k_consensus::finality::{FinalTip, HaltReport, Observer, ObserverAction, VoteAnswer};
use mesh30k_ledger::block::Block;
use mesh30k_ledger::execute::{BlockError, execute_with};
use mesh30k_ledger::features::validators::ends_epoch;
use mesh30k_ledger::finality::{Certificate, Commitment};
use mesh30k_ledger::invariants::InvariantViolation;
use mesh30k_ledger::query;
use mesh30k_ledger::state::{StateError, StateRead};
use mesh30k_ledger::types::{Epoch, Height, NodeId, Round, TimeMs};
use mesh30k_p2p::{Control, PeerId};
use mesh30k_runtime::request::call;
use mesh30k_runtime::{clock, shared_tick, supervise};
use tokio::sync::mpsc;

use super::handle::LedgerHandle;
use super::peers::Peers;
use super::wire::{Announced, Announcement, BLOCKS_PER_ANSWER, GetBlocks};
use crate::sync::hub_sync::HubSync;
use crate::sync::{snapshot_trust, validator_set_proof};
use crate::validator::driver::Ended;

/// Capacity of the queue of announcements and fetched blocks. Dropped items are fetched again.
pub(crate) const FEED_MAX: usize = 256;
/// Maximum time between loop iterations. Pending retries wake the loop earlier.
const TICK: Duration = Duration::from_secs(5);
/// Interval at which a peer is polled for new blocks, in case gossip was lost.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Idle time in ms before polling starts. An idle chain produces a block every 5 s.
const POLL_AFTER_IDLE_MS: u64 = 8_000;

/// An input to the observer's loop.
pub(crate) enum Feed {
    /// A gossiped announcement.
    Announced(NodeId, Box<Announcement>),
    /// Blocks fetched from a peer, with the attempt number that selected it.
    Blocks((NodeId, PeerId), u32, Vec<(Block, Certificate)>),
    /// A peer's proof of validator-set changes.
    ValidatorSetProof(NodeId, Box<ValidatorSetProof>),
}

/// The state of the observer's event loop.
pub(crate) struct ObserverDriver {
    pub(crate) observer: Observer,
    pub(crate) follower: RecoveryFollower,
    /// This node's id, if it is registered.
    pub(crate) own: Option<NodeId>,
    pub(crate) ledger: LedgerHandle,
    pub(crate) peers: Peers,
    pub(crate) control: Control,
    pub(crate) hub_sync: HubSync,
    pub(crate) feeder: mpsc::Sender<Feed>,
    /// The time at which a block was last executed.
    pub(crate) applied: Option<TimeMs>,
    /// Number of polls so far. It selects the next peer to ask.
    pub(crate) polls: u32,
    /// Set after the epoch's last block is applied. Also set if the next block needs an unsupported
    /// protocol version.
    pub(crate) is_epoch_over: bool,
}

fn now() -> TimeMs {
    TimeMs(clock::wall_ms())
}

impl ObserverDriver {
    /// Runs until the input queue closes or the epoch ends. Blocks of the next epoch that arrive
    /// early are dropped and fetched again later.
    pub(crate) async fn run(mut self, feed: &mut mpsc::Receiver<Feed>) -> Ended {
        let mut tip_timer = shared_tick::interval(POLL_INTERVAL);
        // A node that replays the chain starts many epochs, and should not wait for a tick in each.
        self.poll_if_idle();

        loop {
            if self.ledger.disk().is_read_only() && !self.wait_for_room(feed).await {
                return Ended::Closed;
            }
            self.poll_hub();
            let pause = self.pause();
            let actions = tokio::select! {
                input = feed.recv() => match input {
                    Some(Feed::Announced(from, announcement)) => self.on_announcement(from, *announcement),
                    Some(Feed::Blocks(from, attempt, blocks)) => self.on_fetched(from, attempt, blocks),
                    Some(Feed::ValidatorSetProof(from, proof)) => self.on_proof(from, &proof),
                    None => return Ended::Closed,
                },
                event = self.hub_sync.next() => self.on_hub_event(event),
                _ = tip_timer.tick() => {
                    self.poll_if_idle();
                    Vec::new()
                }
                () = tokio::time::sleep(pause) => self.observer.tick(now()),
            };

            self.drain_actions(actions);
            if self.is_epoch_over {
                return Ended::EpochOver;
            }
        }
    }

    /// Discards all input until the disk is writable again. Missed blocks are fetched afterwards.
    /// Returns `false` if the input queue has closed.
    async fn wait_for_room(&self, feed: &mut mpsc::Receiver<Feed>) -> bool {
        let disk = self.ledger.disk().clone();
        loop {
            tokio::select! {
                () = disk.writable() => return true,
                input = feed.recv() => if input.is_none() {
                    return false;
                }
            }
        }
    }

    fn pause(&self) -> Duration {
        let until = self.observer.next_wakeup();
        let Some(until) = until else { return TICK };
        Duration::from_millis(until.0.saturating_sub(now().0)).clamp(Duration::from_millis(1), TICK)
    }

    fn on_announcement(&mut self, from: NodeId, announcement: Announcement) -> Vec<ObserverAction> {
        let Announcement {
            content,
            certificate,
        } = announcement;
        let header = content.header();
        if self.ledger.trust().contradicts_checkpoint(header) {
            tracing::debug!(%from, height = %header.height, "block refused: it contradicts a checkpoint or recovery");
            return Vec::new();
        }
        // Ignore gossip while only certain peers may supply blocks, because the peer that relayed
        // an announcement need not be its publisher.
        if self.block_sources().is_some() || !self.is_current_round(header.round) {
            return Vec::new();
        }

        match content {
            Announced::Block(block) => self.observer.on_block(now(), from, block, certificate),
            Announced::Header(header) => {
                self.observer
                    .on_announcement(now(), from, header, certificate)
            }
        }
    }

    /// Applies fetched blocks. In a private mesh it then asks the same peer for more, because a
    /// peer that this node regards as a guest cannot announce its blocks by gossip.
    fn on_fetched(
        &mut self,
        (from, peer): (NodeId, PeerId),
        attempt: u32,
        blocks: Vec<(Block, Certificate)>,
    ) -> Vec<ObserverAction> {
        // Check the source again, because the request may have been sent in an earlier epoch,
        // before the restriction applied.
        if self
            .block_sources()
            .is_some_and(|sources| !sources.contains(&peer))
        {
            let _span = tracing::debug_span!("peer", %peer).entered();
            tracing::debug!("blocks refused: only known members may supply them during a replay");
            return Vec::new();
        }
        let before = self.observer.tip().height;
        let actions = self.on_blocks(from, blocks);
        if self.control.is_membership_closed() && self.observer.tip().height > before {
            self.fetch_ahead(attempt);
        }
        actions
    }

    pub(super) fn on_blocks(
        &mut self,
        from: NodeId,
        blocks: Vec<(Block, Certificate)>,
    ) -> Vec<ObserverAction> {
        let mut actions = Vec::new();
        let (_, round) = self.place();
        let before = self.observer.tip().height;
        let is_full = blocks.len() as u64 == BLOCKS_PER_ANSWER;
        if blocks
            .iter()
            .any(|(_, certificate)| certificate.round > round)
        {
            // A later round means that the chain was restarted. This node does not know the new
            // validator set yet.
            self.fetch_validator_set_proof(self.polls);
        }

        for (block, certificate) in blocks {
            if self.is_epoch_over {
                break;
            }
            if self.ledger.trust().contradicts_checkpoint(&block.header) {
                let height = block.header.height;
                tracing::warn!(rate_limited = true, %from, %height, "block contradicts a checkpoint or recovery");
                break;
            }
            if self
                .follower
                .keeps(self.observer.tip(), &block, &certificate)
            {
                actions.extend(self.apply_retained(block, certificate));
            } else if self.is_current_round(block.header.round) {
                actions.extend(self.observer.on_block(now(), from, block, certificate));
            }
            // Apply each block immediately, so that the buffer of blocks waiting for execution
            // never fills.
            self.drain_actions(std::mem::take(&mut actions));
        }

        // Announcements of later epochs cannot be verified, so they do not tell the observer how
        // far behind it is.
        let tip = self.observer.tip().height;
        if is_full && tip > before && tip >= self.observer.target() && !self.peers.has_hubs() {
            self.fetch_ahead(self.polls);
        }
        actions
    }

    pub(super) fn drain_actions(&mut self, actions: Vec<ObserverAction>) {
        let mut waiting: std::collections::VecDeque<ObserverAction> = actions.into();
        while let Some(action) = waiting.pop_front()
            && !self.is_epoch_over
        {
            match action {
                ObserverAction::Apply { block, certificate } => {
                    waiting.extend(self.apply(*block, certificate))
                }
                ObserverAction::FetchBody {
                    height, attempt, ..
                } => self.fetch(height, height, attempt),
                ObserverAction::FetchRange { from, to, attempt } => self.fetch(from, to, attempt),
                ObserverAction::Halt { report } => {
                    tracing::error!(sentence = %report.sentence, "the chain is halted on this node");
                    self.ledger.replication().halt(&report);
                }
            }
        }
    }

    fn apply(&mut self, block: Block, certificate: Certificate) -> Vec<ObserverAction> {
        let height = block.header.height;
        let _span = block_span(height, certificate.block).entered();
        let commitment = match self.execute(block, certificate) {
            Ok(Some(commitment)) => commitment,
            Ok(None) => return self.observer.on_refused(now(), height),
            Err(report) => return vec![ObserverAction::Halt { report }],
        };
        let mut actions = self.observer.on_applied(now(), height, commitment);
        actions.extend(self.observer.tick(now()));
        self.apply_due_restart();
        actions
    }

    /// Executes a block and commits it if the result matches its certificate. Returns `None` if
    /// execution rejects the block.
    ///
    /// # Errors
    /// Returns a halt report if the block violates a ledger invariant.
    fn execute(
        &mut self,
        block: Block,
        certificate: Certificate,
    ) -> Result<Option<Commitment>, Box<HaltReport>> {
        let height = block.header.height;
        let store = self.ledger.reader().store().clone();
        let execution = match execute_with(
            &store,
            &block,
            self.ledger.transactions().signatures().as_ref(),
        ) {
            Ok(execution) => execution,
            Err(BlockError::Broken(breach)) => return Err(self.invariant_violated(height, &breach)),
            Err(BlockError::State(error)) => super::stop_process(&error),
            Err(error) => {
                tracing::error!(%height, %error, "certified block failed to execute");
                return Ok(None);
            }
        };

        let commitment = execution.commitment;
        self.applied = Some(now());
        if commitment.hash() == certificate.commitment {
            let stored = StoredBlock {
                block,
                certificate,
                outcomes: execution.outcomes,
                due: execution.due,
                movements: execution.movements,
                commitment,
            };
            let changes = execution.changes;
            let transactions = execution.transactions;
            let written = store.commit(&FinalBlock {
                stored: &stored,
                changes: &changes,
                transactions: &transactions,
                position: None,
            });
            if let Err(error) = written {
                super::stop_process(&error);
            }

            self.ledger
                .replication()
                .publish(&stored, &changes, &transactions, false);
            self.is_epoch_over =
                ends_epoch(&changes) || !matches!(self.ledger.reader().outdated(), Ok(None));
        }
        Ok(Some(commitment))
    }

    /// Halts the observer because a block violated a ledger invariant.
    fn invariant_violated(
        &mut self,
        height: Height,
        breach: &InvariantViolation,
    ) -> Box<HaltReport> {
        let tip = self.observer.tip();
        let context = self.ledger.reader().context();
        let at = HaltContext {
            context: &context,
            last_final: (tip.height, tip.block),
            reporter: self
                .ledger
                .reader()
                .roster()
                .node_of(&self.control.local_peer_id()),
            now: now(),
        };
        let report = HaltReport::invariant_violated(height, &breach.to_string(), &at);
        self.observer.resume_halt(report.clone());
        Box::new(report)
    }

    /// Returns this node's current epoch and round.
    fn place(&self) -> (Epoch, Round) {
        let place = |state: &dyn StateRead| {
            Ok::<_, StateError>((query::epoch(state)?, query::tip(state)?.round))
        };
        match self.ledger.reader().read(place) {
            Ok(place) => place,
            Err(error) => super::stop_process(&error),
        }
    }

    /// Returns whether a block of `round` can be executed now. A recovery may keep the validators'
    /// keys. A block of another round then has a valid certificate but fails to execute, which
    /// would halt this node.
    fn is_current_round(&self, round: Round) -> bool {
        let (_, current) = self.place();
        round == current
    }

    /// Handles a peer's validator-set proof. If the proof contains a chain restart, immediately
    /// requests the blocks that precede the restart.
    fn on_proof(&mut self, from: NodeId, proof: &ValidatorSetProof) -> Vec<ObserverAction> {
        if self.observer.halted().is_some() {
            return Vec::new();
        }
        match self.ledger.reader().read(|state| proof.contradicts(state)) {
            Ok(false) => {}
            Ok(true) => {
                tracing::warn!(%from, "ignoring a recovery that drops a final block or whose \
                    signers were removed");
                return Vec::new();
            }
            Err(error) => super::stop_process(&error),
        }

        let place = self.place();
        let next = proof
            .validator_set_changes
            .iter()
            .find(|change| change.leads_to() > place);
        if next.is_some_and(|next| !self.ledger.trust().branch().admits(next)) {
            return Vec::new();
        }

        let authority = match self.ledger.reader().authority(place) {
            Ok(authority) => authority,
            Err(error) => super::stop_process(&error),
        };
        match self
            .follower
            .on_proof(proof, authority, self.observer.tip(), place)
        {
            Ok(true) => {
                self.apply_due_restart();
                self.fetch_ahead(0);
            }
            Ok(false) => {}
            Err(error) => tracing::warn!(%error, %from, "rejected a peer's validator-set proof"),
        }
        Vec::new()
    }

    /// Applies a block retained by a restart command. The block becomes final if executing it gives
    /// the result stated in the command.
    fn apply_retained(&mut self, block: Block, certificate: Certificate) -> Vec<ObserverAction> {
        let tip = FinalTip::of(&block.header, &certificate);
        let voted = certificate.commitment;
        match self.execute(block, certificate) {
            Ok(Some(own)) if own.hash() == voted => {
                match self
                    .ledger
                    .reader()
                    .read(|state| query::validator_set(state))
                {
                    Ok(validators) => {
                        self.observer = Observer::new(
                            self.ledger.reader().context(),
                            validators,
                            tip,
                            self.own,
                        );
                    }
                    Err(error) => super::stop_process(&error),
                }
                self.apply_due_restart();
            }
            Ok(_) => tracing::error!(
                height = %tip.height,
                "a block retained by the restart command produced a different result: this node's \
                 state or build is faulty; move its data directory aside and join as a new node"
            ),
            Err(report) => return vec![ObserverAction::Halt { report }],
        }
        Vec::new()
    }

    /// Applies the pending restart command once the tip reaches the old round's last block. This
    /// ends the round.
    fn apply_due_restart(&mut self) {
        let Some(handover) = self.follower.due(self.observer.tip()) else {
            return;
        };
        // A rival recovery may have won since the proof arrived.
        if !self.ledger.trust().branch().admits(&handover) {
            return;
        }

        match self.ledger.reader().store().apply_set_change(&handover) {
            Ok(()) => self.ledger.replication().refresh_roster(),
            Err(error @ ApplySetChangeError::Removed(_)) => {
                tracing::warn!(%error, "ignoring a recovery");
                return;
            }
            Err(error) => super::stop_process(&error),
        }

        let (epoch, round) = handover.leads_to();
        let height = self.observer.tip().height;
        tracing::info!(%height, %epoch, %round, "following a chain restart");
        self.is_epoch_over = true;
    }

    /// Polls a peer if no block arrived recently. Requests the next blocks, because gossip may have
    /// been lost. Also requests a validator-set proof, because the set may have changed.
    ///
    /// The node also polls while its last block is old, and while the last block of an epoch is
    /// due. The new validators cannot start without that block, and the old ones may stop before it
    /// is gossiped.
    fn poll_if_idle(&mut self) {
        if self.peers.has_hubs() {
            // The long poll does not depend on gossip or on the validator set.
            return;
        }

        let is_old = |at: TimeMs| now().0.saturating_sub(at.0) >= POLL_AFTER_IDLE_MS;
        let is_silent = self.applied.is_none_or(is_old) || is_old(self.observer.tip().time);
        let is_changing = |state: &dyn StateRead| {
            Ok::<_, StateError>(query::next_validator_set(state)? != query::validator_set(state)?)
        };
        if self.observer.halted().is_none()
            && (is_silent || self.ledger.reader().read(is_changing) != Ok(false))
        {
            self.polls = self.polls.wrapping_add(1);
            self.fetch_ahead(self.polls);
            self.fetch_validator_set_proof(self.polls);
        }
    }

    fn fetch_ahead(&self, attempt: u32) {
        let next = self.observer.tip().height.next();
        let last = Height(next.0.saturating_add(BLOCKS_PER_ANSWER - 1));
        self.fetch(next, last, attempt);
    }

    fn fetch_validator_set_proof(&self, attempt: u32) {
        if let Some((node, peer)) = self.peers.to_ask(attempt as usize) {
            self.fetch_validator_set_proof_from(node, peer);
        }
    }

    pub(super) fn fetch_validator_set_proof_from(&self, node: NodeId, peer: PeerId) {
        let Ok(authority) = self.ledger.reader().authority(self.place()) else {
            return;
        };

        let control = self.control.clone();
        let feeder = self.feeder.clone();
        supervise::spawn("validator-sets", async move {
            let proof = validator_set_proof::ask(&control, peer, authority.place()).await;
            if let Some(proof) = proof.filter(|proof| !proof.validator_set_changes.is_empty()) {
                // The proof may be dropped. A full queue means that blocks are arriving, so the
                // proof is not needed.
                let _ = feeder.try_send(Feed::ValidatorSetProof(node, Box::new(proof)));
            }
        });
    }

    fn block_sources(&self) -> Option<Vec<PeerId>> {
        snapshot_trust::block_sources(&self.ledger)
            .unwrap_or_else(|error| super::stop_process(&error))
    }

    fn fetch(&self, from: Height, to: Height, attempt: u32) {
        let source = match self.block_sources() {
            Some(sources) => self.peers.to_ask_among(sources, attempt as usize),
            None => self.peers.to_ask(attempt as usize),
        };
        let Some((node, peer)) = source else { return };

        let control = self.control.clone();
        let feeder = self.feeder.clone();
        supervise::spawn("blocks", async move {
            match call(&control, peer, GetBlocks { from, to }).await {
                Ok(Ok(blocks)) if !blocks.is_empty() => {
                    // If the queue is full, drop the blocks. The observer requests them again.
                    let _ = feeder.try_send(Feed::Blocks((node, peer), attempt, blocks));
                }
                Ok(_) => {}
                Err(error) => tracing::debug!(%peer, %error, "block request failed"),
            }
        });
    }
}

/// Routes announcements to the observer's loop or, on a validator, to the finality tracker.
#[derive(Clone)]
pub(crate) struct AnnouncementSink {
    pub(crate) ledger: LedgerHandle,
    pub(crate) feeder: mpsc::Sender<Feed>,
}

impl AnnouncementSink {
    /// Returns whether this node is a validator that has already finalised the certified block. If
    /// so, it has announced the block itself.
    pub(crate) fn knows(&self, certificate: &Certificate) -> bool {
        let Some(side) = self.ledger.role().validator() else {
            return false;
        };
        let identity = |one: &Certificate| (one.height, one.block, one.commitment);
        let answer = side.shared.core().tracker.answer(certificate.height);
        matches!(answer, VoteAnswer::Certificate(own) if identity(&own) == identity(certificate))
    }

    /// Delivers an announcement received from `from`.
    pub(crate) fn take(&self, from: NodeId, announcement: Announcement) {
        let Some(side) = self.ledger.role().validator() else {
            // If the queue is full, drop the announcement. The observer fetches missing blocks.
            let _ = self
                .feeder
                .try_send(Feed::Announced(from, Box::new(announcement)));
            return;
        };
        side.shared
            .core()
            .push(|tracker| tracker.on_certificate(now(), from, announcement.certificate));
        side.shared.wake();
    }
}
