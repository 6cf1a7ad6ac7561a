//! A validator's loop: carries out what the tracker wants, proposes when it is time.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mesh30k_chain::{CatchUp, Effect, Proposal, Shared, Validator, Wanted, Watchdog, order, run_watchdog};
use mesh30k_consensus::finality::VoteAnswer;
use mesh30k_consensus::raft::Group;
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::finality::Certificate;
use mesh30k_ledger::types::{Height, NodeId, TimeMs};
use mesh30k_p2p::{Control, Inbox};
use mesh30k_runtime::clock;
use mesh30k_runtime::lanes;
use mesh30k_runtime::raft::RaftRuntime;
use mesh30k_runtime::supervise;
use tokio::sync::Notify;

use super::handle::LedgerHandle;
use super::peers::Peers;
use super::wire::{SyncAnswer, SyncRequest, ValidatorNotice};

/// Bytes of what a validator tells the others, at most.
const NOTICE_BYTES_MAX: usize = 1_024;
/// How long one question about votes may take.
const VOTES_TIMEOUT: Duration = Duration::from_millis(500);
/// How long one question about blocks may take.
const BLOCKS_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a chain that stands still is told of.
const STILL_EVERY: Duration = Duration::from_secs(60);
/// The loop looks around at least this often.
const TICK: Duration = Duration::from_millis(250);

/// What a validator's loop works with.
pub(crate) struct ValidatorDriver {
    pub(crate) me: NodeId,
    pub(crate) validator: Validator,
    pub(crate) shared: Arc<Shared>,
    pub(crate) woken: Arc<Notify>,
    pub(crate) group: Group<RaftRuntime>,
    pub(crate) ledger: LedgerHandle,
    pub(crate) peers: Peers,
    pub(crate) control: Control,
}

/// Why a loop ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ended {
    /// The node closes.
    Closed,
    /// The last block of the epoch, or of the protocol versions that this node runs, is final here.
    EpochOver,
}

fn now() -> TimeMs {
    TimeMs(clock::wall_ms())
}

impl ValidatorDriver {
    /// Runs until the node's network closes, or the epoch is over. A vote of the next epoch that comes before is asked for again.
    pub(crate) async fn run(mut self, votes: &mut Inbox) -> Ended {
        let mut catch_up = CatchUp::new(now());
        let mut still = tokio::time::interval(STILL_EVERY);
        let watchdog = Watchdog::new(clock::monotonic());
        let watch = run_watchdog(self.group.clone(), Arc::downgrade(&watchdog), clock::monotonic);
        supervise::spawn_vital("watchdog", watch);
        loop {
            self.carry_out_all(&watchdog);
            if self.shared.core().has_ended() {
                return Ended::EpochOver;
            }
            watchdog.mark(clock::monotonic());
            let propose_at = self.propose();
            self.look_at_leader();
            let tip = self.shared.core().tracker.executed_tip().0;
            let wanted = catch_up.due(now(), tip);
            if let Some(wanted) = wanted.filter(|_| !self.ledger.disk().is_read_only()) {
                self.ask_for_blocks(wanted);
            }
            let pause = self.pause(propose_at);
            tokio::select! {
                () = self.woken.notified() => {}
                () = self.ledger.pool_changed() => {}
                inbound = votes.recv() => match inbound {
                    Some(inbound) => self.on_notice(inbound.peer, &inbound.body),
                    None => return Ended::Closed,
                },
                _ = still.tick() => if let Some(sentence) = self.ledger.stalled() {
                    tracing::warn!("{sentence}");
                },
                () = tokio::time::sleep(pause) => {}
            }
            let at = now();
            self.shared.core().push(|tracker| tracker.tick(at));
        }
    }

    fn on_notice(&self, peer: mesh30k_p2p::PeerId, body: &[u8]) {
        let Ok(notice) = decode::<ValidatorNotice>(body, NOTICE_BYTES_MAX) else {
            tracing::debug!(%peer, "a vote or complaint that can't be read was dropped");
            return;
        };
        let from = self.peers.node_of(&peer).unwrap_or(NodeId(0));
        match notice {
            ValidatorNotice::Vote(vote) => {
                if let Some(side) = self.ledger.validator() {
                    side.roll_call().on_vote(from);
                }
                self.shared.core().push(|tracker| tracker.on_vote(now(), from, *vote));
            }
            ValidatorNotice::Complaint(complaint) => self.shared.core().leader_watch.on_complaint(from, complaint),
        }
    }

    fn carry_out_all(&mut self, watchdog: &Watchdog) {
        while self.shared.core().has_actions() {
            watchdog.mark(clock::monotonic());
            // Recording a vote waits for the disk; the other tasks go on meanwhile.
            let effect = tokio::task::block_in_place(|| self.validator.carry_out_next());
            match effect {
                Ok(Some(effect)) => self.carry_out(effect),
                Ok(None) => return,
                Err(error) => super::stop_process(&error),
            }
        }
    }

    fn carry_out(&self, effect: Effect) {
        match effect {
            Effect::SendVote(signed) => self.tell_others(&ValidatorNotice::Vote(signed)),
            Effect::Finalized(done) => {
                self.call_the_roll(&done.stored.certificate);
                self.ledger.publish(&done.stored, &done.changes, &done.transactions, true);
            }
            Effect::AskForVotes { height, attempt } => self.ask_for_votes(height, attempt),
            Effect::StopSigning(reason) => self.ledger.set_silent(Some(&reason)),
            Effect::Report(evidence) => {
                tracing::error!(?evidence, "a validator broke the rules; the evidence is kept");
                tokio::task::block_in_place(|| self.ledger.keep_evidence(&evidence));
            }
            Effect::Halt(report) => {
                tracing::error!(sentence = %report.sentence, "the chain is halted on this node");
                self.ledger.halt(&report);
            }
        }
    }

