//! The validator's event loop: executes the finality tracker's actions and proposes blocks.
//!
//! Raft executes committed blocks on its own task, and then wakes this loop. The loop agrees with
//! the other validators on each block, signs and broadcasts a vote, collects the others' votes, and
//! publishes the block once it is final. On the leader, it also proposes the next block. The
//! decisions are made in `mesh30k-chain-core`, and this file does the I/O.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mesh30k_chain_core::order;
use mesh30k_chain_core::{
    BlockRequest, CatchUp, Effect, Proposal, SharedCore, Validator, Watchdog, block_span,
    run_watchdog,
};
use mesh30k_consensus::finality::VoteAnswer;
use mesh30k_consensus::finality::proposer::IDLE_BLOCK_MS;
use mesh30k_consensus::raft::Group;
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::finality::Certificate;
use mesh30k_ledger::types::{Height, NodeId, TimeMs};
use mesh30k_p2p::{Control, Inbound, Inbox};
use mesh30k_runtime::raft::RaftRuntime;
use mesh30k_runtime::request::call;
use mesh30k_runtime::{clock, lanes, supervise};
use tokio::sync::Notify;

use super::missed_votes::MISSED_MS;
use crate::handle::LedgerHandle;
use crate::peers::Peers;
use crate::wire::{GetBlocks, GetVotes, ValidatorNotice, Votes};

/// Interval between warnings about a stalled chain.
const STALL_WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// Delay before the sign log is reopened after an I/O error, in ms.
const SIGN_LOG_RETRY_MS: u64 = 15_000;
/// Age of the last block at which the next one should have arrived, even on an idle chain.
const IDLE_BLOCK_OVERDUE_MS: u64 = IDLE_BLOCK_MS + 1_000;
/// Maximum time between loop iterations.
const TICK: Duration = Duration::from_millis(250);
/// Maximum number of queued notices that one loop iteration reads.
const NOTICES_PER_TURN_MAX: usize = 256;

/// The state of a validator's event loop.
pub(crate) struct ValidatorDriver {
    pub(crate) me: NodeId,
    pub(crate) validator: Validator,
    pub(crate) shared: Arc<SharedCore>,
    pub(crate) woken: Arc<Notify>,
    pub(crate) group: Group<RaftRuntime>,
    pub(crate) ledger: LedgerHandle,
    pub(crate) peers: Peers,
    pub(crate) control: Control,
    /// The monotonic time at which opening or writing the sign log failed with an I/O error.
    pub(crate) sign_log_failed_at: Option<TimeMs>,
    /// The height of the last vote that this loop has sent.
    pub(crate) voted_height: Height,
}

/// The reason an event loop ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ended {
    /// The node is shutting down.
    Closed,
    /// The epoch's last block is final. Also used when the next block needs an unsupported protocol
    /// version.
    EpochOver,
    /// The validator must start again in the same epoch, to reopen its sign log after an I/O error.
    SignLogFailed,
}

fn now() -> TimeMs {
    TimeMs(clock::wall_ms())
}

