//! Mempool: transactions waiting for a block.
//!
//! The pool does no I/O. It is bounded in total and per account, and orders each account's
//! transactions by nonce. It rejects transactions that cannot be paid for or included soon. When it
//! is full, it evicts those with the lowest priority.
//!
//! The submodules also limit each member's transactions, and decide when a transaction is sent
//! again.

mod account_queue;
pub(crate) mod candidates;
pub(crate) mod member_rates;
pub(crate) mod next_nonces;
pub(crate) mod rebroadcast_timer;
mod refusal;
pub(crate) mod resend_schedule;
pub(crate) mod state_quota;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use mesh30k_ledger::execute::{Assessment, Urgency};
use mesh30k_ledger::features::freeze::MAX_FREEZE_MS;
use mesh30k_ledger::operation::Operation;
use mesh30k_ledger::transaction::{MAX_TRANSACTION_BYTES, SignedTransaction};
use mesh30k_ledger::types::{AccountId, Scope, TimeMs, TxId, Uftns};
use tracing::{Span, debug};

use account_queue::{AccountQueue, PoolEntry, Priority};
pub use refusal::MempoolError;

/// Maximum number of pending transactions.
pub(crate) const POOL_TRANSACTIONS_MAX: usize = 20_000;
/// Maximum total size of pending transactions in bytes (sixteen full blocks).
const POOL_BYTES_MAX: usize = 64 * 1_024 * 1_024;
/// Maximum number of pending transactions that one account sends or pays for. This stops a burst
/// from crowding out other accounts.
pub(crate) const ACCOUNT_TRANSACTIONS_MAX: usize = 2_000;
/// Number of urgent transactions that one account may have pending in addition to its normal limit.
const ACCOUNT_URGENT_MAX: usize = 64;
/// Maximum number of urgent transactions per kind, for governance votes and for evidence.
///
/// Any account can create both kinds, so they need a limit. Above it, they compete by fee like
/// ordinary transactions.
const POOL_URGENT_MAX: usize = POOL_TRANSACTIONS_MAX / 8;
/// Maximum number of pending freezes and thaws.
const POOL_COMMANDS_MAX: usize = 256;
/// Fair-share divisor. One payer may use at most `1 / PAYER_SHARE_DIVISOR` of the free capacity, by
/// count and by size. This stops a few accounts from filling the pool.
const PAYER_SHARE_DIVISOR: usize = 8;
/// Maximum number of overdue transactions from one account in each rebroadcast.
const RESENT_PER_ACCOUNT_MAX: usize = 8;
/// Maximum time until a transaction expires, in ms.
pub const VALIDITY_MAX_MS: u64 = 86_400_000;

/// An account's position in the round-robin queue. Accounts with urgent transactions come first.
type QueuePosition = (Reverse<Urgency>, u64);

/// Totals for one fee payer's pending transactions.
#[derive(Clone, Copy, Debug, Default)]
struct PayerTotals {
    waiting: usize,
    urgent: usize,
    bytes: usize,
    fees: Uftns,
}

impl PayerTotals {
    fn add(&mut self, waiting: &PoolEntry) {
        self.waiting = self.waiting.saturating_add(1);
        self.urgent = self
            .urgent
            .saturating_add(usize::from(waiting.urgency > Urgency::None));
        self.bytes = self.bytes.saturating_add(waiting.bytes);
        self.fees = Uftns(self.fees.0.saturating_add(waiting.fee.0));
    }

    /// Subtracts a transaction from its payer's totals, and forgets a payer that has no others.
    fn release(payers: &mut BTreeMap<AccountId, Self>, removed: &PoolEntry) {
        let Some(totals) = payers.get_mut(&removed.payer) else {
            return;
        };
        totals.waiting = totals.waiting.saturating_sub(1);
        totals.urgent = totals
            .urgent
            .saturating_sub(usize::from(removed.urgency > Urgency::None));
        totals.bytes = totals.bytes.saturating_sub(removed.bytes);
        totals.fees = Uftns(totals.fees.0.saturating_sub(removed.fee.0));
        if totals.waiting == 0 {
            payers.remove(&removed.payer);
        }
    }
}

