//! The auditor: an independent model of the ledger.
//!
//! It predicts every balance and pool from the genesis, the submitted transactions and whether each was executed or
//! rejected. It calls no ledger code and reimplements the rules in a different form.

mod declared;
mod dividends;
mod emission;
mod escrows;
mod governance;
mod market;
mod orders;
mod parts;
mod purposes;
mod quotas;
mod retirement;
mod royalties;
mod standing;
mod weights;

pub use declared::ALLOWANCE;
pub use dividends::QUARTER_MS;
pub use quotas::{QUOTA_AGENT_UNITS, QUOTA_PERIOD_MS};
pub use retirement::RETIREMENT_PERIOD_MS;

use super::proposer;
use escrows::Locked;
use mesh30k_ledger::features::emission::Contribution;
use mesh30k_ledger::features::staking::StakeRole;
use mesh30k_ledger::finality::Equivocation;
use mesh30k_ledger::genesis::Genesis;
use mesh30k_ledger::operation::{Operation, RegisterContent};
use mesh30k_ledger::outcome::DueEvent;
use mesh30k_ledger::transaction::Transaction;
use mesh30k_ledger::types::{AccountId, Hash, Region, TimeMs, TxId};
use std::collections::{BTreeMap, BTreeSet};

/// The daily emission for all kinds of contribution.
const EMISSION: i128 = 20_000_000;
const TARGET_WEIGHT: i128 = 100;
const RATE_MIN: i128 = 1_000_000;
const RATE_MAX: i128 = 3_000_000;
const UNBONDING_MS: u64 = 30_000;
/// The jail term for an offence.
pub const JAIL_MS: u64 = 10_000;

#[derive(Default)]
struct AccountModel {
    free: i128,
    staked: i128,
    listed: bool,
    /// The account's most recently declared region.
    region: Option<Region>,
    credits: i128,
    retired: i128,
    /// Maps each role to its bonded stake.
    bonds: BTreeMap<StakeRole, i128>,
    /// Unbonding stake as (role, amount, release time).
    leaving: Vec<(StakeRole, i128, TimeMs)>,
}

struct Saving {
    account: AccountId,
    saved: i128,
    attested: u32,
}

struct Earned {
    account: AccountId,
    kind: Contribution,
    amount: i128,
    attested: u32,
}

struct Plan {
    from: AccountId,
    to: AccountId,
    amount: i128,
    left: i128,
}

struct AuctionModel {
    opener: AccountId,
    max: i128,
    reserve: i128,
    listed: bool,
    /// Maps each bidder to its price and predicted footprint, or to `None` until the bid is revealed.
    bids: BTreeMap<AccountId, Option<(i128, i128)>>,
}

/// A model of all balances in plain integers.
pub struct Auditor {
    books: BTreeMap<AccountId, AccountModel>,
    escrows: BTreeMap<TxId, Locked>,
    /// Maps the task of each mandate to the amount that is locked or spent under it.
    mandates: BTreeMap<Hash, i128>,
    plans: BTreeMap<TxId, Plan>,
    lots: BTreeMap<TxId, AuctionModel>,
    savings: BTreeMap<Hash, Saving>,
    earned: BTreeMap<Hash, Earned>,
    contents: BTreeMap<Hash, RegisterContent>,
    /// The current day, and the amount paid for each contribution kind on that day.
    emitted: (u64, BTreeMap<Contribution, i128>),
    supply_cap: i128,
    proposals: Vec<governance::ProposalModel>,
    renewables: Vec<i128>,
    burned: i128,
    access_fund: i128,
    carbon_pool: i128,
    treasury: i128,
    minted: i128,
    /// Regions whose requesters get discounts.
    access_list: BTreeSet<Region>,
    /// Maps each (account, kind of declaration) to its number of attestations.
    attested: BTreeMap<(AccountId, u8), u32>,
    /// Maps each account to a day and the regional discount received on that day.
    discounted: BTreeMap<AccountId, (u64, i128)>,
    /// Maps each jailed validator to the end of its jail term.
    jailed: BTreeMap<AccountId, TimeMs>,
    /// The base fee, in millionths of a uFTNS per unit of weight.
    rate: i128,
    weight: i128,
    share: i128,
    now: TimeMs,
    dividends: dividends::Dividends,
    days: emission::Days,
    quotas: quotas::Quotas,
    orders: orders::Orders,
    owed: BTreeMap<AccountId, retirement::Owed>,
    works: BTreeMap<Hash, royalties::Works>,
    /// Maps each task to its declared purpose.
    purposes: BTreeMap<TxId, purposes::Declaration>,
    standings: standing::Reputations,
}