impl ValidatorDriver {
    /// Runs until the network shuts down or the epoch ends. Votes for the next epoch that arrive
    /// early are dropped and requested again later.
    pub(crate) async fn run(mut self, votes: &mut Inbox) -> Ended {
        let mut catch_up = CatchUp::new(now());
        let mut stall_warning = tokio::time::interval(STALL_WARNING_INTERVAL);
        let watchdog = Watchdog::new(clock::monotonic());
        let watch = run_watchdog(
            self.group.clone(),
            Arc::downgrade(&watchdog),
            clock::monotonic,
        );
        supervise::spawn_critical("watchdog", watch);

        loop {
            // Take in the peers' votes and stances, and act on them. Notices queue up while a vote
            // is written to disk.
            for inbound in std::iter::from_fn(|| votes.try_recv()).take(NOTICES_PER_TURN_MAX) {
                self.on_notice(inbound);
            }
            self.agree();
            self.drain_actions(&watchdog);

            if self.shared.core().has_ended() {
                return Ended::EpochOver;
            }
            if self.poll_sign_log_retry() {
                return Ended::SignLogFailed;
            }
            if let Some(error) = self.group.failure() {
                crate::stop_process(&error);
            }
            watchdog.mark(clock::monotonic());

            // A leader proposes the next block, and a follower checks that its leader does.
            let propose_at = self.propose();
            self.check_leader();

            // Fetch the certified blocks that Raft may no longer deliver.
            let tip = self.shared.core().tracker.executed_tip().0;
            let wanted = catch_up.due(now(), tip);
            if let Some(wanted) = wanted
                && !self.ledger.disk().is_read_only()
                && !self.awaits_idle_block()
            {
                self.ask_for_blocks(wanted);
            }

            // Sleep until there is input or a deadline.
            let pause = self.pause(propose_at);
            tokio::select! {
                () = self.woken.notified() => {}
                () = self.ledger.transactions().pool_changed() => {}
                inbound = votes.recv() => match inbound {
                    Some(inbound) => self.on_notice(inbound),
                    None => return Ended::Closed,
                },
                _ = stall_warning.tick() => if let Some(sentence) = self.ledger.health().stalled() {
                    tracing::warn!("{sentence}");
                },
                () = tokio::time::sleep(pause) => {}
            }
            let at = now();
            self.shared.core().push(|tracker| tracker.tick(at));
        }
    }

    /// Returns whether nothing suggests a missing block: there is a leader and no work, and the next
    /// empty block is not overdue.
    fn awaits_idle_block(&self) -> bool {
        let reader = self.ledger.reader();
        let (executed, _) = self.shared.core().tracker.executed_tip();
        self.group.leader().is_some()
            && executed == reader.tip().height
            && self.ledger.transactions().pool().is_empty()
            && reader.block_age_ms() < IDLE_BLOCK_OVERDUE_MS
    }

    /// Starts the retry timer if a write to the sign log has failed, and returns whether it is time
    /// to reopen the log. Such failures happen because a disk can fill up between two checks of its
    /// free space, and those checks do not see a quota.
    fn poll_sign_log_retry(&mut self) -> bool {
        let at = clock::monotonic();
        if self.validator.has_write_failed() && self.sign_log_failed_at.is_none() {
            self.sign_log_failed_at = Some(at);
        }
        let is_due = self
            .sign_log_failed_at
            .is_some_and(|failed_at| at.since_ms(failed_at) >= SIGN_LOG_RETRY_MS);
        is_due && !self.ledger.disk().is_read_only()
    }

    /// Passes a message from another validator to the core.
    fn on_notice(&self, mut inbound: Inbound) {
        let Some(notice) = mesh30k_runtime::inbound::decode::<ValidatorNotice>(&mut inbound) else {
            return;
        };
        let from = self.peers.node_of(&inbound.peer).unwrap_or(NodeId(0));
        if matches!(notice, ValidatorNotice::Vote(_) | ValidatorNotice::TooLate)
            && let Some(side) = self.ledger.role().validator()
        {
            side.vote_tracker().on_vote(from);
        }

        match notice {
            ValidatorNotice::TooLate => {}
            ValidatorNotice::Vote(vote) => {
                let role = self.ledger.role();
                role.signing_records().on_vote(from, vote.vote.height);
                self.shared
                    .core()
                    .push(|tracker| tracker.on_vote(now(), from, *vote));
            }
            ValidatorNotice::Stance(stance) => self.shared.core().on_stance(from, *stance),
            ValidatorNotice::Complaint(signed) => {
                self.shared.core().on_complaint(now(), from, *signed)
            }
            ValidatorNotice::DisputedHeader(signed) => {
                self.shared
                    .core()
                    .push(|tracker| tracker.on_header(now(), from, *signed));
            }
        }
    }

