//! Transactions that wait for a block. Pure: bounded in all and per account, in order of nonce within an account. What can't be paid for or
//! ordered soon gets no place; when the pool is full, what is worth least goes.

mod account_queue;
mod refusal;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use mesh30k_ledger::execute::{Assessment, Urgency};
use mesh30k_ledger::transaction::{MAX_TRANSACTION_BYTES, SignedTransaction};
use mesh30k_ledger::types::{AccountId, TimeMs, TxId, Uftns};

use account_queue::{AccountQueue, Waiting, Worth};
pub use refusal::PoolRefusal;

/// Transactions that wait, at most.
pub(crate) const POOL_TRANSACTIONS_MAX: usize = 20_000;
/// Bytes of them, at most: sixteen full blocks.
const POOL_BYTES_MAX: usize = 64 * 1_024 * 1_024;
/// Of one account, or paid for by one, at most: the rest of a burst is refused, not another account's payment.
pub(crate) const ACCOUNT_TRANSACTIONS_MAX: usize = 2_000;
/// So many more where they are urgent.
const ACCOUNT_URGENT_MAX: usize = 64;
/// Votes that pass before payments, at most, and as much evidence: anybody can make them, so that more of them bid like the rest.
const POOL_URGENT_MAX: usize = POOL_TRANSACTIONS_MAX / 8;
/// And at most one in so many of the places and bytes that are left, so that a few accounts never fill the pool.
const LEFT_PLACES_PART: usize = 8;
/// Of one account, at most, that is sent again at a time.
const RESENT_OF_ONE_MAX: usize = 8;
/// How long a transaction may be valid from now on, ms.
const VALIDITY_MAX_MS: u64 = 86_400_000;

/// When an account's turn comes: those with something urgent first.
type Turn = (Reverse<Urgency>, u64);

/// What waits at the cost of one account.
#[derive(Clone, Copy, Debug, Default)]
struct Payer {
    waiting: usize,
    urgent: usize,
    bytes: usize,
    fees: Uftns,
}

/// The pool. What it costs to take something in, to choose for a block and to take out grows with the logarithm of what waits.
#[derive(Debug, Default)]
pub struct Mempool {
    accounts: BTreeMap<AccountId, AccountQueue>,
    /// Accounts in the order in which their turn comes, so that nobody crowds the others out of a block.
    turns: BTreeMap<Turn, AccountId>,
    next_ticket: u64,
    /// Accounts by what their last transaction is worth, the least first.
    worths: BTreeSet<(Worth, AccountId)>,
    payers: BTreeMap<AccountId, Payer>,
    /// How many wait of each urgency.
    urgencies: BTreeMap<Urgency, usize>,
    ids: BTreeSet<TxId>,
    bytes: usize,
    expiries: BTreeSet<(TimeMs, AccountId, u64)>,
    /// The turn that sending again goes on with.
    resent_to: Option<Turn>,
    evicted: u64,
}