    fn call_the_roll(&self, certificate: &Certificate) {
        let Some(side) = self.ledger.validator() else { return };
        let mut call = side.roll_call();
        call.on_final(
            clock::monotonic(),
            self.peers.validators().map(|(node, _)| node).filter(|node| *node != self.me),
        );
        certificate.signatures.iter().for_each(|signed| call.on_vote(signed.node));
        self.ledger.metrics().conduct.missed.set(i64::try_from(call.missed().len()).unwrap_or(i64::MAX));
    }

    pub(super) fn tell_others(&self, notice: &ValidatorNotice) {
        let body = Bytes::from(encode(notice));
        for peer in self.peers.validators().filter(|(node, _)| *node != self.me).map(|(_, peer)| peer) {
            // A vote that is lost is asked for again, a complaint is repeated.
            let _ = self.control.notify(peer, lanes::VOTE, body.clone());
        }
    }

    fn ask_for_votes(&self, height: Height, attempt: u32) {
        let others: Vec<_> = self.peers.validators().filter(|(node, _)| *node != self.me).collect();
        let Some((from, peer)) = others.get(attempt as usize % others.len().max(1)).copied() else { return };
        let (control, shared) = (self.control.clone(), Arc::clone(&self.shared));
        supervise::spawn("votes", async move {
            let body = Bytes::from(encode(&SyncRequest::Votes { height }));
            let Ok(answer) = control.request(peer, lanes::SYNC, body, VOTES_TIMEOUT).await else { return };
            match decode::<SyncAnswer>(&answer, super::wire::ANSWER_BYTES_MAX) {
                Ok(SyncAnswer::Certificate(certificate)) => {
                    shared.core().push(|tracker| tracker.on_certificate(now(), from, certificate));
                }
                Ok(SyncAnswer::Votes(votes)) => {
                    for vote in votes {
                        shared.core().push(|tracker| tracker.on_vote(now(), from, vote));
                    }
                }
                _ => {}
            }
            shared.wake();
        });
    }

    /// Asks a peer for certified blocks, in case this validator was away for longer than the log reaches back.
    fn ask_for_blocks(&self, wanted: Wanted) {
        let others: Vec<_> = self.peers.validators().filter(|(node, _)| *node != self.me).collect();
        let Some((from, peer)) = others.get(wanted.attempt as usize % others.len().max(1)).copied() else { return };
        let (control, shared) = (self.control.clone(), Arc::clone(&self.shared));
        supervise::spawn("blocks", async move {
            let (mut first, last) = (wanted.from, wanted.to);
            loop {
                let request =
                    SyncRequest::Blocks { from: first, to: Height(first.0.saturating_add(last.0 - wanted.from.0)) };
                let Ok(answer) =
                    control.request(peer, lanes::SYNC, Bytes::from(encode(&request)), BLOCKS_TIMEOUT).await
                else {
                    return;
                };
                let Ok(SyncAnswer::Blocks(blocks)) = decode::<SyncAnswer>(&answer, super::wire::ANSWER_BYTES_MAX)
                else {
                    return;
                };
                if blocks.is_empty() {
                    return;
                }
                tokio::task::block_in_place(|| shared.adopt(from, blocks));
                // The peer goes on as long as its blocks are what is missing here.
                let next = shared.core().tracker.executed_tip().0.next();
                if next <= first {
                    return;
                }
                first = next;
            }
        });
    }

    fn pause(&self, propose_at: Option<TimeMs>) -> Duration {
        let until = self.shared.core().tracker.next_wakeup().into_iter().chain(propose_at).min();
        until.map_or(TICK, |until| {
            Duration::from_millis(until.0.saturating_sub(now().0)).clamp(Duration::from_millis(1), TICK)
        })
    }

    /// Hands a block to Raft when it is time for one; tells when it may be time.
    fn propose(&mut self) -> Option<TimeMs> {
        if !self.group.is_leader() {
            return None;
        }
        let term = self.group.term();
        if self.validator.is_new_leader(term) {
            // It waits for the disk, once a term.
            tokio::task::block_in_place(|| self.validator.take_office(term));
        }
        match self.validator.propose(term, self.ledger.shared_pool(), self.ledger.signatures()) {
            Ok(Proposal::Block(block)) => {
                let order = order(self.group.clone(), Arc::clone(&self.shared), Bytes::from(encode(&*block)), term);
                supervise::spawn("order", order);
                None
            }
            Ok(Proposal::StepDown { to }) => {
                self.step_down(to);
                None
            }
            Ok(Proposal::Wait { until }) => until,
            Err(error) => super::stop_process(&error),
        }
    }

    fn step_down(&self, to: NodeId) {
        let group = self.group.clone();
        supervise::spawn("step-down", async move {
            tracing::warn!(%to, "this validator can't lead any more; leadership moves on");
            if let Err(error) = group.transfer_leader(to.0).await {
                tracing::warn!(%error, "leadership could not be moved");
            }
        });
    }
}

/// What this validator knows about the finality of a height, for a peer that asks.
pub(crate) fn votes_answer(shared: &Shared, height: Height) -> Option<SyncAnswer> {
    match shared.core().tracker.answer(height) {
        VoteAnswer::Certificate(certificate) => Some(SyncAnswer::Certificate(*certificate)),
        VoteAnswer::Votes(votes) if votes.is_empty() => None,
        VoteAnswer::Votes(votes) => Some(SyncAnswer::Votes(votes)),
    }
}
