//! Sends an ordinary node's transactions through its hubs. This is the I/O around
//! [`ResendSchedule`].

use std::collections::BTreeMap;

use mesh30k_chain_core::{LONG_POLL_MS, Recipients, ResendSchedule, VALIDITY_MAX_MS};
use mesh30k_ledger::transaction::SignedTransaction;
use mesh30k_ledger::types::AccountId;
use mesh30k_p2p::PeerId;
use mesh30k_runtime::clock::monotonic;

use super::submission::send_as;
use crate::handle::LedgerHandle;
use crate::peers::Peers;
use crate::wire::{BATCH_TRANSACTIONS_MAX, TxMessage};

/// Forwards transactions while this node is ordinary.
#[derive(Default)]
pub(crate) struct HubSubmission {
    /// The transactions are identified by account and nonce.
    schedule: ResendSchedule<(AccountId, u64), PeerId>,
    first_hub: Option<PeerId>,
    /// Rotates direct sends over the validators.
    turn: usize,
}

impl HubSubmission {
    /// Sends new transactions to the first hub in the schedule's order. Sends the whole mempool
    /// instead if the previous first hub has disconnected.
    pub(crate) fn send_fresh(&mut self, ledger: &LedgerHandle, peers: &Peers) {
        let hubs = self.schedule.order(peers.hubs().peers());
        let first = hubs.first().copied();
        let mut fresh = ledger.transactions().outbox().take();
        if needs_mempool(std::mem::replace(&mut self.first_hub, first), &hubs) {
            fresh = ledger.transactions().pool().iter().cloned().collect();
        }
        let now = monotonic();
        for signed in &fresh {
            self.schedule
                .on_sent(now, (signed.tx.account, signed.tx.nonce), first);
        }
        send_as(TxMessage::Relay, ledger.control(), first.as_slice(), fresh);
    }

    /// Sends the transactions that are due again.
    pub(crate) fn resend(&mut self, ledger: &LedgerHandle, peers: &Peers) {
        // A very old block time also counts as a stall. Validators whose clocks are far behind
        // refuse every transaction, so everything must be sent again once the clocks are corrected.
        let is_stalled = ledger.reader().still_ms() > LONG_POLL_MS
            || ledger.reader().block_age_ms() > VALIDITY_MAX_MS;

        let mut batches: BTreeMap<Recipients, Vec<SignedTransaction>> = BTreeMap::new();
        let hubs = peers.hubs().peers();
        let pool = ledger.transactions().pool();
        self.schedule
            .retain(hubs, |(account, nonce)| pool.holds_nonce(account, *nonce));

        // A transaction behind a nonce gap cannot be included yet, so it goes only to the hubs.
        for (recipients, (account, nonce)) in
            self.schedule
                .due(monotonic(), is_stalled, BATCH_TRANSACTIONS_MAX)
        {
            let may_escalate = pool.is_gapless(&account, nonce);
            let recipients = if may_escalate {
                recipients
            } else {
                recipients.min(Recipients::AllHubs)
            };
            batches
                .entry(recipients)
                .or_default()
                .extend(pool.get(&account, nonce).cloned());
        }

        for batch in batches.values_mut() {
            let mut blocked = pool.blocked_exempt(batch);
            blocked.retain(|signed| pool.is_gapless(&signed.tx.account, signed.tx.nonce));
            batch.splice(..0, blocked);
        }
        drop(pool);

        for (recipients, batch) in batches {
            send_as(
                TxMessage::Relay,
                ledger.control(),
                &self.peers_of(recipients, ledger, peers),
                batch.into(),
            );
        }
    }

    fn peers_of(
        &mut self,
        recipients: Recipients,
        ledger: &LedgerHandle,
        peers: &Peers,
    ) -> Vec<PeerId> {
        let mut chosen = self.schedule.order(peers.hubs().peers());
        match recipients {
            Recipients::NextHub => {
                return chosen
                    .get(1)
                    .or_else(|| chosen.first())
                    .into_iter()
                    .copied()
                    .collect();
            }
            Recipients::AllHubs => {}
            Recipients::HubsAndValidators => {
                // Send to the leader and to one more validator, which passes the transaction to the
                // others if the leader censors it.
                let validators: Vec<PeerId> = peers.validators().map(|(_, peer)| peer).collect();
                self.turn = self.turn.wrapping_add(1);
                chosen.extend(
                    ledger
                        .role()
                        .likely_leader()
                        .and_then(|leader| peers.peer_of(leader)),
                );
                chosen.extend(
                    self.turn
                        .checked_rem(validators.len())
                        .and_then(|at| validators.get(at).copied()),
                );
                chosen.sort_unstable();
                chosen.dedup();
            }
        }
        chosen
    }
}

/// Returns whether to send the whole mempool. A `previous` first hub that is still connected has it
/// already.
fn needs_mempool(previous: Option<PeerId>, connected: &[PeerId]) -> bool {
    match previous {
        Some(hub) => !connected.contains(&hub),
        None => !connected.is_empty(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mempool_is_resent_after_disconnect_but_not_after_reordering() {
        let old = PeerId::random();
        let new = PeerId::random();
        assert!(!needs_mempool(Some(old), &[new, old]) && !needs_mempool(None, &[]));
        assert!(needs_mempool(Some(old), &[new]) && needs_mempool(None, &[new]));
    }
}
