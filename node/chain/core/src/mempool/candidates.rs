//! Selection of the pending transactions that the next block may include.

use std::collections::VecDeque;

use mesh30k_ledger::execute::Urgency;
use mesh30k_ledger::transaction::SignedTransaction;
use mesh30k_ledger::types::AccountId;

use super::{AccountQueue, Mempool};

impl Mempool {
    /// Selects up to `limit` candidates for the next block, round-robin across accounts and in
    /// nonce order. Selected accounts move to the back of the queue. Freezes and thaws come first,
    /// and do not count towards `limit`, because a block takes only one of them.
    ///
    /// `next_nonce` returns an account's next nonce as of the parent block. Lower nonces are
    /// already consumed. The closure is called only for visited accounts.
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
        let commands = self.open_commands(&mut next_nonce);
        let mut chosen: Vec<_> = commands.iter().map(|it| it.signed.clone()).collect();
        let limit = limit.saturating_add(chosen.len());

        let mut served = Vec::new();
        let mut queues: VecDeque<(&AccountId, u64)> = VecDeque::new();
        let may_offer =
            |queue: &AccountQueue, nonce: u64| !is_frozen || queue.first_exempt(nonce).is_some();

        // Filter first, so that a pool of frozen transactions causes no reads of the state.
        let is_eligible = |account: &&AccountId| {
            self.accounts
                .get(*account)
                .is_some_and(|queue| account.scope().is_none() && may_offer(queue, 0))
        };
        let mut turns = self.turns.values().filter(is_eligible);

        // Give each account one turn, and then continue with those that may have more.
        while chosen.len() < limit {
            let next = turns.next().map(|account| {
                served.push(*account);
                (account, next_nonce(account))
            });
            let Some((account, nonce)) = next.or_else(|| queues.pop_front()) else {
                break;
            };

            let queue = self
                .accounts
                .get(account)
                .filter(|queue| may_offer(queue, nonce));
            if let Some(signed) = queue.and_then(|queue| queue.get(nonce)) {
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
}