impl Auditor {
    pub fn new(genesis: &Genesis) -> Self {
        let listed =
            |region: &Option<Region>| region.is_some_and(|region| genesis.regions.access_list.contains(&region));
        let books: BTreeMap<AccountId, AccountModel> = genesis
            .accounts
            .iter()
            .map(|entry| {
                let free = i128::from(entry.balance.0);
                let book = AccountModel { free, listed: listed(&entry.region), ..AccountModel::default() };
                (entry.policy.account(), book)
            })
            .collect();
        let (access_fund, carbon_pool) =
            (i128::from(genesis.pools.access_fund.0), i128::from(genesis.pools.carbon_pool.0));
        let treasury = i128::from(genesis.pools.treasury.0);
        let minted = books.values().map(|book| book.free).sum::<i128>() + access_fund + carbon_pool + treasury;
        let mut auditor = Self {
            books,
            escrows: BTreeMap::new(),
            mandates: BTreeMap::new(),
            plans: BTreeMap::new(),
            lots: BTreeMap::new(),
            savings: BTreeMap::new(),
            earned: BTreeMap::new(),
            contents: BTreeMap::new(),
            emitted: (0, BTreeMap::new()),
            supply_cap: i128::from(genesis.supply_cap.0),
            proposals: Vec::new(),
            renewables: genesis.nodes.iter().map(|node| i128::from(node.renewable_ppm)).collect(),
            burned: 0,
            access_fund,
            carbon_pool,
            treasury,
            minted,
            access_list: genesis.regions.access_list.clone(),
            attested: BTreeMap::new(),
            discounted: BTreeMap::new(),
            jailed: BTreeMap::new(),
            rate: RATE_MIN,
            weight: 0,
            share: 0,
            now: TimeMs(0),
            dividends: dividends::Dividends::default(),
            days: emission::Days::default(),
            quotas: quotas::Quotas::default(),
            orders: orders::Orders::default(),
            owed: BTreeMap::new(),
            works: BTreeMap::new(),
            purposes: BTreeMap::new(),
            standings: standing::Reputations::default(),
        };
        auditor.quarters_begin(genesis.time);
        auditor.days_begin(genesis.time);
        auditor
    }