/// Diagnostic details of a pending transaction, which explain why it is not in a block yet.
#[derive(Clone, Copy, Debug)]
pub struct PendingTransaction {
    pub id: TxId,
    pub account: AccountId,
    pub nonce: u64,
    pub waited_ms: u64,
    /// The first earlier nonce that is neither consumed nor pending.
    pub missing_nonce: Option<u64>,
    /// Whether it is exempt from a global freeze, or blocks a transaction that is.
    pub passes_freeze: bool,
}

/// The pool of pending transactions. Insertion, selection and removal take logarithmic time per
/// transaction.
#[derive(Debug, Default)]
pub struct Mempool {
    accounts: BTreeMap<AccountId, AccountQueue>,
    /// Round-robin queue of accounts, so that no account can crowd others out of a block.
    turns: BTreeMap<QueuePosition, AccountId>,
    next_ticket: u64,
    /// Eviction index. Accounts are sorted by the priority of their last transaction, lowest first.
    by_priority: BTreeSet<(Priority, AccountId)>,
    payers: BTreeMap<AccountId, PayerTotals>,
    /// Like `payers`, but only for the transactions that had their account's next nonce on arrival.
    next_nonce_payers: BTreeMap<AccountId, PayerTotals>,
    /// Number of pending transactions per urgency.
    urgencies: BTreeMap<Urgency, usize>,
    ids: BTreeSet<TxId>,
    bytes: usize,
    expiries: BTreeSet<(TimeMs, AccountId, u64)>,
    /// Queue position at which the next rebroadcast continues.
    resent_to: Option<QueuePosition>,
    evicted: u64,
}

impl Mempool {
    /// Inserts a transaction. `assessment` is the result of validating it against the ledger.
    /// Returns `false` if the transaction is already in the pool.
    ///
    /// # Errors
    /// Fails if the transaction cannot be included or paid for soon, if the pool has no capacity
    /// for it, or if its nonce is in use.
    pub fn insert(
        &mut self,
        now: TimeMs,
        id: TxId,
        signed: SignedTransaction,
        assessment: &Assessment,
    ) -> Result<bool, MempoolError> {
        let account = signed.tx.account;
        let nonce = signed.tx.nonce;
        if account.scope().is_some() && !self.contains(&id) {
            self.make_room_for_command(&account, nonce);
        }

        // Resubmitting a transaction is not an error, but a different transaction cannot replace
        // it.
        let queue = self.accounts.get(&account);
        if let Some(waiting) = queue.and_then(|queue| queue.waiting().get(&nonce)) {
            return if waiting.id == id {
                Ok(false)
            } else {
                Err(MempoolError::NonceTaken { nonce })
            };
        }

        let assessment = Assessment {
            urgency: self.granted_urgency(assessment),
            ..*assessment
        };
        self.check(now, &signed, &assessment)?;
        let Assessment {
            next_nonce,
            payer,
            balance,
            fee,
            bytes,
            urgency,
        } = assessment;

        // Divide the payer's balance among all its pending transactions, so that it cannot bid the
        // same funds twice.
        let pending_count = self
            .payers
            .get(&payer)
            .map_or(0, |payer| payer.waiting as u64)
            .saturating_add(1);
        let affordable_fee = signed
            .tx
            .fee_limit
            .0
            .min(balance.0.checked_div(pending_count).unwrap_or(0));
        let bid_uftns = affordable_fee.checked_div(signed.tx.weight()).unwrap_or(0);
        let priority = match queue {
            Some(queue) => queue.priority(nonce, urgency, bid_uftns),
            None => AccountQueue::new(&account, next_nonce).priority(nonce, urgency, bid_uftns),
        };
        self.make_room(&account, priority, bytes)?;

        self.accounts
            .entry(account)
            .or_insert_with(|| AccountQueue::new(&account, next_nonce));
        self.advance_turn(account, urgency);
        self.ids.insert(id);
        self.bytes = self.bytes.saturating_add(bytes);
        self.expiries
            .insert((signed.tx.valid_until, account, nonce));
        let count = self.urgencies.entry(urgency).or_default();
        *count = count.saturating_add(1);

        let was_next = nonce == next_nonce;
        let waiting = PoolEntry {
            id,
            signed,
            since: now,
            payer,
            fee,
            bytes,
            urgency,
            bid_uftns,
            was_next,
        };
        self.payers.entry(payer).or_default().add(&waiting);
        if was_next {
            self.next_nonce_payers
                .entry(payer)
                .or_default()
                .add(&waiting);
        }

        // Insert through `update_queue`, which also removes the transactions with consumed nonces
        // from the indexes.
        self.update_queue(&account, |queue| {
            let consumed = queue.advance(next_nonce);
            queue.insert(nonce, waiting);
            consumed.into_values().collect()
        });
        Ok(true)
    }

