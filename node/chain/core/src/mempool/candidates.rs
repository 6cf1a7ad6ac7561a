//! Selection of the pending transactions that the next block may include.

use std::cmp::Reverse;
use std::collections::VecDeque;

use mesh30k_ledger::execute::Urgency;
use mesh30k_ledger::transaction::SignedTransaction;
use mesh30k_ledger::types::AccountId;

use super::{BLOCK_ORDERS_MAX, Mempool};

impl Mempool {
    /// Gives the places for freeze and thaw commands in the next block to the newest ones that wait for a block. The
    /// other accounts with a command take ordinary turns.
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

    /// Selects up to `limit` candidates for the next block, round-robin across accounts and in nonce order. Selected
    /// accounts move to the back of the queue.
    ///
    /// `next_nonce` returns an account's next nonce as of the parent block. Lower nonces are already consumed. The
    /// closure is called only for visited accounts, and for those with a freeze or thaw command.
    ///
    /// `is_frozen` says whether a global freeze is in force. A turn then takes the account's next exempt transaction
    /// together with the frozen ones that hold it up, even if the last turn exceeds `limit`. Other frozen transactions
    /// are not candidates, so they cannot crowd out a thaw.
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
        let has_exempt = |account| self.accounts.get(account).is_some_and(|own| own.first_exempt(0).is_some());
        let mut turns = self.turns.values().filter(|account| !is_frozen || has_exempt(*account));
        while chosen.len() < limit {
            let next = turns.next().map(|account| {
                served.push(*account);
                (account, next_nonce(account))
            });
            let Some((account, nonce)) = next.or_else(|| queues.pop_front()) else { break };
            let Some(own) = self.accounts.get(account) else { continue };
            let taken = if is_frozen { own.up_to_exempt(nonce) } else { own.get(nonce).into_iter().collect() };
            if let Some(last) = taken.last() {
                queues.push_back((account, last.tx.nonce.saturating_add(1)));
            }
            chosen.extend(taken.into_iter().cloned());
        }
        if turns.next().is_none() {
            // Every account was served. Rotate by one so that a different account starts next time.
            served.truncate(usize::from(!chosen.is_empty()));
        }
        for account in served {
            self.give_turn(account, Urgency::None);
        }
        chosen
    }
}