    /// Executes the queued actions up to the first vote, so that one loop iteration waits for only
    /// one vote's fsync.
    fn drain_actions(&mut self, watchdog: &Watchdog) {
        while self.shared.core().has_actions() {
            // Any action may let the agreement advance.
            self.woken.notify_one();
            watchdog.mark(clock::monotonic());

            // Recording a vote blocks on disk I/O, so let other tasks move to another thread.
            let effect = tokio::task::block_in_place(|| self.validator.next_effect());
            match effect {
                Ok(Some(vote @ Effect::SendVote(_))) => return self.perform(vote),
                Ok(Some(effect)) => self.perform(effect),
                Ok(None) => return,
                Err(error) => crate::stop_process(&error),
            }
        }
    }

    /// Does the I/O that an executed action has asked for.
    fn perform(&mut self, effect: Effect) {
        match effect {
            Effect::SendVote(signed) => {
                self.voted_height = signed.vote.height;
                let role = self.ledger.role();
                role.signing_records().on_vote(self.me, self.voted_height);
                self.broadcast(&ValidatorNotice::Vote(signed));
            }
            Effect::Finalized(finalized) => {
                let _span = block_span(
                    finalized.stored.certificate.height,
                    finalized.stored.certificate.block,
                )
                .entered();

                self.track_votes(&finalized.stored.certificate);
                if self.is_too_late(finalized.stored.certificate.height) {
                    self.broadcast(&ValidatorNotice::TooLate);
                }
                self.ledger.replication().publish(
                    &finalized.stored,
                    &finalized.changes,
                    &finalized.transactions,
                    true,
                );
            }
            Effect::AskForVotes { height, attempt } => self.ask_for_votes(height, attempt),
            Effect::StopSigning(reason) => self.ledger.health().set_silent(Some(&reason)),
            Effect::Report(evidence) => {
                tracing::error!(
                    ?evidence,
                    "validator misbehaviour detected; storing the evidence"
                );
                tokio::task::block_in_place(|| self.ledger.evidence().keep(&evidence));
            }
            Effect::Halt(report) => {
                tracing::error!(sentence = %report.sentence, "the chain is halted on this node");
                // Do not wait for the next check: the other validators soon forget the votes at
                // this height.
                let disputed = self.shared.core().tracker.disputed_header();
                self.send_disputed(disputed);
                self.ledger.replication().halt(&report);
            }
        }
    }

    /// Returns whether this validator could have voted on the final block at `height`, but was too
    /// slow. If several blocks became final together, only the last one counts.
    fn is_too_late(&self, height: Height) -> bool {
        let fsync_wait = self.ledger.reader().store().sync_time().running;
        let core = self.shared.core();
        let can_vote = core.tracker.is_voting()
            && !core.is_read_only()
            && fsync_wait < Duration::from_millis(MISSED_MS);
        can_vote && self.voted_height < height && height == core.tracker.tip().height
    }

    /// Records who has signed a certificate, to count the validators that miss votes.
    fn track_votes(&self, certificate: &Certificate) {
        let Some(side) = self.ledger.role().validator() else {
            return;
        };
        let mut tracker = side.vote_tracker();
        tracker.on_final(
            clock::monotonic(),
            self.peers
                .validators()
                .map(|(node, _)| node)
                .filter(|node| *node != self.me),
        );
        for signed in &certificate.signatures {
            tracker.on_vote(signed.node);
        }

        self.ledger
            .metrics()
            .conduct
            .missed
            .set(i64::try_from(tracker.missed().len()).unwrap_or(i64::MAX));
    }

    pub(super) fn broadcast(&self, notice: &ValidatorNotice) {
        let body = Bytes::from(encode(notice));
        for peer in self
            .peers
            .validators()
            .filter(|(node, _)| *node != self.me)
            .map(|(_, peer)| peer)
        {
            // Losses are harmless: votes are requested again and complaints are repeated.
            let _ = self.control.notify(peer, lanes::VOTE, body.clone());
        }
    }