    /// Evicts the freeze or thaw with this nonce, and the oldest one if there are too many. Former
    /// operators may have left commands that no block accepts.
    fn make_room_for_command(&mut self, account: &AccountId, nonce: u64) {
        self.remove(account, nonce);
        if self.commands().count() >= POOL_COMMANDS_MAX
            && let Some(oldest) = self.commands().min_by_key(|waiting| waiting.since)
        {
            let account = oldest.signed.tx.account;
            let nonce = oldest.signed.tx.nonce;
            self.remove(&account, nonce);
        }
    }

    /// Iterates over the pending freezes and thaws.
    fn commands(&self) -> impl Iterator<Item = &PoolEntry> {
        // The scopes' account ids are adjacent, and the global one is the lowest.
        self.accounts
            .range(AccountId::of_scope(Scope::Global)..)
            .take_while(|(account, _)| account.scope().is_some())
            .flat_map(|(_, queue)| queue.waiting().values())
    }

    /// Returns the freezes and thaws whose nonce is not below their scope's next nonce, sorted by
    /// nonce. A block includes the first valid one, so the leader and its followers must agree on
    /// the order.
    fn open_commands(&self, next_nonce: &mut impl FnMut(&AccountId) -> u64) -> Vec<&PoolEntry> {
        let mut open: Vec<&PoolEntry> = self
            .commands()
            .filter(|waiting| waiting.signed.tx.nonce >= next_nonce(&waiting.signed.tx.account))
            .collect();
        open.sort_by_key(|waiting| waiting.signed.tx.nonce);
        open
    }

    /// Returns the transaction's effective urgency. It is downgraded to `Urgency::None` if the
    /// per-payer or per-kind limit is reached. The ledger limits guardians' signals, so they are
    /// never downgraded.
    fn granted_urgency(&self, Assessment { payer, urgency, .. }: &Assessment) -> Urgency {
        let kind_has_place = self
            .urgencies
            .get(urgency)
            .is_none_or(|count| *count < POOL_URGENT_MAX);
        let payer_has_place = self
            .payers
            .get(payer)
            .is_none_or(|payer| payer.urgent < ACCOUNT_URGENT_MAX);
        let has_place = match urgency {
            Urgency::None | Urgency::Order | Urgency::Signal => true,
            Urgency::Vote | Urgency::Evidence => payer_has_place && kind_has_place,
        };
        if has_place { *urgency } else { Urgency::None }
    }