impl Mempool {
    /// Takes a transaction in at `now`, with what the ledger says of it. The same one again is fine and changes nothing.
    ///
    /// # Errors
    /// When it can't be ordered or paid for soon, when there is no room for it, or its nonce is taken.
    pub fn insert(
        &mut self,
        now: TimeMs,
        id: TxId,
        signed: SignedTransaction,
        assessment: &Assessment,
    ) -> Result<bool, PoolRefusal> {
        let (account, nonce) = (signed.tx.account, signed.tx.nonce);
        let own = self.accounts.get(&account);
        if let Some(waiting) = own.and_then(|own| own.waiting().get(&nonce)) {
            return if waiting.id == id { Ok(false) } else { Err(PoolRefusal::NonceTaken { nonce }) };
        }
        let assessment = Assessment { urgency: self.granted_urgency(assessment), ..*assessment };
        self.check(now, &signed, &assessment)?;
        let Assessment { next_nonce, payer, balance, fee, bytes, urgency } = assessment;
        // What a payer has is spread over everything it wants to have waiting: nobody outbids others with the same money twice.
        let wanted = self.payers.get(&payer).map_or(0, |payer| payer.waiting as u64).saturating_add(1);
        let most = signed.tx.fee_limit.0.min(balance.0.checked_div(wanted).unwrap_or(0));
        let bid_uftns = most.checked_div(signed.tx.weight()).unwrap_or(0);
        let worth = match own {
            Some(own) => own.worth(nonce, urgency, bid_uftns),
            None => AccountQueue::new(next_nonce).worth(nonce, urgency, bid_uftns),
        };
        self.make_room(&account, worth, bytes)?;
        self.accounts.entry(account).or_insert_with(|| AccountQueue::new(next_nonce));
        self.advance_turn(account, urgency);
        self.ids.insert(id);
        self.bytes = self.bytes.saturating_add(bytes);
        self.expiries.insert((signed.tx.valid_until, account, nonce));
        let alike = self.urgencies.entry(urgency).or_default();
        *alike = alike.saturating_add(1);
        let paid = self.payers.entry(payer).or_default();
        paid.urgent = paid.urgent.saturating_add(usize::from(urgency > Urgency::None));
        paid.waiting = paid.waiting.saturating_add(1);
        paid.bytes = paid.bytes.saturating_add(bytes);
        paid.fees = Uftns(paid.fees.0.saturating_add(fee.0));
        let waiting = Waiting { id, signed, since: now, payer, fee, bytes, urgency, bid_uftns };
        self.change(&account, |own| {
            let passed = own.advance(next_nonce);
            own.insert(nonce, waiting);
            passed.into_values().collect()
        });
        Ok(true)
    }

    /// Its urgency, while its payer and its kind have not used up their places. The operators' orders always have one.
    fn granted_urgency(&self, Assessment { payer, urgency, .. }: &Assessment) -> Urgency {
        let has_place = self.payers.get(payer).is_none_or(|payer| payer.urgent < ACCOUNT_URGENT_MAX)
            && self.urgencies.get(urgency).is_none_or(|alike| *alike < POOL_URGENT_MAX);
        if has_place || *urgency == Urgency::Order { *urgency } else { Urgency::None }
    }

    /// Whether it can be ordered and paid for soon, and its payer has a place left.
    fn check(&self, now: TimeMs, signed: &SignedTransaction, assessment: &Assessment) -> Result<(), PoolRefusal> {
        let Assessment { next_nonce: next, payer, balance, fee, bytes, urgency } = *assessment;
        let valid_ms = signed.tx.valid_until.0.saturating_sub(now.0);
        if valid_ms > VALIDITY_MAX_MS {
            return Err(PoolRefusal::ValidTooLong { hours: valid_ms.div_ceil(3_600_000) });
        }
        let Payer { waiting, bytes: kept, fees, .. } = self.payers.get(&payer).copied().unwrap_or_default();
        let is_urgent = urgency > Urgency::None;
        let places = POOL_TRANSACTIONS_MAX.saturating_sub(self.ids.len()).div_ceil(LEFT_PLACES_PART);
        let room = POOL_BYTES_MAX.saturating_sub(self.bytes).div_ceil(LEFT_PLACES_PART);
        let is_full = if is_urgent {
            waiting >= ACCOUNT_TRANSACTIONS_MAX.saturating_add(ACCOUNT_URGENT_MAX)
        } else {
            // One may always try: whether it is worth more than others is seen when there is no room left.
            waiting >= ACCOUNT_TRANSACTIONS_MAX.min(places.max(1))
                || kept.saturating_add(bytes) > room.max(MAX_TRANSACTION_BYTES)
        };
        if is_full {
            return Err(PoolRefusal::AccountFull { waiting });
        }
        let nonce = signed.tx.nonce;
        if nonce >= next.saturating_add(ACCOUNT_TRANSACTIONS_MAX as u64) {
            return Err(PoolRefusal::NonceTooFar { nonce, next });
        }
        let fees = Uftns(fees.0.saturating_add(fee.0));
        if urgency < Urgency::Order && fees > balance {
            return Err(PoolRefusal::Unaffordable { waiting, fees, balance });
        }
        Ok(())
    }