    /// Requests the votes or the certificate for `height` from one peer, because some may be lost.
    fn ask_for_votes(&self, height: Height, attempt: u32) {
        let Some((from, peer)) = self.peers.to_ask(attempt as usize) else {
            return;
        };

        let control = self.control.clone();
        let shared = Arc::clone(&self.shared);
        supervise::spawn("votes", async move {
            match call(&control, peer, GetVotes { height }).await {
                Ok(Votes::Certified(certificate)) => {
                    shared
                        .core()
                        .push(|tracker| tracker.on_certificate(now(), from, *certificate));
                }
                Ok(Votes::Pending(votes)) => {
                    for vote in votes {
                        shared
                            .core()
                            .push(|tracker| tracker.on_vote(now(), from, vote));
                    }
                }
                Err(error) => {
                    tracing::debug!(%peer, %height, %error, "vote request failed");
                    return;
                }
            }
            shared.wake();
        });
    }

    /// Requests certified blocks from a peer. The missed entries may have been purged from the Raft
    /// log, or the epoch may have ended while this node was stopped.
    fn ask_for_blocks(&self, wanted: BlockRequest) {
        let Some((from, peer)) = self.peers.to_ask(wanted.attempt as usize) else {
            return;
        };

        let control = self.control.clone();
        let shared = Arc::clone(&self.shared);
        supervise::spawn("blocks", async move {
            let mut first = wanted.from;
            let last = wanted.to;
            loop {
                let request = GetBlocks {
                    from: first,
                    to: Height(first.0.saturating_add(last.0 - wanted.from.0)),
                };
                let response = call(&control, peer, request)
                    .await
                    .inspect_err(|error| tracing::debug!(%peer, %error, "block request failed"));
                let Ok(Ok(blocks)) = response else {
                    return;
                };
                if blocks.is_empty() {
                    return;
                }
                tokio::task::block_in_place(|| shared.adopt(from, blocks));

                // Keep fetching from this peer while its blocks advance the local chain.
                let next = shared.core().tracker.executed_tip().0.next();
                if next <= first {
                    return;
                }
                first = next;
            }
        });
    }

    /// Returns how long the loop may sleep if nothing arrives.
    fn pause(&self, propose_at: Option<TimeMs>) -> Duration {
        let until = self
            .shared
            .core()
            .tracker
            .next_wakeup()
            .into_iter()
            .chain(propose_at)
            .min();
        let Some(until) = until else { return TICK };
        Duration::from_millis(until.0.saturating_sub(now().0)).clamp(Duration::from_millis(1), TICK)
    }

    /// Submits a block to Raft if one is due. Otherwise returns the time at which one may be due.
    fn propose(&mut self) -> Option<TimeMs> {
        if !self.group.is_leader() {
            return None;
        }

        let term = self.group.term();
        if self.validator.is_new_leader(term) {
            // Blocks on disk I/O once per term.
            tokio::task::block_in_place(|| self.validator.record_leadership(term));
        }

        match self.validator.propose(
            term,
            self.ledger.transactions().shared_pool(),
            self.ledger.transactions().signatures(),
        ) {
            Ok(Proposal::Block(block)) => {
                let order = order(
                    self.group.clone(),
                    Arc::clone(&self.shared),
                    Bytes::from(encode(&*block)),
                    term,
                );
                supervise::spawn("order", order);
                None
            }
            Ok(Proposal::StepDown { to }) => {
                self.step_down(to);
                None
            }
            Ok(Proposal::Wait { until }) => until,
            Err(error) => crate::stop_process(&error),
        }
    }

    fn step_down(&self, to: NodeId) {
        let group = self.group.clone();
        supervise::spawn("step-down", async move {
            tracing::warn!(%to, "validator can no longer lead; transferring leadership");
            if let Err(error) = group.transfer_leader(to.0).await {
                tracing::warn!(%error, "leadership transfer failed");
            }
        });
    }
}

/// Answers a peer's request for the votes or the certificate of `height`.
pub(crate) fn votes_answer(shared: &SharedCore, height: Height) -> Option<Votes> {
    match shared.core().tracker.answer(height) {
        VoteAnswer::Certificate(certificate) => Some(Votes::Certified(certificate)),
        VoteAnswer::Votes(votes) if votes.is_empty() => None,
        VoteAnswer::Votes(votes) => Some(Votes::Pending(votes)),
    }
}