    pub fn accounts(&self) -> impl Iterator<Item = AccountId> + '_ {
        self.books.keys().copied()
    }

    pub fn account(&self, id: &AccountId) -> (i128, i128) {
        self.books.get(id).map_or((0, 0), |book| (book.free, book.staked))
    }

    pub fn credits(&self, id: &AccountId) -> (i128, i128) {
        self.books.get(id).map_or((0, 0), |book| (book.credits, book.retired))
    }

    /// Returns the totals: burned, access fund, carbon pool, treasury, minted and unpaid dividends.
    pub fn pools(&self) -> [i128; 6] {
        [self.burned, self.access_fund, self.carbon_pool, self.treasury, self.minted, self.unpaid_dividends()]
    }

    pub fn credit(&mut self, id: AccountId, amount: i128) {
        self.dividends.touched.insert(id);
        self.books.entry(id).or_default().free += amount;
    }

    pub(super) fn debit(&mut self, id: AccountId, amount: i128) {
        self.credit(id, -amount);
        assert!(self.books[&id].free >= 0, "audit: {id} was let to spend what it does not have");
    }

    pub fn begin(&mut self, now: TimeMs) {
        (self.now, self.weight, self.share) = (now, 0, 0);
        self.keep_opening();
        self.day_passes();
    }

    pub fn end(&mut self, paid_on_touch: &[&DueEvent]) {
        let share = self.share;
        if self.jailed.get(&proposer()).is_some_and(|until| self.now < *until) {
            self.treasury += share;
        } else if share > 0 {
            self.credit(proposer(), share);
        }
        for event in paid_on_touch {
            match event {
                DueEvent::EmissionPaid { account, .. } => self.paid_for_work(*account),
                DueEvent::DividendPaid { account, .. } => self.paid_dividend(*account),
                _ => {}
            }
        }
        self.note_lows();
        let apart = self.weight.min(2 * TARGET_WEIGHT) - TARGET_WEIGHT;
        let step = self.rate * apart.abs() / (8 * TARGET_WEIGHT);
        self.rate = (self.rate + step * apart.signum()).clamp(RATE_MIN, RATE_MAX);
    }

    pub fn fell_due(&mut self, event: &DueEvent) {
        match event {
            DueEvent::EscrowRefunded { escrow, .. } => self.refund(*escrow),
            DueEvent::Proposal { proposal, status } => self.proposal(*proposal, *status),
            DueEvent::SchedulePaid { schedule, .. } => {
                let plan = self.plans.get_mut(schedule).expect("audit: an unknown schedule paid");
                plan.left -= 1;
                assert!(plan.left >= 0, "audit: a schedule paid too often");
                let (to, amount) = (plan.to, plan.amount);
                self.credit(to, amount);
            }
            DueEvent::Unbonded { account, .. } => self.unbonded(*account),
            DueEvent::AuctionClosed { auction, winner, .. } => self.auctioned(*auction, *winner),
            // `day_passes` has already accounted for validator rewards.
            DueEvent::FreezeEnded { .. } | DueEvent::DividendPaid { .. } | DueEvent::EmissionPaid { .. } => {}
            DueEvent::Failed { due, rejection } => panic!("audit: {due:?} failed: {rejection}"),
            DueEvent::QuarterEnded { .. } | DueEvent::DividendLapsed { .. } => self.quarter(event),
            DueEvent::ListingEnded { .. } => self.listing_fell_due(event),
            DueEvent::QuotaReturned { .. } | DueEvent::QuotaDrawEnded { .. } => self.quota_fell_due(event),
        }
    }

    pub fn sent(&mut self, tx: &Transaction, id: TxId, executed: bool) {
        self.fee(tx);
        if executed {
            self.on_executed(tx, id);
        }
    }

    fn fee(&mut self, tx: &Transaction) {
        let weight = 10 + weights::weight(&tx.op);
        self.weight += weight;
        let fee = (self.rate * weight + 999_999) / 1_000_000;
        let paid = fee.min(self.account(&tx.account).0);
        self.debit(tx.account, paid);
        self.share += paid / 2;
        self.burned += paid - paid / 2;
    }

    fn on_executed(&mut self, tx: &Transaction, id: TxId) {
        match &tx.op {
            Operation::Transfer(op) => self.pay(tx.account, op.to, op.amount.0),
            Operation::BatchTransfer(op) => {
                for item in &op.transfers {
                    self.pay(tx.account, item.to, item.amount.0);
                }
            }
            Operation::EscrowOpen(op) => self.open(tx.account, id, op),
            Operation::EscrowRelease(op) => self.settle(tx.account, op.escrow, &op.receipt.report),
            Operation::EscrowCancel(op) => self.cancel(tx.account, op.escrow),
            Operation::EscrowDelegate(op) => self.delegate(tx.account, op),
            Operation::ProveFalseReceipt(op) => self.false_receipt(tx.account, op),
            Operation::Propose(op) => self.proposed(tx.account, &op.kind),
            Operation::WithdrawProposal(op) => self.release_deposit(op.proposal, governance::DEPOSIT / 2),
            Operation::RegisterHost(op) => self.quota_came(tx.account, &op.agents),
            Operation::Vote(_) | Operation::Freeze(_) | Operation::Thaw(_) => {}
            Operation::DelegateVotes(_) | Operation::AttachFinding(_) => {}
            Operation::CancelProposal(_) | Operation::EnactProposal(_) => {}
            _ => self.on_executed_other(tx, id),
        }
    }

    fn on_executed_other(&mut self, tx: &Transaction, id: TxId) {
        match &tx.op {
            Operation::Schedule(op) => {
                let (amount, left) = (i128::from(op.amount.0), i128::from(op.times));
                self.debit(tx.account, amount * left);
                self.plans.insert(id, Plan { from: tx.account, to: op.to, amount, left });
            }
            Operation::Unschedule(op) => {
                let plan = self.plans.remove(&op.schedule).expect("audit: an unknown schedule was cancelled");
                assert_eq!(plan.from, tx.account, "audit: a non-owner cancelled a schedule");
                self.credit(plan.from, plan.amount * plan.left);
            }
            Operation::Bond(op) => self.bond(tx.account, op.role, i128::from(op.amount.0)),
            Operation::Unbond(op) => self.unbond(tx.account, op.role, i128::from(op.amount.0)),
            Operation::ProveEquivocation(op) => {
                let offender = match *op.0 {
                    Equivocation::Votes { first, .. } => first.vote.validator,
                    Equivocation::Headers { first, .. } => first.header.proposer,
                };
                let offender = crate::common::id_of(&crate::common::key(offender.0 as u8));
                self.punish(offender, StakeRole::Validator, tx.account);
            }
            Operation::Declare(op) => self.on_declared(tx.account, op.what),
            Operation::Attest(op) => self.on_attested(op.account, op.what),
            Operation::ClaimSaving(op) => {
                let saved = i128::from(op.baseline_ug) - i128::from(op.actual_ug);
                assert!(saved > 0, "audit: nothing was saved");
                self.savings.insert(op.evidence, Saving { account: tx.account, saved, attested: 0 });
            }
            Operation::AttestSaving(op) => {
                let saving = self.savings.get_mut(&op.evidence).expect("audit: an unknown saving was attested");
                saving.attested += 1;
                assert!(saving.attested <= 2, "audit: a saving was attested again");
                if saving.attested == 2 {
                    let (account, saved) = (saving.account, saving.saved);
                    self.books.entry(account).or_default().credits += saved;
                }
            }
            Operation::TransferCredits(op) => {
                self.take_credits(tx.account, op.amount_ug);
                self.books.entry(op.to).or_default().credits += i128::from(op.amount_ug);
            }
            Operation::RetireCredits(op) => {
                self.take_credits(tx.account, op.amount_ug);
                self.books.entry(tx.account).or_default().retired += i128::from(op.amount_ug);
            }
            _ => self.traded(tx, id),
        }
    }

    fn take_credits(&mut self, from: AccountId, amount_ug: u64) {
        let book = self.books.entry(from).or_default();
        book.credits -= i128::from(amount_ug);
        assert!(book.credits >= 0, "audit: {from} was let to use credits it does not have");
    }

    fn bond(&mut self, id: AccountId, role: StakeRole, amount: i128) {
        self.debit(id, amount);
        self.dividends.touched.insert(id);
        let book = self.books.entry(id).or_default();
        book.staked += amount;
        *book.bonds.entry(role).or_default() += amount;
    }

    fn unbond(&mut self, id: AccountId, role: StakeRole, amount: i128) {
        let until = self.now.plus_ms(UNBONDING_MS);
        let book = self.books.entry(id).or_default();
        *book.bonds.entry(role).or_default() -= amount;
        assert!(book.bonds[&role] >= 0, "audit: {id} was let to unbond what it has not bonded");
        book.leaving.push((role, amount, until));
    }

    fn unbonded(&mut self, id: AccountId) {
        let now = self.now;
        self.dividends.touched.insert(id);
        let book = self.books.entry(id).or_default();
        let freed: i128 = book.leaving.iter().filter(|(_, _, until)| *until <= now).map(|(_, amount, _)| amount).sum();
        book.leaving.retain(|(_, _, until)| *until > now);
        book.staked -= freed;
        book.free += freed;
    }

    /// Jails the offender, and slashes all of its host stake or 10 % of its validator stake, rounded up: bonded stake
    /// first, then unbonding stake. The reporter gets 5 % of the penalty.
    fn punish(&mut self, offender: AccountId, role: StakeRole, prover: AccountId) {
        self.judged(offender, standing::OFFENCE);
        let until = self.jailed.entry(offender).or_insert(self.now);
        *until = (*until).max(self.now).plus_ms(JAIL_MS);
        let book = self.books.entry(offender).or_default();
        let leaving: i128 = book.leaving.iter().filter(|part| part.0 == role).map(|part| part.1).sum();
        let answering = book.bonds.get(&role).copied().unwrap_or(0) + leaving;
        if answering == 0 {
            return;
        }
        self.dividends.touched.insert(offender);
        let taken = if role == StakeRole::Host { answering } else { (answering + 9) / 10 };
        let mut wanted = taken;
        let bonded = book.bonds.entry(role).or_default();
        let own = wanted.min(*bonded);
        *bonded -= own;
        wanted -= own;
        for part in book.leaving.iter_mut().filter(|part| part.0 == role) {
            let own = wanted.min(part.1);
            part.1 -= own;
            wanted -= own;
        }
        book.staked -= taken;
        let reward = if prover == offender { 0 } else { taken / 20 };
        self.credit(prover, reward);
        self.burned += taken - reward;
    }

    fn pay(&mut self, from: AccountId, to: AccountId, amount: u64) {
        self.debit(from, i128::from(amount));
        self.credit(to, i128::from(amount));
    }
}