    /// Runs the admission checks: expiry time, per-payer limits, nonce gap and balance.
    fn check(
        &self,
        now: TimeMs,
        signed: &SignedTransaction,
        assessment: &Assessment,
    ) -> Result<(), MempoolError> {
        let Assessment {
            next_nonce: next,
            payer,
            balance,
            fee,
            bytes,
            urgency,
        } = *assessment;

        let valid_ms = signed.tx.valid_until.0.saturating_sub(now.0);
        let (valid_max_ms, account_max) = match urgency {
            Urgency::None => (VALIDITY_MAX_MS, ACCOUNT_TRANSACTIONS_MAX),
            // A command can wait for a halted ledger for as long as a freeze can last.
            Urgency::Order => (VALIDITY_MAX_MS + MAX_FREEZE_MS, POOL_COMMANDS_MAX),
            _ => (
                VALIDITY_MAX_MS,
                ACCOUNT_TRANSACTIONS_MAX + ACCOUNT_URGENT_MAX,
            ),
        };
        if valid_ms > valid_max_ms {
            return Err(MempoolError::ValidTooLong {
                hours: valid_ms.div_ceil(3_600_000),
            });
        }

        // Followers accuse a leader that leaves out an account's next transaction, so the leader
        // must be able to admit it. Such transactions are therefore counted separately from those
        // with later nonces. As a result, a payer can use up to twice its limits.
        let payers = if signed.tx.nonce == next {
            &self.next_nonce_payers
        } else {
            &self.payers
        };
        let PayerTotals {
            waiting,
            bytes: pending_bytes,
            fees,
            ..
        } = payers.get(&payer).copied().unwrap_or_default();
        let is_urgent = urgency > Urgency::None;
        let count_share = POOL_TRANSACTIONS_MAX
            .saturating_sub(self.ids.len())
            .div_ceil(PAYER_SHARE_DIVISOR);
        let bytes_share = POOL_BYTES_MAX
            .saturating_sub(self.bytes)
            .div_ceil(PAYER_SHARE_DIVISOR);
        let is_full = if is_urgent {
            waiting >= account_max
        } else {
            // This check always allows a payer's first transaction. If the pool is full,
            // `make_room` then decides by priority.
            waiting >= account_max.min(count_share.max(1))
                || pending_bytes.saturating_add(bytes) > bytes_share.max(MAX_TRANSACTION_BYTES)
        };
        if is_full {
            return Err(MempoolError::AccountFull { waiting });
        }

        let nonce = signed.tx.nonce;
        if urgency != Urgency::Order && nonce >= next.saturating_add(account_max as u64) {
            return Err(MempoolError::NonceTooFar { nonce, next });
        }

        let fees = Uftns(fees.0.saturating_add(fee.0));
        if urgency < Urgency::Order && fees > balance {
            return Err(MempoolError::Unaffordable {
                waiting,
                fees,
                balance,
            });
        }
        Ok(())
    }

    /// Evicts lower-priority transactions if the new one does not fit otherwise.
    fn make_room(
        &mut self,
        account: &AccountId,
        priority: Priority,
        bytes: usize,
    ) -> Result<(), MempoolError> {
        let mut count = self.ids.len();
        let mut total = self.bytes.saturating_add(bytes);

        // Choose all victims first, so that nothing is evicted if the new transaction still does
        // not fit. Evict each account's highest nonces first, to avoid a nonce gap.
        let mut evicted = Vec::new();
        for (least, other) in &self.by_priority {
            if !is_full(count, total) || *least >= priority {
                break;
            }
            if other == account {
                continue;
            }
            let Some(queue) = self.accounts.get(other) else {
                continue;
            };
            for (nonce, last) in queue.waiting().iter().rev() {
                if !is_full(count, total)
                    || queue.priority(*nonce, last.urgency, last.bid_uftns) >= priority
                {
                    break;
                }
                count = count.saturating_sub(1);
                total = total.saturating_sub(last.bytes);
                evicted.push((*other, *nonce));
            }
        }
        if is_full(count, total) {
            return Err(MempoolError::Full);
        }

        self.evicted = self.evicted.saturating_add(evicted.len() as u64);
        for (other, nonce) in &evicted {
            let _span = self.span_of(other, *nonce).entered();
            debug!(
                pending = self.ids.len(),
                pending_max = POOL_TRANSACTIONS_MAX,
                bytes = self.bytes,
                bytes_max = POOL_BYTES_MAX,
                "transaction evicted: the mempool is full and a new one has a higher priority"
            );
            self.remove(other, *nonce);
        }
        Ok(())
    }

