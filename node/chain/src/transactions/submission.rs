//! Transaction propagation: forwards local transactions to the validators and receives those of
//! peers.
//!
//! Transactions are not gossiped. [`forward`] takes new ones from the [`Outbox`] and sends them to
//! the leader, or to a hub if this node is ordinary. Nothing is acknowledged: a transaction that is
//! still in the mempool after [`OVERDUE_MS`] is sent again, to more peers. [`receive`] is the other
//! end, and puts them in the receiver's mempool.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use mesh30k_chain_core::RebroadcastTimer;
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::transaction::SignedTransaction;
use mesh30k_ledger::types::TimeMs;
use mesh30k_p2p::{Control, Inbox, PeerId};
use mesh30k_runtime::access::{self, Rule};
use mesh30k_runtime::hubs::Role;
use mesh30k_runtime::inbound::decode;
use mesh30k_runtime::{clock, lanes, shared_tick};
use parking_lot::Mutex;
use tracing::{debug, debug_span};

use super::hub_submission::HubSubmission;
use super::sponsor::SponsorQueue;
use super::wait_log::WaitLog;
use super::{Origin, SubmitError};
use crate::handle::LedgerHandle;
use crate::peers::Peers;
use crate::wire::{BATCH_TRANSACTIONS_MAX, TxMessage};

/// Interval between rebroadcast checks.
const RESEND_EVERY: Duration = Duration::from_millis(500);
/// Maximum size of the transactions in one batch, in bytes.
const BATCH_BYTES: usize = 512 * 1_024;
/// Maximum number of transactions waiting to be forwarded for the first time.
const OUTBOX_MAX: usize = 20_000;
/// Age at which a pending transaction is rebroadcast to all validators, in ms.
pub(crate) const OVERDUE_MS: u64 = 1_000;
/// Minimum time between a hub's batches. It keeps the hub at half its rate limit at the leader
/// under any load.
const HUB_BATCH_PAUSE: Duration = Duration::from_millis(4);

/// Queue of local and relayed transactions that have not been forwarded yet. All of them are also
/// in the mempool.
#[derive(Debug, Default)]
pub(crate) struct Outbox(Mutex<VecDeque<SignedTransaction>>);

impl Outbox {
    /// Appends new transactions.
    pub(crate) fn put(&self, fresh: Vec<SignedTransaction>) {
        let mut waiting = self.0.lock();
        waiting.extend(fresh);
        // Drop the oldest transactions on overflow. They are still in the mempool and are
        // rebroadcast from there.
        let surplus = waiting.len().saturating_sub(OUTBOX_MAX);
        for signed in waiting.drain(..surplus) {
            let _span = debug_span!("transaction", id = %signed.id()).entered();
            debug!(
                limit = OUTBOX_MAX,
                "transaction waits: the forwarding queue is full"
            );
        }
    }

    pub(crate) fn take(&self) -> VecDeque<SignedTransaction> {
        std::mem::take(&mut self.0.lock())
    }
}

/// Forwards new transactions, and sends overdue ones again until they are included. An ordinary
/// node sends them to its hubs, and any other node to the validators.
pub(crate) async fn forward(ledger: LedgerHandle, peers: Peers) {
    let mut resend = shared_tick::interval(RESEND_EVERY);
    let mut direct = DirectSubmission::default();
    let mut through_hubs = HubSubmission::default();
    let mut wait_log = WaitLog::default();
    loop {
        let is_resend = tokio::select! {
            () = ledger.transactions().outbox_filled() => false,
            _ = resend.tick() => true,
        };
        if is_resend {
            wait_log.update(&ledger, &peers);
        }

        // Reset the state of the unused path, so that it sends the whole mempool after a change of
        // role.
        if peers.hubs().is_ordinary() {
            direct = DirectSubmission::default();
            through_hubs.send_fresh(&ledger, &peers);
            if is_resend {
                through_hubs.resend(&ledger, &peers);
            }
            continue;
        }

        through_hubs = HubSubmission::default();
        direct.send(&ledger, &peers, is_resend);
        if !is_resend && peers.own_role() == Some(Role::Hub) {
            tokio::time::sleep(HUB_BATCH_PAUSE).await;
        }
    }
}

/// Sends transactions to the validators.
#[derive(Default)]
struct DirectSubmission {
    last_leader: Option<PeerId>,
    rebroadcasts: RebroadcastTimer,
}