    /// Takes out what is worth less, if there is no room without.
    fn make_room(&mut self, account: &AccountId, worth: Worth, bytes: usize) -> Result<(), PoolRefusal> {
        let (mut count, mut total) = (self.ids.len(), self.bytes.saturating_add(bytes));
        let is_full = |count: usize, total: usize| count >= POOL_TRANSACTIONS_MAX || total > POOL_BYTES_MAX;
        let mut evicted = Vec::new();
        for (least, other) in &self.worths {
            if !is_full(count, total) || *least >= worth {
                break;
            }
            let Some(own) = self.accounts.get(other).filter(|_| other != account) else { continue };
            for (nonce, last) in own.waiting().iter().rev() {
                if !is_full(count, total) || own.worth(*nonce, last.urgency, last.bid_uftns) >= worth {
                    break;
                }
                (count, total) = (count.saturating_sub(1), total.saturating_sub(last.bytes));
                evicted.push((*other, *nonce));
            }
        }
        if is_full(count, total) {
            return Err(PoolRefusal::Full);
        }
        self.evicted = self.evicted.saturating_add(evicted.len() as u64);
        evicted.iter().for_each(|(other, nonce)| self.remove(other, *nonce));
        Ok(())
    }

    /// Gives an account a turn, if it has none or only a later one.
    fn advance_turn(&mut self, account: AccountId, urgency: Urgency) {
        let turn = self.accounts.get(&account).and_then(|own| own.turn);
        if turn.is_none_or(|(Reverse(now), _)| now < urgency) {
            self.give_turn(account, urgency);
        }
    }

    /// Puts an account at the end of the line of those as urgent.
    fn give_turn(&mut self, account: AccountId, urgency: Urgency) {
        let Some(own) = self.accounts.get_mut(&account) else { return };
        let turn = (Reverse(urgency), self.next_ticket);
        self.next_ticket = self.next_ticket.saturating_add(1);
        if let Some(before) = own.turn.replace(turn) {
            self.turns.remove(&before);
        }
        self.turns.insert(turn, account);
    }

    /// Candidates for the next block: one of each account in turn, in order of nonce, up to `limit`. Who had a turn stands at
    /// the end of the line afterwards.
    ///
    /// `next_nonce` says where an account stands at the tip that the block will extend; what lies below has been
    /// ordered already. It is asked of no more accounts than are looked at.
    pub fn candidates(
        &mut self,
        limit: usize,
        mut next_nonce: impl FnMut(&AccountId) -> u64,
    ) -> Vec<SignedTransaction> {
        let mut chosen = Vec::new();
        let mut served = Vec::new();
        let mut queues: VecDeque<(&AccountId, u64)> = VecDeque::new();
        let mut turns = self.turns.iter();
        while chosen.len() < limit {
            let next = turns.next().map(|(_, account)| {
                served.push(*account);
                (account, next_nonce(account))
            });
            let Some((account, nonce)) = next.or_else(|| queues.pop_front()) else { break };
            if let Some(waiting) = self.accounts.get(account).and_then(|own| own.waiting().get(&nonce)) {
                chosen.push(waiting.signed.clone());
                queues.push_back((account, nonce.saturating_add(1)));
            }
        }
        if served.len() == self.turns.len() {
            // Everybody had a turn; another one begins next time.
            served.truncate(usize::from(!chosen.is_empty()));
        }
        for account in served {
            self.give_turn(account, Urgency::None);
        }
        chosen
    }

    /// What is next of each account, where it has waited since `since` or longer; no more than `limit`. `next_nonce` says
    /// the same as for [`Self::candidates`].
    pub fn left_over(
        &self,
        since: TimeMs,
        limit: usize,
        mut next_nonce: impl FnMut(&AccountId) -> u64,
    ) -> Vec<SignedTransaction> {
        let is_old = |waiting: &&Waiting| waiting.since <= since;
        let accounts = self.turns.values().filter_map(|account| Some((account, self.accounts.get(account)?)));
        // State is asked only where something old waits at all.
        let old = accounts.filter(|(_, own)| own.waiting().values().next().filter(is_old).is_some());
        let next = old.filter_map(|(account, own)| own.waiting().get(&next_nonce(account)));
        next.filter(is_old).take(limit).map(|waiting| waiting.signed.clone()).collect()
    }

    /// Takes out a transaction that can never be ordered.
    pub fn remove(&mut self, account: &AccountId, nonce: u64) {
        self.change(account, |own| own.remove(nonce).into_iter().collect());
    }