    /// Queues an account, unless it is already queued with at least this urgency.
    fn advance_turn(&mut self, account: AccountId, urgency: Urgency) {
        let turn = self.accounts.get(&account).and_then(|queue| queue.turn);
        if turn.is_none_or(|(Reverse(queued_urgency), _)| queued_urgency < urgency) {
            self.give_turn(account, urgency);
        }
    }

    /// Moves an account to the back of the queue for this urgency.
    fn give_turn(&mut self, account: AccountId, urgency: Urgency) {
        let Some(queue) = self.accounts.get_mut(&account) else {
            return;
        };
        let turn = (Reverse(urgency), self.next_ticket);
        self.next_ticket = self.next_ticket.saturating_add(1);
        if let Some(before) = queue.turn.replace(turn) {
            self.turns.remove(&before);
        }
        self.turns.insert(turn, account);
    }

    /// Returns each account's next transaction if it arrived at or before `since`, up to `limit` in
    /// total. Freezes and thaws come first, and do not count towards `limit`.
    ///
    /// `next_nonce` is the same as for [`Self::candidates`].
    pub fn next_overdue(
        &self,
        since: TimeMs,
        limit: usize,
        mut next_nonce: impl FnMut(&AccountId) -> u64,
    ) -> Vec<SignedTransaction> {
        let is_old = |waiting: &&PoolEntry| waiting.since <= since;
        let commands = self.open_commands(&mut next_nonce);
        let accounts = self
            .turns
            .values()
            .filter(|account| account.scope().is_none())
            .filter_map(|account| Some((account, self.accounts.get(account)?)));

        // Read the state only for accounts that have an old transaction.
        let old =
            accounts.filter(|(_, queue)| queue.waiting().values().next().filter(is_old).is_some());
        let next = old.filter_map(|(account, queue)| queue.waiting().get(&next_nonce(account)));

        commands
            .into_iter()
            .filter(is_old)
            .chain(next.filter(is_old).take(limit))
            .map(|waiting| waiting.signed.clone())
            .collect()
    }

    /// Removes a transaction that can never be included.
    pub fn remove(&mut self, account: &AccountId, nonce: u64) {
        self.update_queue(account, |queue| queue.remove(nonce).into_iter().collect());
    }

    /// Removes the pending transaction with the same account and nonce as `signed`, if a global
    /// freeze blocks the pending one and exempts `signed`.
    ///
    /// During a freeze, a leader must call this for each transaction that another validator
    /// forwards. Otherwise a sender could give the frozen transaction to the leader and the exempt
    /// one to the followers, which would then accuse the leader of censorship.
    pub fn remove_frozen_conflict(&mut self, signed: &SignedTransaction) {
        let account = &signed.tx.account;
        let nonce = signed.tx.nonce;
        let pending = self
            .accounts
            .get(account)
            .and_then(|queue| queue.get(nonce));
        if signed.tx.op.passes_global_freeze()
            && pending.is_some_and(|other| !other.tx.op.passes_global_freeze())
        {
            let _span = self.span_of(account, nonce).entered();
            debug!(by = %signed.id(), "transaction evicted: one with the same nonce is exempt from \
                the freeze");
            self.remove(account, nonce);
        }
    }

    /// Removes an account's transactions below `next_nonce`. Final blocks have consumed those
    /// nonces.
    pub fn advance(&mut self, account: &AccountId, next_nonce: u64) {
        self.update_queue(account, |queue| {
            queue.advance(next_nonce).into_values().collect()
        });
    }

    /// Removes expired transactions and returns their number.
    pub fn expire(&mut self, now: TimeMs) -> usize {
        let before = self.len();
        while let Some((until, account, nonce)) = self
            .expiries
            .first()
            .copied()
            .filter(|(until, ..)| *until < now)
        {
            let _span = self.span_of(&account, nonce).entered();
            debug!(
                valid_until_ms = until.0,
                now_ms = now.0,
                "transaction expired in the mempool"
            );
            self.remove(&account, nonce);
            // `remove` has already deleted this entry. Deleting it again guarantees that the loop
            // terminates.
            self.expiries.remove(&(until, account, nonce));
        }
        before - self.len()
    }

