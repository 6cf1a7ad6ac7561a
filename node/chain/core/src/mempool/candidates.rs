//! Selection of the pending transactions that the next block may include.

use std::cmp::Reverse;
use std::collections::VecDeque;

use mesh30k_ledger::execute::Urgency;
use mesh30k_ledger::transaction::SignedTransaction;
use mesh30k_ledger::types::{AccountId, TimeMs};

use super::{AccountQueue, BLOCK_ORDERS_MAX, Mempool};

/// A freeze or thaw command that cannot execute until its account's frozen transactions have used
/// their nonces.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct BlockedOrder {
    /// The frozen transaction with the account's next nonce.
    pub(crate) next: SignedTransaction,
    pub(crate) order: SignedTransaction,
}

impl Mempool {
    /// Gives the places for freeze and thaw commands in the next block to the newest ones that wait
    /// for a block. The other accounts with a command take ordinary turns.
    fn assign_order_turns(&mut self, mut next_nonce: impl FnMut(&AccountId) -> u64) {
        let class = Reverse(Urgency::Order);
        let holders = self.turns.range((class, 0)..=(class, u64::MAX));
        let holders: Vec<AccountId> = holders.map(|(_, account)| *account).collect();
        for account in holders {
            self.give_turn(account, Urgency::None);
        }
        let mut newest: Vec<AccountId> = Vec::new();
        for (account, nonce) in self.orders.iter().rev() {
            if newest.len() == BLOCK_ORDERS_MAX {
                break;
            }
            let next = next_nonce(account);
            if next <= *nonce && self.holds_nonce(account, next) && !newest.contains(account) {
                newest.push(*account);
            }
        }
        for account in newest.into_iter().rev() {
            self.advance_turn(account, Urgency::Order);
        }
    }

    /// Selects up to `limit` candidates for the next block, round-robin across accounts and in
    /// nonce order. Selected accounts move to the back of the queue.
    ///
    /// `next_nonce` returns an account's next nonce as of the parent block. Lower nonces are
    /// already consumed. The closure is called only for visited accounts, and for those with a
    /// freeze or thaw command.
    ///
    /// If `is_frozen` says that a global freeze is in force, a frozen transaction is a candidate
    /// only if it blocks an exempt one. The result then ends with [`Self::blocked_exempt`], which
    /// does not count towards `limit`.
    pub fn candidates(
        &mut self,
        limit: usize,
        is_frozen: bool,
        mut next_nonce: impl FnMut(&AccountId) -> u64,
    ) -> Vec<SignedTransaction> {
        self.assign_order_turns(&mut next_nonce);
        let mut chosen = Vec::new();
        let mut served = Vec::new();
        let mut queues: VecDeque<(&AccountId, u64)> = VecDeque::new();
        let may_offer =
            |own: &AccountQueue, nonce: u64| !is_frozen || own.first_exempt(nonce).is_some();
        // Filter first, so that a pool of frozen transactions causes no reads of the state.
        let is_eligible = |account: &&AccountId| {
            self.accounts
                .get(*account)
                .is_some_and(|own| may_offer(own, 0))
        };
        let mut turns = self.turns.values().filter(is_eligible);
        while chosen.len() < limit {
            let next = turns.next().map(|account| {
                served.push(*account);
                (account, next_nonce(account))
            });
            let Some((account, nonce)) = next.or_else(|| queues.pop_front()) else {
                break;
            };
            let own = self
                .accounts
                .get(account)
                .filter(|own| may_offer(own, nonce));
            if let Some(signed) = own.and_then(|own| own.get(nonce)) {
                chosen.push(signed.clone());
                queues.push_back((account, nonce.saturating_add(1)));
            }
        }
        if turns.next().is_none() {
            // Every account was served. Rotate by one so that a different account starts next time.
            served.truncate(usize::from(!chosen.is_empty()));
        }
        for account in served {
            self.give_turn(account, Urgency::None);
        }
        if is_frozen {
            chosen.extend(self.blocked_exempt(&chosen));
        }
        chosen
    }

    /// Returns the newest commands that wait behind a transaction that a global freeze stops, at
    /// most one per account and as many as a block has places for. Both transactions arrived at or
    /// before `since`.
    pub(crate) fn blocked_orders(
        &self,
        since: TimeMs,
        mut next_nonce: impl FnMut(&AccountId) -> u64,
    ) -> Vec<BlockedOrder> {
        let mut blocked: Vec<BlockedOrder> = Vec::new();
        for (account, nonce) in self.orders.iter().rev() {
            if blocked.len() == BLOCK_ORDERS_MAX {
                break;
            }
            let overdue = |nonce| {
                let waiting = self.accounts.get(account)?.waiting().get(&nonce)?;
                (waiting.since <= since).then_some(&waiting.signed)
            };
            let Some(order) = overdue(*nonce) else {
                continue;
            };
            let Some(next) = overdue(next_nonce(account)) else {
                continue;
            };
            let is_blocked = next.tx.nonce < *nonce && !next.tx.op.passes_global_freeze();
            if is_blocked && blocked.iter().all(|other| other.next != *next) {
                blocked.push(BlockedOrder {
                    next: next.clone(),
                    order: order.clone(),
                });
            }
        }
        blocked
    }
}