    /// Takes out everything of an account below `next_nonce`: final, one way or another.
    pub fn advance(&mut self, account: &AccountId, next_nonce: u64) {
        self.change(account, |own| own.advance(next_nonce).into_values().collect());
    }

    /// Takes out what has expired; gives the count.
    pub fn expire(&mut self, now: TimeMs) -> usize {
        let before = self.len();
        while let Some((until, account, nonce)) = self.expiries.first().copied().filter(|(until, ..)| *until < now) {
            self.remove(&account, nonce);
            // Gone already with the transaction; removed here so that this loop ends whatever happens.
            self.expiries.remove(&(until, account, nonce));
        }
        before - self.len()
    }

    /// How many had to make room for others since this was last asked.
    pub const fn take_evicted(&mut self) -> u64 {
        std::mem::replace(&mut self.evicted, 0)
    }

    /// Transactions that wait.
    #[must_use]
    pub fn len(&self) -> usize {
        self.ids.len()
    }

    /// True when none waits.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.ids.is_empty()
    }

    /// The accounts that have something waiting.
    pub fn accounts(&self) -> impl Iterator<Item = &AccountId> {
        self.accounts.keys()
    }

    /// Whether this transaction waits.
    #[must_use]
    pub fn contains(&self, id: &TxId) -> bool {
        self.ids.contains(id)
    }

    /// Everything that waits, in order of turns.
    pub fn iter(&self) -> impl Iterator<Item = &SignedTransaction> {
        let own = self.turns.values().filter_map(|account| self.accounts.get(account));
        own.flat_map(|own| own.waiting().values()).map(|waiting| &waiting.signed)
    }

    /// Up to `limit` transactions that have waited since `since` or longer, to send again to the validators: a few of an account at a
    /// time, and each time those of the accounts that come after the last, so that what can't be ordered yet stands in nobody's way.
    pub fn overdue(&mut self, since: TimeMs, limit: usize) -> Vec<SignedTransaction> {
        let mut chosen = Vec::new();
        let from = self.resent_to.take().or_else(|| self.turns.first_key_value().map(|(turn, _)| *turn));
        let turns = from.into_iter().flat_map(|from| self.turns.range(from..).chain(self.turns.range(..from)));
        for (turn, account) in turns {
            if chosen.len() >= limit {
                self.resent_to = Some(*turn);
                break;
            }
            let own = self.accounts.get(account).into_iter().flat_map(|own| own.waiting().values());
            let old = own.filter(|waiting| waiting.since <= since).take(RESENT_OF_ONE_MAX);
            chosen.extend(old.map(|waiting| waiting.signed.clone()));
        }
        chosen.truncate(limit);
        chosen
    }

    /// Changes what waits of an account, and forgets what that takes out.
    fn change(&mut self, account: &AccountId, change: impl FnOnce(&mut AccountQueue) -> Vec<Waiting>) {
        let Some(own) = self.accounts.get_mut(account) else { return };
        let before = own.last_worth();
        let gone = change(own);
        let after = own.last_worth();
        if let Some(worth) = before.filter(|_| before != after) {
            self.worths.remove(&(worth, *account));
        }
        if let Some(worth) = after {
            self.worths.insert((worth, *account));
        } else {
            if let Some(turn) = own.turn {
                self.turns.remove(&turn);
            }
            self.accounts.remove(account);
        }
        for Waiting { id, signed, payer, fee, bytes, urgency, .. } in gone {
            self.urgencies.entry(urgency).and_modify(|alike| *alike = alike.saturating_sub(1));
            self.ids.remove(&id);
            self.bytes = self.bytes.saturating_sub(bytes);
            self.expiries.remove(&(signed.tx.valid_until, *account, signed.tx.nonce));
            let Some(paid) = self.payers.get_mut(&payer) else { continue };
            paid.waiting = paid.waiting.saturating_sub(1);
            paid.urgent = paid.urgent.saturating_sub(usize::from(urgency > Urgency::None));
            paid.bytes = paid.bytes.saturating_sub(bytes);
            paid.fees = Uftns(paid.fees.0.saturating_sub(fee.0));
            if paid.waiting == 0 {
                self.payers.remove(&payer);
            }
        }
    }
}

#[cfg(test)]
#[path = "mempool_tests.rs"]
mod tests;