    /// Returns the number of evictions since the previous call.
    pub const fn take_evicted(&mut self) -> u64 {
        std::mem::replace(&mut self.evicted, 0)
    }

    /// Returns the number of pending transactions.
    pub fn len(&self) -> usize {
        self.ids.len()
    }

    /// Returns whether the pool is empty.
    pub fn is_empty(&self) -> bool {
        self.ids.is_empty()
    }

    /// Returns the accounts that have pending transactions.
    pub fn accounts(&self) -> impl Iterator<Item = &AccountId> {
        self.accounts.keys()
    }

    /// Returns whether this transaction is pending.
    pub fn contains(&self, id: &TxId) -> bool {
        self.ids.contains(id)
    }

    /// Returns whether a transaction from `account` with this nonce is pending.
    pub fn holds_nonce(&self, account: &AccountId, nonce: u64) -> bool {
        self.accounts
            .get(account)
            .is_some_and(|queue| queue.waiting().contains_key(&nonce))
    }

    /// Returns the number of pending proposals from `account`.
    pub(crate) fn pending_proposals(&self, account: &AccountId) -> usize {
        let pending = self
            .accounts
            .get(account)
            .into_iter()
            .flat_map(|queue| queue.waiting().values());
        pending
            .filter(|waiting| matches!(waiting.signed.tx.op, Operation::Propose(_)))
            .count()
    }

    /// Returns the pending transaction from `account` with this nonce.
    pub fn get(&self, account: &AccountId, nonce: u64) -> Option<&SignedTransaction> {
        self.accounts.get(account)?.get(nonce)
    }

    /// Returns whether the next transaction of some account arrived at or before `since`.
    pub fn has_older(&self, since: TimeMs) -> bool {
        self.accounts.values().any(|queue| {
            queue
                .waiting()
                .first_key_value()
                .is_some_and(|(nonce, first)| queue.is_gapless(*nonce) && first.since <= since)
        })
    }

    /// Returns whether a pending transaction has no nonce gap before it. One behind a gap cannot be
    /// included, so it costs its sender nothing.
    pub fn is_gapless(&self, account: &AccountId, nonce: u64) -> bool {
        self.accounts
            .get(account)
            .is_some_and(|queue| queue.is_gapless(nonce))
    }

    /// Iterates over all pending transactions in queue order.
    pub fn iter(&self) -> impl Iterator<Item = &SignedTransaction> {
        let queue = self
            .turns
            .values()
            .filter_map(|account| self.accounts.get(account));
        queue
            .flat_map(|queue| queue.waiting().values())
            .map(|waiting| &waiting.signed)
    }

    /// Returns up to `limit` transactions for rebroadcast to the validators: those that arrived at
    /// or before `since`, and their [`Self::blocked_exempt`].
    ///
    /// Each call takes a few transactions per account and resumes after the last account of the
    /// previous call. This avoids head-of-line blocking by transactions that cannot be included
    /// yet.
    pub fn overdue(&mut self, since: TimeMs, limit: usize) -> Vec<SignedTransaction> {
        let mut chosen = Vec::new();
        let from = self
            .resent_to
            .take()
            .or_else(|| self.turns.first_key_value().map(|(turn, _)| *turn));
        let turns = from
            .into_iter()
            .flat_map(|from| self.turns.range(from..).chain(self.turns.range(..from)));

        for (turn, account) in turns {
            let queue = self
                .accounts
                .get(account)
                .into_iter()
                .flat_map(|queue| queue.waiting().values());
            let old = queue
                .filter(|waiting| waiting.since <= since)
                .take(RESENT_PER_ACCOUNT_MAX);
            let mut group: Vec<SignedTransaction> =
                old.map(|waiting| waiting.signed.clone()).collect();
            group.extend(self.blocked_exempt(&group));

            if !chosen.is_empty() && chosen.len().saturating_add(group.len()) > limit {
                self.resent_to = Some(*turn);
                break;
            }
            chosen.extend(group);
        }

        chosen.truncate(limit);
        chosen
    }