impl DirectSubmission {
    /// Sends each new transaction once to the last known leader. If `is_resend` is set, also
    /// rebroadcasts overdue transactions to all validators.
    fn send(&mut self, ledger: &LedgerHandle, peers: &Peers, is_resend: bool) {
        let now = clock::monotonic();
        let tip = ledger.reader().tip().height;
        let leader = ledger
            .role()
            .likely_leader()
            .and_then(|leader| peers.peer_of(leader));
        let all_validators = || peers.validators().map(|(_, peer)| peer).collect::<Vec<_>>();

        let mut fresh = ledger.transactions().outbox().take();
        if leader.is_some() && leader != self.last_leader {
            debug!(?leader, "forwarding transactions to a new leader");
            // The new leader may lack transactions that were sent to the old leader, so send the
            // whole mempool.
            fresh = ledger.transactions().pool().iter().cloned().collect();
            self.last_leader = leader;
        }

        // `send_as` skips this node, so a leader sends nothing.
        let to = match leader {
            Some(leader) if !self.rebroadcasts.is_backing_off(tip) => vec![leader],
            _ => all_validators(),
        };
        send_as(TxMessage::Submit, ledger.control(), &to, fresh);

        // Followers get the overdue transactions too, so they can tell if the leader censors them.
        if is_resend && self.rebroadcasts.is_due(now, tip) {
            let since = TimeMs(clock::wall_ms().saturating_sub(OVERDUE_MS));
            let mut overdue = ledger
                .transactions()
                .pool()
                .overdue(since, BATCH_TRANSACTIONS_MAX);
            // Only hubs apply the backoff and skip transactions behind a nonce gap. Other senders
            // are too few to overload the validators.
            if peers.own_role() == Some(Role::Hub) {
                let pool = ledger.transactions().pool();
                overdue.retain(|signed| pool.is_gapless(&signed.tx.account, signed.tx.nonce));
                if !overdue.is_empty() {
                    self.rebroadcasts.on_sent(now, tip);
                }
            }
            send_as(
                TxMessage::Submit,
                ledger.control(),
                &all_validators(),
                overdue.into(),
            );
        }
    }
}

/// Sends transactions in batches to each peer in `to`, except this node. `message` wraps a batch.
pub(crate) fn send_as(
    message: fn(Vec<SignedTransaction>) -> TxMessage,
    control: &Control,
    to: &[PeerId],
    mut waiting: VecDeque<SignedTransaction>,
) {
    let others: Vec<PeerId> = to
        .iter()
        .copied()
        .filter(|peer| *peer != control.local_peer_id())
        .collect();

    while !others.is_empty() && !waiting.is_empty() {
        let body = Bytes::from(encode(&message(next_batch(&mut waiting))));
        for peer in &others {
            // If the message is lost, the transactions are rebroadcast later.
            if let Err(reason) = control.notify(*peer, lanes::TX, body.clone()) {
                let _span = debug_span!("peer", %peer).entered();
                debug!(%reason, "cannot forward transactions");
            }
        }
    }
}

/// Removes as many transactions as fit in one message, and at least one.
fn next_batch(waiting: &mut VecDeque<SignedTransaction>) -> Vec<SignedTransaction> {
    let mut batch = Vec::new();
    let mut bytes = 0;
    while batch.len() < BATCH_TRANSACTIONS_MAX
        && let Some(next) = waiting.front()
    {
        bytes += encode(next).len();
        if bytes > BATCH_BYTES && !batch.is_empty() {
            break;
        }
        batch.extend(waiting.pop_front());
    }
    batch
}

const fn rule_of(message: &TxMessage) -> &'static Rule {
    match message {
        TxMessage::Submit(_) => &access::TX_SUBMIT,
        TxMessage::Relay(_) => &access::TX_RELAY,
        TxMessage::Sponsor(_) => &access::TX_SPONSOR,
    }
}

/// Handles the transaction lane: accepts transactions from peers and queues sponsorship requests.
pub(crate) async fn receive(mut inbox: Inbox, ledger: LedgerHandle, sponsoring: SponsorQueue) {
    while let Some(mut inbound) = inbox.recv().await {
        let _span = debug_span!("peer", peer = %inbound.peer).entered();
        let Some(message) = decode::<TxMessage>(&mut inbound) else {
            continue;
        };

        let pass = match inbound.admit(&rule_of(&message).quota) {
            Ok(pass) => pass,
            Err(over) => {
                debug!(reason = %over, "transaction message refused: the peer is over its rate limit");
                if let Some(reply) = inbound.reply {
                    reply.refuse(&over.to_string());
                }
                continue;
            }
        };

        let is_relay = matches!(message, TxMessage::Relay(_));
        match message {
            TxMessage::Submit(batch) | TxMessage::Relay(batch)
                if batch.len() > BATCH_TRANSACTIONS_MAX =>
            {
                debug!(
                    transactions = batch.len(),
                    limit = BATCH_TRANSACTIONS_MAX,
                    "transaction batch is too large"
                );
                inbound.blame();
            }
            TxMessage::Submit(batch) | TxMessage::Relay(batch) => {
                let origin = origin_of(&ledger, &inbound.peer, is_relay);
                let answers =
                    tokio::task::block_in_place(|| ledger.transactions().submit_all(batch, origin));
                if answers
                    .iter()
                    .any(|answer| matches!(answer, Err(SubmitError::Unverified)))
                {
                    tracing::warn!(peer = %inbound.peer, "peer forwarded a transaction with an invalid signature");
                    inbound.blame();
                }

                let refused = answers.iter().filter(|answer| answer.is_err()).count();
                ledger.metrics().transactions_refused.inc_by(refused as u64);
            }
            TxMessage::Sponsor(request) => {
                let Some(reply) = inbound.reply else { continue };
                sponsoring.ask(inbound.peer, request, reply, pass);
            }
        }
    }
}

/// Classifies the transactions that `peer` has sent. `is_relay` says that it asks this node to
/// forward them.
///
/// Only relayed transactions are forwarded, and only when they enter the mempool, so they cannot
/// loop.
fn origin_of(ledger: &LedgerHandle, peer: &PeerId, is_relay: bool) -> Origin {
    let roster = ledger.reader().shared_roster();
    match ledger.reader().roster().node_of(peer) {
        Some(_) if is_relay && !roster.hubs().is_ordinary() => Origin::Relayed,
        Some(node) if roster.validators().contains(&node) => Origin::Validator,
        _ => Origin::Peer,
    }
}