    /// Returns, for each account in `batch`, its first exempt transaction after the batch. Returns
    /// none for an account whose last transaction in the batch is exempt itself.
    ///
    /// During a global freeze, the ledger accepts a frozen transaction only together with an exempt
    /// one that it blocks.
    pub fn blocked_exempt(&self, batch: &[SignedTransaction]) -> Vec<SignedTransaction> {
        let mut last_nonces: BTreeMap<AccountId, u64> = BTreeMap::new();
        for signed in batch {
            let last = last_nonces.entry(signed.tx.account).or_default();
            *last = signed.tx.nonce.max(*last);
        }
        let blocked = last_nonces.into_iter().filter_map(|(account, last)| {
            self.accounts
                .get(&account)?
                .first_exempt(last)
                .filter(|exempt| exempt.tx.nonce > last)
        });
        blocked.cloned().collect()
    }

    /// Describes the transactions that have waited for at least `min_ms`.
    pub fn pending_for(&self, now: TimeMs, min_ms: u64) -> Vec<PendingTransaction> {
        let mut pending = Vec::new();
        for (&account, queue) in &self.accounts {
            let mut passes_freeze = false;
            // Go backwards, because an exempt transaction lets the earlier ones pass too.
            for (&nonce, waiting) in queue.waiting().iter().rev() {
                passes_freeze |= waiting.signed.tx.op.passes_global_freeze();
                let waited_ms = now.since_ms(waiting.since);
                if waited_ms >= min_ms {
                    let id = waiting.id;
                    let missing_nonce = if queue.is_gapless(nonce) {
                        None
                    } else {
                        Some(queue.missing_nonce())
                    };
                    pending.push(PendingTransaction {
                        id,
                        account,
                        nonce,
                        waited_ms,
                        missing_nonce,
                        passes_freeze,
                    });
                }
            }
        }
        pending
    }

    fn span_of(&self, account: &AccountId, nonce: u64) -> Span {
        match self
            .accounts
            .get(account)
            .and_then(|queue| queue.waiting().get(&nonce))
        {
            Some(waiting) => crate::transaction_span(waiting.id),
            None => Span::none(),
        }
    }

    /// Applies `change` to an account's queue and removes the transactions it returns from all
    /// indexes.
    fn update_queue(
        &mut self,
        account: &AccountId,
        change: impl FnOnce(&mut AccountQueue) -> Vec<PoolEntry>,
    ) {
        let Some(queue) = self.accounts.get_mut(account) else {
            return;
        };

        let before = queue.last_priority();
        let removed = change(queue);
        let after = queue.last_priority();

        // Update the account's position in the eviction index, or remove the account if its queue
        // is empty.
        if let Some(priority) = before
            && before != after
        {
            self.by_priority.remove(&(priority, *account));
        }
        if let Some(priority) = after {
            self.by_priority.insert((priority, *account));
        } else {
            if let Some(turn) = queue.turn {
                self.turns.remove(&turn);
            }
            self.accounts.remove(account);
        }

        for waiting in &removed {
            self.urgencies
                .entry(waiting.urgency)
                .and_modify(|count| *count = count.saturating_sub(1));
            self.ids.remove(&waiting.id);
            self.bytes = self.bytes.saturating_sub(waiting.bytes);
            self.expiries.remove(&(
                waiting.signed.tx.valid_until,
                *account,
                waiting.signed.tx.nonce,
            ));
            PayerTotals::release(&mut self.payers, waiting);
            if waiting.was_next {
                PayerTotals::release(&mut self.next_nonce_payers, waiting);
            }
        }
    }
}

/// Returns whether a pool with `count` transactions has no place for another, or `bytes` exceed its
/// size limit.
fn is_full(count: usize, bytes: usize) -> bool {
    count >= POOL_TRANSACTIONS_MAX || bytes > POOL_BYTES_MAX
}

#[cfg(test)]
mod tests;
